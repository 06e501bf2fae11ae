//! What a local directory needs beyond `LocalFileSystem`. All of it blocks.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::SystemTime;

use corelog_format::tier::generation_of_key;

/// Creates the store's directory durably. It is private, because the catalog may hold password hashes.
pub(crate) fn create(root: &Path) -> io::Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    root.ancestors().skip(1).filter_map(|parent| File::open(parent).ok()).try_for_each(|parent| {
        // Some file systems above it cannot sync directories.
        parent.sync_all().or_else(|error| {
            if error.kind() == io::ErrorKind::InvalidInput { Ok(()) } else { Err(error) }
        })
    })
}

/// Refuses a directory that has had no conditional write at its top: it may be an empty mount point.
pub(crate) fn check_mounted(root: &Path) -> io::Result<()> {
    match root.join(LOCK_FILE).try_exists()? {
        true => Ok(()),
        false => Err(io::Error::other("the directory is empty, missing or not mounted")),
    }
}

/// Excludes other conditional writes of `object`, also by other processes, until the file is dropped.
pub(crate) fn lock(object: &Path) -> io::Result<File> {
    let dir = object.parent().ok_or(io::ErrorKind::InvalidInput)?;
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Err(_) => {}
        Ok(()) => File::open(dir.join(".."))?.sync_all()?,
    }
    // NFS grants an exclusive lock only on a file that is open for writing.
    let file =
        File::options().write(true).create(true).truncate(false).open(dir.join(LOCK_FILE))?;
    file.lock()?;
    Ok(file)
}

/// `LocalFileSystem` lists no name that ends in `#` and digits, as its own temporary files do.
const LOCK_FILE: &str = "lock#0";

/// Removes the unfinished uploads beside `object` that were last written before `since`: a killed
/// process has left them. Those of a later generation belong to an owner that has replaced this one.
pub(crate) fn remove_unfinished(object: &Path, since: SystemTime) {
    let generation = |name: &str| generation_of_key(&format!("/{name}"));
    let own = object.file_name().and_then(|name| generation(name.to_str()?));
    let is_abandoned = |(name, number): (&str, &str)| {
        number.parse::<u64>().is_ok() && generation(name).is_some_and(|of| Some(of) <= own)
    };
    let entries = object.parent().and_then(|dir| fs::read_dir(dir).ok());
    for entry in entries.into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name.to_str().and_then(|name| name.split_once('#')).is_some_and(is_abandoned)
            && entry.metadata().and_then(|file| file.modified()).is_ok_and(|at| at < since)
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}
