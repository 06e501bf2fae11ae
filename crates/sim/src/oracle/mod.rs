//! The oracle: a model of the guarantees of one partition. It is based on the documented contract
//! and shares no logic with the implementation.
//!
//! | guarantee (crates/README.md, docs/durability.md) | checked in |
//! | --- | --- |
//! | an acknowledged batch keeps its offset and timestamp; batches are stored in call order | [`Oracle::record_ack`] |
//! | offsets and timestamps increase, without overlap, and are never reused | [`Oracle::record_ack`] |
//! | `written` batches survive a kill and `durable` ones a power cut, with all earlier batches; only a suffix is lost | `recovery` |
//! | a refused or lost batch never appears; no batch is stored twice | `recovery` |
//! | a poll returns the sent bytes, from the requested offset and within its bounds | `polls` |
//! | damaged batches may be missing, but are never served with wrong content | `damage` |
//! | the log's start advances only as permitted, and never moves back | `retention` |
//! | an exact trim hides the messages below its offset, durably, and no others | `exact_trims` |
//! | stored offsets are kept, and are never above the log's end | `consumers` |
//!
//! The oracle knows every batch that was sent, and the parts of the log that acknowledgements and
//! polls have revealed. An unacknowledged batch may or may not be in the log, until a poll returns
//! it.

mod consumers;
mod damage;
mod exact_trims;
mod polls;
mod recovery;
mod retention;
#[cfg(test)]
mod tests;
mod visibility;

use std::collections::{BTreeMap, BTreeSet};

use corelog_storage::{Ack, Appended, Watermarks};

use crate::batches::ProducerBatch;

pub(crate) use consumers::OffsetValue;
pub(crate) use damage::CorruptionReport;
pub(crate) use polls::{PollBounds, PollRequest, PollResponse};
pub(crate) use recovery::{Crash, OpenMode};

/// The description of a violated guarantee.
pub(crate) type Violation = String;

/// Whether a sent batch is in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BatchState {
    /// There was no response, or the response left the outcome unknown.
    Unknown,
    /// In the log, at this base offset.
    StoredAtOffset(u64),
    /// Refused, or lost in a crash. No poll may return the batch.
    Absent,
    /// Beyond the end of a log that opened read-only, and so could not truncate its tail or assign
    /// the offsets again. A later recovery that continues after the damage keeps the batch, at its
    /// `base_offset` if that is known.
    InUntruncatedTail { log_end: u64, base_offset: Option<u64> },
}

struct SentBatch {
    batch: ProducerBatch,
    ack: Ack,
    state: BatchState,
    /// The batch's position in the call order. A refused batch gets a new position when it is
    /// retried.
    append_call_index: usize,
}

/// A batch in the log.
#[derive(Debug, Clone, Copy)]
struct StoredBatch {
    batch_number: usize,
    timestamp: u64,
    end_offset: u64,
}

/// The model of one partition's guarantees.
#[derive(Default)]
pub(crate) struct Oracle {
    partition_id: u32,
    enforce_fsync: bool,
    /// All sent batches, indexed by batch number.
    sent: Vec<SentBatch>,
    /// The number of append calls so far, including retries.
    append_call_count: usize,
    /// The batches that are known to be in the log, by base offset.
    batches_by_base_offset: BTreeMap<u64, StoredBatch>,
    retention: retention::RetentionState,
    /// The offsets to which an exact trim may have moved the start.
    exact_starts: BTreeSet<u64>,
    consumers: consumers::ConsumerOffsets,
    /// The partition's current incarnation.
    incarnation: u64,
    append_calls_in_earlier_incarnations: usize,
    /// Everything below this offset must survive a kill.
    end_offset_surviving_kill: u64,
    /// Everything below this offset must survive a power cut.
    end_offset_surviving_power_cut: u64,
    /// The number of append calls that completed flushes have covered: `[0]` for `Ack::Written`,
    /// `[1]` for `Ack::Durable`.
    flushed_appends_by_ack_level: [usize; 2],
    /// The log's end when it was last opened. Later appends get offsets from here on.
    end_offset_at_open: u64,
    open_mode: OpenMode,
    append_calls_before_open: usize,
    /// Known earlier than `append_calls_before_open`, because a poll's response can overtake the
    /// result of the open that follows a close.
    append_calls_before_close: usize,
    /// The highest batch timestamp that was ever seen.
    highest_timestamp: u64,
    highest_timestamp_at_open: u64,
    damage: damage::KnownDamage,
}

/// The start and end offsets of a log, as the oracle knew them when a request was issued. The
/// response is checked against these and not against the latest values, because responses to
/// concurrent requests may arrive in any order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObservedBounds {
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl Oracle {
    pub(crate) fn new(partition_id: u32, enforce_fsync: bool) -> Self {
        Oracle { partition_id, enforce_fsync, incarnation: 1, ..Oracle::default() }
    }

    /// Returns the number of append calls so far. A flush issued now covers all of them.
    pub(crate) fn append_call_count(&self) -> usize {
        self.append_call_count
    }

    pub(crate) fn next_batch_number(&self) -> usize {
        self.sent.len()
    }

    /// Records that `append` is being called with this batch. Returns the batch's number.
    pub(crate) fn record_append(&mut self, batch: ProducerBatch, ack: Ack) -> usize {
        let ack = if self.enforce_fsync { Ack::Durable } else { ack };
        self.sent.push(SentBatch {
            batch,
            ack,
            state: BatchState::Unknown,
            append_call_index: self.append_call_count,
        });
        self.append_call_count += 1;
        self.sent.len() - 1
    }

    /// Records that a refused batch is being sent again.
    pub(crate) fn record_retry(&mut self, batch_number: usize) {
        self.sent[batch_number].state = BatchState::Unknown;
        self.sent[batch_number].append_call_index = self.append_call_count;
        self.append_call_count += 1;
    }

    /// Records and checks the acknowledgement of a batch.
    pub(crate) fn record_ack(
        &mut self,
        batch_number: usize,
        appended: Appended,
    ) -> Result<(), Violation> {
        if self.is_from_old_incarnation(batch_number) {
            return Ok(());
        }
        let Appended { base_offset, base_timestamp, message_count } = appended;
        let count = self.sent[batch_number].batch.message_count();
        if message_count as usize != count {
            return Err(format!(
                "call {batch_number} sent {count} messages, the answer says {message_count}"
            ));
        }
        self.record_stored_batch(batch_number, base_offset, base_timestamp)?;
        let ack = self.sent[batch_number].ack;
        let level = [(Ack::Written, 0), (Ack::Durable, 1)];
        let order = self.sent[batch_number].append_call_index;
        let flushed = level
            .iter()
            .filter(|(_, at)| order < self.flushed_appends_by_ack_level[*at])
            .map(|(ack, _)| *ack);
        let ack = flushed.fold(ack, Ack::max);
        self.record_ack_level_reached(base_offset + u64::from(message_count), ack);
        Ok(())
    }

    /// Records that a batch was refused. Fails if the batch is known to be in the log.
    pub(crate) fn record_refusal(&mut self, batch_number: usize) -> Result<(), Violation> {
        if self.is_from_old_incarnation(batch_number) {
            return Ok(());
        }
        if let BatchState::StoredAtOffset(at) = self.sent[batch_number].state {
            return Err(format!(
                "call {batch_number} was refused, but its batch is at offset {at}"
            ));
        }
        self.sent[batch_number].state = BatchState::Absent;
        Ok(())
    }

    /// Records the completion of a flush to level `ack` that was issued after `calls` append calls.
    pub(crate) fn record_flush(&mut self, ack: Ack, calls: usize) {
        let ack = if self.enforce_fsync { Ack::Durable } else { ack };
        if ack >= Ack::Written {
            self.flushed_appends_by_ack_level[0] = self.flushed_appends_by_ack_level[0].max(calls);
        }
        if ack == Ack::Durable {
            self.flushed_appends_by_ack_level[1] = self.flushed_appends_by_ack_level[1].max(calls);
        }
        let covered = self
            .batches_by_base_offset
            .values()
            .filter(|entry| self.sent[entry.batch_number].append_call_index < calls);
        if let Some(end) = covered.map(|entry| entry.end_offset).max() {
            self.record_ack_level_reached(end, ack);
        }
    }

    /// Returns the minimum start and end that a request issued now must observe.
    pub(crate) fn observed_bounds(&self) -> ObservedBounds {
        ObservedBounds { start: self.start_offset(), end: self.known_end_offset() }
    }

    /// Checks the response to a request for watermarks that was issued after `before` was observed.
    pub(crate) fn check_watermarks(
        &mut self,
        marks: Watermarks,
        before: ObservedBounds,
        latest_us: u64,
    ) -> Result<(), Violation> {
        let start = marks.start();
        let durable = marks.durable();
        let written = marks.written();
        let appended = marks.appended();
        if start > durable || durable > written || written > appended {
            return Err(format!("watermarks out of order: {marks:?}"));
        }
        self.check_start_offset(start, before.start, latest_us)?;
        let known = before.end;
        self.record_watermark_levels(written, durable);
        if appended < known {
            return Err(format!("offset {known} was given away, but the end is {appended}"));
        }
        Ok(())
    }

    /// Records the guarantees that the `written` and `durable` watermarks give.
    fn record_watermark_levels(&mut self, written: u64, durable: u64) {
        let most = match self.open_mode {
            OpenMode::ReadOnlyWithUnrecordedEnd => 0,
            // After damage, the watermarks may cover offsets at which no batch was ever stored.
            _ if self.damage.has_any() => self.known_end_offset(),
            _ => u64::MAX,
        };
        self.record_ack_level_reached(written.min(most), Ack::Written);
        self.record_ack_level_reached(durable.min(most), Ack::Durable);
    }

    /// Records that everything below `end` has reached level `ack`.
    fn record_ack_level_reached(&mut self, end: u64, ack: Ack) {
        if ack >= Ack::Written {
            self.end_offset_surviving_kill = self.end_offset_surviving_kill.max(end);
        }
        if ack == Ack::Durable {
            self.end_offset_surviving_power_cut = self.end_offset_surviving_power_cut.max(end);
        }
    }

    /// Records that a batch is stored at offset `base`, and checks that against the known log.
    fn record_stored_batch(
        &mut self,
        batch_number: usize,
        base: u64,
        timestamp: u64,
    ) -> Result<(), Violation> {
        let Some(sent) = self.sent.get(batch_number) else {
            return Err(format!("batch {batch_number} at offset {base} was never sent"));
        };
        let known_base = match sent.state {
            BatchState::Unknown => None,
            BatchState::StoredAtOffset(at) => Some(at),
            BatchState::InUntruncatedTail { base_offset, .. } if self.damage.has_any() => {
                base_offset
            }
            BatchState::Absent | BatchState::InUntruncatedTail { .. } => {
                return Err(format!(
                    "batch {batch_number} at offset {base} was refused or lost before, and is there now"
                ));
            }
        };
        if let Some(at) = known_base.filter(|at| *at != base) {
            return Err(format!("batch {batch_number} is at offset {at} and at {base}"));
        }
        let order = sent.append_call_index;
        let end = base + sent.batch.message_count() as u64;
        if let Some(known) = self.batches_by_base_offset.get(&base) {
            if (known.batch_number, known.timestamp) != (batch_number, timestamp) {
                let was = known.batch_number;
                let at = known.timestamp;
                return Err(format!(
                    "offset {base} held batch {was} of time {at}, now batch {batch_number} of time {timestamp}"
                ));
            }
            return Ok(());
        }
        self.check_order_with_adjacent_batches(batch_number, base, end, timestamp)?;
        if order >= self.append_calls_before_open && base < self.end_offset_at_open {
            return Err(format!(
                "batch {batch_number} got offset {base}, but the log ended at {} when it was opened",
                self.end_offset_at_open
            ));
        }
        if order >= self.append_calls_before_open && timestamp <= self.highest_timestamp_at_open {
            return Err(format!(
                "batch {batch_number} got time {timestamp}, but {} was given away before",
                self.highest_timestamp_at_open
            ));
        }
        self.batches_by_base_offset
            .insert(base, StoredBatch { batch_number, timestamp, end_offset: end });
        self.sent[batch_number].state = BatchState::StoredAtOffset(base);
        self.highest_timestamp = self.highest_timestamp.max(timestamp);
        Ok(())
    }

    /// Checks that offsets do not overlap, and that call order and timestamps increase along the
    /// log.
    fn check_order_with_adjacent_batches(
        &self,
        batch_number: usize,
        base: u64,
        end: u64,
        time: u64,
    ) -> Result<(), Violation> {
        let order = |batch_number: usize| self.sent[batch_number].append_call_index;
        let before = self.batches_by_base_offset.range(..base).next_back();
        let after = self.batches_by_base_offset.range(base..).next();
        if let Some((at, entry)) = before
            && (entry.end_offset > base
                || order(entry.batch_number) >= order(batch_number)
                || entry.timestamp >= time)
        {
            return Err(format!(
                "batch {batch_number} at {base}..{end}, time {time}, does not follow batch {} at {at}..{}, \
                 time {}",
                entry.batch_number, entry.end_offset, entry.timestamp
            ));
        }
        if let Some((at, entry)) = after
            && (end > *at
                || order(batch_number) >= order(entry.batch_number)
                || time >= entry.timestamp)
        {
            return Err(format!(
                "batch {batch_number} at {base}..{end}, time {time}, does not precede batch {} at {at}..{}, \
                 time {}",
                entry.batch_number, entry.end_offset, entry.timestamp
            ));
        }
        Ok(())
    }

    /// Returns the end offset of the last batch that is known to be in the log.
    pub(crate) fn known_end_offset(&self) -> u64 {
        self.batches_by_base_offset.last_key_value().map_or(0, |(_, entry)| entry.end_offset)
    }

    /// Returns the base offset of the known batch that holds `offset`, or else `offset`.
    fn base_offset_of_batch_at(&self, offset: u64) -> u64 {
        let before = self.batches_by_base_offset.range(..offset).next_back();
        before.filter(|(_, entry)| entry.end_offset > offset).map_or(offset, |(base, _)| *base)
    }

    /// Returns the timestamps of the batches that are known to be in the log.
    pub(crate) fn known_batch_timestamps(&self) -> Vec<u64> {
        self.batches_by_base_offset.values().map(|entry| entry.timestamp).collect()
    }
}
