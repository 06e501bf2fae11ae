//! What the clients requested and received before a crash, and the checks against it. No I/O.

use bytes::Bytes;
use iggy::prelude::PolledMessages;

/// The length of the part of a payload that a failure shows. It includes the label.
const SHOWN_PAYLOAD_BYTES: usize = 24;

pub struct History {
    /// While this is true, clients record nothing.
    pub has_crashed: bool,
    /// The numbers of acknowledged requests.
    pub sends_in_round: u64,
    pub stored_offsets_in_round: u64,
    pub partitions: Vec<PartitionHistory>,
}

impl History {
    pub fn new(partitions: u32) -> History {
        let partition = |number| PartitionHistory { number, ..PartitionHistory::default() };
        History {
            has_crashed: false,
            sends_in_round: 0,
            stored_offsets_in_round: 0,
            partitions: (0..partitions).map(partition).collect(),
        }
    }

    pub fn begin_round(&mut self) {
        self.has_crashed = false;
        self.sends_in_round = 0;
        self.stored_offsets_in_round = 0;
        for partition in &mut self.partitions {
            partition.last_acknowledged_label = None;
        }
    }

    /// The label of each partition's last acknowledged send in this round.
    pub fn last_acknowledged_labels(&self) -> impl Iterator<Item = &str> {
        self.partitions.iter().filter_map(|it| it.last_acknowledged_label.as_deref())
    }
}

/// Each `end` is the offset after the last message that it covers.
#[derive(Default)]
pub struct PartitionHistory {
    number: u32,
    /// The payload of each offset, including those of the send in flight.
    pub payloads: Vec<Bytes>,
    pub acknowledged_end: u64,
    pub last_acknowledged_label: Option<String>,
    polled_end: u64,
    /// The last consumer offset whose store was requested, and the last one that was acknowledged.
    pub requested_consumer_end: u64,
    pub acknowledged_consumer_end: u64,
}

impl PartitionHistory {
    /// Checks the reply to a poll at offset `from`, and returns the offset after it.
    pub fn record_poll(&mut self, from: u64, polled: &PolledMessages) -> u64 {
        let number = self.number;
        for (offset, message) in (from..).zip(&polled.messages) {
            assert_eq!(message.header.offset, offset, "partition {number}");
            let sent = self.payloads.get(offset as usize);
            assert!(
                sent == Some(&message.payload),
                "offset {offset} of partition {number} holds {:?} instead of {:?}",
                beginning(&message.payload),
                sent.map(beginning),
            );
        }
        let end = from + polled.messages.len() as u64;
        self.polled_end = self.polled_end.max(end);
        end
    }

    /// Checks where the log and its consumer are after a crash, and continues from there.
    pub fn record_recovery(&mut self, log_end: u64, consumer_end: u64) {
        let PartitionHistory { number, acknowledged_end, polled_end, .. } = *self;
        assert!(
            log_end >= acknowledged_end.max(polled_end),
            "partition {number} has {log_end} messages, but {acknowledged_end} were acknowledged \
             and {polled_end} polled"
        );
        let allowed = self.acknowledged_consumer_end..=self.requested_consumer_end;
        assert!(
            allowed.contains(&consumer_end),
            "the consumer of partition {number} continues at {consumer_end}, not in {allowed:?}"
        );
        self.payloads.truncate(log_end as usize);
        self.acknowledged_end = log_end;
        self.requested_consumer_end = consumer_end;
        self.acknowledged_consumer_end = consumer_end;
    }
}

fn beginning(payload: &Bytes) -> Bytes {
    payload.slice(..payload.len().min(SHOWN_PAYLOAD_BYTES))
}
