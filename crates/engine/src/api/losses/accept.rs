//! Accepts data losses on an operator's request. Each decision is checked against the damage as it
//! is at present, then recorded and applied.

use std::ops::Range;
use std::{io, iter};

use corelog_io::{IoError, IoOp};
use corelog_shard::PartitionId;
use corelog_storage::LossQuery;

use super::survey::LossSurvey;
use super::{AcceptError, Decision, Effective, Loss, LossId, LossState};
use crate::lifecycle::operator_decision::OperatorDecisionMarker;
use crate::lifecycle::tier::bucket_check::block_on_until;

type AcceptLossResult = Result<Effective, AcceptError>;
type BeforePartitionRecreateHook<'a> = &'a dyn Fn(PartitionId) -> io::Result<()>;

impl Decision {
    fn matches_damage_fingerprint(&self, evidence: &str) -> bool {
        self.evidence.as_ref().is_none_or(|named| named == evidence)
    }

    /// Returns the loss in `losses` that this decision refers to, or the reason why it cannot be
    /// accepted.
    fn find_acceptable_loss(&self, mut losses: Vec<Loss>) -> Result<Loss, AcceptError> {
        losses.retain(|loss| loss.id == self.id || loss.state == LossState::Unverified);
        let loss =
            losses.into_iter().max_by_key(|it| it.is_uncertain).ok_or(AcceptError::NotLost)?;
        match loss.state {
            LossState::Returned => Err(AcceptError::NotLost),
            _ if loss.is_uncertain => Err(AcceptError::Uncertain),
            _ if !self.matches_damage_fingerprint(&loss.evidence) => Err(AcceptError::Changed),
            _ => Ok(loss),
        }
    }

    fn lost_message_range(&self) -> Option<(PartitionId, Range<u64>)> {
        let LossId::Messages(id, offsets) = &self.id else { return None };
        Some((*id, offsets.clone()))
    }
}

impl LossSurvey<'_> {
    pub(super) fn accept_losses(
        &self,
        decisions: &[Decision],
        before_recreating: BeforePartitionRecreateHook<'_>,
    ) -> Vec<AcceptLossResult> {
        if self.bucket_status.is_err() {
            return decisions.iter().map(|_| Err(AcceptError::Uncertain)).collect();
        }
        let share_a_search = |one: &Decision, other: &Decision| {
            one.lost_message_range()
                .zip(other.lost_message_range())
                .is_some_and(|(one, other)| one.0 == other.0)
        };
        let accept = |group: &[Decision]| match group[0].id {
            LossId::Messages(id, _) => self.accept_message_losses(id, group),
            LossId::Journal => vec![self.accept_journal_loss(&group[0])],
            LossId::Directory(id) | LossId::Tail(id, _) => {
                vec![self.accept_tail_or_directory_loss(id, &group[0], before_recreating)]
            }
        };
        decisions.chunk_by(share_a_search).flat_map(accept).collect()
    }

    fn accept_journal_loss(&self, decision: &Decision) -> AcceptLossResult {
        let loss = decision.find_acceptable_loss(self.journal_losses())?;
        OperatorDecisionMarker::for_loss_acceptance(&self.dir.journal_dir())
            .record_reviewed_problems(&loss.evidence)?;
        Ok(Effective::AfterRestart)
    }

    /// Accepts the loss of the end of a log: either a truncated tail, or the messages that were
    /// stored only in a lost directory.
    fn accept_tail_or_directory_loss(
        &self,
        id: PartitionId,
        decision: &Decision,
        before_recreating: BeforePartitionRecreateHook<'_>,
    ) -> AcceptLossResult {
        // Accepting an empty list of ranges changes nothing and verifies no segment. The query
        // serves only to learn the partition's state.
        let response = self
            .query_lost_ranges(id, &LossQuery::AcceptEach(Vec::new()))
            .ok_or(AcceptError::TimedOut)?;
        let is_served = response.is_ok();
        let dir = self.dir.partition_dir(id);
        let loss = decision.find_acceptable_loss(self.partition_losses(id, Some(response))?)?;
        if let LossId::Tail(_, offset) = loss.id {
            self.accept_tail_loss(id, offset)?;
            return Ok(Effective::Now);
        }
        before_recreating(id).map_err(|error| IoError::new(IoOp::Write, self.dir.root(), error))?;
        OperatorDecisionMarker::for_loss_acceptance(&dir)
            .record_reviewed_problems(&loss.evidence)?;
        if is_served {
            return Ok(Effective::AfterRestart);
        }
        block_on_until(self.deadline, self.client.reopen_partition(id))
            .ok_or(AcceptError::TimedOut)??;
        Ok(Effective::Now)
    }

    /// Accepts several lost ranges of one partition. The partition verifies and records all of them
    /// in a single scan.
    fn accept_message_losses(
        &self,
        id: PartitionId,
        decisions: &[Decision],
    ) -> Vec<AcceptLossResult> {
        self.try_accept_message_losses(id, decisions).unwrap_or_else(|error| {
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

    fn try_accept_message_losses(
        &self,
        id: PartitionId,
        decisions: &[Decision],
    ) -> Result<Vec<AcceptLossResult>, AcceptError> {
        let search = |query: LossQuery| -> Result<_, AcceptError> {
            let response = self.query_lost_ranges(id, &query).ok_or(AcceptError::TimedOut)?;
            Ok(self.partition_losses(id, Some(response))?)
        };
        let files = self.segment_files(id);
        let chosen = || decisions.iter().filter_map(|it| Some((it, it.lost_message_range()?.1)));
        // An operator may have put a missing segment file back. An open partition notices that only
        // when its losses are listed, so list them first if a relevant file has changed.
        let may_be_restored = chosen().any(|(_, offsets)| files.any_changed_file_may_hold(offsets));
        let listed = if may_be_restored { search(LossQuery::Known)? } else { Vec::new() };
        let check = |(decision, offsets): (&Decision, Range<u64>)| {
            if overlapping_losses(&listed, &offsets).any(|loss| loss.state == LossState::Returned) {
                return Err(AcceptError::NotLost);
            }
            decision
                .matches_damage_fingerprint(&files.damage_fingerprint(&offsets))
                .then_some(offsets)
                .ok_or(AcceptError::Changed)
        };
        let ranges = Vec::from_iter(chosen().map(check));
        let found = search(LossQuery::AcceptEach(ranges.iter().flatten().cloned().collect()))?;
        let outcome = |offsets: Range<u64>| {
            if overlapping_losses(&found, &offsets).any(|loss| loss.is_uncertain) {
                return Err(AcceptError::Uncertain);
            }
            let is_lost = overlapping_losses(&found, &offsets)
                .any(|loss| matches!(loss.id, LossId::Messages(..)));
            is_lost.then_some(Effective::Now).ok_or(AcceptError::NotLost)
        };
        Ok(ranges.into_iter().map(|offsets| outcome(offsets?)).collect())
    }
}

/// The losses that overlap `offsets`.
fn overlapping_losses<'a>(
    losses: &'a [Loss],
    offsets: &'a Range<u64>,
) -> impl Iterator<Item = &'a Loss> {
    losses.iter().filter(|it| it.offsets.start < offsets.end && offsets.start < it.offsets.end)
}
