//! The result of a poll: whole batches, as byte slices that other threads may hold.

mod messages;

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use corelog_format::{
    BATCH_HEADER_LEN, Batch, BatchHeader, FormatError, FormatErrorKind, UnverifiedBatch,
};
use corelog_storage::{Piece, Polled, ProvisionalCommit};

pub use messages::{Messages, Record};

/// Lends a shard's memory to other threads.
///
/// Buffers of a shard cannot leave its thread and are scarce; a lease is a `Bytes` that gives its
/// buffer back to the shard when the last clone of it is dropped, on any thread. An implementation
/// should limit the memory that is lent, and copy once that limit is reached.
pub trait Lend<B>: 'static {
    /// Returns `bytes[range]`, either as a lease or as a copy.
    fn lend(&self, bytes: B, range: Range<usize>) -> Bytes;
}

/// A lender that always copies. For simulations, and for platforms whose buffers are plain memory.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyOut;

impl<B: AsRef<[u8]>> Lend<B> for CopyOut {
    fn lend(&self, bytes: B, range: Range<usize>) -> Bytes {
        Bytes::copy_from_slice(&bytes.as_ref()[range])
    }
}

/// The result of a poll: whole batches in offset order. Iterating yields their messages.
///
/// The bytes reference the shard's buffers, which are released when the records and all slices
/// cloned from them are dropped. To keep records for long, copy them with [`Records::to_owned`].
/// Holding them does not block the shard, but once it has lent as much memory as its limits allow,
/// later polls have to copy their results.
#[must_use = "records hold on to buffers of their shard"]
pub struct Records {
    slices: Vec<Bytes>,
    total_bytes: usize,
    message_count: u32,
    first_offset: Option<u64>,
    next_offset: u64,
    partition_end_offset: u64,
    commit: Option<ProvisionalCommit>,
}

impl Records {
    /// Converts a partition's poll result into records that may leave the shard's thread.
    pub(crate) fn from_poll_result<B>(polled: Polled<B>, lender: &impl Lend<B>) -> Self {
        let slices: Vec<Bytes> = polled
            .pieces
            .into_iter()
            .map(|piece| match piece {
                Piece::Header(header) => Bytes::from(header as Box<[u8]>),
                Piece::View { bytes, range } => lender.lend(bytes, range),
                Piece::Copied(bytes) => bytes,
            })
            .filter(|slice| !slice.is_empty())
            .collect();
        Records {
            total_bytes: slices.iter().map(Bytes::len).sum(),
            slices,
            message_count: polled.messages,
            first_offset: polled.first_offset,
            next_offset: polled.next_offset,
            partition_end_offset: polled.end_offset,
            commit: polled.commit,
        }
    }

    /// True if the poll found nothing; the log may have more later.
    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    /// The number of bytes, not of messages, in all batches including their headers.
    /// [`Records::messages`] counts the messages.
    pub fn len(&self) -> usize {
        self.total_bytes
    }

    /// Messages in the batches.
    pub fn messages(&self) -> u32 {
        self.message_count
    }

    /// The offset of the first message, or `None` if the result is empty.
    pub fn first_offset(&self) -> Option<u64> {
        self.first_offset
    }

    /// The offset at which the next poll should start.
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// The offset after the last message that was visible to consumers when the poll completed. It
    /// is below [`Records::next_offset`] if the poll started beyond the end, so use
    /// [`Records::lag`] instead of subtracting.
    pub fn end_offset(&self) -> u64 {
        self.partition_end_offset
    }

    /// The number of messages that followed these when the poll completed; 0 at or beyond the end.
    pub fn lag(&self) -> u64 {
        self.partition_end_offset.saturating_sub(self.next_offset)
    }

    /// Takes the poll's provisional commit, if it made one. Otherwise that commit is undone when
    /// the records are dropped.
    pub fn take_provisional_commit(&mut self) -> Option<ProvisionalCommit> {
        self.commit.take()
    }

    /// The messages in offset order. They share the buffers of these records; only a message that
    /// straddles two slices is copied.
    pub fn iter(&self) -> Messages {
        Messages::new(self.slices.clone(), self.first_offset)
    }

    /// The bytes, for vectored I/O. Concatenated, they form consecutive batches. A batch may span
    /// slices.
    pub fn slices(&self) -> &[Bytes] {
        &self.slices
    }

    /// As [`Records::slices`], but returns owned slices, for example for an asynchronous socket
    /// write.
    pub fn into_slices(self) -> Vec<Bytes> {
        self.slices
    }

    /// Iterates over the batches. A batch within one slice is borrowed; one that spans slices is
    /// copied.
    pub fn batches(&self) -> Batches<'_> {
        Batches { slices: &self.slices, position_in_first_slice: 0, consumed_bytes: 0 }
    }

    /// Copies the records into one owned slice. The shard's buffers are released when `self` is
    /// dropped.
    pub fn to_owned(&self) -> Records {
        let mut all = BytesMut::with_capacity(self.total_bytes);
        self.slices.iter().for_each(|slice| all.extend_from_slice(slice));
        let slices = if all.is_empty() { Vec::new() } else { vec![all.freeze()] };
        Records { slices, commit: self.commit.clone(), ..*self }
    }
}

impl IntoIterator for Records {
    type Item = Result<Record, FormatError>;
    type IntoIter = Messages;

    fn into_iter(self) -> Messages {
        Messages::new(self.slices, self.first_offset)
    }
}

impl IntoIterator for &Records {
    type Item = Result<Record, FormatError>;
    type IntoIter = Messages;

    fn into_iter(self) -> Messages {
        self.iter()
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records")
            .field("messages", &self.message_count)
            .field("bytes", &self.total_bytes)
            .field("slices", &self.slices.len())
            .field("first_offset", &self.first_offset)
            .field("next_offset", &self.next_offset)
            .field("end_offset", &self.partition_end_offset)
            .finish()
    }
}

/// One batch of [`Records`].
#[derive(Debug, Clone)]
pub struct RecordBatch<'a> {
    bytes: Cow<'a, [u8]>,
    header: BatchHeader,
}

impl RecordBatch<'_> {
    /// The batch as it is stored, header included.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// True if the batch straddled slices and was copied.
    pub fn is_copied(&self) -> bool {
        matches!(self.bytes, Cow::Owned(_))
    }

    /// The batch's header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns the parsed batch after checking its layout. The engine verified the checksums before
    /// it served the batch (unless `verify_reads` is off); [`RecordBatch::verify`] does it again.
    pub fn open(&self) -> Result<Batch<'_>, FormatError> {
        UnverifiedBatch::new(&self.bytes)?.verify_layout()
    }

    /// Returns the parsed batch after checking its layout and all checksums.
    pub fn verify(&self) -> Result<Batch<'_>, FormatError> {
        UnverifiedBatch::new(&self.bytes)?.verify_stored()
    }

    /// A copy that can be appended to any partition, even if the poll started in the middle of the
    /// batch. Ids, origin timestamps, payloads and headers are kept; the append assigns new offsets
    /// and a new timestamp.
    ///
    /// # Errors
    /// As [`RecordBatch::verify`].
    pub fn to_appendable(&self) -> Result<Vec<u8>, FormatError> {
        Ok(self.verify()?.to_appendable())
    }
}

/// Iterator over the batches of [`Records`]. If a header cannot be parsed (possible only if
/// `verify_reads` is off), it yields an error and then ends. The error's byte position is relative
/// to the start of the records.
#[derive(Debug, Clone)]
pub struct Batches<'a> {
    /// The unread slices. The first is read from `position_in_first_slice` onwards.
    slices: &'a [Bytes],
    position_in_first_slice: usize,
    consumed_bytes: u64,
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<RecordBatch<'a>, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.slices.is_empty() {
            return None;
        }
        let batch = self.read_next_batch();
        if batch.is_err() {
            self.slices = &[];
        }
        Some(batch)
    }
}

impl<'a> Batches<'a> {
    fn read_next_batch(&mut self) -> Result<RecordBatch<'a>, FormatError> {
        let start = self.consumed_bytes;
        let inside = |error: FormatError| error.inside(start);
        let header = self.peek(BATCH_HEADER_LEN).map_err(inside)?;
        let header = BatchHeader::parse(&header).map_err(inside)?;
        // The format bounds this length, and `peek` checks it against the available bytes before it
        // copies anything.
        let len = header.batch_length as usize;
        let bytes = self.peek(len).map_err(inside)?;
        self.skip(len);
        Ok(RecordBatch { bytes, header })
    }

    /// Returns the next `len` bytes: borrowed if they are within one slice, otherwise copied.
    fn peek(&self, len: usize) -> Result<Cow<'a, [u8]>, FormatError> {
        let (first, rest) = self.slices.split_first().map_or((&[][..], &[][..]), |(f, r)| (f, r));
        let first = &first[self.position_in_first_slice.min(first.len())..];
        if let Some(bytes) = first.get(..len) {
            return Ok(Cow::Borrowed(bytes));
        }
        let have = first.len() + rest.iter().map(Bytes::len).sum::<usize>();
        if have < len {
            let kind = FormatErrorKind::Truncated { needed: len as u64, have: have as u64 };
            return Err(FormatError::new(0, "batch", kind));
        }
        let mut joined = Vec::with_capacity(len);
        joined.extend_from_slice(first);
        for slice in rest {
            let part = slice.len().min(len - joined.len());
            joined.extend_from_slice(&slice[..part]);
        }
        Ok(Cow::Owned(joined))
    }

    fn skip(&mut self, len: usize) {
        self.consumed_bytes += len as u64;
        self.position_in_first_slice += len;
        while let Some((first, rest)) = self.slices.split_first()
            && self.position_in_first_slice >= first.len()
        {
            self.position_in_first_slice -= first.len();
            self.slices = rest;
        }
    }
}

#[cfg(test)]
mod tests;
