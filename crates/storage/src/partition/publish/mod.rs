//! A partition's tiering: when its jobs are due, and the local ones, sealing and eviction.

mod garbage;
mod reconcile;
mod refill;
mod returned;
mod round;
mod unlisted;
mod verify;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteSegment};
use corelog_io::{Clock, IoError, Platform};

use self::round::Publisher;
use super::driver::Watch;
use super::{Inner, Partition, trim};
use crate::batch::Answer;
use crate::canary::{self, Canary};
use crate::dir::Content;
use crate::dir::manifest::Bounds;
use crate::notice::Notice;
use crate::tier::fetch::Object;
use crate::tier::remote::Remote;
use crate::tier::schedule::{Job, Member};
use crate::tier::{Tier, TierError, TierStats, is_over};

const START_WITHIN: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The tiering of one open partition.
pub(super) struct Tiering<P: Platform> {
    pub(super) tier: Rc<Tier<P>>,
    pub(super) remote: Rc<Remote>,
    publisher: RefCell<Publisher>,
    /// The bucket's manifest has listed the segments below this, in this run. No others are evicted.
    pub(super) confirmed_end: Cell<u64>,
    /// The objects below this were just verified. The next local job evicts their files, or resets this.
    pub(super) cleared_end: Cell<u64>,
    pub(super) is_copy_outdated: Cell<bool>,
    /// The local manifest was lost, so only the bucket knows where the log begins.
    pub(super) is_start_unknown: Cell<bool>,
    /// No consumer offsets were found on the disk, so the bucket's count.
    pub(super) lacks_offsets: Cell<bool>,
    /// A scrub wants the bucket's manifest to be read again.
    pub(super) is_check_wanted: Cell<bool>,
    /// The sealed segments were measured.
    is_measured: Cell<bool>,
    /// The remote jobs that have ended.
    pub(super) remote_rounds: Cell<u64>,
    /// The length of the active segment, as the demand for space counts it.
    active_bytes: Cell<u64>,
    opened_us: u64,
    jobs: [JobState; 2],
}

#[derive(Default)]
struct JobState {
    /// It waits or runs.
    is_queued: Cell<bool>,
    failures: Cell<u32>,
    failed_us: Cell<u64>,
    is_diverged: Cell<bool>,
    has_disk_error: Cell<bool>,
}

impl<P: Platform> Tiering<P> {
    pub(super) fn new(tier: Rc<Tier<P>>, remote: Rc<Remote>, is_start_unknown: bool) -> Self {
        Tiering {
            opened_us: tier.now_us(),
            tier,
            remote,
            publisher: RefCell::default(),
            confirmed_end: Cell::new(0),
            is_copy_outdated: Cell::new(false),
            cleared_end: Cell::new(0),
            remote_rounds: Cell::new(0),
            is_start_unknown: Cell::new(is_start_unknown),
            lacks_offsets: Cell::new(false),
            is_check_wanted: Cell::new(false),
            is_measured: Cell::new(false),
            active_bytes: Cell::new(0),
            jobs: Default::default(),
        }
    }

    fn count_active(&self, bytes: u64) {
        self.tier.ownership.pressure.count_active(self.active_bytes.replace(bytes), bytes);
    }

    /// True while the first comparison with the bucket is expected to succeed. A slow or failing local disk only
    /// delays it, and says nothing about what the bucket holds.
    pub(super) fn is_starting(&self) -> bool {
        let job = &self.jobs[Job::Remote as usize];
        let is_expected = match job.failures.get() {
            0 => job.is_queued.get() || !is_over(START_WITHIN, self.opened_us, self.tier.now_us()),
            _ => job.has_disk_error.get(),
        };
        is_expected
            && !self.remote.is_known()
            && !self.remote.is_closing.get()
            && !self.tier.ownership.is_fenced()
    }
}

impl<P: Platform> Drop for Tiering<P> {
    fn drop(&mut self) {
        self.count_active(0);
    }
}

impl<P: Platform, A: Answer> Member for Inner<P, A> {
    fn look(self: Rc<Self>, stats: &mut TierStats) -> bool {
        let Some(tiering) = self.tiering.as_ref().filter(|t| !t.remote.is_closing.get()) else {
            return false;
        };
        let now_us = tiering.tier.now_us();
        {
            let (known, segments) = (tiering.remote.known.borrow(), self.view.segments.borrow());
            stats.remote_bytes += known.segments.iter().map(|segment| segment.bytes).sum::<u64>();
            stats.damaged_objects += self.damaged_objects(&tiering.remote);
            for base in segments.all().rev().skip(1).take_while(|base| *base >= known.end()) {
                stats.lag_segments += 1;
                let Some(facts) = segments.facts(base) else { continue };
                stats.lag_bytes += facts.bytes;
                stats.lag_us = stats.lag_us.max(now_us.saturating_sub(facts.last_timestamp));
            }
        }
        tiering.count_active(self.appender.borrow().appended().position);
        let is_failing = tiering.jobs.iter().any(|job| job.failures.get() > 0);
        stats.diverged_partitions +=
            u64::from(tiering.jobs[Job::Remote as usize].is_diverged.get());
        stats.failing_partitions += u64::from(is_failing);
        self.tend_tier();
        true
    }

    fn work(self: Rc<Self>, job: Job) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async move {
            let _watch = Watch::new(Rc::clone(&self), |_| {});
            let partition = Partition { inner: self };
            let inner = &partition.inner;
            let Some(tiering) = inner.tiering.as_deref() else { return };
            let result = match job {
                Job::Remote => self::round::round(&partition, tiering).await,
                Job::Local => local_round(&partition, tiering).await,
            };
            let state = &tiering.jobs[job as usize];
            state.is_diverged.set(matches!(result, Err(TierError::Diverged { .. })));
            state.has_disk_error.set(matches!(result, Err(TierError::Io(_))));
            match &result {
                Ok(()) => state.failures.set(0),
                Err(TierError::Closed) => {}
                Err(_) if !inner.is_tended() => {}
                Err(error) => {
                    state.failures.update(|count| count.saturating_add(1));
                    state.failed_us.set(tiering.tier.now_us());
                    tiering.tier.count(|stats| stats.errors += 1);
                    inner.shared.tell(&Notice::TierFailed(error));
                }
            }
            inner.record_damage_soon();
            state.is_queued.set(false);
            tiering.remote_rounds.update(|count| count + u64::from(job == Job::Remote));
            if job == Job::Remote && !matches!(result, Err(TierError::Closed)) {
                inner.tend_tier();
            }
        })
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Queues the jobs that are due.
    pub(super) fn tend_tier(self: &Rc<Self>) {
        if let Some(tiering) = self.tiering.as_deref() {
            self.tend_job(tiering, Job::Remote);
            self.tend_job(tiering, Job::Local);
        }
    }

    /// Queues `job` if it is due.
    pub(super) fn tend_job(self: &Rc<Self>, tiering: &Tiering<P>, job: Job) {
        let (state, now_us) = (&tiering.jobs[job as usize], tiering.tier.now_us());
        let pause = (RETRY_MIN * (1 << state.failures.get().min(8)) / 2).min(RETRY_MAX);
        let rests = state.failures.get() > 0 && !is_over(pause, state.failed_us.get(), now_us);
        let is_due = || match job {
            Job::Remote => self::round::is_due(self, tiering, now_us),
            Job::Local => {
                let local_start = tiering.remote.local_start.get();
                (!tiering.is_measured.get() && self.view.segments.borrow().active() > local_start)
                    || tiering.is_copy_outdated.get()
                    || self.is_due_to_seal(tiering)
                    || self.seal_frees_space(tiering)
                    || tiering.cleared_end.get() > local_start
            }
        };
        if self.is_tended() && !state.is_queued.get() && !rests && is_due() {
            state.is_queued.set(true);
            tiering.tier.queue(job, Rc::<Self>::downgrade(self));
        }
    }

    /// Runs the remote job while `is_pending`, unless it fails or the partition may not write.
    pub(super) async fn await_remote_job(
        self: &Rc<Self>,
        tiering: &Tiering<P>,
        is_pending: impl Fn() -> bool,
    ) {
        let failures = &tiering.jobs[Job::Remote as usize].failures;
        let may_write = || tiering.tier.ownership.generation(self.place.incarnation).is_some();
        while is_pending() && failures.get() < 2 && may_write() && self.is_tended() {
            self.tend_job(tiering, Job::Remote);
            self.shared.platform().clock().sleep(Duration::from_millis(5)).await;
        }
    }

    pub(super) fn object(&self, segment: RemoteSegment) -> Object {
        Object {
            incarnation: self.place.incarnation,
            partition_id: self.place.partition_id,
            segment,
        }
    }

    /// False once the partition is closing or poisoned.
    pub(super) fn is_tended(&self) -> bool {
        !self.waits_end.get() && self.appender.borrow().fault().is_none()
    }

    /// True if the active segment's space is needed, and it would be uploaded and evicted next.
    fn seal_frees_space(&self, tiering: &Tiering<P>) -> bool {
        let (ownership, active) = (&tiering.tier.ownership, self.appender.borrow().appended());
        ownership.pressure.seals(active.position, tiering.tier.now_us())
            && ownership.generation(self.place.incarnation).is_some()
            && tiering.remote.known.borrow().end() >= active.segment
            && !self.is_pinned()
    }

    fn is_due_to_seal(&self, tiering: &Tiering<P>) -> bool {
        let Some(age) = tiering.tier.config.seal_after else { return false };
        let journaled = self.view.in_backlog(|all| all.first().map(|first| first.base_timestamp));
        let appended = self.appender.borrow().appended();
        let first = self.view.index.borrow().entries().first().map(|first| first.base_timestamp);
        let first = first.or((appended.position > 0).then_some(appended.last_timestamp));
        let now_us = self.shared.platform().clock().settled_us();
        first
            .or(journaled)
            .is_some_and(|at_us| Duration::from_micros(now_us.saturating_sub(at_us)) >= age)
    }

    /// The local segment that becomes the first if those that are due and end by `limit` are evicted.
    pub(super) fn evictable(&self, tiering: &Tiering<P>, limit: u64) -> Option<u64> {
        tiering.tier.ownership.generation(self.place.incarnation).filter(|_| !self.is_pinned())?;
        self.beyond_local_retention(tiering, limit.min(tiering.confirmed_end.get()))
    }

    /// The offset, up to `limit`, below which local retention keeps no published segment.
    pub(super) fn beyond_local_retention(&self, tiering: &Tiering<P>, limit: u64) -> Option<u64> {
        let tier = &tiering.tier;
        let (known, segments) = (tiering.remote.known.borrow(), self.view.segments.borrow());
        // Missing files count too, because a repair would bring them back.
        let missing = Some(tiering.remote.local_start.get()).filter(|at| *at < segments.first());
        let bases = || missing.into_iter().chain(segments.all());
        let spans = || bases().zip(bases().skip(1));
        let bytes = |(base, end)| match segments.facts(base) {
            Some(facts) => facts.bytes,
            None => known.from(base).iter().take_while(|s| s.base < end).map(|s| s.bytes).sum(),
        };
        let mut local: u64 = spans().map(bytes).sum();
        let is_full = tier.ownership.pressure.evicts(tier.now_us());
        let (now_us, mut first) = (self.shared.platform().clock().settled_us(), None);
        for (base, end) in spans() {
            let is_missing = missing == Some(base);
            let remote = known.from(base).first().filter(|remote| {
                // Then a gap may follow it: a file that has grown is uploaded again before this.
                let is_same_file = remote.base == base;
                let is_covered = if self.shared.has_replicas() {
                    // Its files need not begin or end with the objects.
                    let mut parts = known.from(base).iter().take_while(|part| part.base < end);
                    parts.try_fold(base, |next, part| (part.base <= next).then_some(part.end))
                        >= Some(end)
                } else {
                    remote.base <= base
                        && (remote.end >= end || is_same_file || segments.facts(base).is_none())
                };
                end <= limit && (is_missing || (is_covered && remote.end <= limit))
            });
            let age = remote.map(|remote| now_us.saturating_sub(remote.last_timestamp));
            let is_old = age
                .zip(tier.config.local_age)
                .is_some_and(|(age, max)| Duration::from_micros(age) >= max);
            let is_safe = remote.is_some() || canary::is(Canary::EarlyEviction);
            if !is_safe || !(is_full || is_old || local > tier.config.local_bytes) {
                break;
            }
            local -= bytes((base, end));
            // A repair may have split the segment. Its parts go together.
            if known.holding(end).is_none_or(|next| next.base == end) {
                first = Some(end);
            }
        }
        first
    }
}

async fn local_round<P: Platform, A: Answer>(
    partition: &Partition<P, A>,
    tiering: &Tiering<P>,
) -> Result<(), TierError> {
    let inner = &partition.inner;
    if !tiering.is_measured.replace(true) {
        partition.find_missing_files().await;
    }
    if inner.seal_frees_space(tiering) {
        partition.roll_if_expired(Duration::ZERO).await;
    } else if let Some(age) =
        tiering.tier.config.seal_after.filter(|_| inner.is_due_to_seal(tiering))
    {
        partition.roll_if_expired(age).await;
    }
    // A close waits for the marker, so no file changes after it.
    let mut taken =
        inner.marks.take().await.filter(|_| inner.is_tended()).ok_or(TierError::Closed)?;
    let copied = store_copy(inner, tiering).await;
    if let Some(first) = inner.evictable(tiering, tiering.cleared_end.get()) {
        let durable = inner.appender.borrow().durable();
        let bounds = Bounds { local_start: first, mark: durable, ..taken.marker().bounds() };
        inner.dir.commit(taken.marker(), bounds).await?;
        tiering.remote.local_start.set(first);
        let evicted = trim::forget_local(inner, first);
        tiering.tier.count(|stats| stats.evicted_segments += evicted.len() as u64);
        inner.shared.tell(&Notice::Evicted { local_start: first, segments: evicted.len() });
        trim::unlink(inner, &evicted).await?;
    } else if !tiering.jobs[Job::Remote as usize].is_queued.get()
        && inner.evictable(tiering, u64::MAX).is_none()
    {
        tiering.cleared_end.set(0);
    }
    Ok(copied?)
}

async fn store_copy<P: Platform, A: Answer>(
    inner: &Inner<P, A>,
    tiering: &Tiering<P>,
) -> Result<(), IoError> {
    if !tiering.is_copy_outdated.replace(false) {
        return Ok(());
    }
    let bytes = tiering.remote.known.borrow().encode();
    let stored = inner.dir.install(MANIFEST_COPY_FILE, Content::Bytes(&bytes)).await;
    stored.inspect_err(|_| tiering.is_copy_outdated.set(true))
}
