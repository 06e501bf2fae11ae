//! A shard's separate state for each file system, so that a hung file system does not delay the
//! others.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_io::BLOCK;

use super::file_system::FileSystem;
use super::file_threads::FileThreadsHandle;
use super::known_dirs::KnownDirs;
use super::writer::{VolumeWriter, WriteOptions};
use crate::memory::budget::{Budget, BudgetCharge};

pub(super) struct Volume {
    /// See [`corelog_io::File::device`].
    pub(super) device: u64,
    pub(super) file_threads: FileThreadsHandle,
    pub(super) writer: VolumeWriter,
    /// A semaphore for writes and syncs, built on a byte budget: each permit is `BLOCK` bytes.
    /// `None` means no limit.
    write_permits: Option<Budget>,
}

impl Volume {
    fn new(device: u64, file_ops: FileThreadsHandle, options: WriteOptions) -> Rc<Volume> {
        let permits =
            (device != 0).then(|| Budget::new(options.writes_on_other_file_system_max() * BLOCK));
        Rc::new(Volume {
            device,
            file_threads: file_ops,
            writer: VolumeWriter::new(options),
            write_permits: permits,
        })
    }

    /// Waits until a write or sync may start. The operation counts against the limit until the
    /// result is dropped.
    pub(super) async fn acquire_write_permit(&self) -> Option<BudgetCharge> {
        self.write_permits.as_ref()?.reserve(BLOCK).await.ok()
    }
}

pub(crate) struct Volumes {
    pub(super) options: WriteOptions,
    /// The volume of the data directory. Its `device` is 0, and `data_dir_device` is its real
    /// `st_dev`.
    pub(super) data_dir_volume: Rc<Volume>,
    pub(super) data_dir_device: u64,
    pub(super) known_dirs: KnownDirs,
    other_volumes_by_device: RefCell<HashMap<u64, Rc<Volume>>>,
    /// The directories that are known to be on another file system than the data directory, because
    /// a file was opened in them.
    volumes_by_directory: RefCell<HashMap<PathBuf, Rc<Volume>>>,
}

impl Volumes {
    pub(crate) fn new(
        known_dirs: KnownDirs,
        primary_device: u64,
        ops: FileThreadsHandle,
        options: WriteOptions,
    ) -> Volumes {
        let (others, directories) = Default::default();
        Volumes {
            options,
            data_dir_volume: Volume::new(0, ops, options),
            data_dir_device: primary_device,
            known_dirs,
            other_volumes_by_device: others,
            volumes_by_directory: directories,
        }
    }

    /// Returns the file threads to use for an operation on `path`.
    pub(super) fn file_threads_for(&self, path: &Path) -> FileThreadsHandle {
        let directories = self.volumes_by_directory.borrow();
        let known = path.ancestors().take(2).find_map(|dir| directories.get(dir));
        known.unwrap_or(&self.data_dir_volume).file_threads.clone()
    }

    /// Records that a file was opened at `path`, and returns its volume. `other` is its file system
    /// and file threads, or `None` if it is on the data directory's file system.
    pub(super) fn register_opened_file(
        &self,
        path: &Path,
        other: Option<(FileSystem, FileThreadsHandle)>,
    ) -> Rc<Volume> {
        let dir = path.parent().unwrap_or(path);
        let mut directories = self.volumes_by_directory.borrow_mut();
        let Some((FileSystem { device, kind }, ops)) = other else {
            if !directories.is_empty() {
                directories.remove(dir);
            }
            return Rc::clone(&self.data_dir_volume);
        };
        let mut others = self.other_volumes_by_device.borrow_mut();
        let options = self.options.for_other_file_system(kind);
        let volume = others.entry(device).or_insert_with(|| Volume::new(device, ops, options));
        directories.insert(dir.to_owned(), Rc::clone(volume));
        Rc::clone(volume)
    }
}
