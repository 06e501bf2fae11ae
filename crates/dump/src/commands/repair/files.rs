//! Crash-safe file changes. A new file is written under a temporary name, synced and renamed, after
//! the file that it replaces has been linked into quarantine. Backups share files by hard link, so
//! a file with more than one link is never modified in place.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use corelog_format::names::{self, KEPT_TEMPORARY_SUFFIX, REPAIR_TEMPORARY_SUFFIX};

use crate::failure::Failure;

/// A partition's directory and its quarantine directory, which the engine also uses.
#[derive(Debug)]
pub(crate) struct PartitionDir {
    dir: PathBuf,
    quarantine: PathBuf,
}

impl PartitionDir {
    /// Durably creates the quarantine directory in `dir` if necessary, and removes temporary files
    /// that an earlier repair left in it.
    pub(crate) fn prepare_for_repair(dir: &Path) -> Result<PartitionDir, Failure> {
        let quarantine = dir.join(names::QUARANTINE_DIR);
        match fs::create_dir(&quarantine) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Failure::io(&quarantine, "create")(error));
            }
            Err(_) => {}
            Ok(()) => {
                let inherited = File::open(&quarantine)
                    .and_then(|new| inherit_owner_and_mode(&new, &fs::metadata(dir)?));
                if let Err(error) = inherited {
                    let _ = fs::remove_dir(&quarantine);
                    return Err(Failure::io(&quarantine, "set the owner of")(error));
                }
            }
        }
        sync_dir(dir)?;
        let entries = fs::read_dir(&quarantine).map_err(Failure::io(&quarantine, "list"))?;
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.to_string_lossy().ends_with(REPAIR_TEMPORARY_SUFFIX) {
                fs::remove_file(&path).map_err(Failure::io(&path, "remove"))?;
            }
        }
        Ok(PartitionDir { dir: dir.to_path_buf(), quarantine })
    }

    /// Returns the path of the file `name` in the partition's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn temp_path(&self, name: &str) -> PathBuf {
        self.quarantine.join(format!("{name}{REPAIR_TEMPORARY_SUFFIX}"))
    }

    /// Differs from `temp_path`, where the repaired version of the same file may already be.
    fn quarantine_temp_path(&self, name: &str) -> PathBuf {
        self.quarantine.join(format!("{name}{KEPT_TEMPORARY_SUFFIX}"))
    }

    /// Writes `bytes` to a synced temporary file and returns its path.
    /// [`PartitionDir::rename_into_place`] renames it to `name`.
    pub(crate) fn write_temp(&self, name: &str, bytes: &[u8]) -> Result<PathBuf, Failure> {
        let path = self.temp_path(name);
        let written = File::create_new(&path).and_then(|mut file| {
            inherit_owner_and_mode(&file, &self.metadata_for_owner_and_mode(name)?)?;
            file.write_all(bytes)?;
            file.sync_all()
        });
        written.map_err(Failure::io(&path, "write"))?;
        Ok(path)
    }

    /// Returns the metadata that supplies the owner and mode of a new file `name`: that of the file
    /// it replaces, or else of another file of the partition.
    fn metadata_for_owner_and_mode(&self, name: &str) -> io::Result<fs::Metadata> {
        let others = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.path());
        let logs = others.filter(|path| names::has_suffix(path, names::LOG_SUFFIX));
        let paths = [self.path(name), self.path(names::MANIFEST_FILE)].into_iter().chain(logs);
        let mut files = paths.filter_map(|path| fs::symlink_metadata(path).ok());
        files.find(fs::Metadata::is_file).map_or_else(|| fs::metadata(&self.dir), Ok)
    }

    /// Copies the bytes `range` of the file at `from` to a synced temporary file for `name`, and
    /// returns its path.
    pub(crate) fn copy_to_temp(
        &self,
        name: &str,
        from: &Path,
        range: &Range<u64>,
    ) -> Result<PathBuf, Failure> {
        let path = self.temp_path(name);
        copy_range(from, range, &path)?;
        Ok(path)
    }

    /// Durably hard-links the file `name` into quarantine, unless it is already there, and returns
    /// its path in quarantine. Returns `None` if the file does not exist.
    pub(crate) fn save_in_quarantine(&self, name: &str) -> Result<Option<PathBuf>, Failure> {
        let path = self.path(name);
        let metadata = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            metadata => metadata.map_err(Failure::io(&path, "stat"))?,
        };
        let mut count = 0;
        let kept = loop {
            let kept = self.quarantine.join(format!("{name}.{count}"));
            match fs::symlink_metadata(&kept) {
                Ok(existing)
                    if (existing.dev(), existing.ino()) == (metadata.dev(), metadata.ino()) =>
                {
                    break kept;
                }
                Ok(_) => count += 1,
                Err(_) => {
                    self.link_or_copy(name, &path, &kept, &metadata)?;
                    break kept;
                }
            }
        };
        sync_dir(&self.quarantine)?;
        Ok(Some(kept))
    }

    /// Hard-links `path` to `to`, or copies it if the file system has no hard links. A directory
    /// cannot be linked, so it is moved.
    fn link_or_copy(
        &self,
        name: &str,
        path: &Path,
        to: &Path,
        metadata: &fs::Metadata,
    ) -> Result<(), Failure> {
        if metadata.is_dir() {
            fs::rename(path, to).map_err(Failure::io(to, "rename to"))?;
            return sync_dir(&self.dir);
        }
        match fs::hard_link(path, to) {
            Ok(()) => Ok(()),
            Err(_) => self.copy_to_quarantine(name, path, to, metadata.len()),
        }
    }

    fn copy_to_quarantine(
        &self,
        name: &str,
        path: &Path,
        to: &Path,
        len: u64,
    ) -> Result<(), Failure> {
        let copy = self.quarantine_temp_path(name);
        copy_range(path, &(0..len), &copy)?;
        fs::rename(&copy, to).map_err(Failure::io(to, "rename to"))
    }

    /// Durably renames a finished temporary file to `name`. An existing file is lost unless it was
    /// quarantined first.
    pub(crate) fn rename_into_place(&self, finished: &Path, name: &str) -> Result<(), Failure> {
        let to = self.path(name);
        fs::rename(finished, &to).map_err(Failure::io(&to, "rename to"))?;
        sync_dir(&self.dir)?;
        sync_dir(&self.quarantine)
    }

    /// Removes the file of this name, if there is one.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Failure::io(&path, "remove")(error))
            }
            _ => sync_dir(&self.dir),
        }
    }

    /// Durably overwrites the file `name` with `bytes`, starting at position `at`.
    pub(crate) fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) -> Result<(), Failure> {
        use std::os::unix::fs::FileExt;
        let path = self.path(name);
        let metadata = fs::metadata(&path).map_err(Failure::io(&path, "stat"))?;
        if metadata.nlink() > 1 {
            self.rename_into_place(&self.copy_to_temp(name, &path, &(0..metadata.len()))?, name)?;
        }
        let file = File::options().write(true).open(&path).map_err(Failure::io(&path, "open"))?;
        let written = file.write_all_at(bytes, at).and_then(|()| file.sync_all());
        written.map_err(Failure::io(&path, "write"))
    }
}

/// Durably copies bytes to a new file. On failure the partial copy is removed, since the disk may
/// be full.
fn copy_range(from: &Path, range: &Range<u64>, to: &Path) -> Result<(), Failure> {
    try_copy_range(from, range, to).map_err(|error| {
        let _ = fs::remove_file(to);
        Failure::io(to, "write")(error)
    })
}

fn try_copy_range(from: &Path, range: &Range<u64>, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    source.seek(SeekFrom::Start(range.start))?;
    let mut target = File::create_new(to)?;
    inherit_owner_and_mode(&target, &source.metadata()?)?;
    let len = range.end - range.start;
    // A trait object keeps `io::copy` from sharing blocks, whose overwriting needs free space.
    let source: &mut dyn Read = &mut source.take(len);
    if io::copy(&mut io::BufReader::with_capacity(1 << 20, source), &mut target)? != len {
        return Err(io::Error::other("the original shrank while being copied"));
    }
    target.sync_all()
}

/// Gives `file` the owner and mode of `model`, so that a repair as root does not lock the broker out.
fn inherit_owner_and_mode(file: &File, model: &fs::Metadata) -> io::Result<()> {
    let now = file.metadata()?;
    // `fchown` fails if a non-root user is not a member of the group. That is harmless if the file
    // already has the right owner, who can then still access it.
    if let Err(error) = fchown(file, Some(model.uid()), Some(model.gid()))
        && now.uid() != model.uid()
    {
        return Err(io::Error::other(format!("{error}; run as root or as user {}", model.uid())));
    }
    let mode = model.mode() & if now.is_dir() { 0o7777 } else { 0o666 };
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// Makes the entries of a directory durable.
fn sync_dir(dir: &Path) -> Result<(), Failure> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Failure::io(dir, "sync"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a file system without hard links, while the original's replacement exists as a
    /// temporary file.
    #[test]
    fn copying_a_file_to_quarantine_does_not_overwrite_the_temp_file_that_will_replace_it() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path();
        let partition_dir = PartitionDir::prepare_for_repair(dir).expect("a quarantine");
        fs::write(dir.join("a.log"), b"original").expect("written");
        let finished =
            partition_dir.copy_to_temp("a.log", &dir.join("a.log"), &(0..4)).expect("copied");
        let to = dir.join("quarantine/a.log.0");
        partition_dir.copy_to_quarantine("a.log", &dir.join("a.log"), &to, 8).expect("copied");
        partition_dir.rename_into_place(&finished, "a.log").expect("renamed");
        assert_eq!(fs::read(dir.join("a.log")).expect("read"), b"orig");
        assert_eq!(fs::read(to).expect("read"), b"original");
    }
}
