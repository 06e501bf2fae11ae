//! The oracle's rule for visibility: polls see a batch when it has reached the level that its append
//! requested, and so have all batches before it.

use corelog_storage::{Ack, Watermarks};

use super::{BatchState, Oracle, Violation};

impl Oracle {
    /// Records that a close has ended, with or without an I/O error. Later polls read a recovered log.
    pub(crate) fn record_end_of_close(&mut self) {
        self.append_calls_before_close = self.append_call_count;
    }

    /// The end of the written batches that polls had to see when the log had `marks`.
    pub(crate) fn required_visible_end(&self, marks: Watermarks) -> u64 {
        let has_unplaced_durable_append = self.sent.iter().any(|sent| {
            sent.ack == Ack::Durable
                && sent.state == BatchState::Unknown
                && sent.append_call_index >= self.append_calls_in_earlier_incarnations
        });
        let mut end = marks.durable();
        for (base, batch) in self.batches_by_base_offset.range(end..marks.written()) {
            if *base > end && has_unplaced_durable_append {
                return end;
            }
            if self.sent[batch.batch_number].ack == Ack::Durable {
                return *base;
            }
            end = batch.end_offset;
        }
        if has_unplaced_durable_append { end } else { marks.written() }
    }

    /// Checks a poll that has served messages up to `served_end`, against `marks` from after it.
    pub(crate) fn check_served_batches_reached_their_levels(
        &self,
        served_end: u64,
        marks: Watermarks,
    ) -> Result<(), Violation> {
        let unsynced = marks.durable()..served_end.max(marks.durable());
        for (base, batch) in self.batches_by_base_offset.range(unsynced) {
            let sent = &self.sent[batch.batch_number];
            let is_early = match sent.ack {
                Ack::Appended => false,
                Ack::Written => batch.end_offset > marks.written(),
                Ack::Durable => true,
            };
            // No file records the level, so recovery that cannot sync serves every valid batch.
            let recovered_calls = self.append_calls_before_open.max(self.append_calls_before_close);
            if is_early && sent.append_call_index >= recovered_calls {
                return Err(format!(
                    "served up to {served_end}, but the batch at {base} is not yet {:?}: {marks:?}",
                    sent.ack
                ));
            }
        }
        Ok(())
    }
}
