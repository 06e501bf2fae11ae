//! The report of what recovery found and did when it opened a partition.

use std::ffi::OsString;
use std::path::PathBuf;

use corelog_format::FormatError;

/// Damage found during recovery. It is reported and left in place.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenDamage {
    /// Bytes that were synced, or may have been, are not a valid batch of this log.
    Corrupt {
        /// First offset of the segment.
        segment: u64,
        /// First damaged byte in its file.
        position: u64,
        /// The format violation that was found.
        why: FormatError,
    },
    /// The device failed to read part of a batch. It is never truncated, because it may have been
    /// acknowledged and a later recovery may be able to read it.
    Unreadable {
        /// First offset of the segment.
        segment: u64,
        /// First byte of the batch in its file.
        position: u64,
    },
    /// A segment implied by the durable mark or by an adjacent segment is missing.
    MissingSegment {
        /// The first offset that has no segment.
        offset: u64,
    },
    /// Neither slot of the manifest is usable, or a tiered partition has no manifest. The log was
    /// recovered without its durable mark.
    Manifest,
    /// Both copies of the stored consumer offsets are damaged. Consumers restart from the beginning,
    /// unless the partition was reopened in a process that knew their offsets.
    ConsumerOffsets,
    /// Batches that were only in the journal are damaged or missing. Their offsets are not reused.
    JournaledBatches {
        /// The first lost offset.
        start: u64,
        /// The offset after the last lost one.
        end: u64,
    },
    /// Part of the journal is lost, and may have held this partition's last batches. The partition
    /// is read-only until the operator accepts the loss.
    Journal,
    /// The local copy of the remote manifest cannot be read. It is fetched from the bucket again.
    RemoteManifestCopy,
    /// The partition's files are missing. It serves what the bucket holds, and is read-only until
    /// the files are restored or the operator accepts the loss of the rest.
    Directory,
}

/// The result of opening and recovering a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenReport {
    /// The recovery case: a row name from the recovery table in `crates/storage/INTERNALS.md`.
    pub row: &'static str,
    /// A one-sentence explanation of that case.
    pub why: &'static str,
    /// The partition had no files and was created.
    pub created: bool,
    /// A log without a manifest, such as an Iggy server's, was adopted.
    pub adopted: bool,
    /// Recovery could not be completed, for example on a full or read-only disk. Nothing was
    /// truncated and all valid batches are served, but appends fail. Fix the cause and reopen the
    /// partition.
    pub read_only: bool,
    /// Batches above the durable mark or in the journal are served, but could not be made durable.
    pub unsynced: bool,
    /// The OS error code, if an error prevented journaled batches from being written to the
    /// segment, or if the file system is read-only.
    pub replay_errno: Option<i32>,
    /// The number of batches found above the durable mark.
    pub recovered_batches: u64,
    /// The number of batches replayed from the journal.
    pub replayed_batches: u64,
    /// The number of bytes above the durable mark that were rewritten, because an earlier sync of
    /// them may have failed.
    pub rewritten_bytes: u64,
    /// The number of bytes that were truncated as the remains of an interrupted write.
    pub cut_bytes: u64,
    /// The paths of quarantined copies of truncated or removed data that contained whole batches.
    pub quarantined: Vec<PathBuf>,
    /// The quarantined copy of a truncated tail whose damage cannot have been caused by a crash. It
    /// may have held acknowledged batches. If there was no such tail, the copy of damaged batches
    /// that were restored from the journal.
    pub altered: Option<PathBuf>,
    /// Damage that was left in place.
    pub damage: Vec<OpenDamage>,
    /// One offset from each segment in which an earlier run found damage that has not been repaired
    /// or accepted since.
    pub earlier_damage: Vec<u64>,
    /// Leftover files of trimmed segments that could not be removed. They are not served, and the
    /// next recovery tries to remove them again.
    pub left: Vec<PathBuf>,
    /// Unrecognised entries in the directory.
    pub ignored: Vec<OsString>,
    /// The number of unused preallocated files that were removed.
    pub blank_removed: u64,
    /// Ids of the consumer groups that have a stored offset.
    pub stored_groups: Vec<u32>,
    /// The number of bytes of the log that recovery read.
    pub bytes_read: u64,
}

impl OpenDamage {
    /// An offset in the damaged segment, if the damage concerns a segment.
    pub(crate) fn offset(&self) -> Option<u64> {
        match *self {
            OpenDamage::Corrupt { segment: offset, .. }
            | OpenDamage::Unreadable { segment: offset, .. }
            | OpenDamage::MissingSegment { offset }
            | OpenDamage::JournaledBatches { start: offset, .. } => Some(offset),
            _ => None,
        }
    }
}

impl OpenReport {
    /// Adds each item of `found`, unless an earlier recovery round has already reported it.
    pub(super) fn add_damage(&mut self, found: impl IntoIterator<Item = OpenDamage>) {
        for damage in found {
            if !self.damage.contains(&damage) {
                self.damage.push(damage);
            }
        }
    }
}
