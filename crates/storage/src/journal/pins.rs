//! Tracks the journal space that each partition pins, and chooses the partition to drain next. A
//! *pin* is the position of a partition's oldest undrained batch, and keeps the ring from being
//! reused.
//!
//! The backlogs are registered here, so that they outlive a partition that fails or panics.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use corelog_io::IoError;

use super::backlog::{Backlog, BacklogEntry};
use super::ring::{JournalWaiter, Ring};
use super::{BatchOwner, BatchesToReplay, JournaledOffsets, JournaledPartition, Replay};

/// The registration of a partition's non-empty backlog.
struct RegisteredBacklog {
    backlog: Rc<RefCell<Backlog>>,
    partition: Option<Weak<dyn JournaledPartition>>,
    /// The ring position of the backlog's oldest batch; `None` if the batches are from an earlier
    /// run.
    pinned_ring_position: Option<u64>,
    /// Whether the batches are from an earlier run and could not be made durable in that run's
    /// journal.
    is_unsynced_in_old_journal: bool,
    /// The salt of the earlier run's journal, if the batches come from there.
    old_journal_salt: Option<u64>,
}

/// The backlogs of a shard, by incarnation.
#[derive(Default)]
pub(super) struct BacklogRegistry {
    backlogs_by_incarnation: HashMap<u64, RegisteredBacklog>,
    /// One *pin* per partition: the ring position of its oldest undrained batch, and its
    /// incarnation.
    pinned_positions_and_incarnations: BTreeSet<(u64, u64)>,
    /// The pins, as (ring position, incarnation), whose partitions have not been requested to drain
    /// yet.
    pins_without_drain_request: BTreeSet<(u64, u64)>,
    /// The pins, as (ring position, incarnation), of partitions that have stopped receiving
    /// batches, and are therefore due for a drain.
    pins_of_idle_partitions: Vec<(u64, u64)>,
    /// For each partition that may have lost batches, the error that explains why.
    possible_loss_by_incarnation: HashMap<u64, Arc<IoError>>,
    /// The partitions that have yet to record a fork: a point from which offsets are assigned again
    /// after an accepted loss.
    pub(super) incarnations_with_pending_history_fork: std::collections::HashSet<u64>,
    /// Bytes of the pinned backlogs.
    backlog_bytes: u64,
}

/// A copy of a backlog.
pub(super) struct BacklogForReplay {
    pub(super) batches: BatchesToReplay,
    /// The partition that journaled the batches, if it is still alive.
    pub(super) earlier_instance: Option<Rc<dyn JournaledPartition>>,
}

impl BacklogRegistry {
    pub(super) fn backlog_bytes(&self) -> u64 {
        self.backlog_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.backlogs_by_incarnation.is_empty()
    }

    pub(super) fn backlogs_in_ring_count(&self) -> usize {
        self.pinned_positions_and_incarnations.len()
    }

    pub(super) fn pending_replay_count(&self) -> usize {
        self.backlogs_by_incarnation.len() - self.pinned_positions_and_incarnations.len()
    }

    /// The oldest position that is still needed.
    pub(super) fn oldest_pinned_ring_position(&self) -> Option<u64> {
        self.pinned_positions_and_incarnations.first().map(|(position, _)| *position)
    }

    pub(super) fn oldest_timestamp(&self) -> Option<u64> {
        let registered =
            self.backlogs_by_incarnation.get(&self.pinned_positions_and_incarnations.first()?.1)?;
        registered.backlog.borrow().first().map(|entry| entry.base_timestamp)
    }

    pub(super) fn push(&mut self, owner: BatchOwner<'_>, entry: BacklogEntry) {
        self.backlog_bytes += entry.bytes.len() as u64;
        let mut backlog = owner.backlog.borrow_mut();
        if backlog.first().is_none() {
            let partition = Some(owner.partition);
            let pin = Some(entry.ring_position);
            let backlog = Rc::clone(owner.backlog);
            let registered = RegisteredBacklog {
                backlog,
                partition,
                pinned_ring_position: pin,
                is_unsynced_in_old_journal: false,
                old_journal_salt: None,
            };
            let earlier = self.backlogs_by_incarnation.insert(owner.incarnation, registered);
            assert!(earlier.is_none(), "two partitions have incarnation {}", owner.incarnation);
            self.pin_ring_position(entry.ring_position, owner.incarnation);
        }
        backlog.push(entry);
    }

    fn pin_ring_position(&mut self, position: u64, incarnation: u64) {
        self.pinned_positions_and_incarnations.insert((position, incarnation));
        self.pins_without_drain_request.insert((position, incarnation));
    }

    fn unpin_ring_position(&mut self, position: u64, incarnation: u64) {
        self.pinned_positions_and_incarnations.remove(&(position, incarnation));
        self.pins_without_drain_request.remove(&(position, incarnation));
    }

    /// Drops a partition's batches below `next_offset`, and returns their total length in bytes.
    pub(super) fn release_batches_below(&mut self, incarnation: u64, next_offset: u64) -> u64 {
        let Some(registered) = self.backlogs_by_incarnation.get_mut(&incarnation) else { return 0 };
        let Some(before) = registered.pinned_ring_position else { return 0 };
        let released = registered.backlog.borrow_mut().release_batches_below(next_offset) as u64;
        if released == 0 {
            return 0;
        }
        registered.pinned_ring_position =
            registered.backlog.borrow().first().map(|entry| entry.ring_position);
        let after = registered.pinned_ring_position;
        self.backlog_bytes -= released;
        self.unpin_ring_position(before, incarnation);
        match after {
            Some(position) => self.pin_ring_position(position, incarnation),
            None => drop(self.backlogs_by_incarnation.remove(&incarnation)),
        }
        released
    }

    /// Schedules a drain for each partition that has no batch at or after `position`.
    pub(super) fn schedule_drains_of_idle_partitions(&mut self, position: u64) {
        let is_idle = |(_, incarnation): &(u64, u64)| {
            let backlog = self.backlogs_by_incarnation[incarnation].backlog.borrow();
            backlog.end_offset_below_ring_position(position) == backlog.end_offset()
        };
        self.pins_of_idle_partitions = self
            .pins_without_drain_request
            .range(..(position, 0))
            .copied()
            .filter(is_idle)
            .collect();
    }

    /// Returns the next partition to drain: the one with the oldest pin below `position`, or else
    /// an idle one. Each pin is returned only once.
    pub(super) fn next_to_drain(&mut self, position: u64) -> Option<Rc<dyn JournaledPartition>> {
        while let Some(pin @ (_, incarnation)) = self
            .pins_without_drain_request
            .first()
            .copied()
            .filter(|pin| pin.0 < position)
            .or_else(|| self.pins_of_idle_partitions.pop())
        {
            if !self.pins_without_drain_request.remove(&pin) {
                continue;
            }
            let partition = self.backlogs_by_incarnation[&incarnation]
                .partition
                .as_ref()
                .and_then(Weak::upgrade);
            if partition.is_some() {
                return partition;
            }
        }
        None
    }

    /// Returns a waiter for all of a partition's batches, if it is open and has batches in this
    /// run's journal.
    pub(super) fn waiter_for(&self, incarnation: u64) -> Option<JournalWaiter> {
        let RegisteredBacklog { backlog, partition, .. } =
            self.backlogs_by_incarnation.get(&incarnation)?;
        Some(JournalWaiter {
            partition: partition.clone()?,
            end_offset: backlog.borrow().end_offset(),
        })
    }

    pub(super) fn waiters_for_all_partitions(&self) -> VecDeque<JournalWaiter> {
        self.pinned_positions_and_incarnations
            .iter()
            .filter_map(|(_, incarnation)| self.waiter_for(*incarnation))
            .collect()
    }

    pub(super) fn register_recovered_backlog(&mut self, incarnation: u64, replay: Replay) {
        if !replay.entries.is_empty() {
            let backlog = Rc::new(RefCell::new(Backlog::new(replay.entries)));
            let is_unsynced = replay.is_unsynced;
            let salt = Some(replay.journal_salt);
            let registered = RegisteredBacklog {
                backlog,
                partition: None,
                pinned_ring_position: None,
                is_unsynced_in_old_journal: is_unsynced,
                old_journal_salt: salt,
            };
            self.backlogs_by_incarnation.entry(incarnation).or_insert(registered);
        }
        self.incarnations_with_pending_history_fork
            .extend(replay.reuses_lost_offsets.then_some(incarnation));
        self.possible_loss_by_incarnation
            .extend(replay.possible_loss.map(|possible_loss| (incarnation, possible_loss)));
    }

    /// Returns a copy of a partition's backlog for replay. The backlog stays registered until
    /// [`BacklogRegistry::remove_backlog`], because opening the partition may fail.
    pub(super) fn copy_backlog_for_replay(&mut self, incarnation: u64) -> BacklogForReplay {
        let possible_loss = self.possible_loss_by_incarnation.get(&incarnation).cloned();
        let Some(registered) = self.backlogs_by_incarnation.get_mut(&incarnation) else {
            let batches = BatchesToReplay { entries: Vec::new(), possible_loss };
            return BacklogForReplay { batches, earlier_instance: None };
        };
        let entries = registered.backlog.borrow().entries_ending_after(0).cloned().collect();
        BacklogForReplay {
            batches: BatchesToReplay { entries, possible_loss },
            earlier_instance: registered.partition.take().and_then(|partition| partition.upgrade()),
        }
    }

    /// Returns how far a partition's batches are written and durable in their journal. `ring` is
    /// the ring of the current run. Returns `None` if that is unknown, because an earlier run's
    /// journal could not be synced.
    pub(super) fn journaled_offsets(
        &self,
        incarnation: u64,
        ring: Option<&Ring>,
    ) -> Option<JournaledOffsets> {
        let Some(registered) = self.backlogs_by_incarnation.get(&incarnation) else {
            return Some(JournaledOffsets::all_durable(0));
        };
        let backlog = registered.backlog.borrow();
        if registered.pinned_ring_position.is_none() {
            let end = backlog.entries_ending_after(0).map(BacklogEntry::end_offset).max();
            return end
                .filter(|_| !registered.is_unsynced_in_old_journal)
                .map(JournaledOffsets::all_durable);
        }
        ring.map(|ring| JournaledOffsets {
            written_end: backlog.end_offset_below_ring_position(ring.written_position),
            durable_end: backlog.end_offset_below_ring_position(ring.synced_position),
            end_offset: backlog.end_offset(),
        })
    }

    pub(super) fn old_journal_salt(&self, incarnation: u64) -> Option<u64> {
        self.backlogs_by_incarnation.get(&incarnation)?.old_journal_salt
    }

    pub(super) fn remove_backlog(&mut self, incarnation: u64) {
        if let Some(RegisteredBacklog { backlog, pinned_ring_position: Some(position), .. }) =
            self.backlogs_by_incarnation.remove(&incarnation)
        {
            self.backlog_bytes -= backlog.borrow().bytes() as u64;
            self.unpin_ring_position(position, incarnation);
        }
    }
}
