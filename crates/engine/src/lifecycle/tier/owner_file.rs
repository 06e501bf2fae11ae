//! The files that record whether this data directory may write to its bucket and delete from it.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use corelog_format::checksum::xxh3;
use corelog_format::names::OWNER_COPY_FILE;
use corelog_format::tier::{
    ORIGIN_FILE, OWNER_FILE, ObjectError, Origin, Owner, READ_ONLY_FILE, SAVED_CATALOG_FILE,
};
use corelog_io::{IoError, IoOp};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::data_dir::{DataDir, durable, read_file_prefix, sync_dir};
use crate::lifecycle::backup_copier::to_io_error;

/// The name of a dummy entry in the file list of the bucket's catalog. It marks a catalog that was
/// written by an unconfirmed copy of a data directory, as releases up to 0.1.6 allowed. A restore
/// never creates a file with this name.
pub(super) const UNCONFIRMED_OWNER_MARKER: &str = "tier-owner.unconfirmed";

/// Reads the owner record. Returns `None` if it is missing or damaged.
pub(super) fn read(dir: &DataDir) -> Result<Option<Owner>, IoError> {
    let path = dir.root().join(OWNER_FILE);
    match Owner::decode(&read_file_prefix(&path, 4096)?) {
        Ok(owner) => Ok(Some(owner)),
        Err(ObjectError::Damaged(_)) => Ok(None),
        Err(why) => Err(IoError::new(IoOp::Read, path, io::Error::other(format!("it {why}")))),
    }
}

/// Whether `owner` is the record of a backup or a read-only restore, which owns no bucket.
pub(super) fn owns_no_bucket(owner: &Owner) -> bool {
    owner.is_claimed && owner.sequence == 0
}

pub(super) fn random_owner_id(dir: &DataDir) -> Result<u64, IoError> {
    let mut id = [0; 8];
    let filled = getrandom(&mut id, GetRandomFlags::empty());
    filled.map_err(|errno| to_io_error(IoOp::Write, &dir.root().join(OWNER_FILE))(errno.into()))?;
    Ok(u64::from_le_bytes(id))
}

pub(super) fn store(dir: &DataDir, owner: &Owner) -> Result<(), IoError> {
    // `OWNER_COPY_FILE` is optional, so remove it if it is not updated. A stale copy would
    // wrongly suggest that an older release has updated the owner record.
    if owns_no_bucket(owner) || write_record(dir, OWNER_COPY_FILE, &owner.encode()).is_err() {
        remove_top_level_entry(dir, OWNER_COPY_FILE)?;
    }
    write_record(dir, OWNER_FILE, &owner.encode())
}

/// Whether the owner record's sequence number rose from `sequence` to `owner.sequence` only through
/// writes by an older release.
pub(super) fn was_updated_by_older_release(dir: &DataDir, owner: &Owner, sequence: u64) -> bool {
    let last = read_file_prefix(&dir.root().join(OWNER_COPY_FILE), 4096).unwrap_or_default();
    sequence < owner.sequence
        && Owner::decode(&last).is_ok_and(|last| (last.id, last.sequence) == (owner.id, sequence))
}

/// Makes the directory the confirmed owner of a bucket that it has just taken over.
pub(super) fn record_bucket_ownership(dir: &DataDir, owner: &Owner) -> Result<(), IoError> {
    remove_top_level_entry(dir, SAVED_CATALOG_FILE)?;
    remove_top_level_entry(dir, READ_ONLY_FILE)?;
    store(dir, owner)?;
    record_dir_as_original(dir)
}

/// Prevents the directory from writing to any bucket, by creating `READ_ONLY_FILE`. Older releases
/// ignore that file, so the directory also gets an owner record that matches no bucket, which stops
/// them from writing too.
pub(super) fn forbid_bucket_writes(dir: &DataDir) -> Result<(), IoError> {
    store(dir, &Owner { id: random_owner_id(dir)?, sequence: 0, is_claimed: true })?;
    write_record(dir, READ_ONLY_FILE, b"This directory only reads its bucket.\n")
}

/// Records that this directory is not a copy.
pub(super) fn record_dir_as_original(dir: &DataDir) -> Result<(), IoError> {
    write_record(dir, ORIGIN_FILE, &current_dir_identity(dir)?.encode())
}

/// Whether `ORIGIN_FILE` has this directory's complete identity.
pub(super) fn is_dir_recorded_as_original(dir: &DataDir) -> bool {
    recorded_dir_identity(dir).is_some_and(|it| current_dir_identity(dir).ok() == Some(it))
}

/// Whether the data directory may be a copy of another one: its identity differs from that in
/// `ORIGIN_FILE`. False if none was ever recorded.
pub(super) fn may_be_copied_dir(dir: &DataDir) -> bool {
    if !dir.root().join(ORIGIN_FILE).exists() {
        // `ORIGIN_FILE` is written before the bucket's catalog is first saved locally. If a saved
        // catalog exists, `ORIGIN_FILE` was therefore lost, and a copy cannot be ruled out.
        return dir.root().join(SAVED_CATALOG_FILE).exists();
    }
    let identities = recorded_dir_identity(dir).zip(current_dir_identity(dir).ok());
    // A record of the first version has no subvolume.
    identities.is_none_or(|(recorded, current)| {
        recorded != current && recorded != Origin { subvolume: 0, ..current }
    })
}

fn recorded_dir_identity(dir: &DataDir) -> Option<Origin> {
    Origin::decode(&read_file_prefix(&dir.root().join(ORIGIN_FILE), 4096).ok()?).ok()
}

fn current_dir_identity(dir: &DataDir) -> Result<Origin, IoError> {
    let root = fs::metadata(dir.root()).map_err(to_io_error(IoOp::Open, dir.root()))?;
    let born = root.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Ok(Origin {
        inode: root.ino(),
        born_ns: born.map_or(0, |born| born.as_nanos() as u64),
        machine: fs::read("/etc/machine-id").map_or(0, |id| xxh3(&id)),
        subvolume: corelog_runtime::subvolume_id(dir.root()).unwrap_or(0),
    })
}

/// Durably removes a file or an empty directory, if it exists.
pub(super) fn remove_top_level_entry(dir: &DataDir, name: &str) -> Result<(), IoError> {
    durable::remove(&dir.root().join(name)).map(drop)
}

/// Stores a record atomically and durably. Replacing an existing record works even on a full disk.
fn write_record(dir: &DataDir, name: &str, bytes: &[u8]) -> Result<(), IoError> {
    durable::overwrite(&dir.root().join(name), bytes, durable::FILE_MODE)?;
    // An earlier run may have been killed before it synced the new file's entry.
    sync_dir(dir.root())
}

/// If `from` is tiered, gives its backup `to` an owner record that matches no bucket, so that the
/// backup can only read from the bucket.
pub(crate) fn mark_backup_as_non_owner(from: &DataDir, to: &DataDir) -> Result<(), IoError> {
    if !from.root().join(OWNER_FILE).exists() {
        return Ok(());
    }
    store(to, &Owner { id: random_owner_id(to)?, sequence: 0, is_claimed: true })
}
