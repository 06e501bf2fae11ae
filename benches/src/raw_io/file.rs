//! The baseline's files, which use O_DIRECT and are preallocated like the engine's segments.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, ftruncate, open};
use rustix::io::Errno;

use super::{RawIoError, Step};

/// Creates a file of `bytes` bytes that is allocated but not written, and syncs the allocation.
///
/// An existing file is removed first, so that every measurement gets a fresh layout.
pub(super) fn create_preallocated(path: &Path, bytes: u64) -> Result<File, RawIoError> {
    remove_if_exists(path)?;
    let file = open_direct(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
    allocate(&file, path, bytes)?;
    // Pay for the file system's journal commit, and for discarding the removed file's blocks,
    // before timing starts.
    file.sync_all().map_err(Step::Sync.failed_on(path))?;
    Ok(file)
}

/// Allocates the first `bytes` bytes. Without `fallocate`, only sets the length.
pub(super) fn allocate(file: &File, path: &Path, bytes: u64) -> Result<(), RawIoError> {
    fallocate(file, FallocateFlags::empty(), 0, bytes)
        .or_else(
            |error| if error == Errno::OPNOTSUPP { ftruncate(file, bytes) } else { Err(error) },
        )
        .map_err(|error| RawIoError::new(Step::Allocate, path, error.into()))
}

/// Opens an existing file for reading and writing.
pub(super) fn open_existing_direct(path: &Path) -> Result<File, RawIoError> {
    open_direct(path, OFlags::RDWR)
}

/// Removes the file; it need not exist.
pub(super) fn remove_if_exists(path: &Path) -> Result<(), RawIoError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(RawIoError::new(Step::Remove, path, error))
        }
        _ => Ok(()),
    }
}

fn open_direct(path: &Path, flags: OFlags) -> Result<File, RawIoError> {
    let flags = flags | OFlags::DIRECT | OFlags::CLOEXEC;
    match open(path, flags, Mode::from_raw_mode(0o644)) {
        Ok(descriptor) => Ok(File::from(descriptor)),
        Err(error) => Err(RawIoError::new(Step::OpenDirect, path, error.into())),
    }
}
