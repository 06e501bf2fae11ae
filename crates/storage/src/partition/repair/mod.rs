//! Replaces damaged or missing batches from another copy: the bucket, or a source of the embedder.
//!
//! A poll, recovery, an upload or a scrub reports a segment. One task per partition then repairs the
//! reported segments, one per shard at a time, and retries with backoff. Polls do not wait for that: they
//! read from the source meanwhile.

mod accepted;
use super::files::audit;
mod holes;
mod losses;
mod rebuild;
mod records;
mod rescue;
mod source;

pub(super) use audit::missing_segment;
pub use losses::{LossQuery, LostRange};
pub(super) use source::{Batches, Gap, Source, local_batch, verified};

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::tier::Fork;
use corelog_io::{Clock, Platform};

use super::{Inner, Partition};
use crate::batch::Answer;
use crate::notice::Notice;
use crate::repair_source::{RepairError, RepairSource, SourceError};
use crate::signal::{Signal, before};

const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Failing repairs read the disk for at most this fraction of the time, up to the longest pause.
const DUTY_DIVISOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// A partition's state of repair. Most partitions never have one.
#[derive(Default)]
pub(super) struct Repairs {
    source: RefCell<Option<Arc<dyn RepairSource>>>,
    pub(super) forks: RefCell<Vec<Fork>>,
    /// By first offset. A segment extends to the next file, so it includes missing ones.
    reported: RefCell<BTreeMap<u64, Report>>,
    /// The offsets that have a `.damaged` file, and whether a task is about to update those.
    recorded: RefCell<BTreeSet<u64>>,
    is_record_due: Cell<bool>,
    /// The check of a recorded segment that is running. A close waits for its file.
    pub(super) checks: Rc<super::trim::Tasks>,
    /// The damaged objects whose whole loss was accepted, by first offset.
    accepted_objects: RefCell<BTreeSet<u64>>,
    is_running: Cell<bool>,
    /// Ends the pause before the next attempt.
    wanted: Rc<Signal>,
    attempted: Rc<Signal>,
    /// The number of files and objects that were replaced.
    replaced: Cell<u64>,
    /// A planned cut holds a clone.
    holds: Arc<()>,
    /// A replica's segments were searched for holes.
    is_surveyed: Cell<bool>,
    /// A repair waits until the visible end reaches this offset.
    awaited: Cell<Option<u64>>,
}

struct Report {
    /// In the shard's count. `None` if the operator has accepted the loss, which ends the attempts.
    counted: Option<Rc<()>>,
    is_attempted: bool,
    /// Failed attempts at visible offsets.
    failures: u32,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Repairs damaged batches from `source`, if the bucket lacks them. It survives [`Partition::reopen`].
    pub fn set_repair_source(&self, source: Option<Arc<dyn RepairSource>>) {
        if source.is_some() || self.inner.repairs.get().is_some() {
            self.inner.repairs().source.replace(source);
            self.inner.start_repairs();
            self.inner.tend_holes();
        }
    }

    /// Reports the segments that are missing, or whose last batch is.
    pub(super) async fn find_missing_files(&self) {
        let inner = &self.inner;
        for sealed in self.local_segments().await.iter().filter(|sealed| sealed.bytes.is_some()) {
            if inner.view.segments.borrow().facts(sealed.first_offset).is_none() {
                inner.report_damage(sealed.first_offset);
            }
        }
        if inner.local_start() < inner.view.segments.borrow().first() {
            inner.report_damage(inner.local_start());
        }
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    pub(super) fn repairs(&self) -> &Repairs {
        self.repairs.get_or_init(Box::default)
    }

    pub(super) fn repair_source(&self) -> Option<Arc<dyn RepairSource>> {
        self.repairs.get()?.source.borrow().clone()
    }

    fn sources(&self) -> impl Iterator<Item = Source> + use<P, A> {
        let bucket = self.tiering.is_some().then_some(Source::Bucket);
        let replicas = || Some(self.shared.coordinator()?.repair_source(self.place.incarnation));
        bucket.into_iter().chain(self.repair_source().or_else(replicas).map(Source::Embedder))
    }

    /// The first offset that should have a local file.
    pub(super) fn local_start(&self) -> u64 {
        let evicted = self.view.remote.as_ref().map_or(0, |remote| remote.local_start.get());
        evicted.max(self.appender.borrow().start())
    }

    /// The first offset of the local segment that should hold `offset`.
    pub(super) fn segment_of(&self, offset: u64) -> Option<u64> {
        let first = Some(self.local_start()).filter(|first| *first <= offset);
        self.view.segments.borrow().holding(offset).or(first)
    }

    /// Has the local segment that should hold `offset` verified and repaired.
    pub(super) fn report_damage(self: &Rc<Self>, offset: u64) {
        let Some(segment) = self.segment_of(offset).filter(|_| !self.waits_end.get()) else {
            return;
        };
        if !self.repairs().reported.borrow().contains_key(&segment) {
            let report = Report {
                counted: Some(self.shared.count_damaged()),
                is_attempted: false,
                failures: 0,
            };
            self.repairs().reported.borrow_mut().insert(segment, report);
            self.record_damage_soon();
            self.start_repairs();
        }
    }

    /// Drops the reports about the segments below `first`, which are gone.
    pub(super) fn forget_damage_below(&self, first: u64) {
        if let Some(repairs) = self.repairs.get() {
            repairs.reported.borrow_mut().retain(|segment, _| *segment >= first);
            repairs.attempted.raise();
            if repairs.reported.borrow().is_empty() {
                repairs.wanted.raise();
            }
        }
    }

    pub(super) fn forget_damage(&self, segment: u64) {
        self.repairs.get().map(|repairs| repairs.reported.borrow_mut().remove(&segment));
    }

    /// Waits until the reported `segment` has had an attempt. True if it is no longer reported.
    pub(super) async fn repair_attempted(&self, segment: u64) -> bool {
        let repairs = self.repairs();
        loop {
            let is_attempted =
                repairs.reported.borrow().get(&segment).map(|report| report.is_attempted);
            match is_attempted {
                Some(false) if repairs.is_running.get() => repairs.attempted.wait().await,
                _ => return is_attempted.is_none(),
            }
        }
    }

    /// Makes the polls in flight start again: a file or an object was replaced.
    pub(super) fn count_replacement(&self) {
        self.repairs().replaced.update(|count| count + 1);
    }

    /// Changes whenever a file or an object is replaced.
    pub(super) fn replaced_files(&self) -> u64 {
        self.repairs.get().map_or(0, |repairs| repairs.replaced.get())
    }

    fn start_repairs(self: &Rc<Self>) {
        let repairs = self.repairs();
        repairs.wanted.raise();
        let has_work = self.sources().next().is_some() && !repairs.reported.borrow().is_empty();
        if has_work && !repairs.is_running.replace(true) {
            let inner = Rc::clone(self);
            self.spawn(async move {
                inner.run_repairs().await;
                inner.repairs().is_running.set(false);
                inner.repairs().attempted.raise();
            });
        }
    }

    async fn run_repairs(self: &Rc<Self>) {
        let (repairs, clock, mut backoff) =
            (self.repairs(), self.shared.platform().clock(), RETRY_MIN);
        let find = |from: u64, is_wanted: fn(&Report) -> bool| {
            let reported = repairs.reported.borrow();
            let found = reported.range(from..).find(|(_, report)| is_wanted(report));
            found.map(|(segment, _)| *segment).filter(|_| self.is_tended())
        };
        let is_open: fn(&Report) -> bool = |report| report.counted.is_some();
        loop {
            let (mut from, mut wasted) = (0, Duration::ZERO);
            while let Some(segment) = find(0, |report| !report.is_attempted).or(find(from, is_open))
            {
                wasted += self.attempt_repair(segment).await;
                from = from.max(segment + 1);
            }
            if find(0, is_open).is_none() {
                return;
            }
            let pause = (wasted * DUTY_DIVISOR).clamp(backoff, PAUSE_MAX);
            let was_awaiting = repairs.awaited.get().is_some();
            before(clock.sleep(pause), repairs.wanted.wait()).await;
            let is_now_visible = was_awaiting && repairs.awaited.get().is_none();
            backoff = if is_now_visible { RETRY_MIN } else { RETRY_MAX.min(2 * backoff) };
        }
    }

    /// Returns how long the disk was read in vain.
    async fn attempt_repair(self: &Rc<Self>, segment: u64) -> Duration {
        let (_turn, mut reading) = (self.shared.repair_turn().await, Duration::ZERO);
        let mut result = Box::pin(rebuild::repair(self, segment, &mut reading)).await;
        if let Err(RepairError::Source {
            offsets,
            why: why @ (SourceError::Damaged | SourceError::Behind),
        }) = &mut result
            && offsets.end <= self.view.visible.get()
            && let Some(open) = self.gaps.first_uncovered(offsets.clone())
        {
            match Box::pin(self.learn_gap(open.start)).await {
                // The next attempt looks for further damage.
                Ok(true) => result = Err(RepairError::Postponed),
                Ok(false) => {}
                Err(untried) => *why = untried,
            }
        }
        let is_accepted = matches!(&result, Err(RepairError::Source { offsets, .. }) if self.gaps.covers(offsets));
        let is_early = result.as_ref().is_err_and(|error| self.is_early(segment, error));
        match &result {
            Ok(()) => self.forget_damage(segment),
            Err(RepairError::Postponed) => {}
            Err(_)
                if is_accepted || is_early || !self.is_tended() || segment < self.local_start() => {
            }
            Err(error) => {
                self.tally.add(|c| &c.repair_errors, 1);
                self.shared.tell(&Notice::RepairFailed { segment, error });
            }
        }
        if let Some(report) = self.repairs().reported.borrow_mut().get_mut(&segment) {
            report.is_attempted = true;
            report.counted.take_if(|_| is_accepted);
        }
        self.record_damage_soon();
        self.repairs().attempted.raise();
        result.map_or(reading, |()| Duration::ZERO)
    }
}
