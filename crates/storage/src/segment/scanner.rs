//! Reads and verifies the batches of one segment file in order, without using the shared cache, as
//! recovery does.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, Expect, Findings, FormatError, FormatErrorKind, IndexEntry,
    Scan, Step,
};
use corelog_io::{BLOCK, File, IoError, align_down, align_up};

/// The number of bytes read at once while walking from an index entry to a batch.
const READ_CHUNK_BYTES: usize = 64 << 10;

/// A valid batch that continues the log, and the buffer that contains it.
pub(crate) struct ScannedBatch<S> {
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
    pub(crate) findings: Findings,
    pub(crate) bytes: S,
    pub(crate) range_in_buffer: Range<usize>,
}

/// Bytes that are not a batch of this log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Damage {
    pub(crate) position: u64,
    pub(crate) why: FormatError,
    /// Whether the damage is below the durable mark, in bytes that were known to be durable.
    pub(crate) is_below_durable_mark: bool,
}

/// Why a walk stopped early.
#[derive(Debug)]
pub(crate) enum ReadFault {
    Io(IoError),
    Damage(Damage),
}

impl ReadFault {
    /// Returns the fault for damage in bytes that were durable.
    pub(crate) fn corrupt(at: u64, why: FormatError) -> Self {
        ReadFault::Damage(Damage { position: at, why, is_below_durable_mark: true })
    }

    /// Whether the fault affects only the requested bytes, so that other parts of the file may
    /// still be readable.
    pub(crate) fn affects_only_requested_bytes(&self) -> bool {
        match self {
            ReadFault::Io(error) => error.is_unreadable(),
            ReadFault::Damage(_) => true,
        }
    }
}

/// The error for a file that is shorter than the log requires.
pub(crate) fn truncation_error(at: u64, needed: u64, have: u64) -> FormatError {
    FormatError::new(at, "batch_header", FormatErrorKind::Truncated { needed, have })
}

/// Returns the scan's expectation that the next batch begins at `offset`. Timestamps are not
/// checked, because they may go back in a log adopted from another server.
pub(crate) fn scan_expectation_for_offset(partition_id: u32, offset: u64) -> Expect {
    let partition_id = Some(partition_id.into());
    let next_offset = Some(offset);
    Expect { partition_id, next_offset, after_timestamp: None, time_may_go_back: true }
}

/// Reads and verifies a segment's batches in order.
pub(crate) struct BatchWalker<F: File> {
    file: Rc<F>,
    scan: Scan,
    /// The most recently read buffer, and the file position at which it starts.
    buffer_position_and_bytes: Option<(u64, F::Bytes)>,
    /// The position at which reading stops, or `u64::MAX` to read to the end of the file.
    end_position: u64,
    bytes_per_read: usize,
    pub(crate) bytes_read: u64,
}

impl<F: File> BatchWalker<F> {
    /// Creates a walk over `file` from `start` to `end`. See [`Scan::new`] for `durable_to` and
    /// `expect`. It reads `read_bytes` at a time, or more if a batch is longer.
    pub(crate) fn new(
        file: Rc<F>,
        start: u64,
        end: u64,
        durable_to: u64,
        expect: Expect,
        read_bytes: usize,
    ) -> Self {
        let scan = Scan::new(start, end, durable_to, expect);
        BatchWalker {
            file,
            scan,
            buffer_position_and_bytes: None,
            end_position: end,
            bytes_per_read: read_bytes,
            bytes_read: 0,
        }
    }

    /// Skips checksum verification, and checks only each batch's layout and that it continues the
    /// log.
    pub(crate) fn without_checksum_verification(mut self) -> Self {
        self.scan = self.scan.layout_only();
        self
    }

    /// Position of the next batch, or where the walk stopped.
    pub(crate) fn position(&self) -> u64 {
        self.scan.position()
    }

    /// Returns the next batch, or `None` at the end of the log in this file. Damage and
    /// unreadable bytes are reported only if a second read confirms them.
    pub(crate) async fn next(&mut self) -> Result<Option<ScannedBatch<F::Bytes>>, ReadFault> {
        let mut retry = Some(self.scan.clone());
        loop {
            let position = self.scan.position();
            let (bytes, from) = match &self.buffer_position_and_bytes {
                Some((start, bytes)) => (Some(bytes), (position - start) as usize),
                None => (None, 0),
            };
            let window = bytes.and_then(|b| b.as_ref().get(from..)).unwrap_or_default();
            let damage = |at, why, below_mark| {
                ReadFault::Damage(Damage { position: at, why, is_below_durable_mark: below_mark })
            };
            let result = match self.scan.next(window) {
                Step::Batch { at, batch, findings } => {
                    let header = *batch.header();
                    let range = from..from + batch.bytes().len();
                    let bytes = bytes.expect("a scanned batch is in the buffer").clone();
                    return Ok(Some(ScannedBatch {
                        position: at,
                        header,
                        findings,
                        bytes,
                        range_in_buffer: range,
                    }));
                }
                Step::End { .. } => return Ok(None),
                Step::Torn { at, why } => Err(damage(at, why, false)),
                Step::Corrupt { at, why } => Err(damage(at, why, true)),
                Step::NeedBytes { len } if retry.is_none() => self.fill_buffer(len, 0).await,
                Step::NeedBytes { len } => self.fill_buffer(len, self.bytes_per_read).await,
            };
            match retry.take_if(|_| matches!(result, Err(ReadFault::Damage(_)))) {
                Some(scan) => (self.scan, self.buffer_position_and_bytes) = (scan, None),
                None => result?,
            }
        }
    }

    /// Reads at least `len` bytes from the scan's position, and up to `ahead` if the file has them.
    async fn fill_buffer(&mut self, len: u64, ahead: usize) -> Result<(), ReadFault> {
        let position = self.scan.position();
        let start = align_down(position);
        let needed = align_up(position.saturating_add(len)) - start;
        let wanted = needed.max(ahead as u64).min(align_up(self.end_position).max(start) - start);
        let wanted = usize::try_from(wanted).unwrap_or(usize::MAX);
        self.buffer_position_and_bytes = None;
        let bytes = match self.file.read_at(start, wanted).await {
            // The error may be transient, or the unreadable sector may be in the read-ahead range,
            // so retry with only the bytes that are needed.
            Err(error) if error.is_unreadable() => {
                if needed < wanted as u64 {
                    self.bytes_per_read = 0;
                }
                self.file.read_at(start, needed.min(wanted as u64) as usize).await
            }
            read => read,
        };
        let bytes = bytes.map_err(ReadFault::Io)?;
        self.bytes_read += bytes.as_ref().len() as u64;
        let have = (start + bytes.as_ref().len() as u64).saturating_sub(position);
        self.buffer_position_and_bytes = Some((start, bytes));
        if have < len {
            return Err(ReadFault::corrupt(position, truncation_error(position, len, have)));
        }
        Ok(())
    }
}

/// The batch that contains the target offset of `find_batch_with_last_offset`.
pub(crate) struct LocatedBatch {
    pub(crate) batch: BatchHeader,
    /// The file position after the batch.
    pub(crate) end_position: u64,
    /// The highest timestamp among the walked batches. It can exceed the last one, because another
    /// server's timestamps may go back.
    pub(crate) max_timestamp_us: u64,
}

/// Returns the position of the batch that contains `offset`, by following the headers from the batch
/// with the given offset and position. No checksum is verified, so the result is only for statistics.
pub(crate) async fn position_of_batch<F: File>(
    file: &F,
    (mut base_offset, mut position): (u64, u64),
    offset: u64,
) -> Option<u64> {
    let mut has_small_batches = false;
    loop {
        let start = align_down(position);
        // With batches below a block, every block holds a header.
        let len = match has_small_batches {
            true => READ_CHUNK_BYTES,
            false => (align_up(position + BATCH_HEADER_LEN as u64) - start) as usize,
        };
        let read = file.read_at(start, len).await.ok()?;
        let header_at =
            |at: u64| read.as_ref().get((at - start) as usize..)?.first_chunk::<BATCH_HEADER_LEN>();
        header_at(position)?;
        while let Some(header) = header_at(position) {
            let header = BatchHeader::parse(header).ok()?;
            base_offset = header.end_offset().filter(|_| header.base_offset == base_offset)?;
            if base_offset > offset {
                return Some(position);
            }
            position += header.batch_length;
            has_small_batches = header.batch_length < BLOCK as u64;
        }
    }
}

/// Walks valid batches up to the one that contains the last of `offsets`, in the segment that
/// begins at `offsets.start`. It starts at `hint`, and retries from the start of the file if that
/// fails.
pub(crate) async fn find_batch_with_last_offset<F: File>(
    file: &Rc<F>,
    len: u64,
    partition_id: u32,
    offsets: Range<u64>,
    hint: Option<IndexEntry>,
) -> Result<Option<LocatedBatch>, IoError> {
    let hint =
        hint.filter(|it| it.base_offset < offsets.end).map(|it| (it.base_offset, it.position));
    for (offset, at) in hint.into_iter().chain([(offsets.start, 0)]) {
        let expect = scan_expectation_for_offset(partition_id, offset);
        let mut max_timestamp_us = 0;
        let mut walker = BatchWalker::new(Rc::clone(file), at, len, len, expect, READ_CHUNK_BYTES);
        loop {
            let batch = match walker.next().await {
                Ok(Some(found)) => found.header,
                Err(ReadFault::Io(error)) if !error.is_unreadable() => return Err(error),
                Ok(None) | Err(_) => break,
            };
            max_timestamp_us = max_timestamp_us.max(batch.base_timestamp);
            if batch.end_offset().is_none_or(|end| end >= offsets.end) {
                return Ok(Some(LocatedBatch {
                    batch,
                    end_position: walker.position(),
                    max_timestamp_us,
                }));
            }
        }
    }
    Ok(None)
}
