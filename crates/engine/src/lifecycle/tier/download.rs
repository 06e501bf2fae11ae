//! Reads whole objects in bounded memory, and finds the messages that the bucket lacks.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use corelog_format::checksum::xxh3;
use corelog_format::tier::{RemoteSegment, Summary, Walk};
use corelog_format::{FileKind, IndexEntry};
use corelog_io::sort;
use corelog_io::store::{ObjectStore, StoreError, found};

const RANGE_REQUEST_BYTES: u64 = 1 << 20;
/// The number of range requests in flight, shared among concurrent downloads. Each download gets at
/// least one.
const RANGE_REQUESTS_IN_FLIGHT: usize = 16;

/// The result of downloading and verifying one segment.
pub(crate) struct DownloadedSegment {
    /// Whether the log and its index match the checksums that were recorded at upload.
    pub(crate) is_intact: bool,
    /// The offsets that no intact batch covers.
    pub(crate) lost_offsets: Vec<Range<u64>>,
    pub(crate) index: Vec<IndexEntry>,
    pub(crate) downloaded_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Downloader {
    /// Counts the running downloads, each of which holds a clone.
    active_download_refcount: Rc<()>,
}

impl Downloader {
    /// Downloads a segment's log, and passes each piece to `write` with its position. A log with a
    /// wrong checksum is read a second time, in case the transfer was faulty. A missing log is
    /// treated as empty.
    pub(crate) async fn download_segment<E: From<StoreError>>(
        &self,
        store: &dyn ObjectStore,
        incarnation: u64,
        partition: u32,
        segment: &RemoteSegment,
        mut write: impl FnMut(&[u8], u64) -> Result<(), E>,
    ) -> Result<DownloadedSegment, E> {
        let running = Rc::clone(&self.active_download_refcount);
        let len = segment.bytes;
        let [key, index] =
            [FileKind::Log, FileKind::Index].map(|kind| segment.key(incarnation, kind));
        let index = found(store.get(&index).await)?.unzip().0;
        let index = index.filter(|bytes| xxh3(bytes) == segment.index_checksum);
        let mut read = async || {
            let mut summary =
                segment_verifier(partition, segment, index.as_deref().unwrap_or_default());
            let mut requests = (0..len)
                .step_by(RANGE_REQUEST_BYTES as usize)
                .map(|at| store.get_range(&key, at..len.min(at + RANGE_REQUEST_BYTES)));
            let mut in_flight = VecDeque::new();
            loop {
                let window = (RANGE_REQUESTS_IN_FLIGHT / (Rc::strong_count(&running) - 1)).max(1);
                in_flight.extend(requests.by_ref().take(window.saturating_sub(in_flight.len())));
                let Some(request) = in_flight.pop_front() else { break };
                let Some(bytes) = found(request.await)? else { break };
                write(&bytes, summary.bytes)?;
                summary.feed(&bytes);
            }
            Ok::<_, E>((summary.finish() == segment.checksum, summary))
        };
        let (has_checksum, summary) = match read().await? {
            (false, _) => read().await?,
            intact => intact,
        };
        Ok(DownloadedSegment {
            is_intact: has_checksum && index.is_some(),
            lost_offsets: if has_checksum && !segment.is_damaged {
                Vec::new()
            } else {
                summary.lost_offsets
            },
            index: summary.index,
            downloaded_bytes: summary.bytes,
        })
    }
}

/// Returns a verifier for a copy of `segment`. It uses `index` to find the batches that follow
/// damage.
pub(crate) fn segment_verifier(partition: u32, segment: &RemoteSegment, index: &[u8]) -> Summary {
    let hints = index.as_chunks().0.iter().map(IndexEntry::decode).collect();
    Summary::new(Walk::new(partition, segment.base..segment.end, 0..segment.bytes, hints))
}

/// Returns the first part of `lost` that no range in `covered` contains.
pub(crate) fn first_uncovered_range(
    lost: &[Range<u64>],
    covered: impl IntoIterator<Item = Range<u64>>,
) -> Option<Range<u64>> {
    let mut covered = Vec::from_iter(covered.into_iter().filter(|range| !range.is_empty()));
    sort::by_key(&mut covered, |range| range.start);
    lost.iter().find_map(|&Range { mut start, mut end }| {
        for range in &covered {
            match range.start <= start {
                true => start = start.max(range.end),
                false => end = end.min(range.start),
            }
        }
        (start < end).then_some(start..end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtracting_covered_ranges_from_lost_ranges_yields_the_first_remaining_range() {
        let lost = [2..4, 10..20];
        assert_eq!(first_uncovered_range(&lost, [15..20, 0..15]), None);
        assert_eq!(first_uncovered_range(&lost, [16..20, 0..15]), Some(15..16));
        assert_eq!(first_uncovered_range(&lost, [3..3, 4..30]), Some(2..4));
    }
}
