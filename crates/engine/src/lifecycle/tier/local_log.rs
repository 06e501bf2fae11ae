//! Reads a partition's log in a stopped data directory, without recovery and without writing.

use std::collections::HashMap;
use std::ops::Range;
use std::path::PathBuf;

use corelog_format::tier::{Fork, MANIFEST_COPY_FILE, PublishedManifest, RemoteManifest};
use corelog_format::{
    BatchHeader, FileKind, JOURNAL_RING_AT, SLOT_LEN, TieredManifest, journal_file_name,
    parse_file_name, parse_gap_file_name, scan_journal, segment_file_name,
};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;
use corelog_io::{IoError, sort};
use corelog_shard::PartitionId;
use corelog_storage::MANIFEST_FILE;

use super::batch_search::{batch_end_offset, last_batch_in_file};
use crate::data_dir::{DataDir, list_dir, read_file_prefix};
use crate::lifecycle::journals;

pub(crate) struct LocalLog {
    pub(super) path: PathBuf,
    pub(super) partition: u32,
    /// The first retained offset, whether it is stored locally or in the bucket.
    pub(super) first_retained_offset: u64,
    /// The first offset that is stored in local files.
    pub(super) first_local_offset: u64,
    pub(super) end_offset: u64,
    /// The base offsets of the segment files, in ascending order.
    pub(super) segment_base_offsets: Vec<u64>,
    /// The local copy of the bucket's manifest. Empty if there is none.
    pub(super) bucket_manifest_copy: PublishedManifest,
    pub(super) recorded_history_forks: Vec<Fork>,
    /// Offsets whose loss a repair has accepted.
    pub(crate) accepted_lost_offsets: Vec<Range<u64>>,
    journaled_batches: Vec<BatchHeader>,
}

impl LocalLog {
    pub(crate) async fn read(
        dir: &DataDir,
        id: PartitionId,
        incarnation: u64,
        journaled_batches: Vec<BatchHeader>,
    ) -> Result<LocalLog, IoError> {
        let path = dir.partition_dir(id);
        let mut segments = Vec::new();
        let mut forks = Vec::new();
        let mut gaps = Vec::new();
        for entry in list_dir(&path)?.iter().filter(|entry| entry.path().is_file()) {
            let name = entry.file_name().into_string().unwrap_or_default();
            forks.extend(Fork::parse(&name));
            gaps.extend(parse_gap_file_name(&name));
            if let Some((base, FileKind::Log)) = parse_file_name(&name) {
                segments.push(base);
            }
        }
        sort::ascending(&mut segments);
        let slots = read_file_prefix(&path.join(MANIFEST_FILE), 2 * SLOT_LEN)?;
        let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
        let (start, local_start, marked) = match TieredManifest::pick(a, b) {
            Ok(Some((TieredManifest { local, log_start }, _))) => {
                (log_start, local.first_offset, local.mark.next_offset)
            }
            _ => (0, segments.first().copied().unwrap_or(0), 0),
        };
        let manifest_copy =
            read_file_prefix(&path.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX as usize)?;
        let manifest_copy =
            PublishedManifest::decode(&manifest_copy, incarnation).unwrap_or_default();
        let partition = id.partition;
        let end = marked.max(segments.last().copied().unwrap_or(0));
        let log = LocalLog {
            path,
            partition,
            first_retained_offset: start,
            first_local_offset: local_start,
            end_offset: end,
            segment_base_offsets: segments,
            bucket_manifest_copy: manifest_copy,
            recorded_history_forks: forks,
            accepted_lost_offsets: gaps,
            journaled_batches,
        };
        let last = log.last_batch_before(u64::MAX).await?;
        Ok(LocalLog { end_offset: last.as_ref().map_or(0, batch_end_offset).max(end), ..log })
    }

    /// Returns the base offset of the first non-empty segment file that `manifest` does not cover.
    pub(crate) fn first_segment_not_in_manifest(&self, manifest: &RemoteManifest) -> Option<u64> {
        let has_bytes = |base| {
            self.path.join(segment_file_name(base)).metadata().is_ok_and(|file| file.len() > 0)
        };
        let mut retained = self
            .segment_base_offsets
            .iter()
            .copied()
            .filter(|base| (self.first_local_offset..self.end_offset).contains(base));
        retained.find(|base| manifest.holding(*base).is_none() && has_bytes(*base))
    }

    /// Whether an intact local batch holds any offset in `ranges`.
    pub(crate) async fn has_any_offset(&self, ranges: &[Range<u64>]) -> Result<bool, IoError> {
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            if self
                .last_batch_before(range.end)
                .await?
                .is_some_and(|last| batch_end_offset(&last) > range.start)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the last intact batch, in the segments or the journal, that begins before `offset`.
    pub(super) async fn last_batch_before(
        &self,
        offset: u64,
    ) -> Result<Option<BatchHeader>, IoError> {
        let mut written = None;
        for base in self.segment_base_offsets.iter().rev().filter(|base| **base < offset) {
            written = last_batch_in_file(&self.path, self.partition, *base, offset).await?;
            if written.is_some() {
                break;
            }
        }
        let journaled =
            self.journaled_batches.iter().copied().filter(|batch| batch.base_offset < offset);
        // On equal offsets `max_by_key` picks the segment's batch, which is correct because a
        // replay skips batches that the segment already has.
        Ok(journaled.chain(written).max_by_key(|batch| batch.base_offset))
    }
}

/// Returns the headers of the intact batches in the journals of `dir`, by incarnation. Damage is
/// ignored here, because opening the engine reports it.
pub(super) fn journaled_batches_by_incarnation(
    dir: &DataDir,
) -> Result<HashMap<u64, Vec<BatchHeader>>, IoError> {
    let mut batches = HashMap::<_, Vec<_>>::new();
    for number in journals::journal_numbers_on_disk(dir)? {
        let path = dir.journal_dir().join(journal_file_name(number));
        let Some(head) = journals::read_journal_head(&path)?.filter(|head| !head.is_empty()) else {
            continue;
        };
        let file = read_file_prefix(&path, (JOURNAL_RING_AT + head.size) as usize)?;
        let ring = file.get(JOURNAL_RING_AT as usize..).unwrap_or_default();
        for record in scan_journal(&head, ring, &[]).records.into_iter().filter(|r| r.is_intact) {
            let header = BatchHeader::parse(&ring[record.batch]);
            batches.entry(record.incarnation).or_default().extend(header);
        }
    }
    Ok(batches)
}
