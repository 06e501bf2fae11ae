//! The manifest file, which stores the log's start and its durable mark. It has two slots, so that
//! a torn write loses neither value.
//!
//! An ordinary advance of the mark writes one slot, because the mark is allowed to lag. A close and
//! every other change write both slots, so that damage to one slot cannot undo them. The second
//! slot is written only after the first is durable. Slots that differ by more than an advance of
//! the mark are *inconsistent*: a change may have been interrupted, so the values read from them
//! may not be durable.

use corelog_format::names;
use corelog_format::{
    Manifest, ManifestError, Mark, PartitionManifest, SLOT_LEN, Slot, TieredManifest, Truncation,
};
use corelog_io::task::boxed;
use corelog_io::{Buf, File, IoError, Open, Platform, found};

use super::{Durability, PartitionDir, read_blocks};
use crate::canary::{self, Canary};
use crate::error::OpenError;
use crate::resources::scheduler::{IoClass, IoKind};

/// Name of the manifest in a partition's directory: slot A at byte 0, slot B at 4096.
pub const MANIFEST_FILE: &str = names::MANIFEST_FILE;

/// The open options for durably writing one slot of a two-slot file.
pub(crate) const OPEN_FOR_SLOT_WRITE: Open =
    Open { write: true, dsync: true, create_new: false, lock: false, short: true };

/// Returns the mark for the end of an empty segment that begins at `offset` and follows a batch
/// with `last_timestamp`.
pub(crate) fn empty_segment_mark(offset: u64, last_timestamp: u64) -> Mark {
    Mark { segment: offset, position: 0, next_offset: offset, last_timestamp }
}

/// The offsets and the durable mark that a manifest records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ManifestBounds {
    /// The first retained offset.
    pub(crate) start_offset: u64,
    /// The messages below this offset are deleted, even if a retained segment holds them.
    pub(crate) visible_start_offset: u64,
    /// The first offset that was not evicted.
    pub(crate) local_start_offset: u64,
    /// Batches below this offset may have been written by another server, so their timestamps may
    /// not be in order.
    pub(crate) foreign_timestamps_end_offset: u64,
    /// The durable mark, below which everything was synced.
    pub(crate) durable_mark: Mark,
    pub(crate) truncation: Truncation,
}

impl ManifestBounds {
    /// Returns the bounds of a log without batches that continues at `mark`.
    pub(crate) fn empty(mark: Mark) -> ManifestBounds {
        ManifestBounds {
            start_offset: mark.next_offset,
            visible_start_offset: 0,
            local_start_offset: mark.next_offset,
            foreign_timestamps_end_offset: 0,
            durable_mark: mark,
            truncation: Truncation::default(),
        }
    }

    pub(crate) fn with_start_offset(self, start: u64) -> ManifestBounds {
        ManifestBounds {
            start_offset: start,
            local_start_offset: self.local_start_offset.max(start),
            ..self
        }
    }

    /// Returns the bounds of the same log, truncated or extended to `mark`.
    pub(crate) fn ending_at(self, mark: Mark) -> ManifestBounds {
        let is_empty = self.local_start_offset == mark.next_offset;
        ManifestBounds {
            foreign_timestamps_end_offset: if is_empty {
                0
            } else {
                self.foreign_timestamps_end_offset.min(mark.next_offset)
            },
            durable_mark: mark,
            ..self
        }
    }

    fn from_manifest(manifest: PartitionManifest) -> ManifestBounds {
        let TieredManifest { local, log_start } = manifest.tiered;
        ManifestBounds {
            start_offset: log_start,
            visible_start_offset: manifest.visible_start,
            local_start_offset: local.first_offset,
            foreign_timestamps_end_offset: local.adopted_end,
            durable_mark: local.mark,
            truncation: manifest.truncation,
        }
    }

    fn to_manifest(self, sequence: u64, incarnation: u64) -> PartitionManifest {
        let local = Manifest {
            sequence,
            incarnation,
            first_offset: self.local_start_offset,
            adopted_end: self.foreign_timestamps_end_offset,
            mark: self.durable_mark,
        };
        let tiered = TieredManifest { local, log_start: self.start_offset };
        let mut manifest = PartitionManifest::new(tiered, self.visible_start_offset);
        manifest.truncation = self.truncation;
        manifest
    }

    /// See [`TieredManifest::may_have_inferred_start`].
    pub(crate) fn may_have_inferred_start(self) -> bool {
        self.to_manifest(0, 0).tiered.may_have_inferred_start()
    }

    fn first_visible_offset(self) -> u64 {
        self.start_offset.max(self.visible_start_offset)
    }

    /// Whether these bounds equal `older`, or differ only in that the durable mark has advanced
    /// over appended batches. A mark at the start of a segment does not count as such an advance,
    /// because it may have jumped over a gap in the offsets.
    fn equals_or_only_advances_mark(self, older: ManifestBounds) -> bool {
        let is_ahead = self.durable_mark.position > 0
            && self.durable_mark.next_offset > older.durable_mark.next_offset;
        self == older
            || (is_ahead && self == ManifestBounds { durable_mark: self.durable_mark, ..older })
    }
}

/// The in-memory state of the manifest file. Writing the file requires exclusive access to this
/// value.
#[derive(Debug, Default)]
pub(crate) struct ManifestState {
    bounds: ManifestBounds,
    newest_slot_sequence: u64,
    next_slot: Slot,
    are_slots_consistent: bool,
    /// Whether the older slot holds an earlier mark than the newer slot.
    is_older_slot_stale: bool,
    /// Whether the last advance of the mark was written with `O_DSYNC`, by this run.
    is_last_mark_write_durable: bool,
    /// Whether a commit has failed, so that the file may hold the uncommitted bounds.
    needs_rollback: bool,
    /// The bounds in the older slot, if the manifest was loaded with a higher start in the newer one.
    bounds_before_incomplete_trim: Option<Box<ManifestBounds>>,
}

impl ManifestState {
    /// Creates the state of a manifest that has not been stored yet.
    pub(crate) fn new(bounds: ManifestBounds) -> ManifestState {
        ManifestState { bounds, are_slots_consistent: true, ..ManifestState::default() }
    }

    pub(crate) fn bounds(&self) -> ManifestBounds {
        self.bounds
    }

    pub(crate) fn needs_rollback(&self) -> bool {
        self.needs_rollback
    }

    pub(crate) fn are_slots_consistent(&self) -> bool {
        self.are_slots_consistent
    }

    /// Treats a trim that has reached only one slot as a failed commit, if `has_segment` confirms that
    /// the first segment of the earlier bounds still exists. The slot that records the trim may not
    /// be durable, so its start must not be used unless the manifest is rewritten first.
    pub(crate) fn revert_incomplete_trim(&mut self, has_segment: impl Fn(u64) -> bool) {
        let earlier = self.bounds_before_incomplete_trim.take();
        if let Some(earlier) = earlier.filter(|it| has_segment(it.local_start_offset)) {
            self.bounds = *earlier;
            // The rollback must overwrite the slot that may not be durable first.
            self.next_slot = self.next_slot.other();
            self.needs_rollback = true;
        }
    }
}

/// The result of loading a partition's manifest.
pub(crate) enum LoadedManifest {
    /// The file does not exist, or was never written.
    Missing,
    /// Neither slot is valid.
    Damaged,
    Valid(ManifestState),
}

impl<P: Platform> PartitionDir<P> {
    /// Reads the manifest. A newer version or another incarnation is an error; damage is not.
    pub(crate) async fn load_manifest(&self) -> Result<LoadedManifest, OpenError> {
        let path = self.path(MANIFEST_FILE);
        let opened = self.shared.open_file(&path, Open { short: true, ..Open::default() }).await;
        let Some(file) = found(opened)? else { return Ok(LoadedManifest::Missing) };
        let slots = read_blocks(&file, 0, 2 * SLOT_LEN).await?.bytes;
        let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
        file.close().await?;
        let (newer, slot) = match PartitionManifest::pick(a, b) {
            Ok(Some(picked)) => picked,
            Ok(None) => return Ok(LoadedManifest::Missing),
            Err(ManifestError::BothDamaged { .. }) => return Ok(LoadedManifest::Damaged),
            Err(why) => return Err(OpenError::Manifest { path, why }),
        };
        let found = newer.tiered.local.incarnation;
        let expected = self.location.incarnation;
        if found != expected {
            return Err(OpenError::OtherIncarnation {
                dir: self.location.dir.clone(),
                found,
                expected,
            });
        }
        let bounds = ManifestBounds::from_manifest(newer);
        let older = PartitionManifest::pick(if slot == Slot::A { b } else { a }, &[]);
        let older = older.ok().flatten().map(|(older, _)| ManifestBounds::from_manifest(older));
        Ok(LoadedManifest::Valid(ManifestState {
            bounds,
            newest_slot_sequence: newer.tiered.local.sequence,
            next_slot: slot.other(),
            are_slots_consistent: older
                .is_some_and(|older| bounds.equals_or_only_advances_mark(older)),
            is_older_slot_stale: older != Some(bounds),
            bounds_before_incomplete_trim: older
                .filter(|older| {
                    older.first_visible_offset() < bounds.first_visible_offset()
                        || older.start_offset < bounds.start_offset
                })
                .map(Box::new),
            ..ManifestState::default()
        }))
    }

    /// Creates an empty manifest. The directory must be synced before a slot is written.
    pub(crate) async fn create_manifest(&self) -> Result<(), IoError> {
        let file = self.recreate(MANIFEST_FILE, OPEN_FOR_SLOT_WRITE).await?;
        file.set_len(2 * SLOT_LEN as u64).await?;
        file.sync().await?;
        file.close().await
    }

    /// Rewrites both slots, so that the bounds that were read from the manifest are durable.
    pub(crate) async fn rewrite_manifest(
        &self,
        manifest: &mut ManifestState,
    ) -> Result<(), IoError> {
        manifest.are_slots_consistent = false;
        boxed(self.make_manifest_slots_consistent(manifest)).await
    }

    /// Restores the previous bounds in both slots, if a commit has failed.
    pub(crate) async fn roll_back_manifest(
        &self,
        manifest: &mut ManifestState,
    ) -> Result<(), IoError> {
        if manifest.needs_rollback {
            self.write_both_slots(manifest, manifest.bounds).await
        } else {
            Ok(())
        }
    }

    async fn make_manifest_slots_consistent(
        &self,
        manifest: &mut ManifestState,
    ) -> Result<(), IoError> {
        self.roll_back_manifest(manifest).await?;
        if !manifest.are_slots_consistent && !canary::is_active(Canary::OneSlot) {
            // This rewrites the newer slot with the same bytes, so a torn write changes nothing.
            boxed(self.write_slot(
                manifest.next_slot.other(),
                manifest.newest_slot_sequence,
                manifest.bounds,
                OPEN_FOR_SLOT_WRITE,
            ))
            .await?;
            self.write_next_slot(manifest, manifest.bounds, OPEN_FOR_SLOT_WRITE).await?;
            (manifest.are_slots_consistent, manifest.is_older_slot_stale) = (true, false);
        }
        Ok(())
    }

    /// Advances the stored mark over batches that were synced. The stored mark may lag after an
    /// error, or after a power cut if its write is not synced. A move to another segment is always
    /// synced, because the segments before the mark's count as immutable.
    pub(crate) async fn advance_durable_mark(
        &self,
        manifest: &mut ManifestState,
        mark: Mark,
        durability: Durability,
    ) -> Result<(), IoError> {
        boxed(self.make_manifest_slots_consistent(manifest)).await?;
        let dsync = durability.is_synced() || mark.segment != manifest.bounds.durable_mark.segment;
        self.write_next_slot(
            manifest,
            ManifestBounds { durable_mark: mark, ..manifest.bounds },
            Open { dsync, ..OPEN_FOR_SLOT_WRITE },
        )
        .await?;
        (manifest.bounds.durable_mark, manifest.is_older_slot_stale) = (mark, true);
        manifest.is_last_mark_write_durable = dsync;
        Ok(())
    }

    /// Copies the latest durable mark to the older slot, so that damage to one slot cannot move the
    /// mark back.
    pub(crate) async fn copy_mark_to_older_slot(
        &self,
        manifest: &mut ManifestState,
    ) -> Result<(), IoError> {
        if manifest.is_older_slot_stale && manifest.are_slots_consistent {
            if !manifest.is_last_mark_write_durable {
                return self.rewrite_manifest(manifest).await;
            }
            self.write_next_slot(manifest, manifest.bounds, OPEN_FOR_SLOT_WRITE).await?;
            manifest.is_older_slot_stale = false;
        }
        Ok(())
    }

    /// Stores `bounds` durably, in both slots. After an error `manifest` keeps the old bounds, but
    /// a recovery may find the new ones until they are rolled back.
    pub(crate) async fn commit_manifest(
        &self,
        manifest: &mut ManifestState,
        bounds: ManifestBounds,
    ) -> Result<(), IoError> {
        self.check_not_failed()?;
        boxed(self.make_manifest_slots_consistent(manifest)).await?;
        self.write_both_slots(manifest, bounds).await
    }

    async fn write_both_slots(
        &self,
        manifest: &mut ManifestState,
        bounds: ManifestBounds,
    ) -> Result<(), IoError> {
        manifest.needs_rollback = true;
        for _slot in 0..2 - usize::from(canary::is_active(Canary::OneSlot)) {
            self.write_next_slot(manifest, bounds, OPEN_FOR_SLOT_WRITE).await?;
        }
        (manifest.bounds, manifest.needs_rollback, manifest.is_older_slot_stale) =
            (bounds, false, false);
        Ok(())
    }

    /// Writes the older slot. After an error, the next write uses the same slot.
    async fn write_next_slot(
        &self,
        manifest: &mut ManifestState,
        bounds: ManifestBounds,
        how: Open,
    ) -> Result<(), IoError> {
        boxed(self.write_slot(manifest.next_slot, manifest.newest_slot_sequence + 1, bounds, how))
            .await?;
        (manifest.next_slot, manifest.newest_slot_sequence) =
            (manifest.next_slot.other(), manifest.newest_slot_sequence + 1);
        Ok(())
    }

    async fn write_slot(
        &self,
        slot: Slot,
        sequence: u64,
        bounds: ManifestBounds,
        how: Open,
    ) -> Result<(), IoError> {
        let ManifestBounds { local_start_offset: first_offset, durable_mark: mark, .. } = bounds;
        assert!(bounds.start_offset <= first_offset, "only retained offsets are local");
        assert!(first_offset <= mark.next_offset, "only durable offsets are trimmed or evicted");
        let shared = &self.shared;
        let path = self.path(MANIFEST_FILE);
        let file = match shared.open_file(&path, how).await {
            Err(error) if error.is_not_found() => {
                boxed(self.create_manifest()).await?;
                self.sync().await?;
                shared.open_file(&path, how).await?
            }
            opened => opened?,
        };
        let mut buf = shared.alloc_with_retry(SLOT_LEN, &path).await?;
        let manifest = bounds.to_manifest(sequence, self.location.incarnation);
        buf.as_mut().copy_from_slice(&manifest.encode());
        let class = IoClass::Metadata;
        let kind = IoKind::write(how.dsync);
        shared.write_at(class, kind, &file, buf.freeze(SLOT_LEN), slot.position()).await?;
        file.close().await
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use corelog_io::sim::Sim;

    use super::*;
    use crate::{Location, Shared, SharedLimits};

    #[test]
    fn only_a_mark_that_moves_to_another_segment_is_synced_without_a_request() {
        let sim = Sim::new(1);
        let shared = Shared::new(sim.platform().clone(), SharedLimits::default());
        let place = Location { root: "/".into(), dir: "/".into(), partition_id: 0, incarnation: 1 };
        let dir = PartitionDir::new(shared, Rc::new(place));
        let first = empty_segment_mark(0, 0);
        let within = Mark { position: 400, next_offset: 1, ..first };
        let next = empty_segment_mark(1, 0);
        sim.run(async {
            let mut manifest = ManifestState::new(ManifestBounds::empty(first));
            dir.commit_manifest(&mut manifest, ManifestBounds::empty(first)).await.unwrap();
            for (mark, durable) in [(within, first), (next, next)] {
                dir.advance_durable_mark(&mut manifest, mark, Durability::Unsynced).await.unwrap();
                let slots = sim.disk().durable_contents(dir.path(MANIFEST_FILE)).unwrap();
                let (a, b) = slots.split_at(SLOT_LEN);
                assert_eq!(Manifest::pick(a, b).unwrap().unwrap().0.mark, durable);
            }
        });
    }
}
