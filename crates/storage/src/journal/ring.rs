//! The journal's ring buffer. It collects records into groups, each of which is one write, and
//! tracks the written and synced prefix of the groups. It does no I/O.
//!
//! `stored_file_header.start <= written_position <= open_group.ring_position`, and
//! `synced_position <= written_position`. Each of these is the position at which a group begins.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Weak;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::layout::{journal_group, journal_record};
use corelog_format::{BatchHeader, JOURNAL_GROUP_ROOM, JOURNAL_RING_AT, JournalHead};

use super::JournaledPartition;
use crate::batch::Ack;
use crate::canary::{self, Canary};

/// The maximum length of a group, in bytes. A full group is written immediately.
const RECORD_GROUP_BYTES_MAX: u64 = 512 << 10;
/// The maximum number of group writes in flight.
const WRITES_IN_FLIGHT_MAX: usize = 8;
/// The maximum number of bytes that may wait to be written.
const UNWRITTEN_BYTES_MAX: u64 = 8 << 20;
/// A sync starts after this many unsynced bytes, even if no request needs one.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;
/// During the first lap of the ring, zeros are written this far ahead of small durable groups, in
/// pieces of this size. That makes the groups' writes faster, because overwriting blocks needs no
/// update of file system metadata.
const ZERO_FILL_AHEAD_BYTES: u64 = 1 << 20;
/// For groups of at least this many bytes, zero-filling costs more than it saves.
const MAX_GROUP_BYTES_FOR_ZERO_FILL: u64 = 128 << 10;

/// How soon a batch has to be written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FlushUrgency {
    /// The level that a request waits for.
    pub(crate) ack: Ack,
    /// The batch is written after this time at the latest.
    pub(crate) flush_after: Duration,
    /// The batch is written at the latest when its group has this many bytes.
    pub(crate) flush_threshold_bytes: u64,
}

/// A partition that waits for its batches below `end_offset` to be written or synced.
pub(super) struct JournalWaiter {
    pub(super) partition: Weak<dyn JournaledPartition>,
    pub(super) end_offset: u64,
}

/// Records that are written together.
pub(super) struct RecordGroup {
    pub(super) ring_position: u64,
    /// The group's byte offset in the journal file.
    pub(super) file_offset: u64,
    /// The group's length in bytes, without padding.
    pub(super) len: u64,
    /// Whether the group is written with `O_DSYNC`. Before it is dispatched, this means that every
    /// record requests durability.
    pub(super) needs_dsync: bool,
    header: [u8; journal_group::LEN],
    records: Records,
}

/// Each record's header and batch.
type Records = Vec<([u8; journal_record::LEN], Bytes)>;

impl RecordGroup {
    fn new(head: &JournalHead, position: u64, records: Records) -> Self {
        RecordGroup {
            ring_position: position,
            file_offset: JOURNAL_RING_AT + position % head.size,
            len: journal_group::LEN as u64,
            needs_dsync: true,
            header: [0; _],
            records,
        }
    }

    pub(super) fn record_count(&self) -> usize {
        self.records.len()
    }

    /// Fills `into` with the group's bytes from byte `from` on, then with zeros.
    pub(super) fn copy_into(&self, mut from: usize, mut into: &mut [u8]) {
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

/// A timer after which a group must be written.
pub(super) struct FlushTimer {
    pub(super) delay: Duration,
    pub(super) group_position: u64,
}

/// The successful write of a group.
pub(super) struct CompletedWrite {
    pub(super) group_position: u64,
    pub(super) is_durable: bool,
}

/// The notification that a waiting partition's batches below `end_offset` have reached `level`.
pub(super) struct ReachedOffset {
    pub(super) partition: Weak<dyn JournaledPartition>,
    pub(super) level: Ack,
    pub(super) end_offset: u64,
}

pub(super) struct Ring {
    /// The journal's head, as it is stored in both slots.
    pub(super) stored_file_header: JournalHead,
    open_group: RecordGroup,
    /// The empty lists of groups that are written, for reuse.
    spare_record_lists: Vec<Records>,
    queued_groups: VecDeque<RecordGroup>,
    /// The dispatched groups, each with its position, the next group's position, and whether its
    /// write has completed.
    in_flight_group_writes: VecDeque<(u64, u64, bool)>,
    pub(super) written_position: u64,
    pub(super) synced_position: u64,
    /// Groups that begin below `write_target_position` must be written, and groups below
    /// `sync_target_position` must be synced.
    write_target_position: u64,
    sync_target_position: u64,
    /// The duration of the shortest flush timer that is running for the open group.
    shortest_running_flush_timer: Option<Duration>,
    flush_timer_to_start: Option<Duration>,
    /// The end of the first lap at the ring's current size. Beyond it, every block was written before.
    first_lap_end_position: u64,
    /// The end of the zero-filled space, and the range of the zero-fill that is in flight.
    zero_filled_end_position: u64,
    zero_fill_in_flight: Option<Range<u64>>,
    needs_zero_fill: bool,
    /// The partitions that wait for a write and for a sync, respectively, each with the position of
    /// its group.
    write_waiters_by_group_position: VecDeque<(u64, JournalWaiter)>,
    sync_waiters_by_group_position: VecDeque<(u64, JournalWaiter)>,
}

impl Ring {
    pub(super) fn new(head: JournalHead) -> Self {
        Ring {
            open_group: RecordGroup::new(&head, head.start, Records::new()),
            spare_record_lists: Vec::new(),
            queued_groups: VecDeque::new(),
            in_flight_group_writes: VecDeque::new(),
            written_position: head.start,
            synced_position: head.start,
            write_target_position: 0,
            sync_target_position: 0,
            shortest_running_flush_timer: None,
            flush_timer_to_start: None,
            first_lap_end_position: head.size,
            zero_filled_end_position: head.start,
            zero_fill_in_flight: None,
            needs_zero_fill: false,
            write_waiters_by_group_position: VecDeque::new(),
            sync_waiters_by_group_position: VecDeque::new(),
            stored_file_header: head,
        }
    }

    /// The position after everything that was pushed.
    pub(super) fn end_position(&self) -> u64 {
        match self.open_group.records.is_empty() {
            true => self.open_group.ring_position,
            false => self
                .stored_file_header
                .next_group(self.open_group.ring_position + self.open_group.len),
        }
    }

    /// Whether a record of the maximum length would fit without overwriting records at or after the
    /// start position in the stored head.
    pub(super) fn has_space(&self) -> bool {
        self.end_position() + JOURNAL_GROUP_ROOM
            <= self.stored_file_header.start + self.stored_file_header.size
    }

    pub(super) fn has_too_many_unwritten_bytes(&self, limit: Option<u64>) -> bool {
        self.open_group.ring_position - self.written_position
            >= limit.unwrap_or(u64::MAX).min(UNWRITTEN_BYTES_MAX)
    }

    /// Adds a record, and returns the position of its group.
    pub(super) fn push(
        &mut self,
        incarnation: u64,
        batch: &BatchHeader,
        bytes: &Bytes,
        urgency: FlushUrgency,
    ) -> u64 {
        let len = (journal_record::LEN + bytes.len()) as u64;
        let lap_left = JOURNAL_RING_AT + self.stored_file_header.size - self.open_group.file_offset;
        if self.open_group.len + len
            > lap_left.min(RECORD_GROUP_BYTES_MAX).min(self.stored_file_header.size / 8)
        {
            self.close_group();
        }
        let position = self.open_group.ring_position;
        let header = self.stored_file_header.record_header(
            position + self.open_group.len,
            incarnation,
            batch,
        );
        self.open_group.records.push((header, bytes.clone()));
        self.open_group.len += len;
        self.open_group.needs_dsync &= urgency.ack == Ack::Durable;
        let is_due = self.open_group.len >= urgency.flush_threshold_bytes;
        match if is_due { urgency.ack.max(Ack::Written) } else { urgency.ack } {
            Ack::Appended
                if self
                    .shortest_running_flush_timer
                    .is_none_or(|timer| urgency.flush_after < timer) =>
            {
                self.shortest_running_flush_timer = Some(urgency.flush_after);
                self.flush_timer_to_start = self.shortest_running_flush_timer;
            }
            level => self.request_flush(level),
        }
        position
    }

    /// Registers `waiter` to be notified when all records pushed so far have reached `level`.
    pub(super) fn add_waiter(&mut self, level: Ack, waiter: JournalWaiter) {
        let position =
            self.open_group.ring_position.saturating_sub(self.open_group.records.is_empty().into());
        let queue = if level == Ack::Durable {
            &mut self.sync_waiters_by_group_position
        } else {
            &mut self.write_waiters_by_group_position
        };
        queue.push_back((position, waiter));
    }

    /// An exclusive upper bound for the positions of all groups that have records.
    pub(super) fn flush_target_covering_all_records(&self) -> u64 {
        self.open_group.ring_position + u64::from(!self.open_group.records.is_empty())
    }

    /// Requests that all records pushed so far reach `level`.
    pub(super) fn request_flush(&mut self, level: Ack) {
        let below = self.flush_target_covering_all_records();
        if level >= Ack::Written {
            self.write_target_position = below;
        }
        if level == Ack::Durable {
            self.sync_target_position = below;
        }
    }

    /// Takes the flush timer that should be started.
    pub(super) fn take_flush_timer(&mut self) -> Option<FlushTimer> {
        let delay = self.flush_timer_to_start.take()?;
        Some(FlushTimer { delay, group_position: self.open_group.ring_position })
    }

    pub(super) fn on_flush_timer(&mut self, position: u64) {
        self.write_target_position = self.write_target_position.max(position + 1);
    }

    /// Whether a write of the open group was requested and all earlier groups are written, so that
    /// there is no reason to collect more records. A group of only durable appends also waits until
    /// the earlier groups are synced, because it can then be written with `O_DSYNC` and needs no
    /// separate sync.
    pub(super) fn should_close_group(&self) -> bool {
        let completed =
            if self.open_group.needs_dsync { self.synced_position } else { self.written_position };
        self.write_target_position > self.open_group.ring_position
            && completed == self.open_group.ring_position
            && !self.open_group.records.is_empty()
    }

    /// The number of records in the open group if all of them must be durable, and otherwise 0.
    pub(super) fn open_group_record_count_if_dsync(&self) -> usize {
        if self.open_group.needs_dsync { self.open_group.record_count() } else { 0 }
    }

    pub(super) fn open_group_position(&self) -> u64 {
        self.open_group.ring_position
    }

    /// Queues the open group for writing, unless it is empty, and opens a new one.
    pub(super) fn close_group(&mut self) {
        if !self.open_group.records.is_empty() {
            let next = RecordGroup::new(
                &self.stored_file_header,
                self.end_position(),
                self.spare_record_lists.pop().unwrap_or_default(),
            );
            self.queued_groups.push_back(std::mem::replace(&mut self.open_group, next));
            (self.shortest_running_flush_timer, self.flush_timer_to_start) = (None, None);
        }
    }

    pub(super) fn recycle(&mut self, RecordGroup { mut records, .. }: RecordGroup) {
        if self.spare_record_lists.len() < WRITES_IN_FLIGHT_MAX {
            records.clear();
            self.spare_record_lists.push(records);
        }
    }

    pub(super) fn next_write(&mut self) -> Option<RecordGroup> {
        let limit = self.zero_fill_in_flight.as_ref().map_or(u64::MAX, |zeros| zeros.start);
        let is_free = |group: &mut RecordGroup| group.ring_position + group.len <= limit;
        let mut group = self.queued_groups.pop_front_if(|g| {
            self.in_flight_group_writes.len() < WRITES_IN_FLIGHT_MAX && is_free(g)
        })?;
        group.header = self.stored_file_header.group_header(
            group.ring_position,
            group.len as u32,
            self.synced_position,
        );
        group.needs_dsync &= self.synced_position == group.ring_position;
        self.needs_zero_fill = group.needs_dsync && group.len < MAX_GROUP_BYTES_FOR_ZERO_FILL;
        let next = self.stored_file_header.next_group(group.ring_position + group.len);
        self.in_flight_group_writes.push_back((group.ring_position, next, false));
        Some(group)
    }

    /// The next byte range of the file to fill with zeros. No group has ever been written there.
    pub(super) fn next_zero_fill(&mut self) -> Option<Range<u64>> {
        if !std::mem::take(&mut self.needs_zero_fill) || self.zero_fill_in_flight.is_some() {
            return None;
        }
        let from =
            self.zero_filled_end_position.max(self.end_position() + MAX_GROUP_BYTES_FOR_ZERO_FILL);
        if from >= self.first_lap_end_position.min(self.end_position() + ZERO_FILL_AHEAD_BYTES) {
            return None;
        }
        let end = self.first_lap_end_position.min(from + ZERO_FILL_AHEAD_BYTES);
        self.zero_filled_end_position = end;
        self.zero_fill_in_flight = Some(from..end);
        let file_offset = JOURNAL_RING_AT + from % self.stored_file_header.size;
        Some(file_offset..file_offset + (end - from))
    }

    /// The positions of the lap that the next group is written in.
    pub(super) fn current_lap(&self) -> Range<u64> {
        let size = self.stored_file_header.size;
        let start = self.end_position() / size * size;
        start..start + size
    }

    /// Switches to the larger size in `head`, which extends the current lap.
    pub(super) fn on_grown(&mut self, head: JournalHead) {
        let lap = self.current_lap();
        assert!(
            lap.start <= head.start && lap.start.is_multiple_of(head.size),
            "growth moves no record"
        );
        if self.first_lap_end_position < lap.end {
            self.zero_filled_end_position = lap.end;
        }
        self.first_lap_end_position = lap.start + head.size;
        self.stored_file_header = head;
    }

    pub(super) fn on_zero_fill_completed(&mut self) {
        self.zero_fill_in_flight = None;
    }

    pub(super) fn on_write_completed(&mut self, completed: CompletedWrite) {
        let CompletedWrite { group_position: position, is_durable } = completed;
        let write = self.in_flight_group_writes.iter_mut().find(|write| write.0 == position);
        let (_, next, is_complete) = write.expect("the group was in flight");
        *is_complete = true;
        if is_durable {
            self.synced_position = *next;
        }
        while let Some((_, next, _)) = self.in_flight_group_writes.pop_front_if(|write| write.2) {
            self.written_position = next;
        }
    }

    /// Requests a sync of the groups that are written.
    pub(super) fn request_sync_of_written(&mut self) {
        self.sync_target_position = self.sync_target_position.max(self.written_position);
    }

    pub(super) fn is_sync_due(&self) -> bool {
        self.written_position > self.synced_position
            && (self.sync_target_position > self.synced_position
                || self.written_position - self.synced_position >= UNSYNCED_BYTES_MAX)
    }

    /// Groups below this position are reported as durable.
    pub(super) fn durable_position(&self) -> u64 {
        if canary::is_active(Canary::UnsyncedJournal) {
            self.written_position
        } else {
            self.synced_position
        }
    }

    /// Takes the next notification that is due.
    pub(super) fn pop_reached_offset(&mut self) -> Option<ReachedOffset> {
        let reached = |JournalWaiter { partition, end_offset }, level| ReachedOffset {
            partition,
            level,
            end_offset,
        };
        let synced = self.durable_position();
        if let Some((_, waiter)) =
            self.write_waiters_by_group_position.pop_front_if(|(at, _)| *at < self.written_position)
        {
            return Some(reached(waiter, Ack::Written));
        }
        let (_, waiter) =
            self.sync_waiters_by_group_position.pop_front_if(|(at, _)| *at < synced)?;
        Some(reached(waiter, Ack::Durable))
    }
}
