//! Tiering of one partition. The `state` module decides which jobs may run, and this module runs
//! them on the shard's schedule: the *probe*, which reads the bucket's end offset at startup,
//! writes to the bucket (`upload_round`), and sealing and eviction (`local_maintenance`).

mod garbage;
mod local_maintenance;
mod reappeared_files;
mod reconcile;
mod state;
mod unlisted_objects;
mod upload_missing;
mod upload_round;
mod verify;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use corelog_format::tier::MANIFEST_COPY_FILE;
use corelog_io::task::boxed;
use corelog_io::{Clock, Platform, Spawn};

use self::state::{BucketEndComparison, PartitionTieringState, STARTUP_BUCKET_TIMEOUT};
use self::upload_round::PublisherState;
use super::control::BoxedTask;
use super::files::LogFiles;
use super::repair::Repairer;
use super::startup_offsets::RestoreAction;
use crate::condition::{Condition, Operation};
use crate::dir::{FileContent, manifest_copy};
use crate::notice::Notice;
use crate::signal::run_with_deadline;
use crate::tier::manifest_rebuild::fetch_manifest;
use crate::tier::remote::RemoteLog;
use crate::tier::schedule::{Liveness, TierJob, TieredPartition};
use crate::tier::upload_attempts::UploadAttempts;
use crate::tier::{BucketRole, Tier, TierError, TierStats, has_elapsed};

/// After a failed probe of the bucket, the shard skips further probes for this multiple of the time
/// that the probe took.
const FAILED_PROBE_BACKOFF_FACTOR: u32 = 12;

pub(super) struct Tiering<P: Platform> {
    log: Rc<LogFiles<P>>,
    repairer: Rc<Repairer<P>>,
    pub(super) tier: Rc<Tier<P>>,
    pub(super) remote: Rc<RemoteLog>,
    state: Cell<PartitionTieringState>,
    publisher: RefCell<PublisherState>,
    upload_attempts: UploadAttempts,
    /// The length of the active segment, as last reported to the disk pressure accounting.
    reported_active_segment_bytes: Cell<u64>,
}

impl<P: Platform> Tiering<P> {
    /// Returns `None` if no object store is configured.
    pub(super) fn new(
        log: &Rc<LogFiles<P>>,
        repairer: impl FnOnce() -> Rc<Repairer<P>>,
        is_start_unknown: bool,
    ) -> Option<Rc<Self>> {
        let (tier, remote) = log.shared.tier().cloned().zip(log.remote.clone())?;
        let state = Cell::new(PartitionTieringState::new(
            tier.platform.clock().monotonic_us(),
            is_start_unknown,
        ));
        let (publisher, active_bytes) = Default::default();
        let log = Rc::clone(log);
        let repairer = repairer();
        let tiering = Rc::new(Self {
            log,
            repairer,
            tier,
            remote,
            state,
            publisher,
            upload_attempts: UploadAttempts::default(),
            reported_active_segment_bytes: active_bytes,
        });
        tiering.tier.job_scheduler.register(Rc::<Self>::downgrade(&tiering));
        Some(tiering)
    }

    /// Starts tiering. An existing log may be an outdated copy, so its appends wait until the
    /// bucket's end offset has been probed. A replica gets its offsets and consumer offsets from
    /// its cluster instead.
    pub(super) fn start(self: &Rc<Self>, is_new: bool, restore: RestoreAction) {
        let is_replica = self.log.shared.has_replicas();
        self.update_state_and_conditions(|state| {
            state.lacks_consumer_offsets = restore != RestoreAction::KeepLocal && !is_replica
        });
        if !is_new && !is_replica && self.log.is_maintenance_allowed() {
            self.update_state_and_conditions(|state| {
                state.bucket_end = BucketEndComparison::NotProbed
            });
            self.schedule_job_if_due(TierJob::FetchLogEndOffset);
        }
    }

    /// Makes the next round restore the consumer offsets from the bucket, unless this is a replica.
    pub(super) fn request_consumer_offset_restore(&self) {
        if !self.log.shared.has_replicas() {
            self.log.awaits_consumer_offset_restore.set(true);
            self.update_state_and_conditions(|state| {
                state.lacks_consumer_offsets = true;
                state.bucket_manifest_reread_requests.requested += 1;
            });
        }
    }

    /// Lets this partition read its end offset in the bucket before other partitions read theirs,
    /// because a request is waiting for the result. The request stops waiting at the startup
    /// deadline.
    pub(super) fn prioritize_bucket_end_offset_probe(self: &Rc<Self>) {
        if self.state().is_request_waiting_for_bucket_probe {
            return;
        }
        self.update_state_and_conditions(|state| state.is_request_waiting_for_bucket_probe = true);
        self.schedule_job_if_due(TierJob::FetchLogEndOffsetUrgently);
        let clock = self.tier.platform.clock();
        let tiering = Rc::downgrade(self);
        let deadline = clock.sleep(self.state().time_until_startup_deadline(clock.monotonic_us()));
        self.tier.platform.spawn().spawn(async move {
            deadline.await;
            if let Some(tiering) = tiering.upgrade() {
                tiering.queue_due_jobs(&mut TierStats::default());
            }
        });
    }

    /// Copies what the `former` instance of this partition had learned about the bucket before the
    /// reopen.
    pub(super) fn inherit_bucket_state(&self, former: &Self) {
        let PartitionTieringState { bucket_end, is_diverged_from_bucket: is_diverged, .. } =
            former.state();
        self.update_state_and_conditions(|state| state.is_diverged_from_bucket = is_diverged);
        if bucket_end == BucketEndComparison::AheadOfLocalLog {
            self.update_state_and_conditions(|state| state.bucket_end = bucket_end);
        }
    }

    pub(super) fn state(&self) -> PartitionTieringState {
        self.state.get()
    }

    /// Changes the state, and the partition's condition with it.
    fn update_state_and_conditions(&self, change: impl FnOnce(&mut PartitionTieringState)) {
        let mut state = self.state();
        change(&mut state);
        self.set_state_and_conditions(state);
    }

    fn set_state_and_conditions(&self, state: PartitionTieringState) {
        self.state.set(state);
        let is_stale = self.tier.ownership.is_data_dir_outdated();
        let now_us = self.tier.platform.clock().monotonic_us();
        let is_current = self.remote.is_manifest_current();
        let conditions =
            state.conditions(self.role(), is_current, is_stale, self.log.is_fenced(), now_us);
        self.log.partition().set_conditions(&conditions);
    }

    fn role(&self) -> BucketRole {
        self.tier.ownership.role(self.log.location.incarnation)
    }

    /// Returns the generation with which the partition may write to the bucket, or `None` if it may
    /// not write.
    fn generation_if_writable(&self) -> Option<u64> {
        self.tier.ownership.generation_if_writable(self.log.location.incarnation)
    }

    fn report_active_segment_bytes(&self, bytes: u64) {
        self.tier.ownership.pressure.record_active_segment_len_change(
            self.reported_active_segment_bytes.replace(bytes),
            bytes,
        );
    }

    /// Queues the jobs that are due.
    pub(super) fn schedule_due_jobs(self: &Rc<Self>) {
        TierJob::ALL.into_iter().for_each(|job| self.schedule_job_if_due(job));
    }

    fn schedule_job_if_due(self: &Rc<Self>, job: TierJob) {
        let is_due = || match job {
            TierJob::FetchLogEndOffsetUrgently
                if !self.state().is_request_waiting_for_bucket_probe =>
            {
                false
            }
            TierJob::FetchLogEndOffset | TierJob::FetchLogEndOffsetUrgently => {
                self.state().needs_bucket_probe(self.role())
            }
            TierJob::UpdateBucket => self.is_upload_round_due(),
            TierJob::SealAndEvict => self.is_local_maintenance_due(),
        };
        if self.log.is_maintenance_allowed()
            && self.state().may_queue(job, self.tier.now_us())
            && is_due()
        {
            self.update_state_and_conditions(|state| state.mark_queued(job));
            self.tier.queue_job(job, Rc::<Self>::downgrade(self));
        }
    }

    async fn run(self: Rc<Self>, job: TierJob) {
        let result = match job {
            TierJob::FetchLogEndOffset | TierJob::FetchLogEndOffsetUrgently
                if self.state().is_probing_bucket =>
            {
                Ok(())
            }
            TierJob::FetchLogEndOffset | TierJob::FetchLogEndOffsetUrgently => {
                boxed(self.probe_bucket_end_offset()).await
            }
            TierJob::UpdateBucket => boxed(self.run_upload_round()).await,
            TierJob::SealAndEvict => boxed(self.run_local_maintenance()).await,
        };
        let result = result.map_err(|error| {
            if self.log.is_maintenance_allowed() { error } else { TierError::Closed }
        });
        self.update_state_and_conditions(|state| {
            state.record_result(job, &result, self.tier.now_us())
        });
        self.repairer.schedule_damage_marker_update();
        match &result {
            Ok(()) => {}
            Err(TierError::Closed) => return,
            Err(error) => {
                self.tier.update_stats(|stats| stats.errors += 1);
                self.log.shared.notify_observer(&Notice::TierFailed(error));
            }
        }
        if job == TierJob::UpdateBucket {
            self.log.partition().delete_hidden_segments();
            self.schedule_due_jobs();
        }
    }

    /// Reads the end offset of the bucket's log. A failing store is not reported here, because the
    /// upload rounds report it.
    async fn probe_bucket_end_offset(&self) -> Result<(), TierError> {
        let log = &self.log;
        let tier = &self.tier;
        let began_us = self.tier.now_us();
        let read = async {
            for _ in 0..3 {
                if let Ok(fetched) =
                    boxed(fetch_manifest(&*tier.store, log.location.incarnation)).await
                {
                    return Some(fetched.manifest.end());
                }
            }
            None
        };
        let (failed_us, took) = tier.failed_log_end_fetch_time_and_duration.get();
        let mut end = None;
        let is_needed = || self.state().needs_bucket_probe(self.role());
        if is_needed() && has_elapsed(took * FAILED_PROBE_BACKOFF_FACTOR, failed_us, began_us) {
            let read = run_with_deadline(tier.platform.clock().sleep(STARTUP_BUCKET_TIMEOUT), read);
            let read = run_with_deadline(log.status.wait_until_refused(Operation::Poll), read);
            self.update_state_and_conditions(|state| state.is_probing_bucket = true);
            let read = read.await;
            self.update_state_and_conditions(|state| state.is_probing_bucket = false);
            end = read.ok_or(TierError::Closed)?.flatten();
            let took =
                Duration::from_micros(tier.now_us().abs_diff(began_us)).min(STARTUP_BUCKET_TIMEOUT);
            end.is_none()
                .then(|| tier.failed_log_end_fetch_time_and_duration.set((tier.now_us(), took)));
        }
        let has_published = !self.remote.manifest.borrow().segments.is_empty();
        match end {
            _ if !is_needed() => {}
            Some(0) if has_published => self.update_state_and_conditions(|state| {
                state.bucket_end = BucketEndComparison::ManifestLost
            }),
            Some(end) => self.record_bucket_end_offset(end),
            None => self.update_state_and_conditions(|state| {
                state.bucket_end = BucketEndComparison::ProbeFailed
            }),
        }
        Ok(())
    }

    /// Records whether the bucket's log, which ends at offset `end`, is ahead of the local log.
    fn record_bucket_end_offset(&self, end: u64) {
        let journaled = self.log.query_backlog(|backlog| backlog.end_offset());
        let is_ahead = end > self.log.writer_view.appended_end().next_offset.max(journaled)
            && !self.log.shared.has_replicas();
        self.tier.ownership.set_behind_bucket(self.log.location.incarnation, is_ahead);
        let found = if is_ahead {
            BucketEndComparison::AheadOfLocalLog
        } else {
            BucketEndComparison::NotAhead
        };
        self.update_state_and_conditions(|state| state.bucket_end = found);
    }

    /// Runs upload rounds while `is_pending` returns true, unless they fail or the partition may
    /// not write to the bucket.
    pub(super) async fn run_upload_rounds_while(self: &Rc<Self>, is_pending: impl Fn() -> bool) {
        let may_succeed = || {
            self.state().job(TierJob::UpdateBucket).consecutive_failures < 2
                && self.generation_if_writable().is_some()
        };
        while is_pending() && may_succeed() && self.log.is_maintenance_allowed() {
            self.schedule_job_if_due(TierJob::UpdateBucket);
            self.tier.platform.clock().sleep(Duration::from_millis(5)).await;
        }
    }

    /// Verifies the bucket's manifest and its local copy, and waits for the round that replaces
    /// them if they are damaged.
    pub(super) async fn scrub_manifests(self: &Rc<Self>) {
        if self.state().confirmed_published_end_offset == 0 {
            return;
        }
        let location = &self.log.location;
        let copy = boxed(manifest_copy::load(
            self.tier.platform.disk(),
            &location.dir,
            location.incarnation,
        ))
        .await;
        self.update_state_and_conditions(|state| {
            state.manifest_copy_store_requests.requested += u64::from(!matches!(copy, Ok(Some(_))))
        });
        self.update_state_and_conditions(|state| {
            state.bucket_manifest_reread_requests.requested += 1
        });
        self.run_upload_rounds_while(|| self.state().bucket_manifest_reread_requests.is_pending())
            .await;
    }
}

impl<P: Platform> LogFiles<P> {
    /// Whether [`Condition::Fenced`] holds.
    pub(super) fn is_fenced(&self) -> bool {
        self.shared.bucket_ownership().has_other_owner() && !self.shared.has_replicas()
    }

    /// If tiering is turned off and the log needs nothing from its former bucket, removes the
    /// consumer offsets from the copy of the bucket's manifest. A later loss of the offsets file
    /// then does not make retention wait for that bucket. After a failure, the next startup retries.
    pub(super) async fn stop_relying_on_offsets_in_bucket(&self) {
        let disk = self.shared.platform().disk();
        let place = &self.location;
        if self.is_independent_of_bucket()
            && self.status.conditions().most_severe() == Condition::Serving
            && let Ok(Some(mut copy)) =
                manifest_copy::load(disk, &place.dir, place.incarnation).await
        {
            copy.offsets.clear();
            let bytes = copy.encode();
            let _ = self.dir.write_atomically(MANIFEST_COPY_FILE, FileContent::Bytes(&bytes)).await;
        }
    }

    /// Whether tiering is turned off, and the log waits for nothing that only its former bucket can
    /// supply. It may still have evicted messages.
    pub(crate) fn is_independent_of_bucket(&self) -> bool {
        self.shared.tier().is_none()
            && self.shared.bucket_ownership().restrictions.is_independent_of_bucket()
            && !self.awaits_consumer_offset_restore.get()
    }
}

impl<P: Platform> Drop for Tiering<P> {
    fn drop(&mut self) {
        self.report_active_segment_bytes(0);
    }
}

impl<P: Platform> TieredPartition for Tiering<P> {
    fn queue_due_jobs(self: Rc<Self>, stats: &mut TierStats) -> Liveness {
        // Keep the partition alive until this returns. Updating its conditions below may admit a
        // delayed append, whose acknowledgement callback may drop the last handle to the partition.
        let log = &self.log;
        let state = self.state();
        let _host = self.log.partition();
        if log.status.has_condition(Condition::Closed) {
            return Liveness::Closed;
        }
        {
            let manifest = self.remote.manifest.borrow();
            let segments = log.segments.borrow();
            stats.remote_bytes +=
                manifest.segments.iter().map(|segment| segment.bytes).sum::<u64>();
            stats.damaged_objects += self.repairer.damaged_object_count(&self.remote);
            for base in
                segments.first_offsets().rev().skip(1).take_while(|base| *base >= manifest.end())
            {
                stats.lag_segments += 1;
                let Some(info) = segments.sealed_info(base) else { continue };
                let age_us = self.tier.now_us().saturating_sub(info.last_timestamp);
                stats.lag_bytes += info.bytes;
                stats.lag_us = stats.lag_us.max(age_us);
            }
        }
        self.report_active_segment_bytes(log.writer_view.appended_end().position);
        stats.diverged_partitions += u64::from(state.is_diverged_from_bucket);
        stats.failing_partitions +=
            u64::from(TierJob::ALL.iter().any(|it| state.job(*it).consecutive_failures > 0));
        self.schedule_due_jobs();
        // Recompute the conditions, which also depend on the time and on the bucket's owner.
        self.update_state_and_conditions(|_| {});
        Liveness::Open
    }

    fn run_job(self: Rc<Self>, job: TierJob) -> BoxedTask {
        self.log.partition().with_panic_guard(boxed(self.run(job)))
    }
}
