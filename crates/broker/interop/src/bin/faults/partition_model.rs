//! Records the replies that clients have received for one partition, and checks that they are
//! consistent with a single log.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::batch::Batch;

/// The prefix of a violation that reports a lost batch.
pub const LOST_BATCH_VIOLATION: &str = "lost an acknowledged batch";

/// A leader whose clock is behind may stamp a batch this much too early.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(2500);

/// The outcome of a send, as far as the client knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    Unknown,
    Refused,
    Acknowledged,
}

struct SendRecord {
    batch: Batch,
    outcome: SendOutcome,
    sent_at: Instant,
    /// The partition's known end offset when the batch was sent. The batch cannot be stored before
    /// it.
    min_possible_offset: u64,
    /// The batch's base offset, once a confirmation or a poll has shown it.
    base_offset: Option<u64>,
}

/// The expected state of one partition, according to the replies that clients have received. Its
/// methods return the violated guarantee as an error.
#[derive(Default)]
pub struct PartitionModel {
    sends_by_batch_number: HashMap<u64, SendRecord>,
    batches_by_base_offset: BTreeMap<u64, Batch>,
    /// The consumer offset whose store was last acknowledged.
    acknowledged_consumer_offset: Option<u64>,
    /// Offsets whose store was not acknowledged. Such a store may take effect at any later time.
    unacknowledged_consumer_offsets: BTreeSet<u64>,
    /// The highest start offset of the log that a poll has shown.
    log_start_offset: u64,
    /// The shortest retention time among the topic options that may be in effect.
    min_retention: Option<Duration>,
    /// Earlier retention options allowed the deletion of batches that were sent before this time.
    cutoff_of_previous_retention_settings: Option<Instant>,
}

impl PartitionModel {
    /// Returns the end offset of the batches that have been acknowledged or polled.
    pub fn end_offset(&self) -> u64 {
        self.batches_by_base_offset.last_key_value().map_or(0, |(base, batch)| base + batch.count)
    }

    /// The offsets that have been acknowledged or polled, and were not found deleted.
    pub fn known_offset_range(&self) -> Range<u64> {
        self.log_start_offset..self.end_offset()
    }

    /// Records that a retention of `retention_time` is about to be requested. `None` means
    /// unlimited.
    pub fn begin_retention_change(&mut self, retention_time: Option<Duration>) {
        self.min_retention = self.min_retention.into_iter().chain(retention_time).min();
    }

    /// Records that the change of retention was acknowledged.
    pub fn finish_retention_change(&mut self, retention_time: Option<Duration>) {
        (self.cutoff_of_previous_retention_settings, self.min_retention) =
            (self.retention_cutoff(), retention_time);
    }

    pub fn record_send(&mut self, batch: Batch) {
        let send = SendRecord {
            batch,
            outcome: SendOutcome::Unknown,
            sent_at: Instant::now(),
            min_possible_offset: self.end_offset(),
            base_offset: None,
        };
        self.sends_by_batch_number.insert(batch.number, send);
    }

    /// Records that the send was refused with status 58 (not accepted).
    pub fn record_refusal(&mut self, batch: Batch) -> Result<(), String> {
        let send = self.find_send(batch)?;
        send.outcome = SendOutcome::Refused;
        send.base_offset
            .map_or(Ok(()), |base| Err(format!("{batch:?} was refused but is at {base}")))
    }

    /// Records that the send succeeded. The reply to a repeated request may lack the base offset.
    pub fn record_ack(&mut self, batch: Batch, base: Option<u64>) -> Result<(), String> {
        self.find_send(batch)?.outcome = SendOutcome::Acknowledged;
        base.map_or(Ok(()), |base| self.record_base_offset(batch, base))
    }

    /// Checks and records the messages of a poll from offset `from`. `bounds` is the result of
    /// `known_offset_range` when the poll began.
    pub fn check_poll<'a>(
        &mut self,
        from: u64,
        bounds: Range<u64>,
        messages: impl IntoIterator<Item = (u64, &'a [u8])>,
    ) -> Result<(), String> {
        let mut messages = messages.into_iter().peekable();
        let first = messages.peek().map(|(offset, _)| *offset);
        if let Some(first) = first.filter(|first| *first < bounds.start) {
            return Err(format!("offset {first} returned after the log began at {}", bounds.start));
        }
        let begin = first.unwrap_or(bounds.end).max(from);
        if begin > from {
            self.check_skipped_offsets_expired(from..begin).map_err(|why| match first {
                Some(first) => format!("{why}; a poll returned offset {first} instead of {from}"),
                None => format!("{why}; a poll from {from} was empty"),
            })?;
        }
        for (next, (offset, payload)) in (begin..).zip(messages) {
            if offset != next {
                return Err(format!("a poll returned offset {offset} instead of {next}"));
            }
            let origin =
                Batch::parse_batch_and_message_index(payload).filter(|(_, index)| *index <= offset);
            let (batch, index) = origin.ok_or_else(|| format!("message {offset} is damaged"))?;
            self.record_base_offset(batch, offset - index)?;
        }
        Ok(())
    }

    /// Checks that no batch is missing, after the whole log has been polled up to `end`.
    pub fn check_no_batch_missing(&self, end: u64) -> Result<(), String> {
        let is_missing = |send: &&SendRecord| match send.base_offset {
            Some(base) => base + send.batch.count > end.max(self.log_start_offset),
            None => {
                send.outcome == SendOutcome::Acknowledged
                    && !(send.min_possible_offset < self.log_start_offset
                        && Some(send.sent_at) < self.retention_cutoff())
            }
        };
        let missing = self.sends_by_batch_number.values().filter(is_missing);
        match missing.max_by_key(|send| send.outcome == SendOutcome::Acknowledged) {
            Some(send) => {
                Err(format!("{}; the log ends at {end} without it", send.describe_loss()))
            }
            None => Ok(()),
        }
    }

    pub fn record_offset_store_request(&mut self, offset: u64) {
        self.unacknowledged_consumer_offsets.insert(offset);
    }

    pub fn record_offset_store_ack(&mut self, offset: u64) {
        self.unacknowledged_consumer_offsets.remove(&offset);
        self.acknowledged_consumer_offset = Some(offset);
    }

    /// Checks a consumer offset that was read from the broker.
    pub fn check_stored_offset(&self, found: Option<u64>) -> Result<(), String> {
        if found == self.acknowledged_consumer_offset
            || found.is_some_and(|offset| self.unacknowledged_consumer_offsets.contains(&offset))
        {
            return Ok(());
        }
        Err(format!(
            "the stored offset is {found:?}, but {:?} was acknowledged",
            self.acknowledged_consumer_offset
        ))
    }

    /// Returns the send time before which retention may have deleted batches.
    fn retention_cutoff(&self) -> Option<Instant> {
        let now =
            self.min_retention.map(|time| Instant::now() - time.saturating_sub(CLOCK_TOLERANCE));
        self.cutoff_of_previous_retention_settings.max(now)
    }

    /// Checks the offsets that a poll has skipped. They must have been deleted by retention.
    fn check_skipped_offsets_expired(&mut self, offsets: Range<u64>) -> Result<(), String> {
        let expired = self.retention_cutoff();
        let unacknowledged = self.unacknowledged_consumer_offsets.last().copied();
        let unread = self
            .acknowledged_consumer_offset
            .map_or(u64::MAX, |stored| stored.max(unacknowledged.unwrap_or(0)) + 1);
        let ends = self
            .batches_by_base_offset
            .range(..offsets.end)
            .rev()
            .map(|(at, it)| (at + it.count, it));
        for (end, batch) in
            ends.take_while(|(end, _)| *end > offsets.start.max(self.log_start_offset))
        {
            let send = &self.sends_by_batch_number[&batch.number];
            if end > unread || Some(send.sent_at) > expired {
                return Err(send.describe_loss());
            }
        }
        if expired.is_none() {
            return Err("a log without retention has a gap".to_owned());
        }
        self.log_start_offset = self.log_start_offset.max(offsets.end);
        Ok(())
    }

    fn find_send(&mut self, batch: Batch) -> Result<&mut SendRecord, String> {
        let send =
            self.sends_by_batch_number.get_mut(&batch.number).filter(|send| send.batch == batch);
        send.ok_or_else(|| format!("{batch:?} was never sent here"))
    }

    fn record_base_offset(&mut self, batch: Batch, base: u64) -> Result<(), String> {
        let send = self.find_send(batch)?;
        match send.base_offset {
            Some(known) if known == base => return Ok(()),
            Some(known) => return Err(format!("{batch:?} is both at {known} and at {base}")),
            None if send.outcome == SendOutcome::Refused => {
                return Err(format!("{batch:?} was refused but is at {base}"));
            }
            None => {}
        }
        let floor = send.min_possible_offset;
        let before = self.batches_by_base_offset.range(..base + batch.count).next_back();
        if let Some((_, other)) = before.filter(|(at, other)| *at + other.count > base) {
            return Err(format!(
                "{}; {batch:?} is at {base}",
                self.sends_by_batch_number[&other.number].describe_loss()
            ));
        }
        if base < floor {
            return Err(format!("{batch:?} is at {base}, but was sent after offset {floor}"));
        }
        self.batches_by_base_offset.insert(base, batch);
        self.find_send(batch)?.base_offset = Some(base);
        Ok(())
    }
}

impl SendRecord {
    fn describe_loss(&self) -> String {
        let what = if self.outcome == SendOutcome::Acknowledged {
            LOST_BATCH_VIOLATION
        } else {
            "lost a polled batch"
        };
        format!("{what}: {:?} at {:?}", self.batch, self.base_offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_io::sim::Rng;

    fn model_with_two_sends() -> (PartitionModel, Batch, Batch) {
        let mut model = PartitionModel::default();
        let mut random = Rng::new(1);
        let [a, b] = [false, true].map(|is_large| Batch::new(&mut random, is_large));
        model.record_send(a);
        model.record_send(b);
        (model, a, b)
    }

    fn check_simulated_poll(
        model: &mut PartitionModel,
        batch: Batch,
        base: u64,
    ) -> Result<(), String> {
        let messages = batch.messages();
        model.check_poll(
            base,
            model.known_offset_range(),
            (base..).zip(messages.iter().map(|message| &message.payload[..])),
        )
    }

    #[test]
    fn an_unacknowledged_send_may_be_present_or_absent() {
        let (mut model, a, b) = model_with_two_sends();
        model.record_ack(a, Some(0)).unwrap();
        assert_eq!(
            check_simulated_poll(&mut model, a, 0).and(model.check_no_batch_missing(a.count)),
            Ok(())
        );
        assert_eq!(
            check_simulated_poll(&mut model, b, a.count)
                .and(model.check_no_batch_missing(a.count + b.count)),
            Ok(())
        );
    }

    #[test]
    fn a_replaced_or_missing_acknowledged_batch_is_reported_as_lost() {
        let (mut model, a, b) = model_with_two_sends();
        model.record_ack(a, None).unwrap();
        assert!(model.check_no_batch_missing(0).unwrap_err().starts_with(LOST_BATCH_VIOLATION));
        model.record_ack(a, Some(0)).unwrap();
        assert!(
            model
                .check_no_batch_missing(a.count - 1)
                .unwrap_err()
                .starts_with(LOST_BATCH_VIOLATION)
        );
        assert!(
            check_simulated_poll(&mut model, b, 0).unwrap_err().starts_with(LOST_BATCH_VIOLATION)
        );
    }

    #[test]
    fn inconsistent_poll_results_are_reported() {
        let (mut model, a, b) = model_with_two_sends();
        check_simulated_poll(&mut model, a, 0).unwrap();
        assert!(
            check_simulated_poll(&mut model, b, 0).unwrap_err().contains("lost a polled batch")
        );
        assert!(check_simulated_poll(&mut model, a, a.count).unwrap_err().contains("both"));
        model.record_refusal(b).unwrap();
        assert!(check_simulated_poll(&mut model, b, a.count).unwrap_err().contains("refused"));
        assert!(model.check_poll(0, model.known_offset_range(), []).unwrap_err().contains("empty"));
        let mut payload = a.messages()[0].payload.to_vec();
        assert!(model.check_poll(0, 0..0, [(1, &payload[..])]).unwrap_err().contains("instead"));
        *payload.last_mut().unwrap() ^= 1;
        assert!(model.check_poll(0, 0..0, [(0, &payload[..])]).unwrap_err().contains("damaged"));
    }

    #[test]
    fn retention_deletes_only_expired_consumed_batches_which_never_reappear() {
        let (mut model, a, _) = model_with_two_sends();
        let is_lost = |it: &mut PartitionModel| {
            it.check_poll(0, it.known_offset_range(), [])
                .is_err_and(|why| why.starts_with(LOST_BATCH_VIOLATION))
        };
        model.record_ack(a, Some(0)).unwrap();
        model.begin_retention_change(Some(Duration::from_secs(60)));
        assert!(is_lost(&mut model), "it is too young");
        model.begin_retention_change(Some(Duration::ZERO));
        model.finish_retention_change(None);
        model.record_offset_store_ack(a.count - 2);
        assert!(is_lost(&mut model), "its last message is unread");
        model.record_offset_store_request(a.count - 1);
        assert_eq!(
            model
                .check_poll(0, model.known_offset_range(), [])
                .and(model.check_no_batch_missing(0)),
            Ok(())
        );
        assert!(check_simulated_poll(&mut model, a, 0).unwrap_err().contains("returned after"));
        let later = Batch::new(&mut Rng::new(2), false);
        model.record_send(later);
        model.record_ack(later, Some(a.count)).unwrap();
        model.record_offset_store_ack(model.end_offset() - 1);
        assert!(is_lost(&mut model), "it was sent under the longer retention");
    }

    #[test]
    fn a_stored_offset_must_be_the_last_acknowledged_one_or_an_unacknowledged_one() {
        let mut model = PartitionModel::default();
        for offset in [1, 2] {
            model.record_offset_store_request(offset);
            model.record_offset_store_ack(offset);
        }
        model.record_offset_store_request(3);
        let allowed =
            [None, Some(1), Some(2), Some(3)].map(|at| model.check_stored_offset(at).is_ok());
        assert_eq!(allowed, [false, false, true, true]);
    }
}
