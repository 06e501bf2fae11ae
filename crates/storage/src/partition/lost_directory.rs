//! A partition whose directory is missing or empty: it serves what the bucket holds, and writes
//! nothing.
//!
//! The directory may merely be unmounted and may hold later messages, so the partition assigns no
//! offsets.

use corelog_io::{IoError, IoOp, Platform};

use super::{Partition, StateAfterRecovery};
use crate::batch::AppendResponder;
use crate::condition::Condition;
use crate::config::{Location, LogConfig};
use crate::consumers::{ConsumerOffsets, LoadedOffsets, OffsetFilePresence, OffsetsFileState};
use crate::dir::manifest::{ManifestBounds, ManifestState, empty_segment_mark};
use crate::error::OpenError;
use crate::recover::{
    OpenDamage, OpenReport, OpenedLog, PartitionDirMetadata, fetch_published_manifest,
};
use crate::resources::Shared;
use crate::tier::recorded_gaps;
use crate::tier::remote::ReconciledAs;

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Opens a partition whose directory is missing or empty, in [`Condition::DirectoryLost`].
    ///
    /// # Errors
    /// [`OpenError::Missing`] if the bucket holds nothing of it, or the store cannot be read.
    pub async fn open_lost(
        shared: Shared<P>,
        location: Location,
        config: LogConfig,
    ) -> Result<(Self, OpenReport), OpenError> {
        let Some((remote, tier)) =
            fetch_published_manifest(&shared, &location).await?.zip(shared.tier())
        else {
            return Err(OpenError::Missing { dir: location.dir });
        };
        let offsets = LoadedOffsets::Stored(remote.offsets.clone());
        let (consumers, _) = ConsumerOffsets::new(
            offsets,
            OffsetsFileState::default(),
            OffsetFilePresence::default(),
            remote.end(),
        );
        let end = empty_segment_mark(remote.end(), remote.last_timestamp);
        let why = format!(
            "the partition's files are missing, so it only serves what the bucket holds; put them back and restart, \
             or accept their loss with `corelog-broker losses` to continue at offset {}",
            end.next_offset
        );
        let fault = IoError::other(IoOp::Open, &location.dir, why);
        let accepted_gaps =
            recorded_gaps(&*tier.store, location.incarnation).await.unwrap_or_default();
        let opened = OpenedLog {
            segment_base_offsets: vec![end.segment],
            end,
            active_index: Default::default(),
            active_file: None,
            partial_last_block: Vec::new(),
            manifest: ManifestState::new(
                ManifestBounds::empty(end).with_start_offset(remote.start),
            ),
            dir_metadata: PartitionDirMetadata {
                accepted_losses: accepted_gaps,
                bucket_manifest_copy: Some(Box::new(remote)),
                ..PartitionDirMetadata::default()
            },
            read_only_cause: Some(fault.duplicate()),
            unsynced_from: None,
        };
        let initial = StateAfterRecovery {
            condition: Condition::DirectoryLost,
            ..StateAfterRecovery::new(opened)
        };
        let inner = Self::build_inner(shared, location, config, initial, consumers);
        // Refuse every change to the directory, so that consumer offsets are kept in memory only.
        inner.files.dir.record_first_failure(&fault);
        inner.files.checkpoints.close();
        inner.view.remote.iter().for_each(|remote| remote.mark_reconciled(ReconciledAs::NonOwner));
        let report = OpenReport {
            row: "missing segment",
            why: "the partition's files are missing; it serves what the bucket holds",
            read_only: true,
            damage: vec![OpenDamage::Directory],
            ..OpenReport::default()
        };
        Ok((Partition { inner }, report))
    }
}
