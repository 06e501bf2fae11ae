//! The oracle's checks of crashes and recovery: which batches must survive, and which must never
//! reappear.

use corelog_storage::{Ack, Watermarks};

use super::{BatchState, ObservedBounds, Oracle, Violation};

/// The way in which a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Crash {
    /// The process died.
    Kill,
    /// The power failed.
    PowerCut,
}

/// The state in which a recovery left the log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenMode {
    #[default]
    Writable,
    /// Recovery could not change the files, so a torn tail is still there.
    ReadOnly,
    /// A read error kept recovery from telling a torn write from damage, and it could not store the
    /// mark. It serves the batches after the break, because they may have been acknowledged. That
    /// adds no guarantee: once the error has gone, recovery may find the write torn.
    ReadOnlyWithUnrecordedEnd,
}

/// The permitted losses that a recovery revealed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecoveryLosses {
    /// The number of acknowledged batches that the crash lost, as their acknowledgement level
    /// allows.
    pub(crate) lost_batches: u64,
    /// The number of possible consumer offsets that were beyond the log's end, and were lowered.
    pub(crate) lowered_consumer_offsets: u64,
}

impl Oracle {
    pub(crate) fn record_crash(&mut self, crash: Crash) {
        if crash == Crash::PowerCut {
            self.end_offset_surviving_kill = self.end_offset_surviving_power_cut;
        }
        self.flushed_appends_by_ack_level = [0; 2];
        self.consumers.record_crash();
    }

    /// Records a clean close that was issued after `calls` append calls.
    pub(crate) fn record_close(&mut self, calls: usize) {
        self.record_flush(Ack::Durable, calls);
        self.consumers.record_close();
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Sets the incarnation that is about to be opened. A new incarnation resets the model, and no
    /// batch sent earlier may appear again.
    pub(crate) fn set_incarnation(&mut self, incarnation: u64) {
        if incarnation == self.incarnation {
            return;
        }
        self.sent.iter_mut().for_each(|sent| sent.state = BatchState::Absent);
        *self = Oracle {
            incarnation,
            sent: std::mem::take(&mut self.sent),
            append_call_count: self.append_call_count,
            append_calls_before_open: self.append_call_count,
            append_calls_in_earlier_incarnations: self.append_call_count,
            ..Oracle::new(self.partition_id, self.enforce_fsync)
        };
    }

    /// Whether the batch was sent to an earlier incarnation of the partition.
    pub(super) fn is_from_old_incarnation(&self, batch_number: usize) -> bool {
        self.sent[batch_number].append_call_index < self.append_calls_in_earlier_incarnations
    }

    /// Checks that a recovered log that ends at `end` includes every guaranteed batch.
    pub(super) fn check_recovered_end_offset(&self, end: u64) -> Result<(), Violation> {
        let required_end = self.damage.required_end_offset(self.end_offset_surviving_kill);
        if end < required_end {
            return Err(format!(
                "the log ends at {end}, but everything below {required_end} was promised"
            ));
        }
        Ok(())
    }

    /// Removes the batches from `end` on from the known log, and returns their number.
    pub(super) fn record_recovered_end(&mut self, end: u64, mode: OpenMode) -> u64 {
        (self.end_offset_at_open, self.open_mode) = (end, mode);
        self.retention.has_failed_trim &= mode != OpenMode::Writable;
        for sent in self.sent.iter_mut().filter(|_| mode == OpenMode::Writable) {
            if matches!(sent.state, BatchState::InUntruncatedTail { log_end, .. } if end <= log_end)
            {
                sent.state = BatchState::Absent;
            }
        }
        // After unreadable bytes the end is an estimate, which can fall within a batch that was never written.
        let last = self
            .batches_by_base_offset
            .range(..end)
            .next_back()
            .filter(|_| self.damage.has_unreadable_tail());
        let unwritten = last
            .filter(|(base, it)| it.end_offset > end && **base >= self.end_offset_surviving_kill);
        let first_removed = unwritten.map_or(end, |(base, _)| *base);
        let removed = self.batches_by_base_offset.split_off(&first_removed);
        for (base, entry) in &removed {
            self.sent[entry.batch_number].state = self.state_of_unrecovered_batch(Some(*base));
        }
        removed.len() as u64
    }

    /// Returns the state of a batch that is not in the log as it was last opened.
    fn state_of_unrecovered_batch(&self, base_offset: Option<u64>) -> BatchState {
        match self.open_mode {
            OpenMode::Writable => BatchState::Absent,
            _ => BatchState::InUntruncatedTail { log_end: self.end_offset_at_open, base_offset },
        }
    }

    /// Records and checks the watermarks after recovery. With `had_read_errors`, the recovered
    /// consumer offsets may have any value.
    pub(crate) fn record_open(
        &mut self,
        marks: Watermarks,
        mode: OpenMode,
        had_read_errors: bool,
        latest_us: u64,
    ) -> Result<RecoveryLosses, Violation> {
        let end = marks.appended();
        self.check_recovered_end_offset(end)?;
        let mut losses = RecoveryLosses::default();
        if let Some((base, entry)) = self.batches_by_base_offset.range(..end).next_back()
            && entry.end_offset > end
            && !self.damage.has_any()
        {
            return Err(format!(
                "the log ends at {end}, within batch {} at {base}",
                entry.batch_number
            ));
        }
        losses.lost_batches = self.record_recovered_end(end, mode);
        self.end_offset_surviving_kill = self.end_offset_surviving_kill.min(end);
        self.end_offset_surviving_power_cut = self.end_offset_surviving_power_cut.min(end);
        losses.lowered_consumer_offsets =
            self.consumers.record_open(end, had_read_errors, latest_us);
        self.raise_slowest_consumer_bound();
        self.check_watermarks(
            marks,
            ObservedBounds { start: self.start_offset(), end: 0 },
            latest_us,
        )?;
        self.reset_allowed_losses_after_open(end);
        self.append_calls_before_open = self.append_call_count;
        self.highest_timestamp_at_open = self.highest_timestamp;
        self.flushed_appends_by_ack_level = [0; 2];
        Ok(losses)
    }

    /// Records that everything from `start` to `end` was polled, and checks that it has no
    /// unexplained gap. A batch that was sent before the last open and has not been seen is lost.
    pub(crate) fn record_whole_log_read(&mut self, start: u64, end: u64) -> Result<(), Violation> {
        let first_batch = self.base_offset_of_batch_at(start);
        let mut next = first_batch;
        for (base, entry) in self.batches_by_base_offset.range(first_batch..end) {
            if *base != next && !self.damage_explains_gap(next, *base) {
                return Err(format!("offsets {next} to {base} are missing"));
            }
            next = entry.end_offset;
        }
        if next < end && !self.damage_explains_gap(next, end) {
            return Err(format!("offsets {next} to {end} are missing"));
        }
        // A read-only log need not serve its unsynced end, so the read may have stopped before that.
        if self.damage.has_any() || end < self.end_offset_at_open {
            return Ok(());
        }
        // A batch that an exact trim hides may still be in its segment.
        let first_call = match self.batches_by_base_offset.range(first_batch..).next() {
            _ if start <= self.retention.segment_start_offset => 0,
            Some((_, entry)) => self.sent[entry.batch_number].append_call_index,
            None => usize::MAX,
        };
        let read_calls = first_call..self.append_calls_before_open;
        let unrecovered = self.state_of_unrecovered_batch(None);
        for sent in self.sent.iter_mut().filter(|sent| read_calls.contains(&sent.append_call_index))
        {
            if sent.state == BatchState::Unknown {
                sent.state = unrecovered;
            }
        }
        Ok(())
    }
}
