//! Parses the journal files of the undamaged reference directory. It locates each record, the batch
//! in it, and its group (the records that were written together).

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use corelog_format::layout::{journal_group, journal_record};
use corelog_format::{
    JOURNAL_DIR, JOURNAL_RING_AT, JournalHead, JournalScan, SLOT_LEN, journal_file_name,
    scan_journal,
};

use super::reference_dir::ReferencePartition;

/// One journal, as the writer left it.
#[derive(Debug)]
pub(super) struct UndamagedJournal {
    /// The file's path, relative to the data directory.
    pub(super) file: PathBuf,
    pub(super) bytes: Bytes,
    /// The indices of the partitions that the journal's shard owned.
    pub(super) partition_indexes: Vec<usize>,
    /// The records that a startup reads, in order.
    pub(super) records: Vec<RecordLocation>,
    /// The file position at which the next group of records would be written, or `None` if the
    /// journal was closed.
    pub(super) next_write_position: Option<usize>,
}

/// The byte ranges of one record in the journal file.
#[derive(Debug)]
pub(super) struct RecordLocation {
    pub(super) write_group_header_range: Range<usize>,
    pub(super) record_header_range: Range<usize>,
    pub(super) batch_byte_range: Range<usize>,
    /// The index of the record's partition. `batch_index` is the batch's index within that
    /// partition.
    pub(super) partition_index: usize,
    pub(super) batch_index: usize,
}

fn journal_path(shard: usize) -> PathBuf {
    Path::new(JOURNAL_DIR).join(journal_file_name(shard as u32))
}

fn newest_valid_file_header(slot_a: &[u8], slot_b: &[u8]) -> io::Result<JournalHead> {
    let picked = JournalHead::pick(slot_a, slot_b).map_err(io::Error::other)?;
    picked.map(|(head, _)| head).ok_or_else(|| io::Error::other("a journal has no head"))
}

fn scan(bytes: &[u8]) -> io::Result<(JournalHead, JournalScan)> {
    let (slots, ring) = bytes.split_at(JOURNAL_RING_AT as usize);
    let head = newest_valid_file_header(&slots[..SLOT_LEN], &slots[SLOT_LEN..])?;
    Ok((head, scan_journal(&head, ring, &[])))
}

/// Whether both copies (slots) of the journal's file header mark every record as synced. Only then
/// does recovery report damage to any record as corruption, and not as a torn write.
pub(super) fn file_header_marks_all_records_synced(root: &Path, shard: usize) -> io::Result<bool> {
    let bytes = fs::read(root.join(journal_path(shard)))?;
    let Ok((_, scan)) = scan(&bytes) else { return Ok(false) };
    let has_caught_up = |slot: &[u8]| {
        newest_valid_file_header(slot, slot).is_ok_and(|head| head.synced == scan.end)
    };
    Ok(bytes.chunks(SLOT_LEN).take(2).all(has_caught_up))
}

impl UndamagedJournal {
    /// Reads the journal of `shard`, and adds to `partitions` the batches that are only in it.
    pub(super) fn read(
        root: &Path,
        (shard, shards): (usize, usize),
        partitions: &mut [ReferencePartition],
    ) -> io::Result<UndamagedJournal> {
        let file = journal_path(shard);
        let invalid = |what: &str| io::Error::other(format!("{}: {what}", file.display()));
        let bytes = Bytes::from(fs::read(root.join(&file))?);
        let (head, scan) = scan(&bytes)?;
        if !scan.lost.is_empty() || head.synced != scan.end {
            return Err(invalid("it is damaged, or its head lags"));
        }
        let byte = |position: u64| (JOURNAL_RING_AT + position % head.size) as usize;
        let mut records = Vec::new();
        let mut group = head.start;
        let mut end = head.start;
        for record in scan.records {
            // Records of a group follow each other without a gap.
            if record.position != end {
                group = record.position - journal_group::LEN as u64;
            }
            end = record.position + (journal_record::LEN + record.batch.len()) as u64;
            let header = byte(record.position)..byte(record.position) + journal_record::LEN;
            let batch = header.end..header.end + record.batch.len();
            let is_owner =
                |partition: &ReferencePartition| partition.incarnation == record.incarnation;
            let partition = partitions.iter().position(is_owner);
            let partition = partition.ok_or_else(|| invalid("a record of no partition"))?;
            let batch_index = partitions[partition].add_journaled_batch(&bytes[batch.clone()])?;
            let group_header = byte(group)..byte(group) + journal_group::LEN;
            records.push(RecordLocation {
                write_group_header_range: group_header,
                record_header_range: header,
                batch_byte_range: batch,
                partition_index: partition,
                batch_index,
            });
        }
        let is_owned = |batch_index: &usize| partitions[*batch_index].id.owner(shards) == shard;
        let partition_indexes = (0..partitions.len()).filter(is_owned).collect();
        let next_write_position = (!head.is_closed).then(|| byte(scan.end));
        Ok(UndamagedJournal { file, bytes, partition_indexes, records, next_write_position })
    }
}
