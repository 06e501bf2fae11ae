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

/// The permitted losses that a recovery revealed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecoveryLosses {
    /// The number of acknowledged batches that the crash lost, as their acknowledgement level
    /// allows.
    pub(crate) lost_batches: u64,
    /// The number of possible consumer offsets that were beyond the log's end, and were lowered.
    pub(crate) lowered_offsets: u64,
}

impl Oracle {
    pub(crate) fn record_crash(&mut self, crash: Crash) {
        if crash == Crash::PowerCut {
            self.kill_safe_end = self.power_cut_safe_end;
        }
        self.flushed = [0; 2];
        self.consumers.record_crash();
    }

    /// Records a clean close that was issued after `calls` append calls.
    pub(crate) fn record_close(&mut self, calls: usize) {
        self.flushed(Ack::Durable, calls);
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
            calls: self.calls,
            first_call_since_open: self.calls,
            first_call_of_incarnation: self.calls,
            ..Oracle::new(self.partition_id, self.enforce_fsync)
        };
    }

    /// Whether the batch was sent to an earlier incarnation of the partition.
    pub(super) fn is_from_old_incarnation(&self, batch_number: usize) -> bool {
        self.sent[batch_number].order < self.first_call_of_incarnation
    }

    /// Checks that a recovered log that ends at `end` includes every guaranteed batch.
    pub(super) fn check_end(&self, end: u64) -> Result<(), Violation> {
        let required_end = self.damage.required_end(self.kill_safe_end);
        if end < required_end {
            return Err(format!(
                "the log ends at {end}, but everything below {required_end} was promised"
            ));
        }
        Ok(())
    }

    /// Records and checks the watermarks after recovery. With `had_read_errors`, the recovered
    /// consumer offsets may have any value.
    pub(crate) fn record_open(
        &mut self,
        marks: Watermarks,
        had_read_errors: bool,
        latest_us: u64,
    ) -> Result<RecoveryLosses, Violation> {
        let end = marks.appended();
        self.check_end(end)?;
        let mut losses = RecoveryLosses::default();
        if let Some((base, entry)) = self.log.range(..end).next_back()
            && entry.end > end
            && !self.damage.has_any()
        {
            return Err(format!(
                "the log ends at {end}, within batch {} at {base}",
                entry.batch_number
            ));
        }
        for (_, entry) in self.log.split_off(&end) {
            self.sent[entry.batch_number].state = BatchState::Absent;
            losses.lost_batches += 1;
        }
        self.kill_safe_end = self.kill_safe_end.min(end);
        self.power_cut_safe_end = self.power_cut_safe_end.min(end);
        losses.lowered_offsets = self.consumers.record_open(end, had_read_errors, latest_us);
        self.update_consumer_barrier();
        self.check_watermarks(marks, ObservedBounds { start: self.start(), end: 0 }, latest_us)?;
        self.finish_open(end);
        self.end_at_open = end;
        self.first_call_since_open = self.calls;
        self.time_max_at_open = self.time_max;
        self.flushed = [0; 2];
        Ok(losses)
    }

    /// Records that everything from `start` to `end` was polled, and checks that it has no
    /// unexplained gap. A batch that was sent before the last open and has not been seen must never
    /// appear.
    pub(crate) fn record_full_read(&mut self, start: u64, end: u64) -> Result<(), Violation> {
        let mut next = start;
        for (base, entry) in self.log.range(start..end) {
            if *base != next && !self.explains_hole(next, *base) {
                return Err(format!("offsets {next} to {base} are missing"));
            }
            next = entry.end;
        }
        if next < end && !self.explains_hole(next, end) {
            return Err(format!("offsets {next} to {end} are missing"));
        }
        if self.damage.has_any() {
            return Ok(());
        }
        for sent in self.sent.iter_mut().filter(|sent| sent.order < self.first_call_since_open) {
            if sent.state == BatchState::Unknown {
                sent.state = BatchState::Absent;
            }
        }
        Ok(())
    }
}
