//! Iterates over a batch's frames. It is used to validate both new and stored batches.

use crate::{FormatError, FormatErrorKind};

use super::{BATCH_HEADER_LEN, Frame};

/// A frame and its location in the batch.
pub(super) struct LocatedFrame<'a> {
    /// The frame's index in the batch, from 0.
    pub(super) index: u32,
    /// The frame's byte position in the batch.
    pub(super) position: usize,
    pub(super) frame: Frame<'a>,
}

/// Calls `each` for every frame of the batch `bytes` in order, then checks that no bytes remain.
/// Each frame's lengths are checked against the remaining bytes, so an untrusted `count` only
/// determines when to stop.
#[inline(always)]
pub(super) fn for_each_frame<'a>(
    bytes: &'a [u8],
    count: u32,
    mut each: impl FnMut(&LocatedFrame<'a>) -> Result<(), FormatError>,
) -> Result<(), FormatError> {
    let mut rest = bytes.get(BATCH_HEADER_LEN..).unwrap_or_default();
    for index in 0..count {
        let at = bytes.len() - rest.len();
        let (frame, after) = Frame::split_first(rest, at)?;
        each(&LocatedFrame { index, position: at, frame })?;
        rest = after;
    }
    if !rest.is_empty() {
        return Err(trailing_bytes_error(bytes.len(), rest.len()));
    }
    Ok(())
}

#[cold]
fn trailing_bytes_error(len: usize, extra: usize) -> FormatError {
    let kind = FormatErrorKind::Trailing { extra: extra as u64 };
    FormatError::new((len - extra) as u64, "message_count", kind)
}
