//! The paths of a data directory, and the few directory operations that the engine performs itself.
//! [`corelog_format::names`] defines the names.

pub(crate) mod clock_record;
pub mod durable;
mod identity;
pub(crate) mod lock;
pub mod proven;
pub(crate) mod quarantine;
pub mod volumes;

pub(crate) use corelog_format::names::CATALOG_FILE;
pub(crate) use durable::{create_dirs, sync_dir};

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use corelog_format::names::{self, LOCK_FILE, LevelEntry};
use corelog_format::{FileKind, JOURNAL_DIR, Manifest, SLOT_LEN, parse_file_name};
use corelog_io::{IoError, IoOp, sort};
use corelog_shard::PartitionId;
use corelog_storage::MANIFEST_FILE;
use rustix::fs::OFlags;

/// The kind of data that a partition's directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartitionDirContents {
    /// No messages and no manifest, or no directory.
    Empty,
    /// Segments without a manifest, as an Iggy server writes them.
    SegmentsWithoutManifest,
    /// A manifest that cannot be decoded.
    DamagedManifest,
    /// A manifest with this incarnation.
    ManifestWithIncarnation(u64),
}

/// The data directory of one engine, as an absolute path: the process may change its working
/// directory while the engine is open.
#[derive(Debug, Clone)]
pub(crate) struct DataDir {
    root: PathBuf,
}

/// The metadata by which a change of a file is detected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileVersion {
    pub(crate) len: u64,
    inode: u64,
    mtime: i64,
    mtime_nsec: i64,
}

impl FileVersion {
    /// Returns `None` if the metadata cannot be read, as for a missing file.
    pub(crate) fn of(path: &Path) -> Option<FileVersion> {
        let file = fs::metadata(path).ok()?;
        Some(FileVersion {
            len: file.len(),
            inode: file.ino(),
            mtime: file.mtime(),
            mtime_nsec: file.mtime_nsec(),
        })
    }
}

/// The result of [`DataDir::list_partitions`].
pub(crate) struct PartitionListing {
    /// The partitions that have a directory, whether or not the catalog lists them.
    pub(crate) ids: Vec<PartitionId>,
    /// An error for each directory that cannot be listed.
    pub(crate) errors: Vec<IoError>,
}

impl PartitionListing {
    /// Returns the partitions, or the last error if the list may be incomplete.
    pub(crate) fn require_complete(mut self) -> Result<Vec<PartitionId>, IoError> {
        self.errors.pop().map_or(Ok(self.ids), Err)
    }
}

impl DataDir {
    /// Creates the directory at `path` and its parents if they are missing. New directories are
    /// durable on return.
    pub(crate) fn create(path: &Path) -> Result<DataDir, IoError> {
        let failed = |source| IoError::new(IoOp::CreateDir, path, source);
        let root = std::path::absolute(path).map_err(failed)?;
        durable::create_dir_if_missing(&root, durable::DATA_DIR_MODE)?;
        Ok(DataDir { root })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn lock_path(&self) -> PathBuf {
        self.root.join(LOCK_FILE)
    }

    pub(crate) fn clock_path(&self) -> PathBuf {
        self.root.join(names::CLOCK_FILE)
    }

    pub(crate) fn catalog_path(&self) -> PathBuf {
        self.root.join(CATALOG_FILE)
    }

    /// When the catalog was last written. Every start, change and clean stop writes it.
    pub(crate) fn catalog_modified_us(&self) -> Option<u64> {
        let modified = fs::metadata(self.catalog_path()).and_then(|file| file.modified()).ok()?;
        u64::try_from(modified.duration_since(UNIX_EPOCH).ok()?.as_micros()).ok()
    }

    pub(crate) fn journal_dir(&self) -> PathBuf {
        self.root.join(JOURNAL_DIR)
    }

    pub(crate) fn trash_dir(&self) -> PathBuf {
        self.root.join(names::TRASH_DIR)
    }

    /// Classifies a partition's directory by its manifest, or by its files if it has no manifest.
    pub(crate) fn classify_partition_dir(
        &self,
        id: PartitionId,
    ) -> Result<PartitionDirContents, IoError> {
        let dir = self.partition_dir(id);
        let slots = read_file_prefix(&dir.join(MANIFEST_FILE), 2 * SLOT_LEN)?;
        let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
        let holds_messages = |entry: &fs::DirEntry| {
            let name = entry.file_name().to_str().and_then(parse_file_name);
            matches!(name, Some((first, FileKind::Log))
            if first > 0 || !entry.metadata().is_ok_and(|file| file.len() == 0))
        };
        Ok(match Manifest::pick(a, b) {
            Ok(Some((manifest, _))) => {
                PartitionDirContents::ManifestWithIncarnation(manifest.incarnation)
            }
            Err(_) => PartitionDirContents::DamagedManifest,
            Ok(None) if list_dir(&dir)?.iter().any(holds_messages) => {
                PartitionDirContents::SegmentsWithoutManifest
            }
            Ok(None) => PartitionDirContents::Empty,
        })
    }

    /// Lists the partition directories. Entries whose names are not numbers are ignored.
    pub(crate) fn list_partitions(&self) -> PartitionListing {
        let mut found = Vec::new();
        let mut errors = Vec::new();
        let mut ids = |dir: &Path| {
            numeric_subdirectories(dir).map_err(|error| errors.push(error)).unwrap_or_default()
        };
        let streams = self.root.join(names::STREAMS_DIR);
        for stream in ids(&streams) {
            let topics = streams.join(stream.to_string()).join(names::TOPICS_DIR);
            for topic in ids(&topics) {
                let partitions = ids(&topics.join(topic.to_string()).join(names::PARTITIONS_DIR));
                found.extend(partitions.into_iter().map(|partition| PartitionId {
                    stream,
                    topic,
                    partition,
                }));
            }
        }
        PartitionListing { ids: found, errors }
    }

    /// Removes the parent directories of a partition that are now empty. This is best effort,
    /// because empty directories are harmless.
    pub(crate) fn remove_empty_parents(&self, id: PartitionId) {
        let partition = self.partition_dir(id);
        let above = partition.ancestors().skip(1);
        for dir in above.take_while(|dir| *dir != self.root) {
            if proven::remove_dir(dir).is_err() {
                break;
            }
        }
    }

    /// Returns the directory of a partition. The path is built from ids only, never from names.
    pub(crate) fn partition_dir(&self, id: PartitionId) -> PathBuf {
        self.root.join(relative_partition_path(id))
    }
}

/// The directory of a partition, relative to the data directory.
pub(crate) fn relative_partition_path(id: PartitionId) -> String {
    let PartitionId { stream, topic, partition } = id;
    names::partition_dir(stream, topic, partition)
}

/// [`durable::replace`] with the operating system's error. For Corelog's own crates; not a stable API.
///
/// # Errors
/// Those of the file system.
pub fn replace_file(path: &Path, temporary: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
    durable::replace(path, temporary, bytes, mode).map_err(|error| error.source)
}

/// True for a full disk or an exhausted quota.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the data directory `root` has a catalog that is on a read-only file system. The mount
/// flags are not a reliable sign: after an error, ext4 refuses writes but may remain mounted
/// read-write.
pub(crate) fn is_read_only(root: &Path) -> bool {
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let opened = proven::open(&root.join(CATALOG_FILE), flags, 0);
    opened.is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem)
}

/// The existing file with which to probe for O_DIRECT if `root` is full or read-only. A read-only
/// directory may have no lock file.
pub(crate) fn fallback_file_for_direct_io_probe(
    root: &Path,
    error: &io::Error,
) -> Option<&'static str> {
    if is_disk_full(error) { Some(LOCK_FILE) } else { is_read_only(root).then_some(CATALOG_FILE) }
}

/// The first `max` bytes of a regular file; empty if it does not exist.
pub(crate) fn read_file_prefix(path: &Path, max: usize) -> Result<Vec<u8>, IoError> {
    let mut bytes = Vec::new();
    // Without `O_NONBLOCK`, opening a named pipe would block.
    let read =
        proven::open_for_reading(path, OFlags::NOFOLLOW | OFlags::NONBLOCK).and_then(|file| {
            match file.metadata()?.is_file() {
                true => file.take(max as u64).read_to_end(&mut bytes),
                false => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
            }
        });
    match read {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(IoError::new(IoOp::Read, path, error))
        }
        _ => Ok(bytes),
    }
}

/// Returns the entries of `dir`, except those that belong to the file system. The list is empty if
/// `dir` does not exist.
pub(crate) fn list_dir(dir: &Path) -> Result<Vec<fs::DirEntry>, IoError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    let is_listed = |entry: &io::Result<fs::DirEntry>| {
        !entry
            .as_ref()
            .map(fs::DirEntry::file_name)
            .is_ok_and(|name| names::FILE_SYSTEM_NAMES.iter().any(|it| name == *it))
    };
    let listed = fs::read_dir(dir).and_then(|entries| entries.filter(is_listed).collect());
    match proven::check_dir(dir).and(listed) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        listed => listed.map_err(|source| IoError::new(IoOp::List, dir, source)),
    }
}

/// Returns the sorted ids that name a directory, or a link to a directory, in `dir`.
fn numeric_subdirectories(dir: &Path) -> Result<Vec<u32>, IoError> {
    let mut numbers = Vec::new();
    for entry in list_dir(dir)? {
        let number = match LevelEntry::classify(entry.file_name()) {
            LevelEntry::Id(id) => u32::try_from(id).ok(),
            LevelEntry::Sibling | LevelEntry::Staging | LevelEntry::Unknown => None,
        };
        if let Some(number) = number
            && (entry.file_type().is_ok_and(|kind| kind.is_dir()) || entry.path().is_dir())
        {
            numbers.push(number);
        }
    }
    sort::ascending(&mut numbers);
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_path_matches_the_iggy_server_layout() {
        let dir = DataDir { root: PathBuf::from("/data") };
        let path = dir.partition_dir(PartitionId::new(3, 14, 159));
        assert_eq!(path, Path::new("/data/streams/3/topics/14/partitions/159"));
    }

    #[test]
    fn create_makes_missing_parents_and_reports_a_file_that_blocks_the_path() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b/c");
        assert_eq!(DataDir::create(&deep).unwrap().root(), deep);
        DataDir::create(&deep).unwrap();
        std::fs::write(dir.path().join("file"), b"").unwrap();
        let error = DataDir::create(&dir.path().join("file/below")).unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::NotADirectory);
        assert!(error.to_string().contains("file/below"), "{error}");
    }
}
