//! Reads and writes the consumer offsets file. Offsets in the format of the reference server (Iggy)
//! are imported once.

use std::path::Path;

use corelog_format::layout::{offset_entry, offset_table};
use corelog_format::names::{self, CONSUMER_OFFSETS_TEMPORARY_FILE, IGGY_OFFSETS_DIR};
pub(crate) use corelog_format::names::{
    CONSUMER_OFFSETS_FILE as CONSUMERS_FILE, PARTIAL_OFFSETS_FILE as INCOMPLETE_OFFSETS_MARKER,
};
use corelog_format::{
    ConsumerKind, OFFSET_ENTRIES_MAX, OFFSET_RECORD_LEN, OffsetEntry, OffsetFile, OffsetFileError,
    OffsetRecord, OffsetTable, SLOT_LEN, Slot,
};
use corelog_io::task::boxed;
use corelog_io::{Buf, Disk, File, IoError, IoOp, Open, Platform, found};

use crate::dir::manifest::OPEN_FOR_SLOT_WRITE;
use crate::dir::{PartitionDir, read_range_double_checked, write_padded};
use crate::resources::scheduler::{IoClass, IoKind};
use crate::resources::{FileOf, PartitionResources, Shared};

/// The maximum length of one read, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;

/// The number of entries up to which an offset table fits into one 512-byte sector, which a device
/// writes atomically.
const MAX_ENTRIES_IN_ONE_SECTOR: usize = (512 - offset_table::LEN) / offset_entry::LEN;

/// The state of the offsets file. The file has two slots, and each write of the offset table
/// replaces the older one.
#[derive(Debug, Default)]
pub(crate) struct OffsetsFileState {
    last_write_sequence: u64,
    next_slot: Slot,
    /// The length of each slot in bytes, or 0 if the next write must create a new file.
    slot_len: usize,
    /// Whether the file was found at startup and is not synced yet. A killed process may have left
    /// it unsynced.
    needs_sync: bool,
    /// If slot B is blank, the number of entries that slot A had at startup. Releases up to 0.1.4
    /// left slot B unallocated, so writing it may fail on a full disk.
    first_slot_entry_count_if_second_blank: Option<usize>,
    /// Whether startup could not read all of the file. That part may hold any offset, and a later
    /// startup may be able to read it.
    pub(super) has_unreadable_part: bool,
}

/// The contents of a file, in which unreadable parts are filled with 0xFF.
pub(super) struct FileContents {
    pub(super) bytes: Vec<u8>,
    has_unreadable_part: bool,
}

/// The result of loading the consumer offsets from a partition's directory.
#[derive(Debug)]
pub(crate) enum LoadedOffsets {
    Absent,
    Stored(Vec<OffsetEntry>),
    /// Offsets that were read from Iggy's offset files.
    ImportedFromIggy(Vec<OffsetEntry>),
    /// Offsets that an earlier instance of the partition held, in place of a file that is not intact.
    Inherited(Vec<OffsetEntry>),
    /// The offsets could not be read because of an I/O error.
    Unreadable(IoError),
    /// The file was written by a newer release.
    NewerFormat(IoError),
}

/// The result of [`load_offsets`].
pub(crate) struct OffsetsLoad {
    pub(crate) offsets: LoadedOffsets,
    pub(crate) file: OffsetsFileState,
    /// Whether the file has no valid copy of the offsets.
    pub(crate) is_damaged: bool,
}

impl OffsetsLoad {
    /// Uses the offsets that this process has `known`, if the file is damaged or partly unreadable.
    pub(crate) fn or_inherit(self, known: Option<Vec<OffsetEntry>>) -> Self {
        let is_incomplete = self.is_damaged || self.file.has_unreadable_part;
        match (known, &self.offsets) {
            (Some(entries), LoadedOffsets::Absent | LoadedOffsets::Stored(_)) if is_incomplete => {
                OffsetsLoad { offsets: LoadedOffsets::Inherited(entries), ..self }
            }
            _ => self,
        }
    }
}

/// How a read treats an unreadable part of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum OnUnreadable {
    #[default]
    CountAsDamage,
    /// For a retry, after the offsets could not be read when the partition was opened. A transient
    /// I/O error must not reset the consumers of a running partition.
    Fail,
}

/// Which of the consumer offset files exist in the partition's directory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OffsetFilePresence {
    on_unreadable: OnUnreadable,
    /// Whether [`CONSUMERS_FILE`] exists.
    pub(crate) has_offsets_file: bool,
    /// Whether [`CONSUMER_OFFSETS_TEMPORARY_FILE`] exists. If so, a replacement of the offsets file may
    /// have failed, and the file's directory entry may not be durable.
    pub(crate) has_temporary_file: bool,
    /// Whether [`INCOMPLETE_OFFSETS_MARKER`] exists.
    pub(crate) has_incomplete_offsets_marker: bool,
    /// Whether [`names::LOWERING_OFFSETS_FILE`] exists.
    pub(crate) has_lowering_marker: bool,
    /// Whether [`IGGY_OFFSETS_DIR`] exists.
    pub(crate) has_iggy_dir: bool,
}

impl OffsetFilePresence {
    /// The value for a retry, which does not list the directory and so tries every file that may
    /// hold offsets.
    pub(crate) const ASSUMED_ON_READ_RETRY: OffsetFilePresence = OffsetFilePresence {
        on_unreadable: OnUnreadable::Fail,
        has_offsets_file: true,
        has_temporary_file: false,
        has_incomplete_offsets_marker: false,
        has_lowering_marker: false,
        has_iggy_dir: true,
    };
}

/// Loads the consumer offsets from `dir`. It opens only the files in `listed`, because there may be
/// many thousands of partitions and most have no such files. If file descriptors have run out, it
/// closes idle files and retries once.
pub(crate) async fn load_offsets<P: Platform>(
    shared: &Shared<P>,
    dir: &Path,
    incarnation: u64,
    listed: OffsetFilePresence,
) -> OffsetsLoad {
    let disk = shared.platform().disk();
    let path = dir.join(CONSUMERS_FILE);
    let mut offsets_file = OffsetsFileState::default();
    let mut is_damaged = false;
    let mut read = async || {
        let contents = if listed.has_offsets_file {
            read_offsets_file(disk, dir, listed.on_unreadable).await?
        } else {
            None
        };
        let has_unreadable_part = contents.as_ref().is_some_and(|it| it.has_unreadable_part);
        offsets_file.has_unreadable_part = has_unreadable_part;
        let bytes = contents.map(|it| it.bytes);
        Ok(match bytes.as_deref().map(|bytes| OffsetFile::decode(bytes, Some(incarnation))) {
            None if listed.has_offsets_file || listed.has_iggy_dir => {
                boxed(import_iggy_offsets(disk, dir)).await?
            }
            None => LoadedOffsets::Absent,
            Some(Ok(OffsetFile { table: stored, slot, slot_len })) => {
                let is_blank = bytes.iter().flatten().skip(slot_len).all(|byte| *byte == 0);
                let slot_len = if listed.has_temporary_file { 0 } else { slot_len };
                offsets_file = OffsetsFileState {
                    last_write_sequence: stored.sequence,
                    next_slot: slot.other(),
                    slot_len,
                    needs_sync: true,
                    first_slot_entry_count_if_second_blank: is_blank
                        .then_some(stored.entries.len()),
                    has_unreadable_part,
                };
                LoadedOffsets::Stored(stored.entries)
            }
            Some(Err(
                OffsetFileError::Blank
                | OffsetFileError::Damaged
                | OffsetFileError::OtherIncarnation(_),
            )) => {
                is_damaged = true;
                LoadedOffsets::Absent
            }
            Some(Err(OffsetFileError::Newer(newer))) => {
                let source =
                    std::io::Error::new(std::io::ErrorKind::Unsupported, newer.to_string());
                LoadedOffsets::NewerFormat(IoError::new(IoOp::Read, &path, source))
            }
        })
    };
    let found = match read().await {
        Err(error) if shared.try_reclaim_descriptors(&error).await => read().await,
        found => found,
    };
    OffsetsLoad {
        offsets: found.unwrap_or_else(LoadedOffsets::Unreadable),
        file: offsets_file,
        is_damaged,
    }
}

/// The contents of [`CONSUMERS_FILE`], if it exists.
pub(super) async fn read_offsets_file<D: Disk>(
    disk: &D,
    dir: &Path,
    on_unreadable: OnUnreadable,
) -> Result<Option<FileContents>, IoError> {
    let max = 2 * OffsetTable::slot_len(OFFSET_ENTRIES_MAX) as u64;
    found(boxed(read_file(disk, &dir.join(CONSUMERS_FILE), max, on_unreadable)).await)
}

/// Reads a whole file, or returns no bytes if it is longer than `max`.
async fn read_file<D: Disk>(
    disk: &D,
    path: &Path,
    max: u64,
    on_unreadable: OnUnreadable,
) -> Result<FileContents, IoError> {
    let file = disk.open(path, Open { short: true, ..Open::default() }).await?;
    let len = file.len().await?;
    let mut bytes = Vec::new();
    let mut has_unreadable_part = false;
    while len <= max && (bytes.len() as u64) < len {
        let at = bytes.len() as u64;
        let step = READ_BYTES_MAX.min(SLOT_LEN.max(bytes.len()));
        let read = || boxed(read_range_double_checked(&file, at..at + step as u64));
        let result = match read().await {
            // What counts as damage is overwritten, so one error is not enough.
            Err(error) if error.is_unreadable() => read().await,
            result => result,
        };
        match result {
            Ok(read) if read.is_empty() => break,
            Ok(read) => bytes.extend(read),
            Err(error) if error.is_unreadable() && on_unreadable == OnUnreadable::CountAsDamage => {
                let unreadable_len = (step as u64).min(len - at) as usize;
                bytes.resize(bytes.len() + unreadable_len, 0xFF);
                has_unreadable_part = true;
            }
            Err(error) => return Err(error),
        }
    }
    file.close().await?;
    Ok(FileContents { bytes, has_unreadable_part })
}

/// Imports Iggy's offset files. There is one per consumer, named by its id. A damaged file is
/// skipped, so that consumer starts again from the beginning, as it would in Iggy.
async fn import_iggy_offsets<D: Disk>(disk: &D, dir: &Path) -> Result<LoadedOffsets, IoError> {
    let mut entries = Vec::new();
    let mut has_unreadable_file = false;
    for kind in [ConsumerKind::Consumer, ConsumerKind::ConsumerGroup] {
        let dir = dir.join(IGGY_OFFSETS_DIR).join(names::iggy_offsets_subdir(kind));
        for (name, is_dir) in found(disk.list(&dir).await)?.unwrap_or_default() {
            let id = name.to_str().and_then(|name| name.parse::<u32>().ok());
            let Some(id) = id.filter(|_| !is_dir && entries.len() < OFFSET_ENTRIES_MAX) else {
                continue;
            };
            let path = dir.join(&name);
            let max = OFFSET_RECORD_LEN as u64;
            let file = boxed(read_file(disk, &path, max, OnUnreadable::CountAsDamage)).await?;
            // The filler of an unreadable file would pass for an offset without a checksum.
            if file.has_unreadable_part {
                has_unreadable_file = true;
            } else if let Ok(OffsetRecord { offset }) = OffsetRecord::decode(&file.bytes) {
                entries.push(OffsetEntry { kind, id, name_hash: 0, offset });
            }
        }
    }
    Ok(if entries.is_empty() && !has_unreadable_file {
        LoadedOffsets::Absent
    } else {
        LoadedOffsets::ImportedFromIggy(entries)
    })
}

impl OffsetsFileState {
    /// Makes the file that was found at startup durable. If the sync fails, the contents on disk
    /// are unknown, so the next write creates a new file.
    pub(crate) async fn sync_after_startup<P: Platform>(
        &mut self,
        dir: &PartitionDir<P>,
    ) -> Result<(), IoError> {
        if !self.needs_sync {
            return Ok(());
        }
        let opened = dir
            .shared
            .open_file(&dir.path(CONSUMERS_FILE), Open { dsync: false, ..OPEN_FOR_SLOT_WRITE })
            .await;
        if opened.as_ref().is_err_and(IoError::is_not_found) {
            self.recreate_on_next_store();
        }
        let file = opened?;
        if self.first_slot_entry_count_if_second_blank.is_some() && self.slot_len > 0 {
            // Allocate slot B, which older releases left sparse. An error is ignored, because on a
            // full disk `store` may still be able to use slot A.
            let _ = file.allocate(2 * self.slot_len as u64).await;
        }
        file.sync().await.inspect_err(|_| self.recreate_on_next_store())?;
        file.close().await?;
        // The previous run may have renamed the file without syncing the directory.
        dir.sync().await?;
        self.needs_sync = false;
        Ok(())
    }

    /// Durably stores `entries`, which must be sorted. They go into the older slot, or into a new
    /// file if they need longer slots. After an error, the previous offsets remain stored.
    /// With `handle_keeper`, the file's handle is kept for the next store.
    pub(crate) async fn store<P: Platform>(
        &mut self,
        dir: &PartitionDir<P>,
        handle_keeper: Option<&PartitionResources<P>>,
        entries: Vec<OffsetEntry>,
    ) -> Result<(), IoError> {
        let need = OffsetTable::slot_len(entries.len());
        if self.slot_len > 0 {
            // Sync the newer slot before overwriting the older one, which may be the only slot that
            // would survive a power cut.
            boxed(self.sync_after_startup(dir)).await?;
        }
        let sequence = self.last_write_sequence + 1;
        let stored = OffsetTable { sequence, incarnation: dir.location.incarnation, entries };
        let path = dir.path(CONSUMERS_FILE);
        let slot_len = need.max(self.slot_len);
        let write = async |file: &FileOf<P>, slot| {
            let mut buf = dir.shared.alloc_with_retry(slot_len, &path).await?;
            stored.encode(&mut buf.as_mut()[..slot_len]);
            let at = if slot == Slot::A { 0 } else { slot_len as u64 };
            let class = IoClass::Metadata;
            let kind = IoKind::SyncedWrite;
            dir.shared.write_at(class, kind, file, buf.freeze(slot_len), at).await
        };
        let how = Open { short: handle_keeper.is_none(), ..OPEN_FOR_SLOT_WRITE };
        // If the file was removed, fall through and create it again.
        if need <= self.slot_len
            && let Some(mut file) = found(dir.shared.open_file(&path, how).await)?
        {
            if let Some(keeper) = handle_keeper {
                file = keeper.prefer_kept_offsets_handle(file).await?;
            }
            let is_atomic = self
                .first_slot_entry_count_if_second_blank
                .is_some_and(|old| old.max(stored.entries.len()) <= MAX_ENTRIES_IN_ONE_SECTOR);
            match write(&file, self.next_slot).await {
                Err(error) if error.is_full() && is_atomic => {
                    // Even a failed write may have stored this sequence number, so a later write of
                    // slot B must use a higher one.
                    self.last_write_sequence = sequence;
                    write(&file, Slot::A).await?;
                    return file.close().await;
                }
                written => written?,
            }
            match handle_keeper {
                Some(keeper) => keeper.keep_offsets_handle(file).await?,
                None => file.close().await?,
            }
            (
                self.last_write_sequence,
                self.next_slot,
                self.first_slot_entry_count_if_second_blank,
            ) = (sequence, self.next_slot.other(), None);
            return Ok(());
        }
        let write_temporary = async {
            let file = dir
                .recreate(
                    CONSUMER_OFFSETS_TEMPORARY_FILE,
                    Open { dsync: false, ..OPEN_FOR_SLOT_WRITE },
                )
                .await?;
            // Slot B gets its blocks now, so that later stores work on a full disk.
            let mut slots = vec![0; 2 * slot_len];
            stored.encode(&mut slots[..slot_len]);
            boxed(write_padded(&dir.shared, &file, &path, &slots, 0)).await?;
            file.sync().await?;
            file.close().await
        };
        if let Err(error) = write_temporary.await {
            if self.slot_len > 0 {
                // The old file stays in use. Remove the temporary file, because the next startup
                // would take it as a sign of a failed rename, and needlessly recreate the offsets
                // file.
                dir.remove_incomplete_file(CONSUMER_OFFSETS_TEMPORARY_FILE).await;
            }
            return Err(error);
        }
        // If the rename or its sync fails, the name may refer to either the old or the new file.
        // Their slot lengths may differ, so no slot could safely be overwritten.
        self.recreate_on_next_store();
        dir.rename(CONSUMER_OFFSETS_TEMPORARY_FILE, CONSUMERS_FILE).await?;
        dir.create_marker_if_sync_failed(dir.sync().await, CONSUMER_OFFSETS_TEMPORARY_FILE).await?;
        *self = OffsetsFileState {
            last_write_sequence: sequence,
            next_slot: Slot::B,
            slot_len,
            ..OffsetsFileState::default()
        };
        Ok(())
    }

    /// Makes the next store create a new file.
    pub(super) fn recreate_on_next_store(&mut self) {
        self.slot_len = 0;
    }
}
