//! Replaces damaged or missing batches from another copy: the bucket, or a source that the
//! embedding application provides.
//!
//! Whoever finds a damaged segment passes it to `Repairer::report_damage`. A reader that only passes
//! the damage, and has not confirmed it, calls `LogView::suspect_segment`, which leads there after a
//! verification. One task per partition then repairs the reported segments, and retries with backoff.
//! A shard runs one repair at a time. Polls do not wait for the repair, but read from the other copy
//! meanwhile. The `state` module makes the decisions, and this module does the I/O.

mod accepted_losses;
mod damage_markers;
mod fallback;
mod losses;
mod missing_messages;
mod rebuild;
mod source;
mod state;

pub use losses::{LossQuery, LostRange};
pub(super) use source::{Batches, CopySource, GapFetcher, local_batch_header, verified_batches};

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{Clock, Platform};

use self::state::{PostponedAttempt, RepairState};
use super::files::LogFiles;
use crate::condition::Operation;
use crate::notice::{Notice, Reporting};
use crate::repair_source::SourceError::{Behind, Damaged, Deleted};
use crate::repair_source::{RepairError, RepairSource};
use crate::semaphore::TaskTracker;
use crate::signal::{Signal, run_with_deadline, wait_for_either};

const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(250);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// After failed repairs, the pause is at least this multiple of the time spent reading the disk, up
/// to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE_TO_READ_TIME_RATIO: u32 = 20;
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// The retry interval while there is no disk space. Such attempts do no I/O.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether damage remains after an attempt to repair it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairOutcome {
    Repaired,
    StillDamaged,
}

pub(super) struct Repairer<P: Platform> {
    log: Rc<LogFiles<P>>,
    state: RefCell<RepairState>,
    pub(super) source: RefCell<Option<Arc<dyn RepairSource>>>,
    /// The running verifications of segments that are suspected or have a `.damaged` marker file.
    /// Closing the partition waits for them to release their files.
    verification_tasks: TaskTracker,
    /// The tasks that create and remove `.damaged` marker files.
    damage_marker_tasks: TaskTracker,
    /// Ends the pause before the next attempt.
    retry_now: Rc<Signal>,
    attempt_finished: Rc<Signal>,
    /// A planned truncation holds a clone of this, which keeps repairs from replacing files.
    suspension_refcount: Arc<()>,
}

impl<P: Platform> Repairer<P> {
    pub(super) fn new(log: &Rc<LogFiles<P>>) -> Rc<Self> {
        let (state, source, check_tasks, record_tasks, retry_now, attempt_finished, suspend_token) =
            Default::default();
        let log = Rc::clone(log);
        Rc::new(Repairer {
            log,
            state,
            source,
            verification_tasks: check_tasks,
            damage_marker_tasks: record_tasks,
            retry_now,
            attempt_finished,
            suspension_refcount: suspend_token,
        })
    }

    pub(super) fn set_source(self: &Rc<Self>, source: Option<Arc<dyn RepairSource>>) {
        self.source.replace(source);
        self.start_or_wake_task();
        self.start_replica_repairs();
    }

    /// Returns the repair source that the embedding application has set, or else the other
    /// replicas.
    fn peer_source(&self) -> Option<Arc<dyn RepairSource>> {
        let incarnation = self.log.location.incarnation;
        let replicas = || Some(self.log.shared.coordinator()?.repair_source(incarnation));
        self.source.borrow().clone().or_else(replicas)
    }

    fn sources(&self) -> impl Iterator<Item = CopySource> + use<P> {
        let bucket = self.log.bucket().map(|_| CopySource::Bucket);
        bucket.into_iter().chain(self.peer_source().map(CopySource::Peers))
    }

    /// True for a replica with a source other than its bucket.
    pub(super) fn has_peers(&self) -> bool {
        self.log.shared.has_replicas() && self.peer_source().is_some()
    }

    /// Reserves `bytes` of disk space with the coordinator, if there is one. Returns false if the
    /// space is not available.
    fn try_reserve_disk_space(&self, bytes: u64) -> bool {
        self.log.shared.coordinator().is_none_or(|it| it.reserve_for_repair(bytes))
    }

    /// True during the first attempts to repair `segment` from other replicas.
    pub(super) fn expects_repair_from_peers(&self, segment: u64) -> bool {
        self.has_peers() && self.state.borrow().is_in_first_repair_attempts(segment)
    }

    /// Resumes repairs after the end of a condition that blocked maintenance.
    pub(super) fn resume(self: &Rc<Self>) {
        self.start_replica_repairs();
        self.schedule_damage_marker_update();
        self.start_or_wake_task();
    }

    /// Resumes a repair that was waiting for its offsets to become visible to consumers. Also
    /// starts a replica's one-time scan for missing segment data, as soon as the replica has peers.
    pub(super) fn start_replica_repairs(self: &Rc<Self>) {
        if self
            .state
            .borrow_mut()
            .retry_at_visible_end_offset
            .take_if(|end| *end <= self.log.visible_end_limit.get())
            .is_some()
        {
            self.start_or_wake_task();
        }
        if !self.state.borrow().is_missing_segment_scan_started && self.has_peers() {
            self.state.borrow_mut().is_missing_segment_scan_started = true;
            let this = Rc::clone(self);
            self.log.spawn(async move {
                let _repair_lock = this.log.shared.acquire_repair_lock().await;
                if this.log.is_maintenance_allowed() {
                    boxed(this.report_missing_or_incomplete_segments()).await;
                    this.state.borrow_mut().is_missing_segment_scan_done = true;
                    this.raise_timestamp_floor_from_sealed_segments();
                    this.start_or_wake_task();
                } else {
                    this.state.borrow_mut().is_missing_segment_scan_started = false;
                }
            });
        }
    }

    /// Raises a replica's last timestamp to that of its newest sealed segment. A repair may have
    /// restored batches at the end of the log, which the timestamp stored with the durable mark
    /// does not cover.
    fn raise_timestamp_floor_from_sealed_segments(&self) {
        let log = &self.log;
        let segments = self.log.segments.borrow();
        if log.shared.has_replicas()
            && segments.active_base_offset() > log.foreign_timestamps.end_offset()
            && let Some(last) =
                segments.first_offsets().rev().find_map(|segment| segments.sealed_info(segment))
        {
            log.partition().raise_timestamp_floor(last.last_timestamp);
        }
    }

    /// Reports the segments that are missing, or that lack their last batch.
    pub(super) async fn report_missing_or_incomplete_segments(self: &Rc<Self>) {
        let log = &self.log;
        for sealed in boxed(log.local_sealed_segments()).await {
            // A replica must not appear complete while it cannot read a file.
            if (sealed.bytes.is_some() || self.has_peers())
                && log.segments.borrow().sealed_info(sealed.first_offset).is_none()
            {
                self.report_damage(sealed.first_offset);
            }
        }
        if log.local_start_offset() < log.segments.borrow().first_base_offset() {
            self.report_damage(log.local_start_offset());
        }
    }

    /// Schedules the verification and repair of the local segment that should hold `offset`.
    pub(super) fn report_damage(self: &Rc<Self>, offset: u64) {
        if let Some(segment) = self.log.base_offset_of_segment_containing(offset)
            && self.log.status.allows(Operation::Poll)
            && self
                .state
                .borrow_mut()
                .add_damage_report_if_absent(segment, self.log.shared.track_damaged_segment())
        {
            self.schedule_damage_marker_update();
            self.start_or_wake_task();
        }
    }

    /// Removes the damage report of `segment`. The read caches are dropped too, because an operator
    /// may have replaced the file.
    fn forget_damage(&self, segment: u64) {
        if self.state.borrow_mut().reports_by_segment.remove(&segment).is_some() {
            self.log.invalidate_sealed_caches();
        }
    }

    /// Drops the reports about segments that were trimmed or evicted.
    pub(super) fn forget_removed_segments(self: &Rc<Self>) {
        let first = self.log.segments.borrow().first_base_offset();
        let drops_any = self.state.borrow().reports_by_segment.keys().any(|it| *it < first);
        self.state.borrow_mut().reports_by_segment.retain(|segment, _| *segment >= first);
        if drops_any && self.log.local_start_offset() < first {
            // The offsets before the first segment file are still missing, so report them again.
            self.report_damage(self.log.local_start_offset());
        }
        self.attempt_finished.raise();
        if self.state.borrow().reports_by_segment.is_empty() {
            self.retry_now.raise();
        }
        self.schedule_damage_marker_update();
    }

    /// Keeps repairs from changing files until the returned guard is dropped.
    pub(super) async fn suspend(&self) -> Arc<()> {
        let guard = Arc::clone(&self.suspension_refcount);
        // Wait for a repair that is installing its file, which holds the manifest lock.
        drop(self.log.checkpoints.lock_manifest().await);
        guard
    }

    /// Persists the known damage for the next startup, and removes this partition's segments from
    /// the shard's count of damaged segments.
    pub(super) async fn close(&self) {
        self.verification_tasks.wait_until_idle().await;
        boxed(self.update_damage_markers()).await;
        self.state.borrow_mut().reports_by_segment.clear();
    }

    /// Waits for an attempt to repair `segment`. If the attempt is postponed, waits up to `grace`
    /// for another. The segment counts as repaired once it is no longer reported as damaged.
    pub(super) async fn await_attempt(&self, segment: u64, grace: Duration) -> RepairOutcome {
        let attempted = async |postponed| {
            while self.state.borrow().awaits_attempt(segment, postponed) {
                self.attempt_finished.wait().await;
            }
        };
        wait_for_either(
            attempted(PostponedAttempt::Counts),
            self.log.status.wait_until_refused(Operation::LongRead),
        )
        .await;
        wait_for_either(
            attempted(PostponedAttempt::Ignored),
            self.log.shared.platform().clock().sleep(grace),
        )
        .await;
        match self.state.borrow().reports_by_segment.contains_key(&segment) {
            true => RepairOutcome::StillDamaged,
            false => RepairOutcome::Repaired,
        }
    }

    fn start_or_wake_task(self: &Rc<Self>) {
        self.retry_now.raise();
        if self.sources().next().is_some() && self.state.borrow_mut().try_mark_running() {
            self.log.spawn(Rc::clone(self).run());
        }
    }

    async fn run(self: Rc<Self>) {
        let clock = self.log.shared.platform().clock();
        let mut backoff = RETRY_BACKOFF_MIN;
        let next = |from| {
            self.state
                .borrow()
                .next_segment_to_repair(from)
                .filter(|_| self.log.is_maintenance_allowed())
        };
        loop {
            let mut from = 0;
            let mut wasted = Duration::ZERO;
            while let Some(segment) = next(from) {
                wasted += boxed(self.attempt_repair(segment)).await;
                from = from.max(segment + 1);
            }
            if next(0).is_none() {
                self.state.borrow_mut().is_repair_task_running = false;
                return self.attempt_finished.raise();
            }
            if self.has_peers() && self.state.borrow().has_fetch_miss_to_retry() {
                backoff = RETRY_BACKOFF_MIN;
            }
            let pause = (wasted * RETRY_PAUSE_TO_READ_TIME_RATIO).clamp(backoff, RETRY_PAUSE_MAX);
            let pause =
                if self.try_reserve_disk_space(0) { pause } else { DISK_FULL_RETRY_INTERVAL };
            let was_awaiting = self.state.borrow().retry_at_visible_end_offset.is_some();
            let woken = wait_for_either(
                self.retry_now.wait(),
                self.log.status.wait_until_refused(Operation::Maintain),
            );
            run_with_deadline(clock.sleep(pause), woken).await;
            let is_now_visible =
                was_awaiting && self.state.borrow().retry_at_visible_end_offset.is_none();
            backoff =
                if is_now_visible { RETRY_BACKOFF_MIN } else { RETRY_BACKOFF_MAX.min(2 * backoff) };
        }
    }

    /// Makes one attempt to repair `segment`. Returns the time spent reading the disk if the
    /// attempt failed, and otherwise zero.
    async fn attempt_repair(self: &Rc<Self>, segment: u64) -> Duration {
        let log = &self.log;
        let _repair_lock = log.shared.acquire_repair_lock().await;
        let mut reading = Duration::ZERO;
        let mut result = boxed(self.repair(segment, &mut reading)).await;
        self.state.borrow_mut().repairing_segment_and_messages_left = None;
        if let Err(RepairError::Source { offsets, .. }) = &result
            && boxed(self.was_overtaken_by_deletion(segment, offsets)).await
        {
            result = Ok(());
        }
        if let Err(RepairError::Source { offsets, why: why @ (Damaged | Behind | Deleted) }) =
            &mut result
            && offsets.end <= log.visible_end_limit.get()
            && let Some(open) = log.accepted_losses.first_uncovered(
                offsets.end - self.count_retained_offsets(offsets.clone())..offsets.end,
            )
        {
            match boxed(self.adopt_loss_if_accepted_by_peers(open.start)).await {
                // The loss is now accepted, so the next attempt looks for further damage.
                Ok(true) => result = Err(RepairError::Postponed),
                Ok(false) => {}
                Err(untried) => *why = untried,
            }
        }
        if let Err(error) = &result {
            let is_accepted = matches!(error, RepairError::Source { offsets, .. } if log.accepted_losses.covers(offsets));
            let visible = log.shared.has_replicas().then(|| log.visible_end_limit.get());
            let warning =
                self.state.borrow_mut().record_failure(segment, error, is_accepted, visible);
            if warning == Reporting::Due && log.is_maintenance_allowed() {
                log.counters.add(|c| &c.repair_errors, 1);
                log.shared.notify_observer(&Notice::RepairFailed { segment, error });
            }
        } else {
            self.forget_damage(segment);
        }
        self.schedule_damage_marker_update();
        self.attempt_finished.raise();
        result.map_or(reading, |()| Duration::ZERO)
    }
}
