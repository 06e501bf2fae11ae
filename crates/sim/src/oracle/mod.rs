//! The oracle: a model of the guarantees of one partition. It is based on the documented contract
//! and shares no logic with the implementation.
//!
//! | guarantee (docs/architecture.md, docs/durability.md) | checked in |
//! | --- | --- |
//! | an acknowledged batch keeps its offset and timestamp; batches are stored in call order | [`Oracle::record_ack`] |
//! | offsets and timestamps increase, without overlap, and are never reused | [`Oracle::record_ack`] |
//! | `written` batches survive a kill and `durable` ones a power cut, with all earlier batches; only a suffix is lost | `recovery` |
//! | a refused or lost batch never appears; no batch is stored twice | `recovery` |
//! | a poll returns the sent bytes, from the requested offset and within its bounds | `polls` |
//! | damaged batches may be missing, but are never served with wrong content | `damage` |
//! | the log's start advances only as permitted, and never moves back | `retention` |
//! | stored offsets are kept, and are never above the log's end | `consumers` |
//!
//! The oracle knows every batch that was sent, and the parts of the log that acknowledgements and
//! polls have revealed. An unacknowledged batch may or may not be in the log, until a poll returns
//! it.

mod consumers;
mod damage;
mod polls;
mod recovery;
mod retention;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use corelog_storage::{Ack, Appended, Watermarks};

use crate::batches::ProducerBatch;

pub(crate) use consumers::OffsetValue;
pub(crate) use damage::CorruptionReport;
pub(crate) use polls::{PollBounds, PollRequest, PollResponse, PollSummary};
pub(crate) use recovery::Crash;

/// The description of a violated guarantee.
pub(crate) type Violation = String;

/// Whether a sent batch is in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BatchState {
    /// There was no response, or the response left the outcome unknown.
    Unknown,
    /// In the log, at this base offset.
    Stored(u64),
    /// Refused, or lost in a crash. No poll may return the batch.
    Absent,
}

struct SentBatch {
    batch: ProducerBatch,
    ack: Ack,
    state: BatchState,
    /// The batch's position in the call order. A refused batch gets a new position when it is
    /// retried.
    order: usize,
}

/// A batch in the log.
#[derive(Debug, Clone, Copy)]
struct LogEntry {
    batch_number: usize,
    timestamp: u64,
    end: u64,
}

/// The model of one partition's guarantees.
pub(crate) struct Oracle {
    partition_id: u32,
    enforce_fsync: bool,
    /// All sent batches, indexed by batch number.
    sent: Vec<SentBatch>,
    /// The number of append calls so far, including retries.
    calls: usize,
    /// The batches that are known to be in the log, by base offset.
    log: BTreeMap<u64, LogEntry>,
    retention: retention::RetentionState,
    consumers: consumers::ConsumerOffsets,
    /// The partition's current incarnation.
    incarnation: u64,
    first_call_of_incarnation: usize,
    /// Everything below this offset must survive a kill.
    kill_safe_end: u64,
    /// Everything below this offset must survive a power cut.
    power_cut_safe_end: u64,
    /// The number of append calls that completed flushes have covered: `[0]` for `Ack::Written`,
    /// `[1]` for `Ack::Durable`.
    flushed: [usize; 2],
    /// The log's end when it was last opened. Later appends get offsets from here on.
    end_at_open: u64,
    first_call_since_open: usize,
    /// The highest batch timestamp that was ever seen.
    time_max: u64,
    time_max_at_open: u64,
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
        Oracle {
            partition_id,
            enforce_fsync,
            sent: Vec::new(),
            calls: 0,
            log: BTreeMap::new(),
            retention: retention::RetentionState::default(),
            consumers: consumers::ConsumerOffsets::default(),
            incarnation: 1,
            first_call_of_incarnation: 0,
            kill_safe_end: 0,
            power_cut_safe_end: 0,
            flushed: [0; 2],
            end_at_open: 0,
            first_call_since_open: 0,
            time_max: 0,
            time_max_at_open: 0,
            damage: damage::KnownDamage::default(),
        }
    }

    /// Returns the number of append calls so far. A flush issued now covers all of them.
    pub(crate) fn calls(&self) -> usize {
        self.calls
    }

    pub(crate) fn next_batch_number(&self) -> usize {
        self.sent.len()
    }

    /// Records that `append` is being called with this batch. Returns the batch's number.
    pub(crate) fn record_append(&mut self, batch: ProducerBatch, ack: Ack) -> usize {
        let ack = if self.enforce_fsync { Ack::Durable } else { ack };
        self.sent.push(SentBatch { batch, ack, state: BatchState::Unknown, order: self.calls });
        self.calls += 1;
        self.sent.len() - 1
    }

    /// Records that a refused batch is being sent again.
    pub(crate) fn record_retry(&mut self, batch_number: usize) {
        self.sent[batch_number].state = BatchState::Unknown;
        self.sent[batch_number].order = self.calls;
        self.calls += 1;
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
        let order = self.sent[batch_number].order;
        let flushed = level.iter().filter(|(_, at)| order < self.flushed[*at]).map(|(ack, _)| *ack);
        let ack = flushed.fold(ack, Ack::max);
        self.record_guarantee(base_offset + u64::from(message_count), ack);
        Ok(())
    }

    /// Records that a batch was refused. Fails if the batch is known to be in the log.
    pub(crate) fn record_refusal(&mut self, batch_number: usize) -> Result<(), Violation> {
        if self.is_from_old_incarnation(batch_number) {
            return Ok(());
        }
        if let BatchState::Stored(at) = self.sent[batch_number].state {
            return Err(format!(
                "call {batch_number} was refused, but its batch is at offset {at}"
            ));
        }
        self.sent[batch_number].state = BatchState::Absent;
        Ok(())
    }

    /// Records the completion of a flush to level `ack` that was issued after `calls` append calls.
    pub(crate) fn flushed(&mut self, ack: Ack, calls: usize) {
        let ack = if self.enforce_fsync { Ack::Durable } else { ack };
        if ack >= Ack::Written {
            self.flushed[0] = self.flushed[0].max(calls);
        }
        if ack == Ack::Durable {
            self.flushed[1] = self.flushed[1].max(calls);
        }
        let covered = self.log.values().filter(|entry| self.sent[entry.batch_number].order < calls);
        if let Some(end) = covered.map(|entry| entry.end).max() {
            self.record_guarantee(end, ack);
        }
    }

    /// Returns the minimum start and end that a request issued now must observe.
    pub(crate) fn observed_bounds(&self) -> ObservedBounds {
        ObservedBounds { start: self.start(), end: self.known_end() }
    }

    /// Checks the response to a request for watermarks that was issued after `before` was observed.
    pub(crate) fn check_watermarks(
        &mut self,
        marks: Watermarks,
        before: ObservedBounds,
        latest_us: u64,
    ) -> Result<(), Violation> {
        let (start, durable) = (marks.start(), marks.durable());
        let (written, appended) = (marks.written(), marks.appended());
        if start > durable || durable > written || written > appended {
            return Err(format!("watermarks out of order: {marks:?}"));
        }
        self.check_start(start, before.start, latest_us)?;
        let known = before.end;
        // After damage, the watermarks may cover offsets at which no batch was ever stored.
        let most = if self.damage.has_any() { self.known_end() } else { u64::MAX };
        self.record_guarantee(written.min(most), Ack::Written);
        self.record_guarantee(durable.min(most), Ack::Durable);
        if appended < known {
            return Err(format!("offset {known} was given away, but the end is {appended}"));
        }
        Ok(())
    }

    /// Records that everything below `end` has reached level `ack`.
    fn record_guarantee(&mut self, end: u64, ack: Ack) {
        if ack >= Ack::Written {
            self.kill_safe_end = self.kill_safe_end.max(end);
        }
        if ack == Ack::Durable {
            self.power_cut_safe_end = self.power_cut_safe_end.max(end);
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
        match sent.state {
            BatchState::Absent => {
                return Err(format!(
                    "batch {batch_number} at offset {base} was refused or lost before, and is there now"
                ));
            }
            BatchState::Stored(at) if at != base => {
                return Err(format!("batch {batch_number} is at offset {at} and at {base}"));
            }
            _ => {}
        }
        let order = sent.order;
        let end = base + sent.batch.message_count() as u64;
        if let Some(known) = self.log.get(&base) {
            if (known.batch_number, known.timestamp) != (batch_number, timestamp) {
                let (was, at) = (known.batch_number, known.timestamp);
                return Err(format!(
                    "offset {base} held batch {was} of time {at}, now batch {batch_number} of time {timestamp}"
                ));
            }
            return Ok(());
        }
        self.check_neighbours(batch_number, base, end, timestamp)?;
        if order >= self.first_call_since_open && base < self.end_at_open {
            return Err(format!(
                "batch {batch_number} got offset {base}, but the log ended at {} when it was opened",
                self.end_at_open
            ));
        }
        if order >= self.first_call_since_open && timestamp <= self.time_max_at_open {
            return Err(format!(
                "batch {batch_number} got time {timestamp}, but {} was given away before",
                self.time_max_at_open
            ));
        }
        self.log.insert(base, LogEntry { batch_number, timestamp, end });
        self.sent[batch_number].state = BatchState::Stored(base);
        self.time_max = self.time_max.max(timestamp);
        Ok(())
    }

    /// Checks that offsets do not overlap, and that call order and timestamps increase along the
    /// log.
    fn check_neighbours(
        &self,
        batch_number: usize,
        base: u64,
        end: u64,
        time: u64,
    ) -> Result<(), Violation> {
        let order = |batch_number: usize| self.sent[batch_number].order;
        let before = self.log.range(..base).next_back();
        let after = self.log.range(base..).next();
        if let Some((at, entry)) = before
            && (entry.end > base
                || order(entry.batch_number) >= order(batch_number)
                || entry.timestamp >= time)
        {
            return Err(format!(
                "batch {batch_number} at {base}..{end}, time {time}, does not follow batch {} at {at}..{}, \
                 time {}",
                entry.batch_number, entry.end, entry.timestamp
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
                entry.batch_number, entry.end, entry.timestamp
            ));
        }
        Ok(())
    }

    /// Returns the end offset of the last batch that is known to be in the log.
    pub(crate) fn known_end(&self) -> u64 {
        self.log.last_key_value().map_or(0, |(_, entry)| entry.end)
    }

    /// Returns the timestamps of the batches that are known to be in the log.
    pub(crate) fn timestamps(&self) -> Vec<u64> {
        self.log.values().map(|entry| entry.timestamp).collect()
    }
}
