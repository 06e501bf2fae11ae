//! The main task of a shard's thread: it serves the partitions, runs the embedder's tasks, and
//! shuts both down in order.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use corelog_io::store::ObjectStore;
use corelog_io::{Platform, Spawn};
use corelog_runtime::{RealPlatform, SCHEDULER, ShardMain};
use corelog_shard::{Shard, ShardEndpoint, ShardThread};
use corelog_storage::{CoordinatorSlot, Ownership, TierConfig};

use crate::api::shard_context::{BufferLender, ShardContext};
use crate::jobs::user_tasks::{JobQueue, UserTasks};
use crate::limits::Limits;
use crate::observe::{Faults, PanicStats, ShardLatencyMeter, ShardObserver};

/// The replication, sync and tiering settings that every shard applies to its partitions.
#[derive(Clone, Default)]
pub(crate) struct ShardSettings {
    pub(crate) is_replica: bool,
    pub(crate) sync_interval: Option<Duration>,
    pub(crate) retention_coordinator: CoordinatorSlot,
    pub(crate) tier: Option<(Arc<dyn ObjectStore + Send + Sync>, TierConfig)>,
    pub(crate) bucket_ownership: Arc<Ownership>,
    pub(crate) faults: Arc<Faults>,
}

/// Returns the main function of all shards. Shard `n` uses endpoint `n` and job queue `n`.
pub(crate) fn main(
    endpoints: Vec<ShardEndpoint>,
    job_queues: Arc<[JobQueue<ShardContext>]>,
    limits: &Limits,
    settings: ShardSettings,
    panics: &Arc<PanicStats>,
) -> ShardMain {
    let endpoints: Vec<_> =
        endpoints.into_iter().map(|endpoint| Mutex::new(Some(endpoint))).collect();
    let limits = limits.clone();
    let panics = Arc::clone(panics);
    Arc::new(move |index, platform| {
        let endpoint = endpoints[index].lock().unwrap_or_else(PoisonError::into_inner).take();
        let endpoint = endpoint.expect("the runtime calls main once for each shard");
        let job_queues = Arc::clone(&job_queues);
        let panics = Arc::clone(&panics);
        let task = run_shard(
            index,
            endpoint,
            platform,
            job_queues,
            limits.clone(),
            settings.clone(),
            panics,
        );
        Box::pin(task) as Pin<Box<dyn Future<Output = ()>>>
    })
}

async fn run_shard(
    index: usize,
    endpoint: ShardEndpoint,
    platform: RealPlatform,
    job_queues: Arc<[JobQueue<ShardContext>]>,
    limits: Limits,
    settings: ShardSettings,
    panics: Arc<PanicStats>,
) {
    let _mark = ShardThread::enter();
    // Close the job queue however this task ends, so that no caller waits for ever.
    let _closed = CloseJobQueueOnDrop { job_queues: Arc::clone(&job_queues), shard_index: index };
    let lender = BufferLender { disk: platform.disk().clone() };
    let spawn = platform.spawn().clone();
    let observer = ShardObserver::new(ShardLatencyMeter::from_disk(platform.disk()), panics);
    let observer = Rc::new(observer.reporting_to(Arc::clone(&settings.faults)));
    let uses_hybrid_polling = platform.uses_hybrid_polling;
    let shard =
        Shard::observed(endpoint, platform, lender, limits.shared_storage_limits(), observer);
    if uses_hybrid_polling {
        shard.poll_before_sleeping(SCHEDULER);
    }
    shard.set_sync_interval(settings.sync_interval);
    shard.use_coordinator(settings.retention_coordinator);
    if settings.is_replica {
        shard.open_as_replicas();
    }
    match settings.tier {
        Some((store, config)) => shard.use_tier(store, settings.bucket_ownership, config),
        None => shard.use_ownership(settings.bucket_ownership),
    }
    let user_tasks = UserTasks::default();
    let context = shard.context(&limits.client_limits());
    let job_dispatcher = {
        let job_queues = Arc::clone(&job_queues);
        let user_tasks = user_tasks.clone();
        async move {
            while let Some(job) = job_queues[index].next().await {
                let context = ShardContext::new(context.clone(), user_tasks.clone());
                let host = context.clone();
                // The job's future is created inside the task, so that a panic while creating it
                // also ends only that task.
                host.spawn(async move { job(context).await });
            }
        }
    };
    spawn.spawn(user_tasks.make_cancellable(job_dispatcher));
    spawn.spawn(user_tasks.make_cancellable(shard.watch_files()));
    shard.run().await;
    job_queues[index].close();
    user_tasks.cancel_all().await;
}

struct CloseJobQueueOnDrop {
    job_queues: Arc<[JobQueue<ShardContext>]>,
    shard_index: usize,
}

impl Drop for CloseJobQueueOnDrop {
    fn drop(&mut self) {
        self.job_queues[self.shard_index].close();
    }
}
