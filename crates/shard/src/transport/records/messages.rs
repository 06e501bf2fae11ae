//! The messages of a poll, one at a time, as views of its slices.

use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;

use bytes::{Buf, Bytes};
use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, FRAME_HEADER_LEN, FormatError, FormatErrorKind, Frame,
    HeaderValue, Message, UserHeaders,
};

/// One stored message.
///
/// It shares a buffer of the shard, which is released when its last message is dropped. To keep a
/// message for long, copy its payload.
#[derive(Clone)]
pub struct Record {
    /// Exactly one frame, with a checked layout.
    frame: Bytes,
    partition: u32,
    offset: u64,
    timestamp: u64,
    origin_timestamp: u64,
}

impl Record {
    /// The number of its partition within the topic.
    pub fn partition(&self) -> u32 {
        self.partition
    }

    /// The position in the partition, as used by polls and stored consumer offsets.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// When its batch was appended, in microseconds since the Unix epoch.
    pub fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// The producer's timestamp in microseconds; 0 if it set none.
    pub fn origin_timestamp(&self) -> u64 {
        self.origin_timestamp
    }

    /// The producer's id for the message; 0 if it set none.
    pub fn id(&self) -> u128 {
        self.frame().id()
    }

    /// The payload.
    pub fn payload(&self) -> &[u8] {
        self.frame().payload()
    }

    /// The payload as an owned handle to the same buffer.
    pub fn into_payload(self) -> Bytes {
        let len = self.payload().len();
        let mut payload = self.frame;
        payload.advance(FRAME_HEADER_LEN);
        payload.truncate(len);
        payload
    }

    /// The user headers, which are decoded as they are iterated.
    pub fn headers(&self) -> UserHeaders<'_> {
        self.frame().user_headers()
    }

    /// The value of the first user header with this key.
    pub fn header(&self, key: &str) -> Option<HeaderValue<'_>> {
        self.headers().iter().flatten().find_map(|(name, value)| (name == key).then_some(value))
    }

    /// The message for a new batch, with the same id, origin timestamp, payload and headers.
    pub fn to_message(&self) -> Message<'_> {
        let message = Message::new(self.payload()).id(self.id());
        message.origin_timestamp(self.origin_timestamp).user_headers(self.headers())
    }

    fn frame(&self) -> Frame<'_> {
        Frame::parse(&self.frame).expect("the iterator checked the layout")
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("partition", &self.partition)
            .field("offset", &self.offset)
            .field("timestamp", &self.timestamp)
            .field("origin_timestamp", &self.origin_timestamp)
            .field("id", &self.id())
            .field("payload_bytes", &self.payload().len())
            .field("headers_bytes", &self.headers().bytes().len())
            .finish()
    }
}

/// Iterator over the messages of [`Records`](super::Records). If a batch is malformed (possible
/// only if `verify_reads` is off), it yields an error and then ends. The error's byte position is
/// relative to the start of the records.
#[derive(Clone, Default)]
pub struct Messages {
    /// The unread bytes. No slice is empty.
    slices: VecDeque<Bytes>,
    consumed_bytes: u64,
    next_offset: u64,
    batch: CurrentBatch,
}

/// The batch that is being read.
#[derive(Clone, Copy, Default)]
struct CurrentBatch {
    partition: u32,
    messages_left: u32,
    bytes_left: usize,
    timestamp: u64,
    origin_timestamp: u64,
}

impl Messages {
    pub(super) fn new(slices: Vec<Bytes>, first_offset: Option<u64>) -> Messages {
        let next_offset = first_offset.unwrap_or(0);
        Messages { slices: slices.into(), next_offset, ..Messages::default() }
    }

    fn begin_batch(&mut self) -> Result<(), FormatError> {
        let header = BatchHeader::parse(self.peek_contiguous(BATCH_HEADER_LEN)?)?;
        self.take(BATCH_HEADER_LEN);
        // Compute each message's offset by counting, because the stored values are unreliable. If a
        // poll starts in the middle of a batch, the header keeps its original `base_offset`. In a
        // batch that another server wrote, the frames' `offset_delta`s may be arbitrary.
        self.next_offset = self.next_offset.max(header.base_offset);
        self.batch = CurrentBatch {
            // The shard has checked that this is the number of the polled partition.
            partition: header.partition_id as u32,
            messages_left: header.message_count,
            bytes_left: header.batch_length as usize - BATCH_HEADER_LEN,
            timestamp: header.base_timestamp,
            origin_timestamp: header.origin_timestamp,
        };
        Ok(())
    }

    fn read_next_message(&mut self) -> Result<Record, FormatError> {
        if self.batch.messages_left == 0 {
            self.begin_batch()?;
        }
        let CurrentBatch { partition, messages_left, bytes_left, timestamp, origin_timestamp } =
            self.batch;
        let stated = Frame::stated(self.peek_contiguous(FRAME_HEADER_LEN)?);
        // A bad frame header, or a length that runs past the batch, needs no check here:
        // `Frame::parse` reports both below.
        let len = stated.map_or(FRAME_HEADER_LEN, |(_, len)| len as usize).min(bytes_left);
        let delta = Frame::parse(self.peek_contiguous(len)?)?.timestamp_delta();
        if messages_left == 1 && len < bytes_left {
            let kind = FormatErrorKind::Trailing { extra: (bytes_left - len) as u64 };
            return Err(FormatError::new(len as u64, "message_count", kind));
        }
        self.batch.messages_left -= 1;
        self.batch.bytes_left -= len;
        let offset = self.next_offset;
        self.next_offset = offset.saturating_add(1);
        let origin_timestamp = origin_timestamp.saturating_add(delta.into());
        Ok(Record { frame: self.take(len), partition, offset, timestamp, origin_timestamp })
    }

    /// The next `len` bytes, which are first joined into one slice if they straddle several.
    fn peek_contiguous(&mut self, len: usize) -> Result<&[u8], FormatError> {
        if self.slices.front().is_none_or(|first| first.len() < len) {
            self.join_slices(len)?;
        }
        Ok(&self.slices[0][..len])
    }

    #[cold]
    fn join_slices(&mut self, len: usize) -> Result<(), FormatError> {
        let have: usize = self.slices.iter().map(Bytes::len).sum();
        if have < len {
            let kind = FormatErrorKind::Truncated { needed: len as u64, have: have as u64 };
            return Err(FormatError::new(0, "batch", kind));
        }
        let mut joined = Vec::with_capacity(len);
        while joined.len() < len {
            let part = self.slices[0].len().min(len - joined.len());
            joined.extend_from_slice(&self.split_off_front(part));
        }
        self.slices.push_front(joined.into());
        Ok(())
    }

    /// Consumes `len` bytes that [`Messages::peek_contiguous`] has returned.
    fn take(&mut self, len: usize) -> Bytes {
        self.consumed_bytes += len as u64;
        self.split_off_front(len)
    }

    /// Removes `len` bytes from the first slice, which has at least that many.
    fn split_off_front(&mut self, len: usize) -> Bytes {
        let part = self.slices[0].split_to(len);
        if self.slices[0].is_empty() {
            self.slices.pop_front();
        }
        part
    }
}

impl Iterator for Messages {
    type Item = Result<Record, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.slices.is_empty() && self.batch.messages_left == 0 {
            return None;
        }
        let record = self.read_next_message().map_err(|error| error.inside(self.consumed_bytes));
        if record.is_err() {
            *self = Messages::default();
        }
        Some(record)
    }
}

impl FusedIterator for Messages {}

impl fmt::Debug for Messages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Messages").field("next_offset", &self.next_offset).finish_non_exhaustive()
    }
}
