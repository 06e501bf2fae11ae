//! The segment scanner, which recovery, reads, the dump tool and the simulator share.
//!
//! It is a streaming parser without I/O. The caller supplies windows of the file, and the scanner
//! returns the next result and the position of the next window. It keeps no bytes, and never
//! requests a window larger than the largest batch.

mod expect;

use crate::batch::newer_format;
use crate::layout::batch_header;
use crate::{BATCH_HEADER_LEN, Batch, BatchHeader, FormatError, FormatErrorKind, UnverifiedBatch};

pub use expect::{Expect, Findings};

/// The result of one step of a scan.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// A batch that verifies and continues the log.
    Batch {
        /// The batch's byte position in the file.
        at: u64,
        /// The batch, borrowed from the window.
        batch: Batch<'a>,
        /// Irregularities in the batch that do not count as damage.
        findings: Findings,
    },
    /// The window is too short. The next one must hold at least `len` bytes from
    /// [`Scan::position`], which may have advanced. `len` never exceeds the rest of the file.
    NeedBytes {
        /// The minimum length of the next window.
        len: u64,
    },
    /// Damage at or above the durable position: an interrupted write. Further calls return the same
    /// step.
    Torn {
        /// First byte that is not part of the log.
        at: u64,
        /// The cause. Its position is relative to the file.
        why: FormatError,
    },
    /// Damage below the durable position. Further calls return the same step.
    Corrupt {
        /// First byte of the damaged batch.
        at: u64,
        /// The cause. Its position is relative to the file.
        why: FormatError,
    },
    /// The end of the log: the file ends here, or only zeros follow. Further calls return the same
    /// step.
    End {
        /// One past the last batch's last byte.
        at: u64,
    },
}

/// The maximum window that is requested while skipping zeros. Shorter windows also work.
const ZERO_SKIP_WINDOW_BYTES: u64 = 256 * 1024;

/// A scan over a segment's bytes.
///
/// ```
/// use corelog_format::{BatchBuilder, Expect, Message, Scan, Step};
///
/// let mut builder = BatchBuilder::new();
/// builder.push(Message::new(b"hello"))?;
/// let file = builder.finish()?;
///
/// let mut scan = Scan::new(0, file.len() as u64, 0, Expect::default());
/// let mut window = 0;
/// let batches = loop {
///     let from = scan.position() as usize;
///     match scan.next(&file[from..(from + window).min(file.len())]) {
///         Step::NeedBytes { len } => window = len as usize,
///         Step::Batch { at, .. } => assert_eq!(at, 0),
///         Step::End { at } => break at,
///         Step::Torn { why, .. } | Step::Corrupt { why, .. } => return Err(why.into()),
///     }
/// };
/// assert_eq!(batches, file.len() as u64);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Scan {
    position: u64,
    file_len: u64,
    durable_position: u64,
    next_batch_expectations: Expect,
    verify_level: VerifyLevel,
    state: ScanState,
}

/// Selects the checksums to verify. The layout and the continuity of the log are always checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VerifyLevel {
    /// No checksums.
    LayoutOnly,
    /// Only the batch checksum, which covers the header and the stored frame checksums.
    BatchChecksum,
    /// The batch checksum and every frame checksum.
    AllChecksums,
}

#[derive(Clone, Copy, Debug)]
enum ScanState {
    /// `position` is at a batch boundary: a batch, zeros or the end of the file come next.
    AtBatchBoundary,
    /// The scan is skipping zeros. All bytes from `start_position` up to the scan's current
    /// position are zero.
    SkippingZeros {
        start_position: u64,
    },
    /// The scan has stopped at damage. Like `Ended`, this state is final.
    Damaged {
        position: u64,
        cause: FormatError,
    },
    Ended {
        position: u64,
    },
}

/// The result of parsing the start of a window.
enum ParseOutcome<'a> {
    Batch(Batch<'a>),
    NeedBytes(u64),
    Zeros,
    Damage(FormatError),
    EndOfFile,
}

impl Scan {
    /// Creates a scan from byte `start` of a file of `file_len` bytes. Everything below
    /// `durable_to` was synced, so damage there is corruption and not a torn write. `u64::MAX`
    /// means that the whole file was synced.
    pub fn new(start: u64, file_len: u64, durable_to: u64, expect: Expect) -> Self {
        Scan {
            position: start,
            file_len,
            durable_position: durable_to,
            next_batch_expectations: expect,
            verify_level: VerifyLevel::AllChecksums,
            state: ScanState::AtBatchBoundary,
        }
    }

    /// Disables checksum verification. Only the layout and the continuity of the log are checked.
    #[must_use]
    pub fn layout_only(mut self) -> Self {
        self.verify_level = VerifyLevel::LayoutOnly;
        self
    }

    /// Verifies only the batch checksum, which covers the header and the stored frame checksums.
    /// The frames are not hashed, so damage to their contents is not detected.
    #[must_use]
    pub fn batch_checksum_only(mut self) -> Self {
        self.verify_level = VerifyLevel::BatchChecksum;
        self
    }

    /// The file position at which the window of the next call has to begin.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Skips to `to`, the end of a file system hole, if the scan is passing over zeros. It has no
    /// effect otherwise, and never moves backwards.
    pub fn pass_hole(&mut self, to: u64) {
        if let ScanState::SkippingZeros { .. } = self.state {
            self.position = to.clamp(self.position, self.file_len.max(self.position));
        }
    }

    /// Returns the next step, given a window of the file that begins at [`Scan::position`]. Bytes
    /// after the file's end are ignored. Each call advances, requests a longer window, or repeats
    /// the final result.
    pub fn next<'a>(&mut self, window: &'a [u8]) -> Step<'a> {
        let left = self.file_len.saturating_sub(self.position);
        let window = clip_to_file(window, left);
        match self.state {
            ScanState::AtBatchBoundary => self.next_batch(window, left),
            ScanState::SkippingZeros { start_position: from } => {
                self.skip_zeros(window, left, from)
            }
            ScanState::Damaged { position: at, cause: why } => self.stop_at_damage(at, why),
            ScanState::Ended { position: at } => Step::End { at },
        }
    }

    fn next_batch<'a>(&mut self, window: &'a [u8], file_bytes_left: u64) -> Step<'a> {
        match parse_window(window, file_bytes_left, self.verify_level) {
            ParseOutcome::NeedBytes(len) => Step::NeedBytes { len },
            ParseOutcome::Zeros => self.skip_zeros(window, file_bytes_left, self.position),
            ParseOutcome::EndOfFile => self.stop_at_end(self.position),
            ParseOutcome::Damage(why) => {
                self.stop_at_damage(self.position, why.inside(self.position))
            }
            ParseOutcome::Batch(batch) => {
                match self.next_batch_expectations.verify_and_detect_time_regression(batch.header())
                {
                    Ok(time_went_back) => self.accept_batch(batch, time_went_back),
                    Err(why) => self.stop_at_damage(self.position, why.inside(self.position)),
                }
            }
        }
    }

    fn accept_batch<'a>(&mut self, batch: Batch<'a>, time_went_back: bool) -> Step<'a> {
        let at = self.position;
        let header = batch.header();
        self.position += header.batch_length;
        self.next_batch_expectations.advance_past(header);
        let findings = Findings {
            deltas_not_index: !batch.deltas_are_index(),
            time_went_back,
            user_headers_malformed: !batch.user_headers_well_formed(),
        };
        Step::Batch { at, batch, findings }
    }

    /// Skips a run of zeros that began at `from`. The zeros mark the end of the log only if no data
    /// follows them.
    fn skip_zeros<'a>(&mut self, window: &'a [u8], file_bytes_left: u64, from: u64) -> Step<'a> {
        if let Some(index) = first_nonzero(window) {
            let kind = FormatErrorKind::NotZero { found: window[index] };
            let at = self.position + index as u64;
            return self.stop_at_damage(from, FormatError::new(at, "zero_tail", kind));
        }
        self.position += window.len() as u64;
        let left = file_bytes_left - window.len() as u64;
        if left == 0 {
            return self.stop_at_end(from);
        }
        self.state = ScanState::SkippingZeros { start_position: from };
        Step::NeedBytes { len: left.min(ZERO_SKIP_WINDOW_BYTES) }
    }

    /// Ends the scan at `at`. Reports corruption if the durable position is beyond `at`.
    fn stop_at_end<'a>(&mut self, at: u64) -> Step<'a> {
        let durable_to =
            if self.durable_position == u64::MAX { self.file_len } else { self.durable_position };
        if at < durable_to {
            let kind = FormatErrorKind::Truncated { needed: durable_to - at, have: 0 };
            return self.stop_at_damage(at, FormatError::new(at, "batch_header", kind));
        }
        self.state = ScanState::Ended { position: at };
        Step::End { at }
    }

    fn stop_at_damage<'a>(&mut self, at: u64, why: FormatError) -> Step<'a> {
        self.state = ScanState::Damaged { position: at, cause: why };
        if at < self.durable_position { Step::Corrupt { at, why } } else { Step::Torn { at, why } }
    }
}

/// Parses a window that begins at a batch boundary.
fn parse_window(
    window: &[u8],
    file_bytes_left: u64,
    verify_level: VerifyLevel,
) -> ParseOutcome<'_> {
    let have = window.len() as u64;
    let header_need = file_bytes_left.min(BATCH_HEADER_LEN as u64);
    if file_bytes_left == 0 {
        return ParseOutcome::EndOfFile;
    }
    if have < header_need {
        return ParseOutcome::NeedBytes(header_need);
    }
    // An all-zero header cannot be a batch, because its length would be 0, so it may be the start
    // of the file's unused space. A header that is only partly zero is parsed as usual.
    if first_nonzero(&window[..header_need as usize]).is_none() {
        return ParseOutcome::Zeros;
    }
    let header = match BatchHeader::parse(window) {
        Ok(header) => header,
        Err(why) => return classify_rejected_header(window, file_bytes_left, why),
    };
    if header.batch_length > file_bytes_left {
        let kind =
            FormatErrorKind::Truncated { needed: header.batch_length, have: file_bytes_left };
        let field = batch_header::BATCH_LENGTH;
        return ParseOutcome::Damage(FormatError::new(field.at as u64, field.name, kind));
    }
    if have < header.batch_length {
        return ParseOutcome::NeedBytes(header.batch_length);
    }
    let verified = UnverifiedBatch::split_first(window).and_then(|(batch, _)| match verify_level {
        VerifyLevel::LayoutOnly => batch.verify_layout(),
        VerifyLevel::BatchChecksum => batch.verify_batch_checksum(),
        VerifyLevel::AllChecksums => batch.verify_stored(),
    });
    match verified {
        Ok(batch) => ParseOutcome::Batch(batch),
        Err(why) => ParseOutcome::Damage(why),
    }
}

/// Distinguishes a batch of a newer format from damage, after its header was rejected with `why`.
#[cold]
fn classify_rejected_header(
    window: &[u8],
    file_bytes_left: u64,
    why: FormatError,
) -> ParseOutcome<'_> {
    let header =
        BatchHeader::parse_any(window).ok().filter(|header| header.batch_length <= file_bytes_left);
    let Some(header) = header else { return ParseOutcome::Damage(why) };
    match window.get(..header.batch_length as usize) {
        Some(batch) => {
            ParseOutcome::Damage(newer_format::detect_newer_format(&header, batch).unwrap_or(why))
        }
        None => ParseOutcome::NeedBytes(header.batch_length),
    }
}

fn clip_to_file(window: &[u8], file_bytes_left: u64) -> &[u8] {
    match usize::try_from(file_bytes_left) {
        Ok(left) if left < window.len() => &window[..left],
        _ => window,
    }
}

/// Index of the first byte that is not zero. Preallocated files end in megabytes of zeros, so whole chunks
/// are OR-ed, which the compiler turns into vector code.
pub fn first_nonzero(bytes: &[u8]) -> Option<usize> {
    const CHUNK_BYTES: usize = 256;
    for (index, chunk) in bytes.chunks(CHUNK_BYTES).enumerate() {
        if chunk.iter().fold(0, |all, byte| all | byte) != 0 {
            let inside = chunk.iter().position(|&byte| byte != 0)?;
            return Some(index * CHUNK_BYTES + inside);
        }
    }
    None
}

/// Scans a whole file that is in memory: batches, then exactly one `Torn`, `Corrupt` or `End`.
pub fn scan(bytes: &[u8], durable_to: u64, expect: Expect) -> impl Iterator<Item = Step<'_>> {
    let mut scan = Scan::new(0, bytes.len() as u64, durable_to, expect);
    let mut is_finished = false;
    std::iter::from_fn(move || {
        while !is_finished {
            let window = bytes.get(scan.position() as usize..).unwrap_or_default();
            match scan.next(window) {
                // The window always reaches the end of the file, so the scan never needs more
                // bytes.
                Step::NeedBytes { .. } => continue,
                step @ Step::Batch { .. } => return Some(step),
                last => {
                    is_finished = true;
                    return Some(last);
                }
            }
        }
        None
    })
}
