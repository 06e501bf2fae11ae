//! The table of a shard's partitions and their states, such as opening, open, closing or failed.

use corelog_io::{Platform, sort};
use corelog_storage::Partition;
use rustc_hash::FxHashMap;

use crate::error::{ControlError, FailureReason, PartitionFailure, Unavailable};
use crate::placement::PartitionId;
use crate::transport::request::{AppendReply, PartitionOp};

pub(crate) type OpenPartition<P> = Partition<P, AppendReply>;

/// The state of one partition. An id that is not in the map is unknown.
enum PartitionState<P: Platform> {
    /// The partition is being opened. Requests are queued in the first field, bounded by the
    /// in-flight limits. Refusing them with `Busy` instead would let a later request overtake a
    /// refused one. The second field is the failure of the previous attempt to open it, which
    /// statistics report until this attempt ends.
    Opening(Vec<PartitionOp>, Option<FailureReason>),
    Serving(OpenPartition<P>),
    /// The partition is being truncated, reset or recovered, which will replace this
    /// `OpenPartition`. Until then, requests are queued in order, and statistics and health are
    /// read from the old one.
    PausedForReplacement(OpenPartition<P>, Vec<PartitionOp>),
    /// The partition has had a fault, and its I/O must end before it is recovered. It serves polls
    /// until then.
    QuiescingForReopen(OpenPartition<P>),
    Closing,
    Failed(FailureReason),
}

impl<P: Platform> PartitionState<P> {
    fn as_open(&self) -> Option<&OpenPartition<P>> {
        match self {
            PartitionState::Serving(it)
            | PartitionState::QuiescingForReopen(it)
            | PartitionState::PausedForReplacement(it, _) => Some(it),
            PartitionState::Opening(..) | PartitionState::Closing | PartitionState::Failed(_) => {
                None
            }
        }
    }

    fn failure(&self, id: PartitionId) -> Option<PartitionFailure> {
        match self {
            PartitionState::Failed(reason) => Some(failure(id, reason)),
            PartitionState::Opening(_, earlier) => {
                earlier.as_ref().map(|reason| failure(id, reason))
            }
            PartitionState::Serving(_)
            | PartitionState::QuiescingForReopen(_)
            | PartitionState::PausedForReplacement(..)
            | PartitionState::Closing => None,
        }
    }
}

/// The result of routing an operation to its partition. A refused operation is returned, so that
/// the caller can send the error after it has released its borrow of the partition table.
pub(crate) enum RouteResult<P: Platform> {
    Ready(OpenPartition<P>, PartitionOp),
    Refused(PartitionOp, Unavailable),
    /// The operation was queued until the partition is open.
    Queued,
}

pub(crate) struct Partitions<P: Platform> {
    /// A fast non-cryptographic hash is safe here, because clients cannot choose colliding ids: the
    /// catalog assigns them.
    entries: FxHashMap<PartitionId, PartitionState<P>>,
}

impl<P: Platform> Partitions<P> {
    pub(crate) fn new() -> Self {
        Partitions { entries: FxHashMap::default() }
    }

    /// Routes `op` to its partition, queues it or refuses it, depending on the partition's state.
    pub(crate) fn route(&mut self, id: PartitionId, op: PartitionOp) -> RouteResult<P> {
        match self.entries.get_mut(&id) {
            Some(
                PartitionState::Serving(partition) | PartitionState::QuiescingForReopen(partition),
            ) => RouteResult::Ready(partition.clone(), op),
            Some(
                PartitionState::Opening(waiting, _)
                | PartitionState::PausedForReplacement(_, waiting),
            ) => {
                waiting.push(op);
                RouteResult::Queued
            }
            Some(PartitionState::Failed(reason)) => {
                RouteResult::Refused(op, Unavailable::PartitionFailed(failure(id, reason)))
            }
            Some(PartitionState::Closing) | None => {
                RouteResult::Refused(op, Unavailable::UnknownPartition(id))
            }
        }
    }

    /// Reserves the id while its partition is opened. Only unknown ids and failed partitions may be
    /// opened.
    pub(crate) fn begin_opening(&mut self, id: PartitionId) -> Result<(), ControlError> {
        let failed = match self.entries.get(&id) {
            None => None,
            Some(PartitionState::Failed(reason)) => Some(reason.clone()),
            Some(_) => return Err(ControlError::InUse(id)),
        };
        self.entries.insert(id, PartitionState::Opening(Vec::new(), failed));
        Ok(())
    }

    /// Makes requests to an open partition wait, until [`Partitions::finish_open`] is called.
    pub(crate) fn pause(&mut self, id: PartitionId) -> Result<(), ControlError> {
        let partition = self.get_if_serving(id).ok_or(ControlError::InUse(id))?;
        self.entries.insert(id, PartitionState::PausedForReplacement(partition, Vec::new()));
        Ok(())
    }

    /// Records that opening has succeeded or failed. Returns the queued operations, to be routed
    /// again.
    pub(crate) fn finish_open(
        &mut self,
        id: PartitionId,
        opened: Result<OpenPartition<P>, FailureReason>,
    ) -> Vec<PartitionOp> {
        let entry = opened.map_or_else(PartitionState::Failed, PartitionState::Serving);
        match self.entries.insert(id, entry) {
            Some(
                PartitionState::Opening(waiting, _)
                | PartitionState::PausedForReplacement(_, waiting),
            ) => waiting,
            _ => panic!("{id} was opened without being reserved"),
        }
    }

    /// Returns the partition if it is open, and neither paused nor about to be reopened.
    pub(crate) fn get_if_serving(&self, id: PartitionId) -> Option<OpenPartition<P>> {
        match self.entries.get(&id) {
            Some(PartitionState::Serving(partition)) => Some(partition.clone()),
            _ => None,
        }
    }

    /// Returns the partition's instance if it is open, paused or about to be recovered.
    pub(crate) fn get_if_open(&self, id: PartitionId) -> Option<&OpenPartition<P>> {
        self.entries.get(&id)?.as_open()
    }

    /// Why the partition is not served, if it has failed.
    pub(crate) fn failure(&self, id: PartitionId) -> Option<PartitionFailure> {
        self.entries.get(&id)?.failure(id)
    }

    /// The number of partitions that are poisoned, including those that are being reopened.
    pub(crate) fn poisoned_count(&self) -> usize {
        let open = self.entries.values().filter_map(PartitionState::as_open);
        open.filter(|partition| partition.fault().is_some()).count()
    }

    /// The ids of all known partitions, sorted.
    pub(crate) fn ids(&self) -> Vec<PartitionId> {
        let mut ids: Vec<_> = self.entries.keys().copied().collect();
        sort::ascending(&mut ids);
        ids
    }

    /// Takes an open partition out of service.
    pub(crate) fn mark_failed(
        &mut self,
        id: PartitionId,
        reason: FailureReason,
    ) -> PartitionFailure {
        let failure = failure(id, &reason);
        if let Some(
            entry @ (PartitionState::Serving(_)
            | PartitionState::QuiescingForReopen(_)
            | PartitionState::Closing),
        ) = self.entries.get_mut(&id)
        {
            *entry = PartitionState::Failed(reason);
        }
        failure
    }

    /// Marks the partition as closing and returns it. A failed partition has nothing to close, so
    /// it is just removed.
    pub(crate) fn begin_closing(
        &mut self,
        id: PartitionId,
    ) -> Result<Option<OpenPartition<P>>, ControlError> {
        match self.entries.get_mut(&id) {
            Some(entry @ PartitionState::Serving(_)) => {
                match std::mem::replace(entry, PartitionState::Closing) {
                    PartitionState::Serving(partition) => Ok(Some(partition)),
                    _ => unreachable!("matched above"),
                }
            }
            Some(PartitionState::Failed(_)) => {
                self.entries.remove(&id);
                Ok(None)
            }
            Some(
                PartitionState::Opening(..)
                | PartitionState::PausedForReplacement(..)
                | PartitionState::QuiescingForReopen(_)
                | PartitionState::Closing,
            ) => Err(ControlError::InUse(id)),
            None => Err(Unavailable::UnknownPartition(id).into()),
        }
    }

    /// Marks a poisoned partition as waiting for its I/O to end, and returns it so that it can be
    /// closed and recovered.
    pub(crate) fn begin_quiescing(
        &mut self,
        id: PartitionId,
    ) -> Result<OpenPartition<P>, ControlError> {
        match self.entries.get_mut(&id) {
            Some(PartitionState::Serving(partition)) if partition.fault().is_none() => {
                Err(ControlError::NotPoisoned(id))
            }
            Some(entry @ PartitionState::Serving(_)) => {
                match std::mem::replace(entry, PartitionState::Closing) {
                    PartitionState::Serving(partition) => {
                        *entry = PartitionState::QuiescingForReopen(partition.clone());
                        Ok(partition)
                    }
                    _ => unreachable!("matched above"),
                }
            }
            Some(PartitionState::Failed(reason)) => {
                Err(Unavailable::PartitionFailed(failure(id, reason)).into())
            }
            Some(
                PartitionState::Opening(..)
                | PartitionState::PausedForReplacement(..)
                | PartitionState::QuiescingForReopen(_)
                | PartitionState::Closing,
            ) => Err(ControlError::InUse(id)),
            None => Err(Unavailable::UnknownPartition(id).into()),
        }
    }

    /// Undoes [`Partitions::begin_quiescing`] for a partition that has not been closed.
    pub(crate) fn cancel_quiescing(&mut self, id: PartitionId) {
        if let Some(PartitionState::QuiescingForReopen(old)) = self.entries.get(&id) {
            self.entries.insert(id, PartitionState::Serving(old.clone()));
        }
    }

    /// Makes requests wait for the recovery, unless a panic has taken the partition out of service.
    pub(crate) fn begin_recovery(&mut self, id: PartitionId) -> Result<(), ControlError> {
        match self.entries.get_mut(&id) {
            Some(PartitionState::QuiescingForReopen(old)) => {
                let paused = PartitionState::PausedForReplacement(old.clone(), Vec::new());
                self.entries.insert(id, paused);
                Ok(())
            }
            Some(PartitionState::Failed(reason)) => {
                Err(Unavailable::PartitionFailed(failure(id, reason)).into())
            }
            _ => Err(ControlError::InUse(id)),
        }
    }

    /// Removes the partition once closing has ended, successfully or not. A partition that panicked
    /// meanwhile stays recorded as failed.
    pub(crate) fn finish_close(&mut self, id: PartitionId) {
        if matches!(self.entries.get(&id), Some(PartitionState::Closing)) {
            self.entries.remove(&id);
        }
    }

    /// The open partitions, including those that are paused or about to be reopened, sorted by id.
    pub(crate) fn open_partitions(&self) -> Vec<(PartitionId, &OpenPartition<P>)> {
        let mut open: Vec<_> =
            self.entries.iter().filter_map(|(id, entry)| Some((*id, entry.as_open()?))).collect();
        sort::by_key(&mut open, |(id, _)| *id);
        open
    }

    /// The failed partitions, sorted by id.
    pub(crate) fn failures(&self) -> Vec<PartitionFailure> {
        let mut failures: Vec<_> =
            self.entries.iter().filter_map(|(id, entry)| entry.failure(*id)).collect();
        sort::by_key(&mut failures, |failure| failure.partition);
        failures
    }
}

fn failure(partition: PartitionId, reason: &FailureReason) -> PartitionFailure {
    PartitionFailure { partition, reason: reason.clone() }
}
