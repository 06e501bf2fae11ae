//! The readiness check (`/ready`), and the supervisor that watches the partitions.

mod append_failures;
mod consumer_names;
mod supervisor;

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use corelog::PartitionId;
use corelog::error::{AppendError, storage};
use corelog::internal::format::names;
use corelog::internal::{Condition, Operation, TierError, Verdict};
use corelog::stats::EngineStats;

use append_failures::AppendFailures;
pub(crate) use consumer_names::ConsumerNames;
pub(crate) use supervisor::start_supervisor;

use crate::sync::lock;
use crate::wire::frame::FRAME_BYTES_MAX;

/// After an append fails with a storage error, the broker is unready for at least this long.
const UNREADY_AFTER_FAILURE: Duration = Duration::from_secs(3);
/// A disk with fewer free bytes than this counts as full.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// The limit on the partitions that one readiness response reports.
const REPORTED_PARTITIONS_MAX: usize = 20;
/// The advice for a cluster member whose log has diverged from the bucket. It differs from the
/// advice for a single node, because a member cannot run `tier take-over`.
const BUCKET_DIVERGED_ADVICE: &str = "the bucket holds other messages; start this node on an empty \
    directory and tier prefix, and replace it in the cluster";
/// The advice for a cluster member whose catalog is outdated. A member cannot rebuild its catalog.
const OUTDATED_CATALOG_ADVICE: &str = "the bucket has a later catalog, so nothing is uploaded; mount any \
    missing directory and restart, or start this node on an empty directory and tier prefix, and \
    replace it in the cluster";

/// The state that readiness depends on, besides the engine's statistics.
#[derive(Default)]
pub(crate) struct Health {
    last_failure: Mutex<Option<(Instant, storage::AppendError)>>,
    append_failures: AppendFailures,
    /// The number of check rounds that the supervisor has completed.
    pub(crate) completed_supervisor_passes: AtomicU64,
}

impl Health {
    /// Records a failed send, if a storage fault caused it.
    pub(crate) fn record_append_failure(&self, partition: PartitionId, error: &AppendError) {
        if let AppendError::Storage(error) = error
            && !matches!(error, storage::AppendError::Closed)
        {
            self.append_failures.record(partition, error);
            let mut last = lock(&self.last_failure);
            *last = Some((Instant::now(), error.clone()));
        }
    }

    pub(crate) fn record_append_success(&self, partition: PartitionId) {
        self.append_failures.clear(partition);
    }

    /// Removes the recorded append failures whose cause is gone. This matters for performance,
    /// because every send takes a lock while any failure is recorded.
    pub(crate) fn clear_resolved_failures(&self, stats: &EngineStats) {
        self.append_failures.find_unresolved(stats);
    }

    /// Returns the reasons why the broker is not ready. Each reason must clear as soon as its cause
    /// does, without any traffic, because a load balancer sends none to an unready broker.
    pub(crate) fn unready_reasons(&self, stats: &EngineStats, data: &Path) -> Vec<String> {
        let mut reasons = Vec::new();
        let partitions = || stats.shards.iter().flat_map(|shard| &shard.partitions);
        let directory = |PartitionId { stream, topic, partition }: &PartitionId| {
            data.join(names::partition_dir(*stream, *topic, *partition))
        };
        // A partition's directory may be a symbolic link to another disk.
        let refused = partitions().filter(|(_, partition)| partition.storage_full);
        let refused = refused.map(|(id, _)| (directory(id), FRAME_BYTES_MAX as u64));
        let mut disks =
            refused.take(REPORTED_PARTITIONS_MAX).chain([(data.to_owned(), FREE_BYTES_MIN)]);
        reasons.extend(disks.find_map(|(dir, needed)| {
            let (free, total) = crate::process_stats::free_and_total_disk_bytes(&dir);
            let is_full = free < needed.min(total / 8);
            is_full
                .then(|| format!("the disk holding {} is full: {free} bytes free", dir.display()))
        }));
        let last = lock(&self.last_failure).clone();
        let recent = last.filter(|(at, _)| at.elapsed() < UNREADY_AFTER_FAILURE);
        let failure =
            recent.map(|(_, error)| error).or_else(|| self.append_failures.find_unresolved(stats));
        reasons.extend(failure.map(|error| format!("appends are failing: {error}")));
        if stats.io.iter().any(|io| io.hanging > 0) {
            reasons.push("a disk operation is stalled".to_owned());
        }
        let tier = stats.tier.unwrap_or_default();
        // `Unread` means that the broker has not read its bucket yet. A cluster member accepts
        // sends in that state, so it counts as ready.
        let blocks = |why: &TierError| {
            !matches!(why, TierError::Unread) || !corelog_cluster::is_member(data)
        };
        reasons.extend(tier.ownership_error().filter(blocks).map(|why| why.to_string()));
        reasons.extend(tier.is_outdated.then(|| match corelog_cluster::is_member(data) {
            true => OUTDATED_CATALOG_ADVICE.to_owned(),
            false => TierError::Outdated.to_string(),
        }));
        if tier.lost_files > 0 {
            let reason = "only the bucket has a sound copy of a credential file; remove the file that \
                          the event tier_file_lost names, if it exists, and restart";
            reasons.push(reason.to_owned());
        }
        let failed = stats.shards.iter().flat_map(|shard| &shard.failed).map(ToString::to_string);
        let blocked = partitions().filter_map(|(id, partition)| {
            let why = match partition.verdict(Operation::Ready) {
                Verdict::Proceed | Verdict::Wait(_) => return None,
                // A read-only restore is meant to refuse sends, and a fence is reported above.
                Verdict::Fail(Condition::Fenced) if tier.is_read_only || tier.is_fenced => {
                    return None;
                }
                Verdict::Fail(Condition::Diverged) if corelog_cluster::is_member(data) => {
                    BUCKET_DIVERGED_ADVICE.to_owned()
                }
                Verdict::Fail(why) => why.to_string(),
            };
            let dir = directory(id);
            let end = partition.watermarks.appended();
            Some(format!("{id} in {}, at offset {end}: {why}", dir.display()))
        });
        reasons.extend(failed.chain(blocked).take(REPORTED_PARTITIONS_MAX));
        reasons
    }
}
