//! The ring: records gather into groups, and a prefix of the groups is written and synced. No I/O.
//!
//! `head.start <= written <= open.position` and `synced <= written`; all are positions of groups.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Weak;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::layout::{journal_group, journal_record};
use corelog_format::{BatchHeader, JOURNAL_GROUP_ROOM, JOURNAL_RING_AT, JournalHead};

use super::Member;
use crate::batch::Ack;
use crate::canary::{self, Canary};

/// A group of this many bytes is written at once.
const GROUP_BYTES: u64 = 512 << 10;
/// Groups in flight.
const WRITES_MAX: usize = 8;
/// Bytes that may wait to be written.
const UNWRITTEN_MAX: u64 = 8 << 20;
/// Bytes that are written without a sync if nobody asks for one.
const UNSYNCED_MAX: u64 = 16 << 20;
/// During the first lap, zeros are written this far ahead of small durable groups, in pieces of this size.
/// A durable write to blocks that were written before changes no file system metadata.
const ZEROS_BYTES: u64 = 1 << 20;
/// For a group of this many bytes, the zeros cost more than they save.
const ZEROS_BELOW: u64 = 128 << 10;

/// How soon a batch has to be written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Urgency {
    /// The level that somebody waits for.
    pub(crate) ack: Ack,
    /// It is written after this time at the latest,
    pub(crate) flush_after: Duration,
    /// or when this many bytes have gathered.
    pub(crate) flush_bytes: u64,
}

/// A partition that waits for its batches below `end_offset`.
pub(super) struct Receipt {
    pub(super) member: Weak<dyn Member>,
    pub(super) end_offset: u64,
}

/// Records that are written together.
pub(super) struct Group {
    pub(super) position: u64,
    /// Its byte in the file.
    pub(super) at: u64,
    /// Bytes, without padding.
    pub(super) len: u64,
    /// Its write makes it durable. Until it is dispatched: every record wants that.
    pub(super) is_durable: bool,
    header: [u8; journal_group::LEN],
    records: Vec<([u8; journal_record::LEN], Bytes)>,
}

impl Group {
    fn new(head: &JournalHead, position: u64, records: usize) -> Self {
        Group {
            position,
            at: JOURNAL_RING_AT + position % head.size,
            len: journal_group::LEN as u64,
            is_durable: true,
            header: [0; _],
            records: Vec::with_capacity(records),
        }
    }

    pub(super) fn records(&self) -> usize {
        self.records.len()
    }

    /// Fills `into` with the group's bytes from byte `from` on, then with zeros.
    pub(super) fn copy(&self, mut from: usize, mut into: &mut [u8]) {
        let records = self.records.iter().flat_map(|(header, batch)| [&header[..], &batch[..]]);
        for part in [&self.header[..]].into_iter().chain(records) {
            let skipped = from.min(part.len());
            let count = into.len().min(part.len() - skipped);
            let (filled, rest) = into.split_at_mut(count);
            filled.copy_from_slice(&part[skipped..skipped + count]);
            (from, into) = (from - skipped, rest);
        }
        into.fill(0);
    }
}

pub(super) struct Ring {
    /// As it is stored in both slots.
    pub(super) head: JournalHead,
    open: Group,
    queued: VecDeque<Group>,
    /// Groups that were dispatched: position, the next group's, and whether it has landed.
    flying: VecDeque<(u64, u64, bool)>,
    pub(super) written: u64,
    pub(super) synced: u64,
    /// Groups that begin below these are waited for.
    write_below: u64,
    sync_below: u64,
    /// The shortest timer that runs for the open group.
    timer: Option<Duration>,
    wanted_timer: Option<Duration>,
    /// Where the zeros end, and those of them that are in flight.
    zeroed: u64,
    zeroing: Option<Range<u64>>,
    wants_zeros: bool,
    /// Receipts that wait for a write and for a sync, with the position of their group.
    unwritten: VecDeque<(u64, Receipt)>,
    unsynced: VecDeque<(u64, Receipt)>,
}

impl Ring {
    pub(super) fn new(head: JournalHead) -> Self {
        Ring {
            open: Group::new(&head, head.start, 0),
            queued: VecDeque::new(),
            flying: VecDeque::new(),
            written: head.start,
            synced: head.start,
            write_below: 0,
            sync_below: 0,
            timer: None,
            wanted_timer: None,
            zeroed: head.start,
            zeroing: None,
            wants_zeros: false,
            unwritten: VecDeque::new(),
            unsynced: VecDeque::new(),
            head,
        }
    }

    /// The position after everything that was pushed.
    pub(super) fn end(&self) -> u64 {
        match self.open.records.is_empty() {
            true => self.open.position,
            false => self.head.next_group(self.open.position + self.open.len),
        }
    }

    /// True if any record would fit without overwriting what the head still names.
    pub(super) fn has_space(&self) -> bool {
        self.end() + JOURNAL_GROUP_ROOM <= self.head.start + self.head.size
    }

    pub(super) fn is_backed_up(&self, limit: Option<u64>) -> bool {
        self.open.position - self.written >= limit.unwrap_or(u64::MAX).min(UNWRITTEN_MAX)
    }

    /// Adds a record, and returns the position of its group.
    pub(super) fn push(
        &mut self,
        incarnation: u64,
        batch: &BatchHeader,
        bytes: &Bytes,
        urgency: Urgency,
    ) -> u64 {
        let len = (journal_record::LEN + bytes.len()) as u64;
        let lap_left = JOURNAL_RING_AT + self.head.size - self.open.at;
        if self.open.len + len > lap_left.min(GROUP_BYTES).min(self.head.size / 8) {
            self.cut();
        }
        let position = self.open.position;
        let header = self.head.record_header(position + self.open.len, incarnation, batch);
        self.open.records.push((header, bytes.clone()));
        self.open.len += len;
        self.open.is_durable &= urgency.ack == Ack::Durable;
        let is_due = self.open.len >= urgency.flush_bytes;
        match if is_due { urgency.ack.max(Ack::Written) } else { urgency.ack } {
            Ack::Appended if self.timer.is_none_or(|timer| urgency.flush_after < timer) => {
                self.timer = Some(urgency.flush_after);
                self.wanted_timer = self.timer;
            }
            level => self.hurry(level),
        }
        position
    }

    /// `receipt` becomes news when everything that was pushed has reached `level`.
    pub(super) fn watch(&mut self, level: Ack, receipt: Receipt) {
        let position = self.open.position.saturating_sub(self.open.records.is_empty().into());
        let queue = if level == Ack::Durable { &mut self.unsynced } else { &mut self.unwritten };
        queue.push_back((position, receipt));
    }

    /// Every group that has a record begins below this position.
    pub(super) fn pushed_below(&self) -> u64 {
        self.open.position + u64::from(!self.open.records.is_empty())
    }

    /// Everything that was pushed is to reach `level`.
    pub(super) fn hurry(&mut self, level: Ack) {
        let below = self.pushed_below();
        if level >= Ack::Written {
            self.write_below = below;
        }
        if level == Ack::Durable {
            self.sync_below = below;
        }
    }

    /// A timer to start, and the group that it is for.
    pub(super) fn take_timer(&mut self) -> Option<(Duration, u64)> {
        self.wanted_timer.take().map(|after| (after, self.open.position))
    }

    pub(super) fn timer_ended(&mut self, position: u64) {
        self.write_below = self.write_below.max(position + 1);
    }

    /// True if the open group is waited for and nothing is on its way, so more would gather in vain.
    /// One that only durable appends wait for lets a sync end first: then it needs none of its own.
    pub(super) fn is_cut_due(&self) -> bool {
        let behind = if self.open.is_durable { self.synced } else { self.written };
        self.write_below > self.open.position
            && behind == self.open.position
            && !self.open.records.is_empty()
    }

    /// The records of the open group, if all of them are to be durable.
    pub(super) fn durable_records(&self) -> usize {
        if self.open.is_durable { self.open.records() } else { 0 }
    }

    /// Closes the open group.
    pub(super) fn cut(&mut self) {
        if !self.open.records.is_empty() {
            let next = Group::new(&self.head, self.end(), self.open.records.len());
            self.queued.push_back(std::mem::replace(&mut self.open, next));
            (self.timer, self.wanted_timer) = (None, None);
        }
    }

    pub(super) fn next_write(&mut self) -> Option<Group> {
        let limit = self.zeroing.as_ref().map_or(u64::MAX, |zeros| zeros.start);
        let is_free = |group: &mut Group| group.position + group.len <= limit;
        let mut group =
            self.queued.pop_front_if(|g| self.flying.len() < WRITES_MAX && is_free(g))?;
        group.header = self.head.group_header(group.position, group.len as u32, self.synced);
        group.is_durable &= self.synced == group.position;
        self.wants_zeros = group.is_durable && group.len < ZEROS_BELOW;
        let next = self.head.next_group(group.position + group.len);
        self.flying.push_back((group.position, next, false));
        Some(group)
    }

    /// The bytes of the file to fill with zeros next. No group has ever been written there.
    pub(super) fn next_zeros(&mut self) -> Option<Range<u64>> {
        if !std::mem::take(&mut self.wants_zeros) || self.zeroing.is_some() {
            return None;
        }
        let from = self.zeroed.max(self.end() + ZEROS_BELOW);
        if from >= self.head.size.min(self.end() + ZEROS_BYTES) {
            return None;
        }
        self.zeroed = self.head.size.min(from + ZEROS_BYTES);
        self.zeroing = Some(from..self.zeroed);
        Some(JOURNAL_RING_AT + from..JOURNAL_RING_AT + self.zeroed)
    }

    pub(super) fn wrote_zeros(&mut self) {
        self.zeroing = None;
    }

    pub(super) fn wrote(&mut self, position: u64, is_durable: bool) {
        let write = self.flying.iter_mut().find(|write| write.0 == position);
        let (_, next, has_landed) = write.expect("the group was in flight");
        *has_landed = true;
        if is_durable {
            self.synced = *next;
        }
        while let Some((_, next, _)) = self.flying.pop_front_if(|write| write.2) {
            self.written = next;
        }
    }

    /// Asks for a sync of what is written.
    pub(super) fn sync_written(&mut self) {
        self.sync_below = self.sync_below.max(self.written);
    }

    pub(super) fn is_sync_due(&self) -> bool {
        self.written > self.synced
            && (self.sync_below > self.synced || self.written - self.synced >= UNSYNCED_MAX)
    }

    /// Groups below this position are reported as durable.
    pub(super) fn durable(&self) -> u64 {
        if canary::is(Canary::UnsyncedJournal) { self.written } else { self.synced }
    }

    /// The next partition that has news, with the level and the offset that it has reached.
    pub(super) fn next_news(&mut self) -> Option<(Weak<dyn Member>, Ack, u64)> {
        let synced = self.durable();
        if let Some((_, receipt)) = self.unwritten.pop_front_if(|(at, _)| *at < self.written) {
            return Some((receipt.member, Ack::Written, receipt.end_offset));
        }
        let (_, receipt) = self.unsynced.pop_front_if(|(at, _)| *at < synced)?;
        Some((receipt.member, Ack::Durable, receipt.end_offset))
    }
}
