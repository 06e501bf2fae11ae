//! Reads the files other than segments: a partition's manifest and consumer offsets, and the data
//! directory's own files. For a file that stores its record in two slots, the state of each slot is
//! reported separately.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use corelog_format::names::{self, INCOMPLETE_RESTORE_FILE, PartitionDirEntry};
use corelog_format::{
    ClockRecord, ConsumerKind, INCOMPLETE_BACKUP_FILE, JOURNAL_DIR, Manifest, OFFSET_RECORD_LEN,
    OffsetEntry, OffsetFile, OffsetFileError, OffsetRecord, OffsetTable, SLOT_LEN, SlotError,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::failure::{EscapedPath, is_missing};
use crate::scan::catalog::{self, Catalog};
use crate::source::flock::{self, FlockStatus};

/// The maximum length of an offset table: two slots of 16 MiB.
const OFFSET_TABLE_BYTES_MAX: u64 = 32 << 20;
/// The maximum number of Iggy's consumer offset files that are read from one directory.
const IGGY_OFFSET_FILES_MAX: usize = 100_000;

/// The state of one slot of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum SlotState {
    /// Never written.
    Empty,
    /// Valid, with this sequence number.
    Valid { sequence: u64 },
    /// Unusable, for this reason.
    Damaged { detail: String },
}

/// A record that is stored in two slots, A and B, so that a torn write leaves one intact. Holds the
/// state of its file and its current value.
#[derive(Debug)]
pub(crate) enum TwoSlotRecord<T> {
    /// There is no such file.
    Missing,
    /// The file cannot be read. Holds the error message.
    Unreadable(String),
    /// The states of slots A and B, and the current value if a slot is valid.
    Slots([SlotState; 2], Option<T>),
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct RecordStatus {
    #[schemars(extend("enum" = ["missing", "unreadable", "ok", "empty", "damaged"]))]
    state: &'static str,
    /// Slots A and B, if the file is readable.
    slots: Vec<SlotState>,
}

impl<T> TwoSlotRecord<T> {
    pub(crate) fn status(&self) -> RecordStatus {
        let state = match self {
            TwoSlotRecord::Missing => "missing",
            TwoSlotRecord::Unreadable(_) => "unreadable",
            TwoSlotRecord::Slots(_, Some(_)) => "ok",
            TwoSlotRecord::Slots([SlotState::Empty, SlotState::Empty], None) => "empty",
            TwoSlotRecord::Slots(_, None) => "damaged",
        };
        let slots =
            if let TwoSlotRecord::Slots(slots, _) = self { slots.to_vec() } else { Vec::new() };
        RecordStatus { state, slots }
    }

    /// Returns a message for the read error or for each damaged slot.
    pub(crate) fn problems(&self) -> Vec<String> {
        match self {
            TwoSlotRecord::Missing => Vec::new(),
            TwoSlotRecord::Unreadable(why) => vec![why.clone()],
            TwoSlotRecord::Slots(slots, _) => {
                let slots = slots.iter().zip(["A", "B"]);
                slots
                    .filter_map(|(slot, name)| match slot {
                        SlotState::Damaged { detail } => Some(format!("slot {name}: {detail}")),
                        SlotState::Empty | SlotState::Valid { .. } => None,
                    })
                    .collect()
            }
        }
    }

    /// Whether the file is unreadable or damaged and has no usable slot.
    pub(crate) fn is_unrecoverable(&self) -> bool {
        self.value().is_none() && !self.problems().is_empty()
    }

    pub(crate) fn value(&self) -> Option<&T> {
        match self {
            TwoSlotRecord::Slots(_, value) => value.as_ref(),
            _ => None,
        }
    }

    /// Reads the file at `path`, and decodes it with `decode` if it is readable.
    fn read(path: &Path, len_max: u64, decode: impl FnOnce(&[u8]) -> Self) -> TwoSlotRecord<T> {
        match read_small_file(path, len_max) {
            Ok(Some(bytes)) => decode(&bytes),
            Ok(None) => TwoSlotRecord::Missing,
            Err(error) => TwoSlotRecord::Unreadable(format!("cannot be read: {error}")),
        }
    }

    /// `pick` decodes the record from both slots. Each slot is also checked alone, as if the other
    /// had never been written.
    fn decode(
        bytes: &[u8],
        slot_len: usize,
        pick: impl Fn(&[u8], &[u8]) -> Result<Option<T>, SlotError>,
        sequence: impl Fn(&T) -> u64,
    ) -> TwoSlotRecord<T> {
        let (a, b) = bytes.split_at(slot_len.min(bytes.len()));
        let b = &b[..b.len().min(a.len())];
        let zeros = |len| vec![0; len];
        let alone = |picked: Result<Option<T>, SlotError>, of: usize| match picked {
            Ok(None) => SlotState::Empty,
            Ok(Some(record)) => SlotState::Valid { sequence: sequence(&record) },
            Err(SlotError::BothDamaged { faults, .. }) => {
                SlotState::Damaged { detail: faults[of].to_string() }
            }
            Err(other) => SlotState::Damaged { detail: other.to_string() },
        };
        let slots = [alone(pick(a, &zeros(a.len())), 0), alone(pick(&zeros(b.len()), b), 1)];
        TwoSlotRecord::Slots(slots, pick(a, b).ok().flatten())
    }
}

/// Returns slots A and B of a file that begins with `bytes`. They are short if the file is.
pub(crate) fn split_slots(bytes: &[u8]) -> [&[u8]; 2] {
    let mut slots = bytes.chunks(SLOT_LEN);
    [(); 2].map(|()| slots.next().unwrap_or_default())
}

/// Reads a small regular file, or returns `None` if it does not exist. Links are not followed.
pub(crate) fn read_small_file(path: &Path, len_max: u64) -> io::Result<Option<Vec<u8>>> {
    match fs::symlink_metadata(path) {
        Err(error) if is_missing(&error) => return Ok(None),
        Err(error) => return Err(error),
        Ok(metadata) if !metadata.is_file() => return Err(io::Error::other("not a regular file")),
        Ok(metadata) if metadata.len() > len_max => {
            return Err(io::Error::other(format!(
                "{} bytes, too long for a record",
                metadata.len()
            )));
        }
        Ok(_) => {}
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(len_max).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Reads the manifest of the partition in `dir`.
pub(crate) fn read_manifest(dir: &Path) -> TwoSlotRecord<Manifest> {
    let pick = |a: &[u8], b: &[u8]| Ok(Manifest::pick(a, b)?.map(|(manifest, _)| manifest));
    TwoSlotRecord::read(&dir.join(names::MANIFEST_FILE), 1 << 20, |bytes| {
        TwoSlotRecord::decode(bytes, SLOT_LEN, pick, |manifest| manifest.sequence)
    })
}

/// A partition's file of consumer offsets.
#[derive(Debug)]
pub(crate) struct StoredOffsets {
    pub(crate) record: TwoSlotRecord<OffsetTable>,
    /// Why an engine would not use the file, if it is readable.
    pub(crate) error: Option<OffsetFileError>,
}

/// Reads the consumer offsets of the partition in `dir`, which has `incarnation`.
pub(crate) fn read_stored_offsets(dir: &Path, incarnation: Option<u64>) -> StoredOffsets {
    // `OffsetTable::pick` takes the whole file and splits it in half, so pad both slots to the same
    // length.
    let pick = |a: &[u8], b: &[u8]| {
        let len = a.len().max(b.len());
        let whole = |slot: &[u8]| [slot, &vec![0; len - slot.len()]].concat();
        let file = [whole(a), whole(b)].concat();
        Ok(OffsetTable::pick(&file)?.map(|(table, ..)| table))
    };
    let path = dir.join(names::CONSUMER_OFFSETS_FILE);
    let mut error = None;
    let record = TwoSlotRecord::read(&path, OFFSET_TABLE_BYTES_MAX, |bytes| {
        error = OffsetFile::decode(bytes, incarnation).err();
        TwoSlotRecord::decode(bytes, bytes.len() / 2, pick, |table| table.sequence)
    });
    StoredOffsets { record, error }
}

/// A summary of the consumer offset files that an Iggy server has written in a partition: the
/// number of readable files, their highest offset, and the problems with the other files.
#[derive(Debug, Default)]
pub(crate) struct IggyConsumerOffsets {
    pub(crate) valid_file_count: u64,
    pub(crate) highest_offset: Option<u64>,
    /// The offsets from files whose name is a numeric id.
    pub(crate) entries: Vec<OffsetEntry>,
    pub(crate) problems: Vec<String>,
}

/// Reads `offsets/consumers` and `offsets/groups`.
pub(crate) fn read_iggy_consumer_offsets(dir: &Path) -> IggyConsumerOffsets {
    let mut found = IggyConsumerOffsets::default();
    for owner in [ConsumerKind::Consumer, ConsumerKind::ConsumerGroup] {
        let kind = names::iggy_offsets_subdir(owner);
        let dir = dir.join(names::IGGY_OFFSETS_DIR).join(kind);
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        let mut paths: Vec<PathBuf> =
            entries.flatten().map(|entry| entry.path()).take(IGGY_OFFSET_FILES_MAX).collect();
        paths.sort();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let mut add_problem =
                |why: String| found.problems.push(format!("{kind}/{name}: {why}"));
            match read_small_file(&path, 2 * OFFSET_RECORD_LEN as u64) {
                Ok(Some(bytes)) => match OffsetRecord::decode(&bytes) {
                    Ok(record) => {
                        found.valid_file_count += 1;
                        let entry = |id| OffsetEntry {
                            kind: owner,
                            id,
                            name_hash: 0,
                            offset: record.offset,
                        };
                        found.entries.extend(name.parse().map(entry));
                        found.highest_offset = found.highest_offset.max(Some(record.offset));
                    }
                    Err(why) => add_problem(why.to_string()),
                },
                Ok(None) => {}
                Err(error) => add_problem(format!("cannot be read: {error}")),
            }
        }
    }
    found
}

/// Whether the partition in `dir` is lost: the directory is missing or has neither a manifest nor a
/// segment, and no marker shows that the loss was accepted.
pub(crate) fn is_partition_dir_lost(dir: &Path) -> bool {
    let rules_out_loss = |entry: fs::DirEntry| match PartitionDirEntry::classify(entry.file_name())
    {
        PartitionDirEntry::Manifest
        | PartitionDirEntry::Segment(_)
        | PartitionDirEntry::AcceptLoss => true,
        PartitionDirEntry::Index(_)
        | PartitionDirEntry::Damaged(_)
        | PartitionDirEntry::Repaired(_)
        | PartitionDirEntry::Gap(_)
        | PartitionDirEntry::Fork(_)
        | PartitionDirEntry::Generation(_)
        | PartitionDirEntry::ManifestCopy
        | PartitionDirEntry::ManifestCopyTemporary
        | PartitionDirEntry::Offsets
        | PartitionDirEntry::OffsetsTemporary
        | PartitionDirEntry::OffsetsPartial
        | PartitionDirEntry::OffsetsLowering
        | PartitionDirEntry::TruncateIntent
        | PartitionDirEntry::SegmentCopyIntent
        | PartitionDirEntry::EmptySegmentIntent
        | PartitionDirEntry::Temporary
        | PartitionDirEntry::Quarantine
        | PartitionDirEntry::IggyOffsets
        | PartitionDirEntry::IggyMetadata
        | PartitionDirEntry::Unknown => false,
    };
    match dir.read_dir() {
        Ok(entries) => !entries.flatten().any(rules_out_loss),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// The state of a data directory's own files, apart from its streams.
#[derive(Debug)]
pub(crate) struct DataDirFiles {
    pub(crate) path: PathBuf,
    pub(crate) lock: LockFileState,
    pub(crate) clock: TwoSlotRecord<ClockRecord>,
    /// The length of the catalog file, or `None` if it is missing.
    pub(crate) catalog_file_len: Option<u64>,
    /// Whether the catalog could not be read because it kept changing.
    pub(crate) is_catalog_busy: bool,
    /// Any other reason why the catalog could not be read.
    pub(crate) catalog_damage: Option<String>,
    /// The contents of the catalog, or an empty catalog if it could not be read.
    pub(crate) catalog: Catalog,
    /// Set if the directory is a backup that was not completed.
    pub(crate) incomplete_backup: Option<IncompleteBackup>,
}

/// A data directory that is a backup which was interrupted or is still being written.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error(
    "{}: incomplete backup (it contains {}); unless the backup is still running, delete it and \
     take a new one",
    EscapedPath(.0),
    INCOMPLETE_BACKUP_FILE
)]
pub(crate) struct IncompleteBackup(pub(crate) PathBuf);

impl IncompleteBackup {
    /// Returns `Some` if the data directory `dir` is marked as an incomplete backup.
    pub(crate) fn detect_in(dir: &Path) -> Option<IncompleteBackup> {
        let is_marked = fs::symlink_metadata(dir.join(INCOMPLETE_BACKUP_FILE)).is_ok();
        is_marked.then(|| IncompleteBackup(dir.to_path_buf()))
    }
}

/// The incomplete backup that the partition in `dir` belongs to, if any.
pub(crate) fn enclosing_incomplete_backup(dir: &Path) -> Option<IncompleteBackup> {
    IncompleteBackup::detect_in(&data_dir_of_partition(dir)?)
}

/// The state of a data directory's lock file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LockFileState {
    /// There is no lock file: no engine has opened the directory.
    Missing,
    /// No engine that is visible to this process holds the lock.
    Free,
    /// An engine holds the lock.
    Held,
}

/// Returns the data directory that contains the partition in `dir`, six levels above it.
pub(crate) fn data_dir_of_partition(dir: &Path) -> Option<PathBuf> {
    // If the partition is a link to another disk, only the unresolved path leads to the data
    // directory.
    let spellings = [std::path::absolute(dir), fs::canonicalize(dir)];
    fs::canonicalize(spellings.into_iter().flatten().find_map(|dir| data_dir_from_layout(&dir))?)
        .ok()
}

fn data_dir_from_layout(dir: &Path) -> Option<PathBuf> {
    let mut above = dir.ancestors().skip(1).step_by(2);
    let fits =
        names::LEVELS.iter().rev().all(|level| above.next().is_some_and(|it| it.ends_with(level)));
    if fits { dir.ancestors().nth(6).map(Path::to_path_buf) } else { None }
}

/// Reads the files of the data directory at `path`. Returns `None` if it has none of an engine's
/// files.
pub(crate) fn read_data_dir_files(path: &Path) -> Option<DataDirFiles> {
    let metadata_of = |name: &str| fs::symlink_metadata(path.join(name)).ok();
    let engine = flock::engine_status(path);
    let lock = match metadata_of(names::LOCK_FILE) {
        None => LockFileState::Missing,
        Some(_) if engine == FlockStatus::Locked => LockFileState::Held,
        Some(_) => LockFileState::Free,
    };
    let pick = |a: &[u8], b: &[u8]| Ok(ClockRecord::pick(a, b)?.map(|(clock, _)| clock));
    let clock = TwoSlotRecord::read(&path.join(names::CLOCK_FILE), 1 << 20, |bytes| {
        TwoSlotRecord::decode(bytes, SLOT_LEN, pick, |clock| clock.sequence)
    });
    let catalog_bytes = metadata_of(names::CATALOG_FILE).map(|metadata_of| metadata_of.len());
    let is_restoring = metadata_of(INCOMPLETE_RESTORE_FILE).is_some();
    let has_engine_files = lock != LockFileState::Missing
        || names::IDENTIFYING_FILES.iter().any(|name| metadata_of(name).is_some())
        || metadata_of(JOURNAL_DIR).is_some()
        || !matches!(clock, TwoSlotRecord::Missing);
    let incomplete = IncompleteBackup::detect_in(path);
    has_engine_files.then(|| {
        // A backup or restore writes its catalog last. While it is incomplete, a missing catalog is
        // therefore expected, and is not reported as damage.
        let listed = match incomplete.is_some() || is_restoring {
            true => Ok(Catalog::default()),
            false => catalog::read(&path.join(names::CATALOG_FILE)),
        };
        let is_catalog_busy = listed.as_ref().is_err_and(|why| why == catalog::TOO_BUSY);
        DataDirFiles {
            path: path.to_path_buf(),
            lock,
            clock,
            catalog_file_len: catalog_bytes,
            is_catalog_busy,
            catalog_damage: listed.as_ref().err().filter(|_| !is_catalog_busy).cloned(),
            catalog: listed.unwrap_or_default(),
            incomplete_backup: incomplete,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_is_found_from_a_partition_path() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("streams/1/topics/2/partitions/3");
        fs::create_dir_all(&dir).expect("directories");
        let root = fs::canonicalize(&root).expect("the directory exists");
        assert_eq!(data_dir_of_partition(&dir).as_deref(), Some(&*root));
        assert_eq!(data_dir_of_partition(dir.parent().expect("a parent")), None);
        assert!(read_data_dir_files(&root).is_none(), "no engine files exist yet");
        fs::write(root.join("LOCK"), b"").expect("written");
        let files = read_data_dir_files(&root).expect("LOCK marks a data directory");
        assert_eq!((files.lock, files.clock.status().state), (LockFileState::Free, "missing"));
    }
}
