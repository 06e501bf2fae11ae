//! The record of the acknowledged messages, one per batch. Their intact copies are found by
//! comparing bytes, so the result does not depend on the product's recovery or checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;

use super::requests::TopicPartition;
use super::snapshot::DirSnapshot;
use crate::client::Client;

/// A set of messages, each identified by its partition and offset.
pub(crate) type PartitionOffsetSet = BTreeSet<(TopicPartition, u64)>;

/// The last byte of every payload, and so of every batch.
const PAYLOAD_END_MARKER: u8 = b'$';

#[derive(Clone, Default)]
pub(crate) struct AcknowledgedMessages(BTreeMap<(TopicPartition, u64), Vec<u8>>);

/// The result of polling every log.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct PollFailures {
    /// Required messages that were not served.
    pub(crate) required_but_not_served: PartitionOffsetSet,
    /// Lost messages at which a poll fails, so that a consumer cannot reach the intact messages
    /// after them.
    pub(crate) lost_and_blocking_consumers: PartitionOffsetSet,
}

impl AcknowledgedMessages {
    pub(crate) fn all_ids(&self) -> PartitionOffsetSet {
        self.0.keys().copied().collect()
    }

    /// Sends and records a message. Returns its offset, or the error status.
    pub(crate) fn send_and_record(
        &mut self,
        client: &mut Client,
        log: TopicPartition,
    ) -> Result<u64, u32> {
        let payload = format!("message {:04} in {log:?};", self.0.len()).repeat(4);
        let payload = format!("{payload}{}", char::from(PAYLOAD_END_MARKER));
        let offset = client.send_and_get_offset(log, &payload)?;
        let polled = client
            .poll_batches_with_offsets(log, offset)
            .ok()
            .and_then(|mut batches| batches.pop());
        let (_, batch) = polled.expect("an acknowledged message is not served");
        assert!(batch.ends_with(payload.as_bytes()), "another message is served at {offset}");
        self.0.insert((log, offset), batch);
        Ok(offset)
    }

    /// Reassigns the messages of partition `from` to partition `to`, both in `self` and in
    /// `required`.
    pub(crate) fn reassign_partition(
        &mut self,
        from: TopicPartition,
        to: TopicPartition,
        required: &mut PartitionOffsetSet,
    ) {
        let renamed = |(log, offset)| (if log == from { to } else { log }, offset);
        self.0 = self.0.iter().map(|(message, batch)| (renamed(*message), batch.clone())).collect();
        *required = required.iter().copied().map(renamed).collect();
    }

    /// The messages whose whole batch is in any of the files.
    pub(crate) fn intact_messages_in(&self, files: &DirSnapshot) -> PartitionOffsetSet {
        let mut found = PartitionOffsetSet::new();
        for content in files.0.values() {
            let mut rest = &content.bytes[..];
            while rest.skip_until(PAYLOAD_END_MARKER).unwrap() > 0 {
                let passed = &content.bytes[..content.bytes.len() - rest.len()];
                let here = self.0.iter().find(|(_, batch)| passed.ends_with(batch));
                found.extend(here.map(|(message, _)| *message));
            }
        }
        found
    }

    /// Polls every log. Panics if a reply has wrong bytes or skips a required message.
    pub(crate) fn poll_and_verify(
        &self,
        client: &mut Client,
        required: &PartitionOffsetSet,
    ) -> PollFailures {
        let mut failures = PollFailures {
            required_but_not_served: required.clone(),
            lost_and_blocking_consumers: PartitionOffsetSet::new(),
        };
        let last_offsets: BTreeMap<TopicPartition, u64> = self.0.keys().copied().collect();
        for (log, last) in last_offsets {
            let first_required = |from, to| required.range((log, from)..(log, to)).next();
            let mut next = 0;
            while next <= last {
                let batches = client.poll_batches_with_offsets(log, next).unwrap_or_else(|_| {
                    if first_required(next, u64::MAX).is_some_and(|(_, at)| *at > next) {
                        failures.lost_and_blocking_consumers.insert((log, next));
                    }
                    Vec::new()
                });
                next += u64::from(batches.is_empty());
                for (offset, batch) in batches {
                    let is_right = offset >= next && self.0.get(&(log, offset)) == Some(&batch);
                    assert!(is_right, "wrong message served: {log:?} at {offset}");
                    assert!(
                        first_required(next, offset).is_none(),
                        "a poll skipped sound messages: {log:?} from {next} to {offset}"
                    );
                    failures.required_but_not_served.remove(&(log, offset));
                    next = offset + 1;
                }
            }
        }
        failures
    }
}

/// Formats messages as offsets by log.
pub(crate) fn format_message_ids(messages: &PartitionOffsetSet) -> String {
    let mut logs = BTreeMap::<TopicPartition, Vec<u64>>::new();
    for (log, offset) in messages {
        logs.entry(*log).or_default().push(*offset);
    }
    format!("{logs:?}")
}
