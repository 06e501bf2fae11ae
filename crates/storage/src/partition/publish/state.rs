//! The decisions of a partition's tiering: which job may run, and which conditions hold. No I/O.

use std::time::Duration;

use crate::condition::Condition;
use crate::tier::schedule::TierJob;
use crate::tier::{BucketRole, TierError, has_elapsed};

/// How long appends to a partition that was just opened wait for the object store to respond, and
/// for this node to claim ownership of the bucket. The time is counted from the opening, and
/// includes time in the job queue, so the wait does not grow with the number of partitions.
pub(super) const STARTUP_BUCKET_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Default, Clone, Copy)]
pub(in crate::partition) struct PartitionTieringState {
    /// When the partition was opened, on the monotonic clock.
    opened_at_us: u64,
    /// Whether a request has had to wait until the bucket's end offset is read.
    pub(super) is_request_waiting_for_bucket_probe: bool,
    /// Whether a probe job, urgent or not, is reading the bucket's manifest.
    pub(super) is_probing_bucket: bool,
    pub(super) bucket_end: BucketEndComparison,
    pub(super) is_diverged_from_bucket: bool,
    /// The offset below which the bucket's manifest has listed the segments during this run. Only
    /// those segments may be evicted.
    pub(super) confirmed_published_end_offset: u64,
    /// The objects below this offset were just verified. The next local job evicts their files, or
    /// resets this to 0.
    pub(super) end_offset_verified_for_eviction: u64,
    /// Requests to store the local copy of the bucket's manifest.
    pub(super) manifest_copy_store_requests: RequestCounter,
    /// Requests to read the bucket's manifest again.
    pub(super) bucket_manifest_reread_requests: RequestCounter,
    /// The local manifest was lost, so only the bucket knows where the log begins.
    pub(in crate::partition) is_start_offset_unknown: bool,
    /// Whether no consumer offsets were found on the disk, so that they must be restored from the
    /// bucket.
    pub(in crate::partition) lacks_consumer_offsets: bool,
    pub(super) has_checked_for_missing_files: bool,
    jobs: [JobState; TierJob::ALL.len()],
}

/// Where the bucket's log ends, compared with the local log.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum BucketEndComparison {
    NotProbed,
    /// The bucket's manifest is lost, so the first round must list the objects.
    ManifestLost,
    AheadOfLocalLog,
    /// The store failed during the probe. Unless the data directory is known to be outdated,
    /// appends continue until the ends can be compared.
    ProbeFailed,
    #[default]
    NotAhead,
}

/// Counts requests, so that a request that arrives while the work is in flight stays pending.
#[derive(Default, Clone, Copy)]
pub(super) struct RequestCounter {
    pub(super) requested: u64,
    pub(super) completed: u64,
}

impl RequestCounter {
    pub(super) fn is_pending(self) -> bool {
        self.completed < self.requested
    }
}

#[derive(Default, Clone, Copy)]
pub(super) struct JobState {
    /// Whether the job is queued or running.
    pub(super) is_queued: bool,
    pub(super) consecutive_failures: u32,
    last_failure_us: u64,
    has_disk_error: bool,
}

impl PartitionTieringState {
    pub(super) fn new(opened_us: u64, is_start_unknown: bool) -> PartitionTieringState {
        PartitionTieringState {
            opened_at_us: opened_us,
            is_start_offset_unknown: is_start_unknown,
            ..PartitionTieringState::default()
        }
    }

    pub(super) fn job(&self, job: TierJob) -> JobState {
        self.jobs[job as usize]
    }

    /// The time until appends stop waiting for the bucket.
    pub(super) fn time_until_startup_deadline(&self, monotonic_us: u64) -> Duration {
        STARTUP_BUCKET_TIMEOUT
            .saturating_sub(Duration::from_micros(monotonic_us.abs_diff(self.opened_at_us)))
    }

    /// Whether the bucket's end offset should be read. A failed read is normally not repeated,
    /// because the next upload round reads the manifest anyway. A fenced node runs no upload
    /// rounds, so it does repeat the read.
    pub(super) fn needs_bucket_probe(&self, role: BucketRole) -> bool {
        let is_repeated =
            self.bucket_end == BucketEndComparison::ProbeFailed && role == BucketRole::Fenced;
        role != BucketRole::ReadOnly
            && (self.bucket_end == BucketEndComparison::NotProbed || is_repeated)
    }

    /// False while `job` is queued, or backs off after a failure.
    pub(super) fn may_queue(&self, job: TierJob, now_us: u64) -> bool {
        let JobState {
            is_queued, consecutive_failures: failures, last_failure_us: failed_us, ..
        } = self.job(job);
        let pause = (RETRY_DELAY_MIN * (1 << failures.min(8)) / 2).min(RETRY_DELAY_MAX);
        !is_queued && (failures == 0 || has_elapsed(pause, failed_us, now_us))
    }

    pub(super) fn mark_queued(&mut self, job: TierJob) {
        self.jobs[job as usize].is_queued = true;
    }

    /// Records the result of `job`. A divergence lasts until a round succeeds, because other
    /// failures do not disprove it.
    pub(super) fn record_result(
        &mut self,
        job: TierJob,
        result: &Result<(), TierError>,
        now_us: u64,
    ) {
        let state = &mut self.jobs[job as usize];
        (state.is_queued, state.has_disk_error) = (false, matches!(result, Err(TierError::Io(_))));
        match result {
            Ok(()) => {
                state.consecutive_failures = 0;
                self.is_diverged_from_bucket &= job != TierJob::UpdateBucket;
            }
            Err(TierError::Closed) => {}
            Err(error) => {
                (state.consecutive_failures, state.last_failure_us) =
                    (state.consecutive_failures.saturating_add(1), now_us);
                self.is_diverged_from_bucket |= matches!(error, TierError::Diverged { .. });
            }
        }
    }

    /// Returns the conditions that depend on the bucket. `is_manifest_current` is true once this
    /// node, as the bucket's owner, has compared the manifest with the local log.
    pub(super) fn conditions(
        &self,
        role: BucketRole,
        is_manifest_current: bool,
        is_stale: bool,
        is_fenced: bool,
        monotonic_us: u64,
    ) -> [(Condition, bool); 5] {
        let job = self.job(TierJob::UpdateBucket);
        let is_early = !self.time_until_startup_deadline(monotonic_us).is_zero();
        // Whether the comparison with the bucket is still expected to happen. A slow or failing
        // local disk only delays it.
        let is_expected = if job.consecutive_failures == 0 {
            job.is_queued || is_early || self.bucket_end == BucketEndComparison::NotProbed
        } else {
            job.has_disk_error
        };
        let (is_starting, is_behind) = match (self.bucket_end, role) {
            // A read-only run assigns no offsets, so it does not matter whether the bucket is ahead.
            (BucketEndComparison::NotAhead, _) | (_, BucketRole::ReadOnly) => (false, false),
            (BucketEndComparison::AheadOfLocalLog, BucketRole::Undecided) => (is_early, !is_early),
            (BucketEndComparison::AheadOfLocalLog, BucketRole::Owner | BucketRole::Fenced) => {
                (false, true)
            }
            _ if is_stale => (is_early, !is_early),
            (BucketEndComparison::NotProbed | BucketEndComparison::ManifestLost, _) => {
                (is_early, false)
            }
            (BucketEndComparison::ProbeFailed, _) => (false, false),
        };
        let may_compare =
            matches!(role, BucketRole::Owner | BucketRole::Undecided) || job.is_queued;
        [
            (Condition::Fenced, is_fenced),
            (Condition::BehindBucket, is_behind),
            (Condition::Diverged, self.is_diverged_from_bucket),
            (Condition::Starting, is_starting),
            (Condition::Reconciling, is_expected && may_compare && !is_manifest_current),
        ]
    }
}
