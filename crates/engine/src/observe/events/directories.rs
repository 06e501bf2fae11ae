//! Events for disagreements between the catalog and the directories.

use std::path::Path;

use corelog_io::IoError;
use corelog_shard::PartitionId;

use super::{EventLogger, emit};
use crate::groups::GroupId;

impl EventLogger {
    pub(crate) fn log_directory_not_in_catalog(&self, path: &Path, is_replicated: bool) {
        let remedy = match is_replicated {
            true => {
                "if it was deleted in the cluster while it was not mounted, move it away and restart"
            }
            false => "`corelog-broker rebuild-catalog` adopts what is under streams/",
        };
        emit!(self, "directory_unlisted", "corelog::catalog", ERROR, { path = %path.display(), remedy, },
            "the catalog does not list this data, so it is neither served nor deleted");
    }

    pub(crate) fn log_directory_unreadable(&self, error: &IoError) {
        emit!(self, "directory_unreadable", "corelog::catalog", ERROR, { error = %error, },
            "cannot compare a directory with the catalog");
    }

    pub(crate) fn log_unknown_directory_moved_aside(&self, id: PartitionId, path: &Path) {
        emit!(self, "directory_set_aside", "corelog::catalog", ERROR,
            { from = %id, path = %path.display(), },
            "moved data that the catalog does not list out of a partition's directory");
    }

    pub(crate) fn log_directory_deletion_resumed(&self, path: &Path) {
        emit!(self, "deletion_resumed", "corelog::catalog", WARN, { path = %path.display(), },
            "removing a directory that the catalog records as deleted");
    }

    pub(crate) fn log_external_directory_not_deleted(&self, id: PartitionId, path: &Path) {
        emit!(self, "directory_left", "corelog::catalog", WARN,
            { from = %id, path = %path.display(), },
            "a deleted partition's files are outside the data directory and were kept; remove \
             them unless another data directory links to them");
    }

    pub(crate) fn log_partition_directory_missing(&self, path: &Path) {
        emit!(self, "partition_unavailable", "corelog::open", ERROR, { path = %path.display(), },
            "a partition's directory is missing or empty; mount or restore it and restart, or \
             accept its loss with `corelog-broker losses`");
    }

    pub(crate) fn log_partition_files_lost(&self, path: &Path) {
        emit!(self, "partition_lost", "corelog::open", ERROR, { path = %path.display(), },
            "a partition's files are missing; it continues after what the bucket holds, or else at offset 0");
    }

    pub(crate) fn log_partition_refilling_from_replicas(&self, path: &Path) {
        emit!(self, "partition_refilling", "corelog::open", WARN, { path = %path.display(), },
            "a partition's files are missing; its messages are copied from other replicas");
    }

    pub(crate) fn log_non_regular_file_ignored(&self, path: &Path) {
        emit!(self, "file_ignored", "corelog::open", WARN, { path = %path.display(), },
            "not a regular file of the partition; links to files are not followed");
    }

    pub(crate) fn log_consumer_group_recovered(&self, id: GroupId) {
        emit!(self, "group_recovered", "corelog::catalog", WARN, { group = %id, },
            "restored a consumer group that has stored offsets but was missing from the catalog");
    }
}
