//! Checks decisions against the current evidence, then records and applies them.

use std::io;
use std::ops::Range;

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
        let files = self.segment_files(id);
        let unchanged =
            |it: &Decision| Some(it.messages()?.1).filter(|at| it.names(&files.evidence(at)));
        let ranges = Vec::from_iter(decisions.iter().map(unchanged));
        let query = LossQuery::AcceptEach(ranges.iter().flatten().cloned().collect());
        let found = match self.query(id, &query).map(|it| self.partition(id, Some(it))) {
            Some(Ok(found)) => found,
            None => return ranges.iter().map(|_| Err(AcceptError::TimedOut)).collect(),
            Some(Err(error)) => {
                let rest = ranges[1..].iter().map(|_| AcceptError::Interrupted);
                return [error.into()].into_iter().chain(rest).map(Err).collect();
            }
        };
        let outcome = |offsets: Option<Range<u64>>| {
            let Range { start, end } = offsets.ok_or(AcceptError::Changed)?;
            let mut parts =
                found.iter().filter(|it| it.offsets.start < end && start < it.offsets.end);
            if parts.clone().any(|loss| loss.is_uncertain) {
                return Err(AcceptError::Uncertain);
            }
            let is_lost = parts.any(|loss| matches!(loss.id, LossId::Messages(..)));
            is_lost.then_some(Effective::Now).ok_or(AcceptError::NotLost)
        };
        ranges.into_iter().map(outcome).collect()
    }
}
