//! Checks decisions against the current evidence, then records and applies them.

use std::ops::Range;
use std::{io, iter};

use corelog_io::{IoError, IoOp};
use corelog_shard::PartitionId;
use corelog_storage::LossQuery;

use super::survey::Survey;
use super::{AcceptError, Decision, Effective, Loss, LossId, LossState};
use crate::lifecycle::decision::Marker;
use crate::lifecycle::tier::bucket_check::before;

type Outcome = Result<Effective, AcceptError>;
type Prepare<'a> = &'a dyn Fn(PartitionId) -> io::Result<()>;

impl Decision {
    fn names(&self, evidence: &str) -> bool {
        self.evidence.as_ref().is_none_or(|named| named == evidence)
    }

    /// The current form of the loss among `found`, if it can be accepted.
    fn check(&self, mut found: Vec<Loss>) -> Result<Loss, AcceptError> {
        found.retain(|loss| loss.id == self.id || loss.state == LossState::Unverified);
        let loss =
            found.into_iter().max_by_key(|it| it.is_uncertain).ok_or(AcceptError::NotLost)?;
        match loss.state {
            LossState::Returned => Err(AcceptError::NotLost),
            _ if loss.is_uncertain => Err(AcceptError::Uncertain),
            _ if !self.names(&loss.evidence) => Err(AcceptError::Changed),
            _ => Ok(loss),
        }
    }

    fn messages(&self) -> Option<(PartitionId, Range<u64>)> {
        let LossId::Messages(id, offsets) = &self.id else { return None };
        Some((*id, offsets.clone()))
    }
}

impl Survey<'_> {
    pub(super) fn accept(&self, decisions: &[Decision], prepare: Prepare<'_>) -> Vec<Outcome> {
        if self.bucket.is_err() {
            return decisions.iter().map(|_| Err(AcceptError::Uncertain)).collect();
        }
        let share_a_search = |one: &Decision, other: &Decision| {
            one.messages().zip(other.messages()).is_some_and(|(one, other)| one.0 == other.0)
        };
        let accept = |group: &[Decision]| match group[0].id {
            LossId::Messages(id, _) => self.accept_messages(id, group),
            LossId::Journal => vec![self.accept_journals(&group[0])],
            LossId::Directory(id) | LossId::Tail(id, _) => {
                vec![self.accept_end(id, &group[0], prepare)]
            }
        };
        decisions.chunk_by(share_a_search).flat_map(accept).collect()
    }

    fn accept_journals(&self, decision: &Decision) -> Outcome {
        let loss = decision.check(self.journals())?;
        Marker::of_loss(&self.dir.journals()).record(&loss.evidence)?;
        Ok(Effective::AfterRestart)
    }

    /// Accepts the loss of the end of a log: a truncated tail, or all that only its directory held.
    fn accept_end(&self, id: PartitionId, decision: &Decision, prepare: Prepare<'_>) -> Outcome {
        // This verifies no segment.
        let response =
            self.query(id, &LossQuery::AcceptEach(Vec::new())).ok_or(AcceptError::TimedOut)?;
        let (is_served, dir) = (response.is_ok(), self.dir.partition(id));
        let loss = decision.check(self.partition(id, Some(response))?)?;
        if let LossId::Tail(_, offset) = loss.id {
            self.accept_tail(id, offset)?;
            return Ok(Effective::Now);
        }
        prepare(id).map_err(|error| IoError::new(IoOp::Write, self.dir.root(), error))?;
        Marker::of_loss(&dir).record(&loss.evidence)?;
        if is_served {
            return Ok(Effective::AfterRestart);
        }
        before(self.deadline, self.client.reopen_partition(id)).ok_or(AcceptError::TimedOut)??;
        Ok(Effective::Now)
    }

    /// The partition verifies and records all ranges in one search.
    fn accept_messages(&self, id: PartitionId, decisions: &[Decision]) -> Vec<Outcome> {
        self.try_accept_messages(id, decisions).unwrap_or_else(|error| {
            let rest = match error {
                AcceptError::TimedOut => || AcceptError::TimedOut,
                _ => || AcceptError::Interrupted,
            };
            iter::once(error)
                .chain(iter::repeat_with(rest))
                .take(decisions.len())
                .map(Err)
                .collect()
        })
    }

    fn try_accept_messages(
        &self,
        id: PartitionId,
        decisions: &[Decision],
    ) -> Result<Vec<Outcome>, AcceptError> {
        let search = |query: LossQuery| -> Result<_, AcceptError> {
            let response = self.query(id, &query).ok_or(AcceptError::TimedOut)?;
            Ok(self.partition(id, Some(response))?)
        };
        let files = self.segment_files(id);
        let chosen = || decisions.iter().filter_map(|it| Some((it, it.messages()?.1)));
        // The partition does not see a file that was put back while it was open. A listing does.
        let may_be_back = chosen().any(|(_, offsets)| files.may_have_new(offsets));
        let listed = if may_be_back { search(LossQuery::Known)? } else { Vec::new() };
        let check = |(decision, offsets): (&Decision, Range<u64>)| {
            if parts(&listed, &offsets).any(|loss| loss.state == LossState::Returned) {
                return Err(AcceptError::NotLost);
            }
            decision.names(&files.evidence(&offsets)).then_some(offsets).ok_or(AcceptError::Changed)
        };
        let ranges = Vec::from_iter(chosen().map(check));
        let found = search(LossQuery::AcceptEach(ranges.iter().flatten().cloned().collect()))?;
        let outcome = |offsets: Range<u64>| {
            if parts(&found, &offsets).any(|loss| loss.is_uncertain) {
                return Err(AcceptError::Uncertain);
            }
            let is_lost =
                parts(&found, &offsets).any(|loss| matches!(loss.id, LossId::Messages(..)));
            is_lost.then_some(Effective::Now).ok_or(AcceptError::NotLost)
        };
        Ok(ranges.into_iter().map(|offsets| outcome(offsets?)).collect())
    }
}

/// The losses that overlap `offsets`.
fn parts<'a>(losses: &'a [Loss], offsets: &'a Range<u64>) -> impl Iterator<Item = &'a Loss> {
    losses.iter().filter(|it| it.offsets.start < offsets.end && offsets.start < it.offsets.end)
}
