//! Which partitions keep the ring from being reused, and which of them is drained next.
//!
//! The backlogs are registered here, so that they outlive a partition that fails or panics.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use corelog_io::IoError;

use super::backlog::{Backlog, Entry};
use super::ring::{Receipt, Ring};
use super::{Member, Owner, Reached, Replay};

/// A backlog that is not empty.
struct Slot {
    backlog: Rc<RefCell<Backlog>>,
    member: Option<Weak<dyn Member>>,
    /// Position of its oldest batch; `None` if the batches are from an earlier run.
    pin: Option<u64>,
    /// Batches from an earlier run could not be made durable in its journal.
    is_unsynced: bool,
    /// The salt of that journal.
    salt: Option<u64>,
}

/// The backlogs of a shard, by incarnation.
#[derive(Default)]
pub(super) struct Pins {
    slots: HashMap<u64, Slot>,
    /// Position and incarnation of every pin.
    all: BTreeSet<(u64, u64)>,
    /// Those whose partition was not yet asked to drain.
    unasked: BTreeSet<(u64, u64)>,
    /// Pins of partitions that receive no more batches.
    idle: Vec<(u64, u64)>,
    /// Why a partition may have lost batches.
    doubts: HashMap<u64, Arc<IoError>>,
    /// The partitions that have yet to record a fork.
    pub(super) forked: std::collections::HashSet<u64>,
    /// Bytes of the pinned backlogs.
    bytes: u64,
}

/// The batches of a backlog, its partition if that is still alive, and its doubt.
type Handover = (Vec<Entry>, Option<Rc<dyn Member>>, Option<Arc<IoError>>);

impl Pins {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn replays(&self) -> usize {
        self.slots.len() - self.all.len()
    }

    /// The oldest position that is still needed.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.all.first().map(|(position, _)| *position)
    }

    pub(super) fn oldest_timestamp(&self) -> Option<u64> {
        let slot = self.slots.get(&self.all.first()?.1)?;
        slot.backlog.borrow().first().map(|entry| entry.base_timestamp)
    }

    pub(super) fn push(&mut self, owner: Owner<'_>, entry: Entry) {
        self.bytes += entry.bytes.len() as u64;
        let mut backlog = owner.backlog.borrow_mut();
        if backlog.first().is_none() {
            let (member, pin) = (Some(owner.member), Some(entry.position));
            let backlog = Rc::clone(owner.backlog);
            let slot = Slot { backlog, member, pin, is_unsynced: false, salt: None };
            let earlier = self.slots.insert(owner.incarnation, slot);
            assert!(earlier.is_none(), "two partitions have incarnation {}", owner.incarnation);
            self.pin(entry.position, owner.incarnation);
        }
        backlog.push(entry);
    }

    fn pin(&mut self, position: u64, incarnation: u64) {
        self.all.insert((position, incarnation));
        self.unasked.insert((position, incarnation));
    }

    fn unpin(&mut self, position: u64, incarnation: u64) {
        self.all.remove(&(position, incarnation));
        self.unasked.remove(&(position, incarnation));
    }

    /// Drops a partition's batches below `next_offset`, and returns their bytes.
    pub(super) fn release(&mut self, incarnation: u64, next_offset: u64) -> u64 {
        let Some(slot) = self.slots.get_mut(&incarnation) else { return 0 };
        let Some(before) = slot.pin else { return 0 };
        let released = slot.backlog.borrow_mut().release(next_offset) as u64;
        if released == 0 {
            return 0;
        }
        slot.pin = slot.backlog.borrow().first().map(|entry| entry.position);
        let after = slot.pin;
        self.bytes -= released;
        self.unpin(before, incarnation);
        match after {
            Some(position) => self.pin(position, incarnation),
            None => drop(self.slots.remove(&incarnation)),
        }
        released
    }

    /// Makes the partitions without a batch from `position` on due for a drain.
    pub(super) fn find_idle(&mut self, position: u64) {
        let is_idle = |(_, incarnation): &(u64, u64)| {
            let backlog = self.slots[incarnation].backlog.borrow();
            backlog.end_below(position) == backlog.end_offset()
        };
        self.idle = self.unasked.range(..(position, 0)).copied().filter(is_idle).collect();
    }

    /// The partition with the oldest pin below `position` that was not yet asked to drain, or an idle one.
    pub(super) fn next_to_drain(&mut self, position: u64) -> Option<Rc<dyn Member>> {
        while let Some(pin @ (_, incarnation)) =
            self.unasked.first().copied().filter(|pin| pin.0 < position).or_else(|| self.idle.pop())
        {
            if !self.unasked.remove(&pin) {
                continue;
            }
            let member = self.slots[&incarnation].member.as_ref().and_then(Weak::upgrade);
            if member.is_some() {
                return member;
            }
        }
        None
    }

    /// An open partition that has batches in this run's journal, and where those end.
    pub(super) fn receipt(&self, incarnation: u64) -> Option<Receipt> {
        let Slot { backlog, member, .. } = self.slots.get(&incarnation)?;
        Some(Receipt { member: member.clone()?, end_offset: backlog.borrow().end_offset() })
    }

    pub(super) fn receipts(&self) -> VecDeque<Receipt> {
        self.all.iter().filter_map(|(_, incarnation)| self.receipt(*incarnation)).collect()
    }

    pub(super) fn restore(&mut self, incarnation: u64, replay: Replay) {
        if !replay.entries.is_empty() {
            let backlog = Rc::new(RefCell::new(Backlog::new(replay.entries)));
            let (is_unsynced, salt) = (replay.is_unsynced, Some(replay.salt));
            let slot = Slot { backlog, member: None, pin: None, is_unsynced, salt };
            self.slots.entry(incarnation).or_insert(slot);
        }
        self.forked.extend(replay.is_forked.then_some(incarnation));
        self.doubts.extend(replay.doubt.map(|doubt| (incarnation, doubt)));
    }

    /// The slot stays as it is until [`Pins::forget`]: the opening may fail.
    pub(super) fn take_over(&mut self, incarnation: u64) -> Handover {
        let doubt = self.doubts.get(&incarnation).cloned();
        let Some(slot) = self.slots.get_mut(&incarnation) else { return (Vec::new(), None, doubt) };
        let entries = slot.backlog.borrow().after(0).cloned().collect();
        (entries, slot.member.take().and_then(|member| member.upgrade()), doubt)
    }

    /// How far a partition's batches have come in their journal; `ring` is this run's. `None` if that is
    /// unknown, because an earlier run's journal could not be synced.
    pub(super) fn reached(&self, incarnation: u64, ring: Option<&Ring>) -> Option<Reached> {
        let Some(slot) = self.slots.get(&incarnation) else { return Some(Reached::all(0)) };
        let backlog = slot.backlog.borrow();
        if slot.pin.is_none() {
            let end = backlog.after(0).map(Entry::end_offset).max();
            return end.filter(|_| !slot.is_unsynced).map(Reached::all);
        }
        ring.map(|ring| Reached {
            written: backlog.end_below(ring.written),
            durable: backlog.end_below(ring.synced),
            end: backlog.end_offset(),
        })
    }

    pub(super) fn salt(&self, incarnation: u64) -> Option<u64> {
        self.slots.get(&incarnation)?.salt
    }

    pub(super) fn forget(&mut self, incarnation: u64) {
        if let Some(Slot { backlog, pin: Some(position), .. }) = self.slots.remove(&incarnation) {
            self.bytes -= backlog.borrow().bytes() as u64;
            self.unpin(position, incarnation);
        }
    }
}
