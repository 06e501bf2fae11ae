//! Reads the journal of an earlier run and sorts its batches by partition.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use corelog_format::{
    JOURNAL_RING_AT, JournalHead, JournalScan, SLOT_LEN, SlotError, scan_journal,
};
use corelog_io::task::boxed;
use corelog_io::{File, IoError, IoOp, Open, Platform, align_down, align_up, found};

use super::backlog::BacklogEntry;
use super::salvage::{SalvagedBatch, salvage_batches};
use crate::dir::{BlocksRead, read_blocks, write_padded};
use crate::error::OpenError;
use crate::resources::{FileOf, Shared};

/// The maximum length of one write when unsynced records are rewritten, in bytes.
const REWRITE_CHUNK_BYTES: usize = 1 << 20;

/// The journaled batches that one partition replays when it is opened.
#[derive(Debug, Clone, Default)]
pub struct Replay {
    pub(super) entries: Vec<BacklogEntry>,
    pub(super) possible_loss: Option<Arc<IoError>>,
    /// Whether the last batches could not be made durable in the journal.
    pub(super) is_unsynced: bool,
    pub(super) reuses_lost_offsets: bool,
    /// The salt of the journal that the batches come from, which identifies it.
    pub(super) journal_salt: u64,
}

impl Replay {
    /// The number of batches to replay. Some may already be in the segment.
    pub fn batches(&self) -> usize {
        self.entries.len()
    }

    /// The timestamp of the last batch, in microseconds.
    pub fn last_timestamp(&self) -> Option<u64> {
        self.entries.last().map(|entry| entry.base_timestamp)
    }

    /// Makes the partition record a fork at its end: a point from which the offsets of lost
    /// messages are assigned again. Use this when the loss of later batches was accepted.
    #[must_use]
    pub fn forked(self) -> Self {
        Replay { reuses_lost_offsets: true, ..self }
    }

    /// Marks the partition as possibly having lost batches. It opens read-only, with `why` as its
    /// fault.
    #[must_use]
    pub fn in_doubt(self, why: Arc<IoError>) -> Self {
        Replay { possible_loss: Some(why), ..self }
    }
}

/// The contents of a journal file.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Recovered {
    /// The batches, by incarnation.
    pub replays: BTreeMap<u64, Replay>,
    /// The shard count of the engine that wrote the file; `None` if the head is missing or damaged.
    pub shards: Option<u32>,
    /// Whether the file is missing, or its creation was not completed. If the journal was in use,
    /// its batches are lost.
    pub is_absent: bool,
    /// The number of synced batches that fail verification. Each is lost unless it is also in its
    /// segment.
    pub damaged_batches: u64,
    /// The error that describes the damage, if synced records were lost and their partitions are
    /// unknown.
    pub loss: Option<Arc<IoError>>,
    /// The position at which the last lost range ends.
    last_lost_range_end_position: u64,
}

impl Recovered {
    /// Whether the lost records may include the last batches of this partition, assuming that it
    /// used this journal. Returns false if the partition has a record after the lost ones, because
    /// a gap in its offsets then shows exactly what it has lost. Call this before removing the
    /// partition's entry from `replays`.
    pub fn may_have_lost(&self, incarnation: u64) -> bool {
        let last = self.replays.get(&incarnation).and_then(|replay| replay.entries.last());
        self.loss.is_some()
            && last.is_none_or(|entry| entry.ring_position < self.last_lost_range_end_position)
    }

    fn loss_error(path: &Path, why: String) -> Option<Arc<IoError>> {
        Some(Arc::new(IoError::other(IoOp::Read, path, why)))
    }
}

pub(super) async fn recover_journal_file<P: Platform>(
    shared: &Shared<P>,
    path: &Path,
) -> Result<Recovered, OpenError> {
    let absent = Recovered { is_absent: true, ..Recovered::default() };
    // The lock ensures that the writes of a killed process have finished.
    let how = Open { write: true, lock: true, ..Open::default() };
    let mut opened = shared.open_file(path, how).await;
    let is_read_only = opened.as_ref().is_err_and(IoError::is_read_only);
    if is_read_only {
        opened = shared.open_file(path, Open { write: false, ..how }).await;
    }
    let Some(file) = found(opened)? else { return Ok(absent) };
    let recovered = boxed(read_opened_file(shared, &file, path, is_read_only)).await;
    file.close().await?;
    Ok(recovered?.unwrap_or(absent))
}

async fn read_opened_file<P: Platform>(
    shared: &Shared<P>,
    file: &FileOf<P>,
    path: &Path,
    is_read_only: bool,
) -> Result<Option<Recovered>, OpenError> {
    let len = file.len().await?;
    let head_len = JOURNAL_RING_AT.min(len) as usize;
    let mut slots = read_blocks(file, 0, head_len).await?.bytes;
    slots.resize(head_len, 0xff);
    let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
    let head = match JournalHead::pick(a, b) {
        Ok(None) => return Ok(None),
        Ok(Some((head, _))) if head.is_plausible() => head,
        Err(why @ SlotError::UnknownVersion { .. }) => {
            return Err(OpenError::Manifest { path: path.to_owned(), why });
        }
        _ => {
            let loss = Recovered::loss_error(path, "the journal's head is damaged".to_owned());
            return Ok(Some(Recovered { loss, ..Recovered::default() }));
        }
    };
    let mut recovered = Recovered { shards: Some(head.shards), ..Recovered::default() };
    if head.is_empty() {
        return Ok(Some(recovered));
    }
    let size = head.size.min(len.saturating_sub(JOURNAL_RING_AT));
    let BlocksRead { bytes: mut ring, unreadable_positions } =
        read_blocks(file, JOURNAL_RING_AT, size as usize).await?;
    ring.resize(size as usize, 0xff);
    let scan = scan_journal(&head, &ring, &unreadable_positions);
    if let Some((first, last)) = scan.lost.first().zip(scan.lost.last()) {
        let at = JOURNAL_RING_AT + first.start % head.size;
        recovered.loss =
            Recovered::loss_error(path, format!("the journal is damaged at byte {at}"));
        recovered.last_lost_range_end_position = last.end;
    }
    // A failed sync is not an error here, because replaying the batches into their segments makes
    // them durable too. The failure matters only if that replay also fails.
    let is_synced = !is_read_only
        && rewrite_unsynced_records(shared, file, path, &head, &scan, &ring).await.is_ok();
    let ring = Bytes::from(ring);
    for record in scan.records {
        // Offsets lost to a torn write were never durable, and may be assigned again. If synced
        // records were lost too, any gap might be part of that loss, so no record is treated as
        // torn.
        let may_be_torn = record.position >= scan.torn_from && scan.lost.is_empty();
        if may_be_torn && !record.is_intact {
            continue;
        }
        recovered.damaged_batches += u64::from(!record.is_intact);
        let replay = recovered.replays.entry(record.incarnation).or_default();
        replay.is_unsynced = !is_synced && record.position >= scan.synced;
        replay.entries.push(BacklogEntry {
            bytes: if record.is_intact { ring.slice(record.batch) } else { Bytes::new() },
            base_offset: record.base_offset,
            base_timestamp: record.base_timestamp,
            message_count: record.message_count,
            ring_position: record.position,
            may_follow_torn_write: may_be_torn,
            may_follow_lost_records: !scan.lost.is_empty(),
        });
    }
    for SalvagedBatch { incarnation, entry } in
        scan.lost.iter().flat_map(|lost| salvage_batches(&head, &ring, lost))
    {
        let entries = &mut recovered.replays.entry(incarnation).or_default().entries;
        entries.insert(entries.partition_point(|it| it.ring_position < entry.ring_position), entry);
    }
    recovered.replays.values_mut().for_each(|replay| replay.journal_salt = head.salt);
    Ok(Some(recovered))
}

/// Makes the records above `synced` durable. Their blocks are written again, since a sync may have
/// failed on them.
async fn rewrite_unsynced_records<P: Platform>(
    shared: &Shared<P>,
    file: &FileOf<P>,
    path: &Path,
    head: &JournalHead,
    scan: &JournalScan,
    ring: &[u8],
) -> Result<(), IoError> {
    if scan.records.last().is_none_or(|last| last.position < scan.synced) {
        return Ok(());
    }
    let mut position = scan.synced.max(head.start);
    while position < scan.end {
        let at = align_down(position % head.size) as usize;
        let len =
            (align_down(ring.len() as u64) as usize).saturating_sub(at).min(REWRITE_CHUNK_BYTES);
        let len = len.min(align_up(scan.end - position) as usize);
        if len == 0 {
            let why = "the journal is shorter than its head says";
            return Err(IoError::other(IoOp::Write, path, why));
        }
        boxed(write_padded(shared, file, path, &ring[at..at + len], JOURNAL_RING_AT + at as u64))
            .await?;
        position += len as u64;
    }
    file.sync().await
}
