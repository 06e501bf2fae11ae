//! Backs up one partition. All functions block.

use std::cell::OnceCell;
use std::ops::Range;
use std::path::Path;

use corelog_io::store::StoreError;
use corelog_shard::{Client, PartitionId};
use corelog_storage::Snapshot;

use super::progress::ProgressCounters;
use super::remote::{PartitionDownload, bucket_only_size};
use super::{BackupError, BackupOptions, BackupReport, BackupSettings};
use crate::catalog::PartitionEntry;
use crate::data_dir::sync_dir;
use crate::lifecycle::backup_copier::{Copier, write_new_file};

/// The segments in which a backup has found damage that their partitions may not know of.
#[derive(Default)]
pub(crate) struct FoundDamage(Vec<(PartitionId, u64)>);

impl FoundDamage {
    /// Scrubs the segments, which records their damage and attempts a repair. That can take long, so
    /// call it once the backup holds neither its lock nor a snapshot.
    pub(crate) fn record(self, client: &Client, is_cancelled: impl Fn() -> bool) {
        for (id, segment) in self.0.into_iter().take_while(|_| !is_cancelled()) {
            let _ = client.scrub(id, segment, u64::MAX).wait();
        }
    }
}

pub(super) struct PartitionBackup<'a> {
    pub(super) entry: &'a PartitionEntry,
    /// The offsets that a replication layer has committed.
    pub(super) committed: Range<u64>,
    pub(super) from: &'a Path,
    pub(super) to: &'a Path,
    pub(super) settings: &'a BackupSettings,
    /// Why the store could not fill a hole. The backup then waits for it no more.
    pub(super) store_error: &'a OnceCell<StoreError>,
    /// The first object that lacked messages.
    pub(super) lost_object: &'a OnceCell<String>,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
    pub(super) progress: &'a ProgressCounters,
}

/// Estimates the bytes that the backup of `snapshot` links, copies and downloads.
pub(super) fn bytes_to_save(snapshot: &Snapshot, options: BackupOptions) -> u64 {
    let evicted = if options.refer_to_bucket { 0 } else { bucket_only_size(snapshot).bytes };
    let journaled: u64 = snapshot.journaled().map(|batch| batch.len() as u64).sum();
    evicted + sealed_bytes(snapshot) + snapshot.end().position + journaled
}

pub(super) fn sealed_bytes(snapshot: &Snapshot) -> u64 {
    snapshot.sealed().iter().filter_map(|it| snapshot.sealed_extent(*it)).map(|(_, len)| len).sum()
}

impl PartitionBackup<'_> {
    /// Copies the partition, and adds its statistics to `report`. Returns the offsets that the copy
    /// lacks.
    pub(super) fn run(
        &self,
        mut snapshot: Snapshot,
        report: &mut BackupReport,
        damage: &mut FoundDamage,
    ) -> Result<Vec<Range<u64>>, BackupError> {
        let is_revoked = snapshot.revocation_check();
        let copied = self.copy(&mut snapshot, &|| (self.is_cancelled)() || is_revoked(), report);
        if is_revoked() {
            // The copy may mix the log's bytes from before and after the change.
            return Err(BackupError::Overtaken);
        }
        damage.0.extend(copied?.into_iter().map(|segment| (self.entry.id, segment)));
        Ok(snapshot.missing())
    }

    /// Returns the segments in which it has found damage.
    fn copy(
        &self,
        snapshot: &mut Snapshot,
        is_cancelled: &dyn Fn() -> bool,
        report: &mut BackupReport,
    ) -> Result<Vec<u64>, BackupError> {
        let mut copier = Copier::new(is_cancelled);
        copier.progress = Some(self.progress);
        copier.may_link = self.settings.options.link;
        snapshot.set_committed(&self.committed);
        let download = PartitionDownload {
            store: self.settings.tier.as_ref().map(|tier| &*tier.store),
            entry: self.entry,
            destination_dir: self.to,
            store_error: self.store_error,
            lost_object: self.lost_object,
            is_cancelled,
            progress: self.progress,
        };
        let known = download.store.and_then(|_| download.known_manifest(snapshot, self.from));
        if !self.settings.options.refer_to_bucket {
            report.downloaded_bytes +=
                download.download_missing_or_damaged_segments(snapshot, self.from, &mut copier)?;
        }
        let damaged = copier.copy_segments(snapshot, self.entry, self.from, self.to)?;
        if let Some(known) = known.filter(|_| self.store_error.get().is_none()) {
            match download.fill_holes(snapshot, &known, &mut report.downloaded_bytes) {
                Err(BackupError::Store(error)) => drop(self.store_error.set(error)),
                filled => filled?,
            }
        }
        for (name, bytes) in snapshot.metadata_files(&self.entry.retention_and_groups.groups) {
            write_new_file(&self.to.join(name), &bytes)?;
        }
        sync_dir(self.to)?;
        let omitted = bucket_only_size(snapshot);
        report.omitted_messages += omitted.messages;
        report.omitted_bytes += omitted.bytes;
        report.linked_bytes += copier.hard_linked_bytes;
        report.copied_bytes += copier.copied_bytes;
        Ok(damaged)
    }
}
