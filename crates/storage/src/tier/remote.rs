//! What a partition knows of its segments in the bucket.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use corelog_format::tier::{RemoteManifest, RemoteSegment};

/// The remote part of one log.
pub(crate) struct RemoteLog {
    /// The published segments that retention has kept. `start` is the log's.
    pub(crate) manifest: RefCell<RemoteManifest>,
    /// The offsets below this have no local files.
    pub(crate) local_start: Cell<u64>,
    manifest_trust: Cell<ManifestTrust>,
    /// Evicted segments that have a file, until it was compared with the object.
    pub(crate) evicted_with_file: RefCell<BTreeSet<u64>>,
    /// By first offset, the published segments whose objects need attention.
    pub(crate) suspects: RefCell<BTreeMap<u64, DamageState>>,
    /// A time, and an offset below which no batch is as late. A poll that may not wait resumes its
    /// search through unordered timestamps there.
    pub(crate) time_search_progress: Cell<(u64, u64)>,
}

/// How far `known` can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ManifestTrust {
    /// It is the local copy, which may be outdated.
    LocalCopy,
    /// A poll waits for its comparison with the bucket.
    Reconciling,
    /// It was compared, but another owner or another history may change the bucket.
    Compared,
    /// It has all that the bucket holds.
    Current,
}

/// What is known of a segment whose objects may be missing or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DamageState {
    Unchecked,
    /// A poll has found damage in the log.
    FoundByPoll,
    /// The log is damaged, and is about to be replaced from the disk.
    Damaged,
    /// The log is damaged, and the disk has nothing better.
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
            local_start: Cell::new(local_start),
            manifest_trust: Cell::new(ManifestTrust::LocalCopy),
            evicted_with_file: RefCell::new(evicted_with_file),
            suspects: RefCell::default(),
            time_search_progress: Cell::default(),
        }
    }

    pub(crate) fn is_manifest_current(&self) -> bool {
        self.manifest_trust.get() == ManifestTrust::Current
    }

    /// `known` was compared with the bucket. With `is_owner`, only this partition changes that.
    pub(crate) fn mark_reconciled(&self, is_owner: bool) {
        self.manifest_trust.set(if is_owner {
            ManifestTrust::Current
        } else {
            ManifestTrust::Compared
        });
    }

    /// Every poll passes this gate before it reports that the bucket lacks offsets of `segment`. If it returns false,
    /// another copy may exist, and the poll waits. `is_contradicted` means that the bucket lists another object.
    pub(crate) fn confirms_loss(&self, segment: u64, is_contradicted: bool) -> bool {
        match self.manifest_trust.get() {
            ManifestTrust::Current => self.evicted_files_at(segment).is_empty(),
            ManifestTrust::Compared if !is_contradicted => true,
            ManifestTrust::LocalCopy | ManifestTrust::Reconciling | ManifestTrust::Compared => {
                self.manifest_trust.set(ManifestTrust::Reconciling);
                false
            }
        }
    }

    /// Evicted offsets whose segments only the bucket's manifest lists: the local copy is outdated.
    pub(crate) fn unlisted_offsets(&self) -> Range<u64> {
        let end = self.manifest.borrow().end();
        end..if self.is_manifest_current() { end } else { self.local_start.get() }
    }

    /// True if polls wait for the bucket's manifest to be read.
    pub(crate) fn is_manifest_awaited(&self) -> bool {
        self.manifest_trust.get() == ManifestTrust::Reconciling
            || !self.unlisted_offsets().is_empty()
    }

    /// True if polls of `segment` wait for that, or for the upload of its returned file.
    pub(crate) fn must_polls_wait(&self, segment: u64) -> bool {
        self.is_manifest_awaited() || !self.evicted_files_at(segment).is_empty()
    }

    /// The offsets of the published segment that holds `offset`, or of the evicted range without one.
    pub(crate) fn range_at(&self, offset: u64) -> Range<u64> {
        let (manifest, local_start) = (self.manifest.borrow(), self.local_start.get());
        let start = self.evicted(offset).last().map_or(manifest.start, |before| before.end);
        match manifest.from(offset).first() {
            Some(next) if next.base <= offset => next.base..next.end,
            next => start..next.map_or(local_start, |next| next.base.min(local_start)),
        }
    }

    /// The returned files that begin in that range. A file that was missing at its upload has no object.
    pub(crate) fn evicted_files_at(&self, offset: u64) -> Vec<u64> {
        let offsets = self.range_at(offset);
        self.evicted_with_file
            .borrow()
            .iter()
            .copied()
            .filter(|base| offsets.contains(base))
            .collect()
    }

    /// Has the objects of the segment at `base` verified, unless they are known to be damaged.
    pub(crate) fn request_verification(&self, base: u64) {
        self.raise_damage_state(base, DamageState::Unchecked);
    }

    pub(crate) fn raise_damage_state(&self, base: u64, to: DamageState) {
        self.suspects.borrow_mut().entry(base).and_modify(|it| *it = to.max(*it)).or_insert(to);
    }

    /// The local copy of `offset` has improved, and may now replace a damaged object.
    pub(crate) fn check_again(&self, offset: u64) {
        let (manifest, mut suspects) = (self.manifest.borrow(), self.suspects.borrow_mut());
        if let Some(segment) =
            manifest.holding(offset).filter(|s| s.is_damaged || suspects.contains_key(&s.base))
        {
            suspects.insert(segment.base, DamageState::Damaged);
        }
    }

    /// The segments that end at or below `first_local`.
    pub(crate) fn evicted(&self, first_local: u64) -> Ref<'_, [RemoteSegment]> {
        Ref::map(self.manifest.borrow(), |manifest| {
            &manifest.segments[..manifest.segments.len() - manifest.from(first_local).len()]
        })
    }

    /// The log's start if the evicted segments wholly below `up_to` are dropped.
    pub(crate) fn first_kept(&self, up_to: u64) -> u64 {
        let manifest = self.manifest.borrow();
        let dropped = self.evicted(up_to).last().map_or(manifest.start, |last| last.end);
        // The segments before this one may be listed no longer.
        manifest.holding(up_to).map_or(dropped, |kept| kept.base.max(dropped))
    }
}
