//! Empty files that tell recovery that a change was interrupted.
//!
//! After a kill or a failed sync, a half-made change can look complete although a power cut would undo
//! it. These files need not be durable themselves: after a power cut, whatever is visible is durable.

use std::io::ErrorKind;

use corelog_io::{Disk, File, IoError, Open};

use super::quarantine::remove_if_there;
use crate::config::Place;

/// A change whose durability is in doubt while its file exists. The later one implies the earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Intent {
    /// A truncation or reset: the manifest, the directory, and the last segment's name and length.
    Cut,
    /// The last segment's replacement by a copy.
    Unlink,
}

impl Intent {
    pub(super) const ALL: [Intent; 2] = [Intent::Cut, Intent::Unlink];

    pub(super) fn file_name(self) -> &'static str {
        match self {
            Intent::Cut => "cut.tmp",
            Intent::Unlink => "unlink.tmp",
        }
    }

    pub(super) async fn begin<D: Disk>(self, disk: &D, place: &Place) -> Result<(), IoError> {
        let how = Open { create_new: true, short: true, ..Open::default() };
        match disk.open(&place.dir.join(self.file_name()), how).await {
            Err(error) if error.source.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created?.close().await,
        }
    }

    pub(super) async fn end<D: Disk>(self, disk: &D, place: &Place) -> Result<(), IoError> {
        remove_if_there(disk, &place.dir.join(self.file_name())).await
    }
}
