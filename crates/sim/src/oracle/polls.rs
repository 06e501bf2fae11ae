//! The oracle's checks of poll responses.

use corelog_format::{BatchHeader, UnverifiedBatch};
use corelog_storage::{Ack, From};

use super::{BatchState, Oracle, Violation};
use crate::batches::batch_number_and_message_index;

/// The range of offsets that a poll could read at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollBounds {
    /// First retained offset.
    pub(crate) start: u64,
    /// Every message below this offset must be available.
    pub(crate) required_end: u64,
    /// No message at or above this offset may be served.
    pub(crate) allowed_end: u64,
}

impl PollBounds {
    /// Returns these bounds with the start raised to that of `later`, which excludes messages
    /// trimmed in between.
    pub(crate) fn with_start_raised_to(self, later: PollBounds) -> PollBounds {
        PollBounds { start: self.start.max(later.start), ..self }
    }
}

/// A poll's query, and the state of the log when it was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PollRequest {
    pub(crate) from: From,
    pub(crate) max_messages: u32,
    pub(crate) max_bytes: usize,
    /// For `From::Next`, the consumer's stored offset, if the oracle knows it.
    pub(crate) stored_offset: Option<Option<u64>>,
    /// The bounds before the poll was sent.
    pub(crate) before: PollBounds,
}

/// The result of a successful poll.
#[derive(Debug, Clone)]
pub(crate) struct PollResponse {
    pub(crate) bytes: Vec<u8>,
    pub(crate) messages: u32,
    pub(crate) first_offset: Option<u64>,
    pub(crate) next_offset: u64,
}

/// The properties of a checked response that the coverage probes count.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollSummary {
    pub(crate) batches: u64,
    pub(crate) has_partial_batch: bool,
    /// The response has a batch that was sent before the partition was last opened and never
    /// acknowledged.
    pub(crate) has_unacknowledged_batch: bool,
    /// The poll was by timestamp, and its first batch was checked against the known timestamps.
    pub(crate) was_timestamp_lookup_checked: bool,
}

impl Oracle {
    /// Checks a poll's response against the model. `after` holds the bounds when the response
    /// arrived.
    pub(crate) fn check_poll(
        &mut self,
        request: &PollRequest,
        response: &PollResponse,
        after: PollBounds,
    ) -> Result<PollSummary, Violation> {
        let mut summary = self.record_served_batches(response)?;
        if response.messages > request.max_messages {
            return Err(format!("{} messages for {request:?}", response.messages));
        }
        if response.bytes.len() > request.max_bytes && summary.batches > 1 {
            let len = response.bytes.len();
            return Err(format!("{len} bytes in {} batches for {request:?}", summary.batches));
        }
        if response.messages > 0 && response.next_offset > after.allowed_end {
            return Err(format!(
                "served up to {}, but polls end at {} ({request:?})",
                response.next_offset, after.allowed_end
            ));
        }
        if self.enforce_fsync && response.messages > 0 {
            // With `enforce_fsync`, any message that a poll returns must survive a power cut.
            self.record_ack_level_reached(response.next_offset, Ack::Durable);
        }
        self.check_first_offset(request, response, after, &mut summary)?;
        Ok(summary)
    }

    /// Checks that the response begins at the requested offset.
    fn check_first_offset(
        &self,
        request: &PollRequest,
        response: &PollResponse,
        after: PollBounds,
        summary: &mut PollSummary,
    ) -> Result<(), Violation> {
        let before = request.before;
        if let Some(first) = response.first_offset
            && first < before.start
        {
            return Err(format!("served {first}, below the start {} ({request:?})", before.start));
        }
        let back = |end: u64, count: u32, start: u64| end.saturating_sub(count.into()).max(start);
        // The lowest and highest offsets at which the response may begin.
        let (low, high) = match request.from {
            From::Offset(offset) => (offset.max(before.start), offset.max(after.start)),
            From::First => (before.start, after.start),
            From::Last(count) => (
                back(before.required_end, count, before.start),
                back(after.allowed_end, count, after.start),
            ),
            From::Timestamp(time) => {
                return self.check_timestamp_poll(request, response, after, time, summary);
            }
            From::Next(_) => match request.stored_offset {
                Some(Some(stored)) => {
                    let next = stored.saturating_add(1);
                    (next.max(before.start), next.max(after.start))
                }
                Some(None) => (before.start, after.start),
                None => (before.start, u64::MAX),
            },
        };
        match response.first_offset {
            Some(first) if !(low..=high).contains(&first) => {
                Err(format!("begins at {first} instead of {low}..={high} ({request:?})"))
            }
            Some(_) => Ok(()),
            None if request.max_messages > 0 && high < before.required_end => Err(format!(
                "nothing at {low}..={high}, below {} ({request:?})",
                before.required_end
            )),
            None => Ok(()),
        }
    }

    /// Checks that the response begins with the first known batch whose timestamp is at or after
    /// `time`.
    fn check_timestamp_poll(
        &self,
        request: &PollRequest,
        response: &PollResponse,
        after: PollBounds,
        time: u64,
        summary: &mut PollSummary,
    ) -> Result<(), Violation> {
        let first_batch = self.base_offset_of_batch_at(request.before.start);
        let mut known = self.batches_by_base_offset.range(first_batch..);
        let expected = known.find(|(_, entry)| entry.timestamp >= time);
        match (response.first_offset, expected) {
            (Some(first), Some((base, _))) if first > (*base).max(after.start) => {
                Err(format!("begins at {first}, but offset {base} has time {time} ({request:?})"))
            }
            (Some(first), _) => {
                // `record_served_batches` has already added this batch to `batches_by_base_offset`.
                // Only the log's start may be inside a batch.
                let base =
                    if first <= after.start { self.base_offset_of_batch_at(first) } else { first };
                let stamped = self.batches_by_base_offset.get(&base).map(|entry| entry.timestamp);
                if stamped.is_none_or(|stamped| stamped < time) {
                    return Err(format!(
                        "begins at {first} of time {stamped:?}, before {time} ({request:?})"
                    ));
                }
                summary.was_timestamp_lookup_checked = true;
                Ok(())
            }
            (None, _) => {
                // A batch that was trimmed during the poll need not be found.
                let mut kept = self.batches_by_base_offset.range(first_batch..);
                let kept = kept
                    .find(|(_, entry)| entry.timestamp >= time && entry.end_offset > after.start);
                match kept {
                    Some((base, entry))
                        if request.max_messages > 0
                            && entry.end_offset <= request.before.required_end =>
                    {
                        let what = format!("nothing at time {time}, but offset {base} is there");
                        Err(format!("{what} ({request:?})"))
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    /// Parses the served bytes and records their batches. Each must have a valid checksum, match a
    /// sent batch, and continue the previous batch.
    fn record_served_batches(&mut self, response: &PollResponse) -> Result<PollSummary, Violation> {
        let mut rest = &response.bytes[..];
        let mut summary = PollSummary::default();
        let mut next = response.first_offset;
        let mut messages = 0;
        while !rest.is_empty() {
            let (batch, remaining) = UnverifiedBatch::split_first(rest)
                .map_err(|error| format!("served bytes that are no batch: {error}"))?;
            let bytes = &rest[..rest.len() - remaining.len()];
            let batch =
                batch.verify().map_err(|error| format!("served an unsound batch: {error}"))?;
            let first = batch.first_offset();
            if Some(first) != next {
                return Err(format!("offset {first} is served where {next:?} is due"));
            }
            let id = batch.frames().next().map_or(0, |frame| frame.id());
            summary.has_unacknowledged_batch |=
                self.is_unacknowledged(batch_number_and_message_index(id).0);
            summary.has_partial_batch |=
                self.verify_batch_and_detect_partial(batch.header(), bytes, id, first)?;
            let count = batch.header().message_count;
            next = Some(first + u64::from(count));
            messages += count;
            summary.batches += 1;
            rest = remaining;
        }
        if messages != response.messages || (messages > 0 && next != Some(response.next_offset)) {
            return Err(format!(
                "{messages} messages up to {next:?}; the answer says {} up to {}",
                response.messages, response.next_offset
            ));
        }
        Ok(summary)
    }

    fn is_unacknowledged(&self, number: u64) -> bool {
        let sent = usize::try_from(number).ok().and_then(|number| self.sent.get(number));
        sent.is_some_and(|sent| {
            sent.state == BatchState::Unknown
                && sent.append_call_index < self.append_calls_before_open
        })
    }

    /// Checks that the frames and the header are as sent, apart from the fields that the partition
    /// stamps. Returns true if only part of the batch was served.
    fn verify_batch_and_detect_partial(
        &mut self,
        header: &BatchHeader,
        bytes: &[u8],
        message_id: u128,
        first: u64,
    ) -> Result<bool, Violation> {
        let (number, index) = batch_number_and_message_index(message_id);
        let batch_number = number as usize;
        let base = header.base_offset;
        self.record_stored_batch(batch_number, base, header.base_timestamp)?;
        let sent = &self.sent[batch_number].batch;
        let count = header.message_count as usize;
        if first != base + index as u64 || index + count > sent.message_count() {
            return Err(format!(
                "batch {batch_number} of {} messages at {base}: served {count} from message {index} at \
                 offset {first}",
                sent.message_count()
            ));
        }
        let frames = sent.frames(index, index + count);
        if bytes[256..] != *frames {
            return Err(format!(
                "the frames of batch {batch_number} at {first} are not as they were sent"
            ));
        }
        let original = BatchHeader::parse(sent.header())
            .map_err(|error| format!("the sent batch {batch_number} has no header: {error}"))?;
        let expected = BatchHeader {
            partition_id: self.partition_id.into(),
            base_offset: base,
            base_timestamp: header.base_timestamp,
            batch_length: 256 + frames.len() as u64,
            // The caller has already verified the checksum.
            batch_checksum: header.batch_checksum,
            message_count: header.message_count,
            ..original
        };
        if bytes[..256] != expected.encode() {
            return Err(format!("the header of batch {batch_number} at {first} is {header:?}"));
        }
        Ok(count != sent.message_count())
    }
}
