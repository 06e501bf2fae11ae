//! The owner of a partition's directory. No other module creates, renames or removes files in it,
//! syncs it, or stores its manifest.
//!
//! A failed sync of a directory may have dropped any pending change, and no later sync covers such
//! a change. The first failure is therefore permanent: it poisons the partition, and every later
//! change is refused.

mod files;
pub(crate) mod manifest;
pub(crate) mod manifest_copy;
pub(crate) mod quarantine;
mod reader;
mod segment;
pub(crate) mod swap;

pub(crate) use files::{
    BlocksRead, Durability, FileContent, extract_range_from_blocks, read_blocks,
    read_range_double_checked, write_padded,
};
pub(crate) use reader::DirReader;
pub(crate) use segment::CreateSegmentError;

use std::cell::{Cell, OnceCell};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_format::names;
use corelog_io::task::boxed;
use corelog_io::{Disk, File, IoError, IoOp, Open, Platform, found};

use crate::canary::{self, Canary};
use crate::config::Location;
use crate::resources::{FileOf, Shared};

/// The suffix of the temporary file that replaces an existing marker file.
const MARKER_TEMPORARY_SUFFIX: &str = names::MARKER_TEMPORARY_SUFFIX;

/// A partition's directory, for one recovery or one open partition. Names are relative to it.
pub(crate) struct PartitionDir<P: Platform> {
    pub(crate) shared: Shared<P>,
    pub(crate) location: Rc<Location>,
    /// Whether a sync has succeeded. Until then, an earlier process's renames may still be pending.
    has_synced: Cell<bool>,
    first_failure: OnceCell<Box<IoError>>,
    failure_callback: OnceCell<Box<dyn Fn(IoError)>>,
}

impl<P: Platform> PartitionDir<P> {
    pub(crate) fn new(shared: Shared<P>, location: Rc<Location>) -> Self {
        PartitionDir {
            shared,
            location,
            has_synced: Cell::new(false),
            first_failure: OnceCell::new(),
            failure_callback: OnceCell::new(),
        }
    }

    /// Registers `poison`, which is called when a sync fails, before any other task runs.
    pub(crate) fn set_failure_callback(&self, poison: impl Fn(IoError) + 'static) {
        assert!(
            self.failure_callback.set(Box::new(poison)).is_ok(),
            "a directory has one partition"
        );
    }

    /// Records the first failure and calls the failure callback. Every later change is refused with
    /// that error.
    pub(crate) fn record_first_failure(&self, error: &IoError) {
        if !canary::is_active(Canary::NoLatch)
            && self.first_failure.set(Box::new(error.duplicate())).is_ok()
        {
            self.failure_callback.get().inspect(|poison| poison(error.duplicate()));
        }
    }

    /// Returns the first recorded failure, if there is one.
    pub(crate) fn check_not_failed(&self) -> Result<(), IoError> {
        self.first_failure.get().map_or(Ok(()), |error| Err(error.duplicate()))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.location.dir.join(name)
    }

    fn disk(&self) -> &P::Disk {
        self.shared.platform().disk()
    }

    /// Syncs the directory, which makes all earlier creations, renames and removals durable.
    pub(crate) async fn sync(&self) -> Result<(), IoError> {
        let synced = self.sync_folder(&self.location.dir).await;
        match &synced {
            Ok(()) => self.has_synced.set(true),
            Err(error) if error.op == IoOp::SyncDir && !self.has_synced.get() => {
                boxed(self.mark_offsets_file_for_replacement()).await
            }
            Err(_) => {}
        }
        synced
    }

    /// Makes the next store of the consumer offsets replace their file, because a failed sync may have
    /// dropped the rename that gave the file its name.
    async fn mark_offsets_file_for_replacement(&self) {
        let how = Open { short: true, ..Open::default() };
        match found(self.shared.open_file(&self.path(names::CONSUMER_OFFSETS_FILE), how).await) {
            Ok(None) => return,
            Ok(Some(file)) => _ = file.close().await,
            Err(_) => {}
        }
        let _ = self.create_empty_file_if_absent(names::CONSUMER_OFFSETS_TEMPORARY_FILE).await;
    }

    async fn sync_folder(&self, folder: &Path) -> Result<(), IoError> {
        self.check_not_failed()?;
        let synced =
            self.shared.retry_while_descriptors_can_be_freed(|| self.disk().sync_dir(folder)).await;
        // A failure to open the folder loses no changes, so only a failure of the sync itself is
        // recorded as permanent.
        if let Some(error) = synced.as_ref().err().filter(|error| error.op == IoOp::SyncDir) {
            self.record_first_failure(error);
        }
        // Check again, because a concurrent sync may have failed and dropped the changes that this
        // sync was meant to make durable.
        synced.and(self.check_not_failed())
    }

    /// Creates a file that must not exist yet. After an error the file may exist, even if the error
    /// is a lack of file descriptors.
    pub(crate) async fn create(&self, name: &str, how: Open) -> Result<FileOf<P>, IoError> {
        self.check_not_failed()?;
        self.disk().open(&self.path(name), Open { create_new: true, ..how }).await
    }

    /// Creates a file, after removing one of the same name.
    pub(crate) async fn recreate(&self, name: &str, how: Open) -> Result<FileOf<P>, IoError> {
        let attempt = || async move {
            self.remove(name).await?;
            self.create(name, how).await
        };
        self.shared.retry_while_descriptors_can_be_freed(attempt).await
    }

    /// Creates an empty file, unless the name exists.
    pub(crate) async fn touch(&self, name: &str) -> Result<(), IoError> {
        self.check_not_failed()?;
        self.create_empty_file_if_absent(name).await.map(drop)
    }

    /// Durably creates an empty marker file. A file from an earlier attempt is replaced, because
    /// its sync may have failed. The replacement is atomic, because that attempt may also have
    /// succeeded, and later steps may rely on the marker.
    pub(crate) async fn create_marker_file(&self, name: &str) -> Result<(), IoError> {
        self.check_not_failed()?;
        if !self.create_empty_file_if_absent(name).await? {
            let temporary = format!("{name}{MARKER_TEMPORARY_SUFFIX}");
            self.recreate(&temporary, Open { short: true, ..Open::default() })
                .await?
                .close()
                .await?;
            self.rename(&temporary, name).await?;
            return self.sync().await;
        }
        let synced = self.sync().await;
        if synced.is_err() {
            self.remove_incomplete_file(name).await;
        }
        synced
    }

    /// Returns `synced`. If that is an error, it first tries to create the empty file
    /// `marker_name`, which makes the next recovery repeat the change.
    pub(crate) async fn create_marker_if_sync_failed(
        &self,
        synced: Result<(), IoError>,
        marker_name: &str,
    ) -> Result<(), IoError> {
        if synced.is_err() {
            let _ = self.create_empty_file_if_absent(marker_name).await;
        }
        synced
    }

    /// Creates an empty file. Returns false if the name already exists.
    async fn create_empty_file_if_absent(&self, name: &str) -> Result<bool, IoError> {
        let how = Open { create_new: true, short: true, ..Open::default() };
        match self.shared.open_file(&self.path(name), how).await {
            Err(error) if error.source.kind() == ErrorKind::AlreadyExists => Ok(false),
            created => created?.close().await.map(|()| true),
        }
    }

    pub(crate) async fn rename(&self, from: &str, to: &str) -> Result<(), IoError> {
        self.check_not_failed()?;
        self.disk().rename(&self.path(from), &self.path(to)).await
    }

    /// Removes a file, if it exists.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), IoError> {
        self.check_not_failed()?;
        found(self.disk().remove(&self.path(name)).await).map(drop)
    }

    /// Tries to remove a file whose creation was not completed, even after a failed sync.
    pub(crate) async fn remove_incomplete_file(&self, name: &str) {
        let _ = self.disk().remove(&self.path(name)).await;
    }

    /// Creates the directory and its parents below the root. Existing ones are synced too, because an
    /// earlier attempt may have been interrupted.
    pub(crate) async fn create_dir_all(&self) -> Result<(), IoError> {
        let folders: Vec<&Path> =
            self.location.dir.ancestors().take_while(|it| *it != self.location.root).collect();
        for folder in folders.into_iter().rev() {
            self.create_folder(folder).await?;
        }
        Ok(())
    }

    async fn create_folder(&self, folder: &Path) -> Result<(), IoError> {
        self.check_not_failed()?;
        self.disk().create_dir(folder).await?;
        let Some(parent) = folder.parent() else { return Ok(()) };
        let synced = self.sync_folder(parent).await;
        if synced.is_err() {
            // Remove the folder, so that the next attempt creates it again. A folder that is not
            // empty is not removed.
            let _ = self.disk().remove_dir(folder).await;
        }
        synced
    }
}
