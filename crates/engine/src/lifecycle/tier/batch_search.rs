//! Finds one verified batch in a segment, on disk or in the bucket, without reading all of it.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use corelog_format::tier::{Found, RemoteSegment, Walk};
use corelog_format::{BatchHeader, FileKind, IndexEntry, index_file_name, segment_file_name};
use corelog_io::store::{ObjectStore, found};
use corelog_io::{IoError, IoOp, sort};
use corelog_storage::TierError;

use crate::data_dir::read_file_prefix;
use crate::lifecycle::backup_copier::to_io_error;

/// The size of a search's first read. Each later read is twice as large.
const READ_BYTES_MIN: u64 = 128 << 10;
const READ_BYTES_MAX: u64 = 2 << 20;
const INDEX_BYTES_MAX: usize = 16 << 20;

/// Returns the offset that follows a verified batch.
pub(super) fn batch_end_offset(batch: &BatchHeader) -> u64 {
    batch.end_offset().unwrap_or(u64::MAX)
}

/// Returns the last intact batch that begins before `below` in the local segment `base`.
pub(super) async fn last_batch_in_file(
    dir: &Path,
    partition: u32,
    base: u64,
    below: u64,
) -> Result<Option<BatchHeader>, IoError> {
    let path = dir.join(segment_file_name(base));
    let file = File::open(&path).map_err(to_io_error(IoOp::Open, &path))?;
    let bytes = file.metadata().map_err(to_io_error(IoOp::Read, &path))?.len();
    let index =
        read_file_prefix(&dir.join(index_file_name(base)), INDEX_BYTES_MAX).unwrap_or_default();
    let read = async |range: Range<u64>| {
        let mut buffer = vec![0; (range.end - range.start) as usize];
        match file.read_exact_at(&mut buffer, range.start).map_err(to_io_error(IoOp::Read, &path)) {
            Err(error) if !error.is_unreadable() => Err(error),
            // Pass unreadable bytes on, so that they fail verification like any other damage.
            _ => Ok(buffer.into()),
        }
    };
    find_last_batch(partition, base..below, bytes, &index, read).await
}

/// Returns the last intact batch that begins before `below` in an uploaded segment.
pub(super) async fn last_batch_in_object(
    store: &dyn ObjectStore,
    incarnation: u64,
    partition: u32,
    segment: &RemoteSegment,
    below: u64,
) -> Result<Option<BatchHeader>, TierError> {
    let [log, index] = [FileKind::Log, FileKind::Index].map(|kind| segment.key(incarnation, kind));
    let index = match segment.bytes > READ_BYTES_MIN {
        true => found(store.get(&index).await)?.unzip().0.unwrap_or_default(),
        false => Bytes::new(),
    };
    let read = async |range| Ok(found(store.get_range(&log, range).await)?.unwrap_or_default());
    find_last_batch(partition, segment.base..below, segment.bytes, &index, read).await
}

/// Searches from the nearest index entry. If that finds no intact batch, searches again from the
/// start of the segment.
async fn find_last_batch<E>(
    partition: u32,
    offsets: Range<u64>,
    bytes: u64,
    index: &[u8],
    read: impl AsyncFn(Range<u64>) -> Result<Bytes, E>,
) -> Result<Option<BatchHeader>, E> {
    let mut hints: Vec<_> = index.as_chunks().0.iter().map(IndexEntry::decode).collect();
    hints.retain(|hint| offsets.contains(&hint.base_offset) && (1..bytes).contains(&hint.position));
    sort::by_key(&mut hints, |hint| hint.position);
    let nearest = hints.last().map(|hint| (hint.base_offset, hint.position));
    for (offset, mut at) in nearest.into_iter().chain([(offsets.start, 0)]) {
        let mut walk = Walk::new(partition, offset..u64::MAX, at..bytes, hints.clone());
        let mut last = None;
        let mut reached = offset;
        let mut step = READ_BYTES_MIN;
        while at < bytes && reached < offsets.end {
            let piece = read(at..bytes.min(at + step)).await?;
            if piece.is_empty() {
                break;
            }
            walk.feed(&piece, &mut |found| {
                if let Found::Batch(batch, _) = found {
                    reached = batch_end_offset(&batch);
                    last = Some(batch).filter(|batch| batch.base_offset < offsets.end).or(last);
                }
            });
            (at, step) = (at + piece.len() as u64, READ_BYTES_MAX.min(2 * step));
        }
        if last.is_some() {
            return Ok(last);
        }
    }
    Ok(None)
}
