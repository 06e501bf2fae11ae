//! The files of an open log, which the partition shares with tiering and repair.

mod audit;
mod coverage;
mod history_forks;
pub(super) mod snapshot_pins;

pub(super) use audit::PollDamage;
pub(super) use coverage::SealedFile;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::{Deref, Range};
use std::rc::{Rc, Weak};

use corelog_format::Truncation;
use corelog_format::tier::{Fork, RemoteSegment};
use corelog_io::task::boxed;
use corelog_io::{IoError, Platform, Spawn};

use self::snapshot_pins::SnapshotPins;
use super::checkpoint::CheckpointState;
use super::control::PartitionControl;
use crate::condition::{Condition, Operation};
use crate::dir::PartitionDir;
use crate::read::{AcceptedLosses, LogView};
use crate::tier::deletion_permit::{
    DeletionContext, DeletionDenial, DeletionPermit, DeletionReason,
};
use crate::tier::fetch::SegmentObject;
use crate::tier::remote::DamageState;

/// How damaged objects count when the bucket is searched for missing offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DamagedObjects {
    Missing,
    Present,
}

/// A [`LogView`] with access to the partition's directory and metadata files. It cannot append.
pub(super) struct LogFiles<P: Platform> {
    pub(super) view: Rc<LogView<P>>,
    pub(super) partition: Weak<dyn PartitionControl>,
    pub(super) dir: PartitionDir<P>,
    pub(super) checkpoints: CheckpointState,
    pub(super) accepted_losses: AcceptedLosses,
    pub(super) history_forks: RefCell<Vec<Fork>>,
    /// The manifest's record of the last truncation.
    pub(super) truncation: Truncation,
    /// Whether the directory had a copy of a bucket's manifest when it was opened. It keeps that
    /// after tiering is turned off.
    pub(super) had_bucket: bool,
    /// The consumer offsets are lost, and have yet to be restored from the bucket.
    pub(super) awaits_consumer_offset_restore: Cell<bool>,
    /// The partition was opened read-only for lack of space alone, so a trim may free some.
    pub(super) is_trimmable_despite_fault: Cell<bool>,
    /// The snapshots that need the files, which prevents their deletion.
    pub(super) snapshot_pin: RefCell<SnapshotPins>,
    /// How many files and objects have been replaced. A read restarts if this changes while it
    /// runs.
    pub(super) segment_replacement_count: Cell<u64>,
    /// The segments for which an index rebuild was attempted.
    pub(super) segments_with_reindex_attempt: RefCell<BTreeSet<u64>>,
}

impl<P: Platform> Deref for LogFiles<P> {
    type Target = LogView<P>;

    fn deref(&self) -> &LogView<P> {
        &self.view
    }
}

impl<P: Platform> LogFiles<P> {
    pub(super) fn partition(&self) -> Rc<dyn PartitionControl> {
        self.partition.upgrade().expect("every caller and every task holds the partition")
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.shared.platform().spawn().spawn(self.partition().with_panic_guard(boxed(task)));
    }

    pub(super) fn is_maintenance_allowed(&self) -> bool {
        self.status.allows(Operation::Maintain)
    }

    pub(super) fn is_pinned_by_snapshot(&self) -> bool {
        !self.snapshot_pin.borrow().is_empty()
    }

    /// The first offset that should have a local file.
    pub(super) fn local_start_offset(&self) -> u64 {
        let evicted = self.remote.as_ref().map_or(0, |remote| remote.local_start_offset.get());
        evicted.max(self.writer_view.extent().start_offset)
    }

    /// The first offset of the local segment that should hold `offset`.
    pub(super) fn base_offset_of_segment_containing(&self, offset: u64) -> Option<u64> {
        let first = Some(self.local_start_offset()).filter(|first| *first <= offset);
        self.segments.borrow().segment_containing(offset).or(first)
    }

    /// The published segment that holds `offset`.
    pub(super) fn published_segment_containing(&self, offset: u64) -> Option<RemoteSegment> {
        self.remote.as_ref()?.manifest.borrow().holding(offset).copied()
    }

    /// Returns the offset ranges that the bucket lacks and that no regular upload will fill.
    pub(super) fn offsets_missing_from_bucket(&self, damaged: DamagedObjects) -> Vec<Range<u64>> {
        let Some((_, remote)) = self.bucket() else { return Vec::new() };
        let manifest = remote.manifest.borrow();
        let suspects = remote.damage_state_by_segment_offset.borrow();
        let mut holes = Vec::new();
        let mut next = manifest.start;
        for segment in &manifest.segments {
            holes.extend((next < segment.base).then_some(next..segment.base));
            if damaged == DamagedObjects::Missing
                && (segment.is_damaged || suspects.get(&segment.base) == Some(&DamageState::Lost))
            {
                holes.push(segment.base.max(manifest.start)..segment.end);
            }
            next = segment.end;
        }
        holes.extend(
            self.segments
                .borrow()
                .first_offsets()
                .find(|base| *base >= next)
                .map(|base| next..base),
        );
        holes.retain(|it| !it.is_empty());
        holes
    }

    pub(super) fn bucket_object_for_segment(&self, segment: RemoteSegment) -> SegmentObject {
        let incarnation = self.location.incarnation;
        let partition_id = self.location.partition_id;
        SegmentObject { incarnation, partition_id, segment }
    }

    /// Returns the offset below which segments can no longer change, after trying to raise it to
    /// `end` with a checkpoint. Until the stored mark is beyond a segment, recovery may make that
    /// segment active again.
    pub(super) async fn make_segments_immutable_below(&self, end: u64) -> u64 {
        if self.checkpoints.stored_mark().segment < end {
            self.partition().checkpoint().await;
        }
        self.checkpoints.stored_mark().segment
    }

    /// Stops serving the local segments below `first`, and returns them.
    pub(super) fn stop_serving_segments_below(&self, first: u64) -> Vec<u64> {
        let first = first.max(self.segments.borrow().first_base_offset());
        let dropped = self.segments.borrow_mut().take_segments_below(first);
        self.reader_hints.borrow_mut().forget_segments_before(first);
        self.foreign_timestamps.forget_segments_before(first);
        self.partition_resources.stop_caching_segments_below(first);
        dropped
    }

    /// Returns a permit to delete data for `reason`, or why deletion is not allowed now.
    pub(super) fn deletion_permit(
        &self,
        reason: DeletionReason,
    ) -> Result<DeletionPermit, DeletionDenial> {
        let ownership = self.shared.bucket_ownership();
        let conditions = match reason {
            DeletionReason::TrimRequested { .. } if self.is_trimmable_despite_fault.get() => {
                self.status.conditions().without(Condition::Poisoned)
            }
            _ => self.status.conditions(),
        };
        let evidence = DeletionContext {
            partition_conditions: conditions,
            awaits_consumer_offset_restore: self.awaits_consumer_offset_restore.get(),
            is_disk_full: self
                .shared
                .tier()
                .is_some_and(|it| ownership.pressure.should_evict(it.now_us())),
        };
        DeletionPermit::issue(reason, &ownership, &evidence)
    }

    /// Removes the files of `segments`, durably.
    pub(super) async fn remove_segment_files(
        &self,
        segments: &[u64],
        _: &DeletionPermit,
    ) -> Result<(), IoError> {
        let removed = self.dir.remove_segments(segments).await;
        self.dir.sync().await.and(removed)
    }
}
