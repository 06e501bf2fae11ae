//! Replaces a damaged segment with its repaired copy. Only names change, so a backup that shares
//! the original by hard link is unaffected.
//!
//! | step | a crash after it leaves |
//! | --- | --- |
//! | `repair.tmp` is written and synced | the original; recovery removes the copy |
//! | it becomes `{offset}.repaired`, and the index is removed | the original; recovery removes the copy |
//! | the original moves to quarantine | the copy, which recovery renames |
//! | the copy gets the original's name | the repaired segment |

use std::path::PathBuf;

use corelog_format::names;
use corelog_format::{SegmentNote, index_file_name, segment_file_name};
use corelog_io::{Disk, IoError, Platform};

use super::PartitionDir;

/// The name of the repaired segment while it is being written.
pub(crate) const TEMPORARY_FILE: &str = names::REPAIR_TEMPORARY_FILE;

impl<P: Platform> PartitionDir<P> {
    /// Durably makes [`TEMPORARY_FILE`] the log file of `segment`. Returns the path of the original
    /// in quarantine.
    pub(crate) async fn swap_in_repaired_segment(
        &self,
        segment: u64,
        has_original: bool,
    ) -> Result<Option<PathBuf>, IoError> {
        let log = segment_file_name(segment);
        let complete = SegmentNote::Repaired.file_name(segment);
        self.rename(TEMPORARY_FILE, &complete).await?;
        self.remove(&index_file_name(segment)).await?;
        self.sync().await?;
        let kept =
            if has_original { Some(self.quarantined_copies(&log).await?.next_name) } else { None };
        let swapped = async {
            if let Some(kept) = &kept {
                self.rename(&log, kept).await?;
                self.sync_quarantine().await?;
            }
            self.rename(&complete, &log).await
        };
        let swapped = swapped.await;
        let kept = kept.as_ref().map(|name| self.path(name));
        if let (Err(_), Some(kept)) = (&swapped, &kept) {
            // Move the original back, because even a poisoned partition still serves it.
            let _ = self.disk().rename(kept, &self.path(&log)).await;
        }
        swapped?;
        self.sync().await.map(|()| kept)
    }
}
