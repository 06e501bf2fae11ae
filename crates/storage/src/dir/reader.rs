//! Read-only access to a partition's directory, for recovery's survey.

use std::ffi::OsString;
use std::path::Path;

use corelog_format::index_file_name;
use corelog_format::tier::RemoteManifest;
use corelog_io::{Disk, IoError, Open, Platform};

use super::{PartitionDir, copy, manifest};
use crate::config::Place;
use crate::error::OpenError;
use crate::resources::FileOf;
use crate::segment::index::{self, SparseIndex};

/// It exposes neither the disk nor any method that changes a name or the manifest.
pub(crate) struct DirReader<'a, P: Platform> {
    dir: &'a PartitionDir<P>,
    pub(crate) place: &'a Place,
}

impl<'a, P: Platform> DirReader<'a, P> {
    pub(crate) fn new(dir: &'a PartitionDir<P>) -> Self {
        DirReader { dir, place: &dir.place }
    }

    pub(crate) async fn list(&self, folder: &Path) -> Result<Vec<(OsString, bool)>, IoError> {
        self.dir.disk().list(folder).await
    }

    pub(crate) async fn open(&self, name: &str) -> Result<FileOf<P>, IoError> {
        self.dir.shared.open(&self.dir.path(name), Open::default()).await
    }

    /// Locks a segment. The file is writable only because the executor and the appender inherit it with the lock.
    pub(crate) async fn lock(&self, segment: u64, dsync: bool) -> Result<FileOf<P>, IoError> {
        self.dir.lock_segment(segment, dsync).await
    }

    pub(crate) async fn manifest(&self) -> Result<manifest::Found, OpenError> {
        self.dir.load_manifest().await
    }

    pub(crate) async fn remote_manifest(&self) -> Result<Option<RemoteManifest>, IoError> {
        copy::load(self.dir.disk(), &self.place.dir, self.place.incarnation).await
    }

    /// The index of `segment`; empty if it cannot be read.
    pub(crate) async fn index(&self, segment: u64, step: u64) -> SparseIndex {
        let path = self.dir.path(&index_file_name(segment));
        index::load(self.dir.shared.open(&path, index::OPEN).await, step).await.unwrap_or_default()
    }
}
