//! Runs the partitions' background tiering jobs on a small pool of tasks, in FIFO order.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use corelog_io::task::then;
use corelog_io::{Clock, Platform, Spawn};

use super::{Tier, TierStats};

/// The maximum number of worker tasks per kind of job.
const WORKERS_PER_JOB_KIND: usize = 16;
/// The number of partitions that are checked before yielding to other tasks.
const PARTITIONS_PER_YIELD: usize = 256;

/// A kind of background work. Each kind has its own tasks, so a hung store does not block local
/// work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TierJob {
    /// Uploads segments, publishes the manifest and deletes objects.
    UpdateBucket,
    /// Seals the active segment early and evicts published segments.
    SealAndEvict,
    /// Reads where the log ends in the bucket, before the first append.
    FetchLogEndOffset,
    /// Like `FetchLogEndOffset`, but for a partition that already has a request waiting for the
    /// result.
    FetchLogEndOffsetUrgently,
}

impl TierJob {
    pub(crate) const ALL: [TierJob; 4] = [
        TierJob::UpdateBucket,
        TierJob::SealAndEvict,
        TierJob::FetchLogEndOffset,
        TierJob::FetchLogEndOffsetUrgently,
    ];
}

/// Whether a partition may have further tiering work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    Open,
    Closed,
}

/// An open partition that has background tiering work.
pub(crate) trait TieredPartition {
    /// Queues the jobs that are due, and adds to the gauges in `stats`.
    fn queue_due_jobs(self: Rc<Self>, stats: &mut TierStats) -> Liveness;

    /// Does one bounded round of `job`.
    fn run_job(self: Rc<Self>, job: TierJob) -> Pin<Box<dyn Future<Output = ()>>>;
}

#[derive(Default)]
pub(crate) struct JobScheduler {
    partitions: RefCell<Vec<Weak<dyn TieredPartition>>>,
    queues: [JobQueue; TierJob::ALL.len()],
}

#[derive(Default)]
struct JobQueue {
    waiting: RefCell<VecDeque<Weak<dyn TieredPartition>>>,
    running_worker_count: Cell<usize>,
}

impl JobScheduler {
    pub(crate) fn register(&self, partition: Weak<dyn TieredPartition>) {
        self.partitions.borrow_mut().push(partition);
    }
}

/// Decrements a job's worker count when the task ends, even if it panics.
struct WorkerCountGuard<P: Platform>(Rc<Tier<P>>, TierJob);

impl<P: Platform> Drop for WorkerCountGuard<P> {
    fn drop(&mut self) {
        self.0.job_scheduler.queues[self.1 as usize].running_worker_count.update(|count| count - 1);
    }
}

impl<P: Platform> Tier<P> {
    /// Queues a job. The partition is responsible for not queueing the same job twice.
    pub(crate) fn queue_job(self: &Rc<Self>, job: TierJob, partition: Weak<dyn TieredPartition>) {
        let queue = &self.job_scheduler.queues[job as usize];
        queue.waiting.borrow_mut().push_back(partition);
        // All shards share the store's connections. Divide the workers for `FetchLogEndOffset`
        // among the shards, so that connections stay free for urgent fetches and for claiming
        // ownership of the bucket.
        let sharing = if job == TierJob::FetchLogEndOffset {
            self.ownership.shard_count.load(Ordering::Relaxed)
        } else {
            1
        };
        if queue.running_worker_count.get() >= (WORKERS_PER_JOB_KIND / sharing).max(1) {
            return;
        }
        queue.running_worker_count.update(|count| count + 1);
        let tier = Rc::clone(self);
        let worker = WorkerCountGuard(Rc::clone(self), job);
        let work = async move {
            let next = || tier.job_scheduler.queues[job as usize].waiting.borrow_mut().pop_front();
            while let Some(partition) = next() {
                if let Some(partition) = partition.upgrade() {
                    partition.run_job(job).await;
                }
                tier.platform.spawn().yield_now().await;
            }
        };
        self.platform.spawn().spawn(then(work, move |()| drop(worker)));
    }

    /// Spawns a task that checks every partition four times a second, or once a second if there are
    /// many. The task ends with the shard.
    pub(super) fn spawn_periodic_check(self: &Rc<Self>) {
        let tier = Rc::downgrade(self);
        let clock = self.platform.clock().clone();
        self.platform.spawn().spawn(async move {
            let mut partitions = 0;
            loop {
                clock
                    .sleep(Duration::from_millis(if partitions > 1024 { 1000 } else { 250 }))
                    .await;
                let Some(tier) = tier.upgrade() else { return };
                partitions = tier.queue_due_jobs_and_update_stats().await;
            }
        });
    }

    async fn queue_due_jobs_and_update_stats(&self) -> usize {
        let partitions = &self.job_scheduler.partitions;
        let mut sum = TierStats::default();
        let mut at = 0;
        for checked in 1_usize.. {
            let Some(partition) = partitions.borrow().get(at).map(Weak::upgrade) else { break };
            match partition.map(|partition| partition.queue_due_jobs(&mut sum)) {
                Some(Liveness::Open) => at += 1,
                Some(Liveness::Closed) | None => drop(partitions.borrow_mut().swap_remove(at)),
            }
            if checked.is_multiple_of(PARTITIONS_PER_YIELD) {
                self.platform.spawn().yield_now().await;
            }
        }
        self.update_stats(|stats| {
            (stats.lag_segments, stats.lag_bytes) = (sum.lag_segments, sum.lag_bytes);
            (stats.lag_us, stats.remote_bytes) = (sum.lag_us, sum.remote_bytes);
            stats.failing_partitions = sum.failing_partitions;
            stats.diverged_partitions = sum.diverged_partitions;
            stats.damaged_objects = sum.damaged_objects;
        });
        at
    }
}
