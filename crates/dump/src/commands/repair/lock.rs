//! Ensures that no other process uses a partition. A dry run only checks the engine's locks, while
//! `--apply` takes them.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use corelog_format::names;

use crate::failure::Failure;
use crate::scan::metadata_files;
use crate::source::discover::Partition;
use crate::source::flock::{self, FlockStatus};

/// Locks that are held until this is dropped.
#[derive(Debug)]
pub(crate) struct HeldFileLocks {
    files: Vec<File>,
}

impl Drop for HeldFileLocks {
    /// Unlocks the files explicitly. Closing is not enough, because a forked child shares the locks
    /// until it calls `exec`.
    fn drop(&mut self) {
        for file in self.files.iter().rev() {
            let _ = file.unlock();
        }
    }
}

/// Returns the files that an engine locks while it uses the partition: the data directory's `LOCK`
/// file and the segments.
fn paths_to_lock(partition: &Partition) -> Vec<PathBuf> {
    let data_dir_lock = metadata_files::data_dir_of_partition(&partition.dir)
        .map(|data| data.join(names::LOCK_FILE));
    let logs = partition.segments.iter().map(|segment| segment.path.clone());
    data_dir_lock.into_iter().chain(logs).collect()
}

/// Returns a file that another process may have locked, if there is one. Takes no lock, because an
/// engine that starts at the same moment would then fail.
pub(crate) fn find_locked_file(partition: &Partition) -> Option<PathBuf> {
    paths_to_lock(partition)
        .into_iter()
        .find(|path| flock::flock_status_at(path) != FlockStatus::Unlocked)
}

/// Takes the locks if `apply` is set, and otherwise only checks them. The inner error is the path
/// of a file that another process has locked. Missing files are skipped; an engine that starts later
/// finds the segments locked.
pub(crate) fn take_or_check_locks(
    partition: &Partition,
    apply: bool,
) -> Result<Result<HeldFileLocks, PathBuf>, Failure> {
    let mut locks = HeldFileLocks { files: Vec::new() };
    if !apply {
        return Ok(find_locked_file(partition).map_or(Ok(locks), Err));
    }
    for path in paths_to_lock(partition) {
        let file = match open_nofollow(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(Failure::io(&path, "open")(error)),
        };
        match file.try_lock() {
            Ok(()) => locks.files.push(file),
            Err(TryLockError::WouldBlock) => return Ok(Err(path)),
            Err(TryLockError::Error(error)) => return Err(Failure::io(&path, "lock")(error)),
        }
    }
    Ok(Ok(locks))
}

fn open_nofollow(path: &Path) -> std::io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    let nofollow = rustix::fs::OFlags::NOFOLLOW.bits() as i32;
    File::options().read(true).custom_flags(nofollow).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_released_although_a_child_has_inherited_their_descriptors() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let file = named.reopen().unwrap();
        file.lock().unwrap();
        let _inherited = file.try_clone().unwrap();
        drop(HeldFileLocks { files: vec![file] });
        named.as_file().try_lock().unwrap();
    }
}
