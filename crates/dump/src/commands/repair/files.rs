//! Changes of files that a crash may end anywhere: a new file is written aside, synced and renamed
//! to its place, and what stood there is linked into quarantine before. Backups share files by hard link,
//! so a file with more than one link is never modified in place.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::failure::Failure;

/// Ends the name of a file that is not finished; whatever carries it may be removed.
const TEMP_SUFFIX: &str = ".repair.tmp";

/// The same of an original that is copied; what takes its place may be waiting under the name above.
const QUARANTINE_TEMP_SUFFIX: &str = ".kept.repair.tmp";

/// A partition's directory, and its quarantine: the same that the engine uses.
#[derive(Debug)]
pub(crate) struct PartitionDir {
    dir: PathBuf,
    quarantine: PathBuf,
}

impl PartitionDir {
    /// The directory `dir`, with a quarantine that is durably there and holds nothing unfinished of
    /// ours.
    pub(crate) fn prepare(dir: &Path) -> Result<PartitionDir, Failure> {
        let quarantine = dir.join(corelog_format::QUARANTINE_DIR);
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
            if path.to_string_lossy().ends_with(TEMP_SUFFIX) {
                fs::remove_file(&path).map_err(Failure::io(&path, "remove"))?;
            }
        }
        Ok(PartitionDir { dir: dir.to_path_buf(), quarantine })
    }

    /// The path of a file of this name in the partition.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn temp_path(&self, name: &str) -> PathBuf {
        self.quarantine.join(format!("{name}{TEMP_SUFFIX}"))
    }

    fn quarantine_temp_path(&self, name: &str) -> PathBuf {
        self.quarantine.join(format!("{name}{QUARANTINE_TEMP_SUFFIX}"))
    }

    /// Writes `bytes` for a file that will have this name, durably; [`Place::install`] puts it there.
    pub(crate) fn write_temp(&self, name: &str, bytes: &[u8]) -> Result<PathBuf, Failure> {
        let path = self.temp_path(name);
        let written = File::create_new(&path).and_then(|mut file| {
            inherit_owner_and_mode(&file, &self.template_metadata(name)?)?;
            file.write_all(bytes)?;
            file.sync_all()
        });
        written.map_err(Failure::io(&path, "write"))?;
        Ok(path)
    }

    /// The file whose owner and mode a new file of this name gets: the one that it replaces, else
    /// another of the partition.
    fn template_metadata(&self, name: &str) -> io::Result<fs::Metadata> {
        let others = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.path());
        let logs = others.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
        let paths = [self.path(name), self.path("manifest")].into_iter().chain(logs);
        let mut files = paths.filter_map(|path| fs::symlink_metadata(path).ok());
        files.find(fs::Metadata::is_file).map_or_else(|| fs::metadata(&self.dir), Ok)
    }

    /// The same with the bytes `range` of the file at `from`.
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

    /// Keeps the file of this name in quarantine, durably, as a second name of the same bytes. One
    /// that is kept already is not kept again. `None` where there is no such file.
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

    /// A link, or a copy where the file system has no links. A directory that has the place of a
    /// file can have one name only: it moves.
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

    /// Puts a finished file in its place; what stands there was kept before, or is lost.
    pub(crate) fn install(&self, finished: &Path, name: &str) -> Result<(), Failure> {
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

    /// Writes `bytes` over those from `at` on in the file of this name, durably.
    pub(crate) fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) -> Result<(), Failure> {
        use std::os::unix::fs::FileExt;
        let path = self.path(name);
        let metadata = fs::metadata(&path).map_err(Failure::io(&path, "stat"))?;
        if metadata.nlink() > 1 {
            self.install(&self.copy_to_temp(name, &path, &(0..metadata.len()))?, name)?;
        }
        let file = File::options().write(true).open(&path).map_err(Failure::io(&path, "open"))?;
        let written = file.write_all_at(bytes, at).and_then(|()| file.sync_all());
        written.map_err(Failure::io(&path, "write"))
    }
}

/// Copies bytes to a new file, durably. Half a copy would take the space that is missing: it goes.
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
    if io::copy(&mut source.take(len), &mut target)? != len {
        return Err(io::Error::other("the original shrank while being copied"));
    }
    target.sync_all()
}

/// Gives `file` the owner and mode of `model`, so that a repair as root does not lock the broker out.
fn inherit_owner_and_mode(file: &File, model: &fs::Metadata) -> io::Result<()> {
    let now = file.metadata()?;
    // An owner need not be a member of the file's group, and keeps its access without it.
    if let Err(error) = fchown(file, Some(model.uid()), Some(model.gid()))
        && now.uid() != model.uid()
    {
        return Err(io::Error::other(format!("{error}; run as root or as user {}", model.uid())));
    }
    let mode = model.mode() & if now.is_dir() { 0o7777 } else { 0o666 };
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// Makes the names in a directory durable.
fn sync_dir(dir: &Path) -> Result<(), Failure> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Failure::io(dir, "sync"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As on a file system without links, while what takes the original's place is waiting.
    #[test]
    fn copying_an_original_to_quarantine_preserves_its_pending_replacement() {
        let dir = std::env::temp_dir().join(format!("corelog-dump-files-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let partition_dir = PartitionDir::prepare(&dir).expect("a quarantine");
        fs::write(dir.join("a.log"), b"original").expect("written");
        let finished =
            partition_dir.copy_to_temp("a.log", &dir.join("a.log"), &(0..4)).expect("copied");
        let to = dir.join("quarantine/a.log.0");
        partition_dir.copy_to_quarantine("a.log", &dir.join("a.log"), &to, 8).expect("copied");
        partition_dir.install(&finished, "a.log").expect("in its place");
        assert_eq!(fs::read(dir.join("a.log")).expect("read"), b"orig");
        assert_eq!(fs::read(to).expect("read"), b"original");
        fs::remove_dir_all(&dir).expect("removed");
    }
}
