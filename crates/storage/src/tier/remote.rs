//! What a partition knows of its segments in the bucket.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use corelog_format::tier::{RemoteManifest, RemoteSegment};

/// The remote part of one log.
pub(crate) struct Remote {
    /// The published segments that retention has kept. `start` is the log's.
    pub(crate) known: RefCell<RemoteManifest>,
    /// The offsets below this have no local files.
    pub(crate) local_start: Cell<u64>,
    view: Cell<View>,
    /// Evicted segments that have a file, until it was compared with the object.
    pub(crate) returned: RefCell<BTreeSet<u64>>,
    /// By first offset, the published segments whose objects need attention.
    pub(crate) suspects: RefCell<BTreeMap<u64, Suspicion>>,
    /// A time, and an offset below which no batch is as late. A poll that may not wait resumes its
    /// search through unordered timestamps there.
    pub(crate) searched: Cell<(u64, u64)>,
}

/// How far `known` can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum View {
    /// It is the local copy, which may be outdated.
    Unread,
    /// A poll waits for its comparison with the bucket.
    Reconciling,
    /// It was compared, but another owner or another history may change the bucket.
    Compared,
    /// It has all that the bucket holds.
    Known,
}

/// What is known of a segment whose objects may be missing or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suspicion {
    Unchecked,
    /// A poll has found damage in the log.
    Polled,
    /// The log is damaged, and is about to be replaced from the disk.
    Damaged,
    /// The log is damaged, and the disk has nothing better.
    Lost,
}

impl Remote {
    pub(crate) fn new(
        mut known: RemoteManifest,
        start: u64,
        local_start: u64,
        returned: BTreeSet<u64>,
    ) -> Self {
        known.trim(start);
        known.start = start;
        Remote {
            known: RefCell::new(known),
            local_start: Cell::new(local_start),
            view: Cell::new(View::Unread),
            returned: RefCell::new(returned),
            suspects: RefCell::default(),
            searched: Cell::default(),
        }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.view.get() == View::Known
    }

    /// `known` was compared with the bucket. With `is_owner`, only this partition changes that.
    pub(crate) fn reconciled(&self, is_owner: bool) {
        self.view.set(if is_owner { View::Known } else { View::Compared });
    }

    /// Every poll passes this gate before it reports that the bucket lacks offsets of `segment`. If it returns false,
    /// another copy may exist, and the poll waits. `is_contradicted` means that the bucket lists another object.
    pub(crate) fn confirms_loss(&self, segment: u64, is_contradicted: bool) -> bool {
        match self.view.get() {
            View::Known => self.returned_for(segment).is_empty(),
            View::Compared if !is_contradicted => true,
            View::Unread | View::Reconciling | View::Compared => {
                self.view.set(View::Reconciling);
                false
            }
        }
    }

    /// Evicted offsets whose segments only the bucket's manifest lists: the local copy is outdated.
    pub(crate) fn unknown(&self) -> Range<u64> {
        let end = self.known.borrow().end();
        end..if self.is_known() { end } else { self.local_start.get() }
    }

    /// True if polls wait for the bucket's manifest to be read.
    pub(crate) fn is_awaited(&self) -> bool {
        self.view.get() == View::Reconciling || !self.unknown().is_empty()
    }

    /// True if polls of `segment` wait for that, or for the upload of its returned file.
    pub(crate) fn awaits_round(&self, segment: u64) -> bool {
        self.is_awaited() || !self.returned_for(segment).is_empty()
    }

    /// The offsets of the published segment that holds `offset`, or of the evicted range without one.
    pub(crate) fn range_at(&self, offset: u64) -> Range<u64> {
        let (known, local_start) = (self.known.borrow(), self.local_start.get());
        let start = self.evicted(offset).last().map_or(known.start, |before| before.end);
        match known.from(offset).first() {
            Some(next) if next.base <= offset => next.base..next.end,
            next => start..next.map_or(local_start, |next| next.base.min(local_start)),
        }
    }

    /// The returned files that begin in that range. A file that was missing at its upload has no object.
    pub(crate) fn returned_for(&self, offset: u64) -> Vec<u64> {
        let offsets = self.range_at(offset);
        self.returned.borrow().iter().copied().filter(|base| offsets.contains(base)).collect()
    }

    /// Has the objects of the segment at `base` verified, unless they are known to be damaged.
    pub(crate) fn suspect(&self, base: u64) {
        self.raise_suspicion(base, Suspicion::Unchecked);
    }

    pub(crate) fn raise_suspicion(&self, base: u64, to: Suspicion) {
        self.suspects.borrow_mut().entry(base).and_modify(|it| *it = to.max(*it)).or_insert(to);
    }

    /// The local copy of `offset` has improved, and may now replace a damaged object.
    pub(crate) fn check_again(&self, offset: u64) {
        let (known, mut suspects) = (self.known.borrow(), self.suspects.borrow_mut());
        if let Some(segment) =
            known.holding(offset).filter(|s| s.is_damaged || suspects.contains_key(&s.base))
        {
            suspects.insert(segment.base, Suspicion::Damaged);
        }
    }

    /// The segments that end at or below `first_local`.
    pub(crate) fn evicted(&self, first_local: u64) -> Ref<'_, [RemoteSegment]> {
        Ref::map(self.known.borrow(), |known| {
            &known.segments[..known.segments.len() - known.from(first_local).len()]
        })
    }

    /// The log's start if the evicted segments wholly below `up_to` are dropped.
    pub(crate) fn first_kept(&self, up_to: u64) -> u64 {
        let known = self.known.borrow();
        let dropped = self.evicted(up_to).last().map_or(known.start, |last| last.end);
        // The segments before this one may be listed no longer.
        known.holding(up_to).map_or(dropped, |kept| kept.base.max(dropped))
    }
}
