//! Admission: validates a producer's batch in one pass, and stamps its header with partition,
//! offset and time.
//!
//! The pass reads every byte once. It keeps the 8-byte checksum of each frame, so that the owning
//! shard can stamp the header without reading the frames again.

use crate::layout::{batch_header, frame_header};
use crate::{FormatError, FormatErrorKind, checksum};

use super::frame_iteration::for_each_frame;
use super::header::CHECKSUMMED_HEADER_LEN;
use super::{AsMessage, BATCH_HEADER_LEN, BatchBuilder, BatchHeader, BuildError, UnverifiedBatch};

const CHECKSUM_LEN: usize = frame_header::CHECKSUM.size;

/// Proof that a producer's batch passed validation and may be appended.
///
/// It does not hold the batch's bytes; the caller keeps the two together.
#[derive(Debug, Clone)]
pub struct Admitted {
    header: BatchHeader,
    /// The input of the batch checksum: the covered header fields, then the frame checksums. Empty
    /// if the batch has a single message.
    batch_checksum_input: Vec<u8>,
    /// The frame checksum if the batch has a single message, which avoids an allocation.
    single_frame_checksum: [u8; CHECKSUM_LEN],
}

/// Validates `bytes` as exactly one batch from a producer.
///
/// A single pass checks the header (see [`BatchHeader::parse`]), that the frames fill the batch
/// exactly, that reserved bytes are zero, that each `offset_delta` is the frame's index, the
/// structure of user headers, and all checksums. The three fields that the engine stamps may have
/// any value, but the batch checksum must match them.
///
/// Allocates at most once, 8 bytes per message. `message_count` is first checked against
/// `bytes.len()`, so this is at most a sixth of the input's size. [`admit_with`] reuses the
/// allocation.
///
/// # Errors
/// The first violation, with its byte position in `bytes`.
pub fn admit(bytes: &[u8]) -> Result<Admitted, FormatError> {
    admit_with(bytes, Vec::new())
}

/// Like [`admit`], but reuses the buffer of an earlier batch: see [`Admitted::into_scratch`].
///
/// # Errors
/// The errors of [`admit`]. On an error, `scratch` is dropped.
pub fn admit_with(bytes: &[u8], scratch: Vec<u8>) -> Result<Admitted, FormatError> {
    validate_batch::<true>(bytes, scratch)
}

/// Encodes `messages` as one batch and admits it, hashing each message only once. `allocate` returns
/// an empty buffer for a batch of the given estimated length. `scratch` returns a buffer to reuse, as in
/// [`admit_with`], and is called only if one is needed.
///
/// # Errors
/// The errors of [`BatchBuilder::build`].
pub fn build_admitted(
    messages: impl IntoIterator<Item: AsMessage>,
    allocate: impl FnOnce(usize) -> Vec<u8>,
    scratch: impl FnOnce() -> Vec<u8>,
) -> Result<(Vec<u8>, Admitted), BuildError> {
    let bytes = BatchBuilder::build_from(messages, allocate)?;
    let scratch = if Admitted::needs_scratch(&bytes) { scratch() } else { Vec::new() };
    // The frames need not be hashed again: the builder has just computed their checksums, and no
    // other code has had access to the bytes.
    match validate_batch::<false>(&bytes, scratch) {
        Ok(admitted) => Ok((bytes, admitted)),
        Err(error) => unreachable!("the builder wrote this batch: {error}"),
    }
}

/// Performs the checks of [`admit`]. If `HASH_FRAMES` is false, the frame checksums are assumed to
/// be correct.
fn validate_batch<const HASH_FRAMES: bool>(
    bytes: &[u8],
    scratch: Vec<u8>,
) -> Result<Admitted, FormatError> {
    let header = *UnverifiedBatch::new(bytes)?.header();
    let mut checksum_input = scratch;
    checksum_input.clear();
    let is_single = header.message_count == 1;
    let mut single_frame_checksum = [0; CHECKSUM_LEN];
    if !is_single {
        checksum_input
            .reserve_exact(CHECKSUMMED_HEADER_LEN + CHECKSUM_LEN * header.message_count as usize);
        checksum_input.resize(CHECKSUMMED_HEADER_LEN, 0);
    }
    for_each_frame(bytes, header.message_count, |located| {
        if HASH_FRAMES {
            located.frame.check_checksum(located.position)?;
        }
        located.frame.check_offset_delta(located.position, u64::from(located.index))?;
        located.frame.check_user_headers(located.position)?;
        match is_single {
            true => single_frame_checksum.copy_from_slice(located.frame.checksum_bytes()),
            false => checksum_input.extend_from_slice(located.frame.checksum_bytes()),
        }
        Ok(())
    })?;
    let mut admitted =
        Admitted { header, batch_checksum_input: checksum_input, single_frame_checksum };
    check_batch_checksum(&header, admitted.compute_batch_checksum())?;
    Ok(admitted)
}

/// Compares the stored batch checksum with the one computed from the bytes.
pub(super) fn check_batch_checksum(header: &BatchHeader, computed: u64) -> Result<(), FormatError> {
    let found = header.batch_checksum;
    if computed != found {
        let field = batch_header::BATCH_CHECKSUM;
        let kind = FormatErrorKind::Checksum { expected: computed, found };
        return Err(FormatError::new(field.at as u64, field.name, kind));
    }
    Ok(())
}

impl Admitted {
    /// The header as the producer sent it, with the changes of the last [`Admitted::stamp`] call,
    /// if any.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Number of messages, at least 1.
    pub fn message_count(&self) -> u32 {
        self.header.message_count
    }

    /// The length of the whole batch in bytes.
    #[expect(clippy::len_without_is_empty, reason = "an admitted batch is never empty")]
    pub fn len(&self) -> usize {
        self.header.batch_length as usize
    }

    /// Sets the partition id, base offset and base timestamp, and recomputes the batch checksum
    /// from the saved frame checksums. Returns the header that replaces the batch's first 256
    /// bytes; the frames are unchanged. A later call overwrites these values.
    pub fn stamp(
        &mut self,
        partition_id: u64,
        base_offset: u64,
        base_timestamp: u64,
    ) -> [u8; BATCH_HEADER_LEN] {
        self.header.partition_id = partition_id;
        self.header.base_offset = base_offset;
        self.header.base_timestamp = base_timestamp;
        self.header.batch_checksum = self.compute_batch_checksum();
        self.header.encode()
    }

    /// The batch checksum for the current header.
    fn compute_batch_checksum(&mut self) -> u64 {
        let mut single = [0; CHECKSUMMED_HEADER_LEN + CHECKSUM_LEN];
        single[CHECKSUMMED_HEADER_LEN..].copy_from_slice(&self.single_frame_checksum);
        let sums = if self.batch_checksum_input.is_empty() {
            &mut single[..]
        } else {
            &mut self.batch_checksum_input
        };
        sums[..CHECKSUMMED_HEADER_LEN].copy_from_slice(&self.header.checksummed_bytes());
        checksum::xxh3(sums)
    }

    /// Whether admitting `bytes` needs a scratch buffer. It does not if the header declares a
    /// single message.
    #[doc(hidden)]
    pub fn needs_scratch(bytes: &[u8]) -> bool {
        let count = batch_header::MESSAGE_COUNT;
        bytes.get(count.at..count.end()) != Some(&1_u32.to_le_bytes())
    }

    /// Returns the internal buffer, for reuse by the next [`admit_with`].
    pub fn into_scratch(self) -> Vec<u8> {
        self.batch_checksum_input
    }
}
