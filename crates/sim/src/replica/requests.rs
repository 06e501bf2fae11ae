//! Generates random requests for a replica. Most are valid for the log that the earlier requests
//! should produce.

use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, BatchBuilder, Message, admit};
use corelog_io::sim::Rng;
use corelog_storage::{Ack, Cut, From, PollQuery};

use super::oracle::LogModel;
use crate::batches::message_id;

/// There are only a few batch sizes, so that a batch appended after a truncation often has the same
/// length as the one that it replaces. If the truncation left old batches in the file, they then
/// look like a valid continuation of the log.
const MESSAGE_COUNTS_AND_PAYLOAD_LENS: &[(usize, usize)] =
    &[(1, 100), (1, 100), (3, 3_000), (2, 180_000), (1, 530_000)];

/// A batch's timestamp is its offset times this value, plus a random amount below this value.
const TIMESTAMP_US_PER_OFFSET: u64 = 1_000;

/// A batch whose header already has its offset and timestamp.
pub(super) struct Batch {
    /// The batch's identifier, which is unique within a run.
    pub(super) id: u64,
    pub(super) offsets: Range<u64>,
    pub(super) bytes: Bytes,
}

impl Batch {
    fn random(offset: u64, rng: &mut Rng) -> Rc<Self> {
        Batch::new(offset, rng.pick(MESSAGE_COUNTS_AND_PAYLOAD_LENS), rng)
    }

    /// Generates `count` messages with `len` payload bytes each.
    fn new(offset: u64, (count, len): (usize, usize), rng: &mut Rng) -> Rc<Self> {
        let number = rng.next_u64() >> 16;
        let payload = vec![number as u8 | 1; len];
        let message = |at| Message::new(&payload).id(message_id(number, at)).origin_timestamp(1);
        let mut bytes = BatchBuilder::build((0..count).map(message)).expect("a small batch");
        // A batch that replaces a truncated batch may have a lower timestamp than the original.
        let timestamp =
            offset * TIMESTAMP_US_PER_OFFSET + rng.between(1, TIMESTAMP_US_PER_OFFSET - 1);
        let header = admit(&bytes).expect("a valid batch").stamp(0, offset, timestamp);
        bytes[..BATCH_HEADER_LEN].copy_from_slice(&header);
        Rc::new(Batch { id: number, offsets: offset..offset + count as u64, bytes: bytes.into() })
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({} bytes)", self.offsets, self.bytes.len())
    }
}

#[derive(Debug, Clone)]
pub(super) enum Request {
    Append(Rc<Batch>, Ack),
    TruncateOrReset(Cut),
    /// Calls `expect_offsets`: lowers the log's start to `start`, unless that is `u64::MAX`, and
    /// moves the end past the `missing` batches, which only the peers have.
    ExpectOffsets {
        start: u64,
        missing: Vec<Rc<Batch>>,
    },
    SetVisible(u64),
    Trim(u64),
    Poll(PollQuery),
    ReadBatches(PollQuery),
    Snapshot,
}

impl Request {
    /// Returns a random `ExpectOffsets` request, which is valid only for exactly this log.
    pub(super) fn random_expect_offsets_request(log: &LogModel, rng: &mut Rng) -> Self {
        let mut missing: Vec<Rc<Batch>> = Vec::new();
        for _ in 0..rng.below(6) {
            missing.push(Batch::random(missing.last().map_or(log.end, |it| it.offsets.end), rng));
        }
        Request::ExpectOffsets {
            start: rng.pick(&[log.initial_start, log.initial_start, u64::MAX]),
            missing,
        }
    }

    /// Returns appends that fill a segment and begin the next.
    pub(super) fn requests_to_fill_segment(log: &LogModel, rng: &mut Rng) -> Vec<Self> {
        let append =
            |at| Request::Append(Batch::new(log.end + at, (4, 135_000), rng), Ack::Durable);
        [0, 4, 8].map(append).into()
    }

    /// Returns requests that append a small batch, which goes to the journal, and then a batch too
    /// large for the journal, which forces a drain. Everything before the large batch is made
    /// visible.
    pub(super) fn requests_to_force_drain(log: &LogModel, rng: &mut Rng) -> Vec<Self> {
        let mut append =
            |offset, len| Request::Append(Batch::new(offset, (1, len), rng), Ack::Durable);
        vec![Request::SetVisible(log.end + 1), append(log.end, 100), append(log.end + 1, 180_000)]
    }

    /// Adapts the request to what a consensus protocol such as Raft sends. It resets the log only
    /// to a higher offset, and often makes offsets visible (commits them) before this replica has
    /// their batches.
    pub(super) fn adapt_to_raft_like_workload(self, log: &LogModel, rng: &mut Rng) -> Self {
        match self {
            Request::TruncateOrReset(Cut::Reset(_)) => {
                Request::TruncateOrReset(Cut::Reset(log.end + 1_000))
            }
            _ if rng.chance(1, 8) => Request::SetVisible(log.end + rng.below(6)),
            request => request,
        }
    }

    pub(super) fn random(log: &LogModel, rng: &mut Rng) -> Self {
        let start = log.start;
        let end = log.end;
        let min_truncation_offset = log.visible.min(end).max(start);
        let anywhere = rng.between(start, end + 1);
        match rng.below(50) {
            0..26 => {
                let offset = if rng.chance(1, 30) { anywhere } else { end };
                let ack = rng.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
                Request::Append(Batch::random(offset, rng), ack)
            }
            26..32 => {
                let starts = log.batches.iter().map(|batch| batch.offsets.start);
                let mut valid: Vec<_> =
                    starts.filter(|offset| *offset >= min_truncation_offset).collect();
                valid.push(end);
                // Short truncations are more common, so that logs grow to several segments.
                Request::TruncateOrReset(Cut::Truncate(rng.pick(&valid).max(rng.pick(&valid))))
            }
            32 => Request::TruncateOrReset(Cut::Truncate(anywhere)),
            33 | 48 => Request::TruncateOrReset(Cut::Reset(rng.pick(&[
                min_truncation_offset,
                anywhere,
                end,
                end + 100,
            ]))),
            34..37 => Request::SetVisible(anywhere),
            37..39 | 49 => Request::Trim(rng.pick(&[anywhere, u64::MAX])),
            39..42 => Request::Poll(random_query(anywhere, rng)),
            42..46 => Request::ReadBatches(random_query(anywhere, rng)),
            _ => Request::Snapshot,
        }
    }
}

fn random_query(offset: u64, rng: &mut Rng) -> PollQuery {
    let by_time = From::Timestamp(offset * TIMESTAMP_US_PER_OFFSET);
    let from = rng.pick(&[From::Offset(offset), From::Offset(0), From::Last(2), by_time]);
    let query = PollQuery::new(from, rng.pick(&[1, 4, 1_000]), rng.pick(&[1, 8 << 20]));
    PollQuery { max_wait: Duration::from_millis(rng.pick(&[0, 0, 20])), ..query }
}
