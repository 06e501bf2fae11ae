//! Encodes some of a batch's messages as batches of their own: the selected ones, or the intact
//! ones of a damaged batch.

use corelog_format::checksum::xxh3;
use corelog_format::layout::frame_header::{CHECKSUM, OFFSET_DELTA};
use corelog_format::{BATCH_HEADER_LEN, Batch, BatchHeader, Frame, Slice, UnverifiedBatch};

use crate::failure::Failure;
use crate::output::render::message_offset;
use crate::source::Source;

/// Calls `on` with one batch for each run of consecutive offsets in `frames`, which must be intact
/// and belong to the batch with `header`. The messages keep their offsets, times and contents.
pub(crate) fn for_each_run(
    header: &BatchHeader,
    frames: &[Frame<'_>],
    mut on: impl FnMut(Batch<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for run in frames.chunk_by(|a, b| a.offset_delta().checked_add(1) == Some(b.offset_delta())) {
        let mut bytes = vec![0; BATCH_HEADER_LEN];
        for (index, frame) in (0u32..).zip(run) {
            let start = bytes.len();
            bytes.extend_from_slice(frame.bytes());
            let copy = &mut bytes[start..];
            copy[OFFSET_DELTA.at..OFFSET_DELTA.end()].copy_from_slice(&index.to_le_bytes());
            let (checksum, rest) = copy.split_at_mut(CHECKSUM.end());
            checksum.copy_from_slice(&xxh3(rest).to_le_bytes());
        }
        let header = BatchHeader { base_offset: message_offset(header, &run[0]), ..*header };
        let frame_at = |at: usize| *bytes[at..].first_chunk().expect("the frames are complete");
        let slice = Slice::locate(&header, BATCH_HEADER_LEN, 0..run.len() as u32, frame_at);
        bytes[..BATCH_HEADER_LEN].copy_from_slice(&slice.header);
        let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify_layout);
        on(batch.expect("the batch was just encoded"))?;
    }
    Ok(())
}

/// Returns the batch at `position` if its batch checksum is valid. That proves its header and the
/// checksums of its frames, so each frame that matches its checksum is the stored one.
pub(super) fn read_with_intact_header(
    source: &mut Source,
    position: u64,
) -> Result<Option<Batch<'_>>, Failure> {
    let available = source.len().saturating_sub(position);
    if available < BATCH_HEADER_LEN as u64 {
        return Ok(None);
    }
    let header = BatchHeader::parse(source.read_window(position, BATCH_HEADER_LEN as u64)?);
    let Some(header) = header.ok().filter(|it| it.batch_length <= available) else {
        return Ok(None);
    };
    let batch = UnverifiedBatch::split_first(source.read_window(position, header.batch_length)?);
    Ok(batch.and_then(|(it, _)| it.verify_batch_checksum()).ok())
}
