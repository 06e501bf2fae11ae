//! Read-only access to a partition's directory, for the phase of recovery that only inspects the
//! files.

use std::ffi::OsString;
use std::path::Path;

use corelog_format::tier::PublishedManifest;
use corelog_format::{index_file_name, segment_file_name};
use corelog_io::{File, IoError, Open, Platform};

use super::{PartitionDir, manifest, manifest_copy};
use crate::config::Location;
use crate::error::OpenError;
use crate::resources::FileOf;
use crate::segment::index::{self, SparseIndex};

/// A view of a partition's directory that exposes neither the disk nor any method that creates,
/// renames or removes a file, or changes the manifest.
pub(crate) struct DirReader<'a, P: Platform> {
    dir: &'a PartitionDir<P>,
    pub(crate) location: &'a Location,
}

impl<'a, P: Platform> DirReader<'a, P> {
    pub(crate) fn new(dir: &'a PartitionDir<P>) -> Self {
        DirReader { dir, location: &dir.location }
    }

    pub(crate) async fn list(&self, folder: &Path) -> Result<Vec<(OsString, bool)>, IoError> {
        self.dir.shared.list_dir(folder).await
    }

    pub(crate) async fn open(&self, name: &str) -> Result<FileOf<P>, IoError> {
        self.dir.shared.open_file(&self.dir.path(name), Open::default()).await
    }

    /// Opens and locks a segment. The file is writable only because the same locked handle is later
    /// used to apply the recovery plan, and then to append.
    pub(crate) async fn open_and_lock_segment(&self, segment: u64) -> Result<FileOf<P>, IoError> {
        self.dir.open_and_lock_segment(segment).await
    }

    /// Locks a segment on a read-only file system.
    pub(crate) async fn open_and_lock_segment_read_only(
        &self,
        segment: u64,
    ) -> Result<FileOf<P>, IoError> {
        let path = self.dir.path(&segment_file_name(segment));
        self.dir.shared.open_file(&path, Open { lock: true, ..Open::default() }).await
    }

    /// Whether the file system is really read-only: `error` says so, and the manifest cannot be
    /// opened for writing either. A single refused write is not enough evidence.
    pub(crate) async fn is_file_system_read_only(&self, error: &IoError) -> bool {
        if !error.is_read_only() {
            return false;
        }
        let how = Open { dsync: false, ..manifest::OPEN_FOR_SLOT_WRITE };
        match self.dir.shared.open_file(&self.dir.path(manifest::MANIFEST_FILE), how).await {
            Ok(file) => {
                let _ = file.close().await;
                false
            }
            Err(error) => error.is_read_only() || error.is_not_found(),
        }
    }

    pub(crate) async fn load_manifest(&self) -> Result<manifest::LoadedManifest, OpenError> {
        self.dir.load_manifest().await
    }

    pub(crate) async fn load_bucket_manifest_copy(
        &self,
    ) -> Result<Option<PublishedManifest>, IoError> {
        manifest_copy::load(self.dir.disk(), &self.location.dir, self.location.incarnation).await
    }

    /// The index of `segment`; empty if it cannot be read.
    pub(crate) async fn load_index(&self, segment: u64, step: u64) -> SparseIndex {
        let path = self.dir.path(&index_file_name(segment));
        index::load(self.dir.shared.open_file(&path, index::OPEN_OPTIONS).await, step)
            .await
            .unwrap_or_default()
    }
}
