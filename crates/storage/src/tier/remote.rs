//! What a partition knows of its segments in the bucket.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use corelog_format::tier::{RemoteManifest, RemoteSegment};

use crate::signal::Signal;

/// The remote part of one log.
pub(crate) struct Remote {
    /// The published segments that retention has kept. `start` is the log's.
    pub(crate) known: RefCell<RemoteManifest>,
    /// The offsets below this have no local files.
    pub(crate) local_start: Cell<u64>,
    /// `known` has all that the bucket holds.
    pub(crate) is_complete: Cell<bool>,
    /// A poll has found that the bucket lists a later upload than `known`.
    pub(crate) is_stale: Cell<bool>,
    /// The bucket's manifest was compared with `known` in this run.
    pub(crate) was_compared: Cell<bool>,
    /// By first offset, the published segments whose objects need attention.
    pub(crate) suspects: RefCell<BTreeMap<u64, Suspicion>>,
    /// A time, and an offset below which no batch is as late. A poll that may not wait resumes its
    /// search through unordered timestamps there.
    pub(crate) searched: Cell<(u64, u64)>,
    /// The partition is about to close, so no poll waits for the store.
    pub(crate) is_closing: Cell<bool>,
    pub(crate) closing: Rc<Signal>,
}

/// What is known of a segment whose objects may be missing or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspicion {
    Unchecked,
    /// The log is damaged, and is about to be replaced from the disk.
    Damaged,
    /// The log is damaged, and the disk has nothing better.
    Lost,
}

impl Remote {
    pub(crate) fn new(mut known: RemoteManifest, start: u64, local_start: u64) -> Self {
        known.trim(start);
        known.start = start;
        Remote {
            known: RefCell::new(known),
            local_start: Cell::new(local_start),
            is_complete: Cell::new(false),
            is_stale: Cell::new(false),
            was_compared: Cell::new(false),
            suspects: RefCell::default(),
            searched: Cell::default(),
            is_closing: Cell::new(false),
            closing: Rc::default(),
        }
    }

    /// Evicted offsets whose segments only the bucket's manifest lists: the local copy is outdated.
    pub(crate) fn unknown(&self) -> Range<u64> {
        let end = self.known.borrow().end();
        end..if self.is_complete.get() { end } else { self.local_start.get() }
    }

    /// True if polls wait for the bucket's manifest to be read.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_stale.get() || !self.unknown().is_empty()
    }

    /// Has the objects of the segment at `base` verified, unless they are known to be damaged.
    pub(crate) fn suspect(&self, base: u64) {
        self.suspects.borrow_mut().entry(base).or_insert(Suspicion::Unchecked);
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

    pub(crate) fn close(&self) {
        self.is_closing.set(true);
        self.closing.raise();
    }
}
