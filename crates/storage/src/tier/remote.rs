//! A partition's local knowledge of its segments in the bucket.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use corelog_format::tier::{RemoteManifest, RemoteSegment};
use corelog_io::sort::VecMap;

/// The role in which a partition has compared its manifest with the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReconciledAs {
    /// Only this partition can change the bucket's copy.
    Owner,
    NonOwner,
}

/// Why offsets seem to be lost from the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LossEvidence {
    MissingOrDamaged,
    /// The bucket has a different object for the segment.
    OtherObject,
}

/// Whether a poll may report offsets as lost from the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LossStatus {
    Confirmed,
    /// Another copy may exist, so the poll must wait.
    Unconfirmed,
}

/// The part of a partition's log that is stored in the bucket.
pub(crate) struct RemoteLog {
    /// The published segments that retention has kept. Its `start` is the log's start offset.
    pub(crate) manifest: RefCell<RemoteManifest>,
    /// The offsets below this have no local files.
    pub(crate) local_start_offset: Cell<u64>,
    manifest_freshness: Cell<ManifestFreshness>,
    /// Evicted segments that have a local file again. Each is listed until the file has been
    /// compared with its object.
    pub(crate) evicted_segments_with_local_file: RefCell<BTreeSet<u64>>,
    /// The published segments whose objects must be verified or repaired, by first offset.
    pub(crate) damage_state_by_segment_offset: RefCell<VecMap<u64, DamageState>>,
    /// A timestamp that a poll searched for, and an offset below which all batches are older than
    /// it. A non-blocking poll resumes its search through unordered timestamps from that offset.
    pub(crate) time_search_target_and_resume_offset: Cell<(u64, u64)>,
}

/// How far [`RemoteLog::manifest`] can be trusted to match the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ManifestFreshness {
    /// It was loaded from the local copy, which may be outdated.
    UnreconciledLocalCopy,
    /// A poll is waiting for it to be compared with the bucket.
    Reconciling,
    /// It was compared with the bucket, but another owner or a diverged copy of the log may have
    /// changed the bucket since.
    ReconciledAsNonOwner,
    /// It lists everything that the bucket holds.
    UpToDate,
}

/// The state of a published segment whose objects may be missing or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DamageState {
    AwaitingVerification,
    /// A poll has found damage in the log object.
    FoundByPoll,
    /// The log object is damaged, and is about to be replaced from the local file.
    AwaitingReupload,
    /// The log object is damaged, and there is no better local copy.
    Lost,
}

impl RemoteLog {
    pub(crate) fn new(
        mut manifest: RemoteManifest,
        start: u64,
        local_start: u64,
        evicted_with_file: BTreeSet<u64>,
    ) -> Self {
        manifest.trim(start);
        manifest.start = start;
        RemoteLog {
            manifest: RefCell::new(manifest),
            local_start_offset: Cell::new(local_start),
            manifest_freshness: Cell::new(ManifestFreshness::UnreconciledLocalCopy),
            evicted_segments_with_local_file: RefCell::new(evicted_with_file),
            damage_state_by_segment_offset: RefCell::default(),
            time_search_target_and_resume_offset: Cell::default(),
        }
    }

    pub(crate) fn is_manifest_current(&self) -> bool {
        self.manifest_freshness.get() == ManifestFreshness::UpToDate
    }

    /// Records that `manifest` was compared with the bucket.
    pub(crate) fn mark_reconciled(&self, role: ReconciledAs) {
        self.manifest_freshness.set(match role {
            ReconciledAs::Owner => ManifestFreshness::UpToDate,
            ReconciledAs::NonOwner => ManifestFreshness::ReconciledAsNonOwner,
        });
    }

    /// Decides whether offsets of `segment` are lost from the bucket. If `manifest` may be
    /// outdated, this also requests that it be compared with the bucket.
    pub(crate) fn confirm_loss(&self, segment: u64, evidence: LossEvidence) -> LossStatus {
        match self.manifest_freshness.get() {
            ManifestFreshness::UpToDate
                if self.local_files_of_evicted_range(segment).is_empty() =>
            {
                LossStatus::Confirmed
            }
            ManifestFreshness::UpToDate => LossStatus::Unconfirmed,
            ManifestFreshness::ReconciledAsNonOwner if evidence != LossEvidence::OtherObject => {
                LossStatus::Confirmed
            }
            ManifestFreshness::UnreconciledLocalCopy
            | ManifestFreshness::Reconciling
            | ManifestFreshness::ReconciledAsNonOwner => {
                self.manifest_freshness.set(ManifestFreshness::Reconciling);
                LossStatus::Unconfirmed
            }
        }
    }

    /// The evicted offsets that only the bucket's manifest lists, because the local copy is
    /// outdated.
    pub(crate) fn evicted_offsets_not_in_manifest(&self) -> Range<u64> {
        let end = self.manifest.borrow().end();
        end..if self.is_manifest_current() { end } else { self.local_start_offset.get() }
    }

    /// True if polls wait for the bucket's manifest to be read.
    pub(crate) fn are_polls_waiting_for_manifest(&self) -> bool {
        self.manifest_freshness.get() == ManifestFreshness::Reconciling
            || !self.evicted_offsets_not_in_manifest().is_empty()
    }

    /// Whether polls of `segment` must wait for the bucket's manifest to be read, or for a local
    /// file of that evicted segment to be uploaded.
    pub(crate) fn must_polls_wait(&self, segment: u64) -> bool {
        self.are_polls_waiting_for_manifest()
            || !self.local_files_of_evicted_range(segment).is_empty()
    }

    /// The offsets of the published segment that contains `offset` or, if there is none, of the
    /// surrounding gap in the evicted range.
    pub(crate) fn segment_or_gap_offsets_at(&self, offset: u64) -> Range<u64> {
        let manifest = self.manifest.borrow();
        let local_start = self.local_start_offset.get();
        let start =
            self.evicted_segments(offset).last().map_or(manifest.start, |before| before.end);
        match manifest.from(offset).first() {
            Some(next) if next.base <= offset => next.base..next.end,
            next => start..next.map_or(local_start, |next| next.base.min(local_start)),
        }
    }

    /// Returns the first offsets of the evicted segments in `segment_or_gap_offsets_at(offset)`
    /// that have a local file. Such a segment has no object if its file was missing when its upload
    /// was due.
    pub(crate) fn local_files_of_evicted_range(&self, offset: u64) -> Vec<u64> {
        let offsets = self.segment_or_gap_offsets_at(offset);
        self.evicted_segments_with_local_file
            .borrow()
            .iter()
            .copied()
            .filter(|base| offsets.contains(base))
            .collect()
    }

    /// Requests verification of the objects of the segment at `base`, unless they are already known
    /// to be damaged.
    pub(crate) fn request_verification(&self, base: u64) {
        self.escalate_damage_state(base, DamageState::AwaitingVerification);
    }

    pub(crate) fn escalate_damage_state(&self, base: u64, to: DamageState) {
        let mut states = self.damage_state_by_segment_offset.borrow_mut();
        let state = states.get_or_insert_with(base, || to);
        *state = to.max(*state);
    }

    /// Records that the local copy of `offset` has been repaired, so that it may now replace a
    /// damaged object.
    pub(crate) fn request_object_repair_retry(&self, offset: u64) {
        let manifest = self.manifest.borrow();
        let mut suspects = self.damage_state_by_segment_offset.borrow_mut();
        if let Some(segment) =
            manifest.holding(offset).filter(|s| s.is_damaged || suspects.contains_key(&s.base))
        {
            suspects.insert(segment.base, DamageState::AwaitingReupload);
        }
    }

    /// The segments that end at or below `first_local`.
    pub(crate) fn evicted_segments(&self, first_local: u64) -> Ref<'_, [RemoteSegment]> {
        Ref::map(self.manifest.borrow(), |manifest| {
            &manifest.segments[..manifest.segments.len() - manifest.from(first_local).len()]
        })
    }

    /// Returns the log's start offset after dropping the evicted segments that are entirely below
    /// `up_to`.
    pub(crate) fn start_offset_after_trim(&self, up_to: u64) -> u64 {
        let manifest = self.manifest.borrow();
        let dropped = self.evicted_segments(up_to).last().map_or(manifest.start, |last| last.end);
        // The manifest may no longer list the segments before the one that contains `up_to`.
        manifest.holding(up_to).map_or(dropped, |kept| kept.base.max(dropped))
    }
}
