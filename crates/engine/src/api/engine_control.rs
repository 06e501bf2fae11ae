//! Engine-wide operations: changing the catalog, and collecting statistics from all shards.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use corelog_runtime::{MemoryUse, Runtime};
use corelog_shard::{Call, ControlError, PartitionId, Scope, ShardStats, Shards, Unavailable};
use corelog_storage::{LogSize, OpenReport};

use crate::api::changes_in_flight::{ChangeInFlight, ChangeTarget, ChangesInFlight};
use crate::api::error::ReopenError;
use crate::api::shard_context::ShardContext;
use crate::api::stats::EngineStats;
use crate::api::topic_creations::JoinableCreations;
use crate::catalog::{
    CatalogHandle, CatalogModel, CatalogQueueError, CatalogWriter, ChangeError, ChangePlan,
    PlanResult,
};
use crate::jobs::user_tasks::JobQueue;
use crate::lifecycle::backup::BackupLock;
use crate::lifecycle::reconcile::{FailedPartition, PartitionReconciler};
use crate::lifecycle::scrub_record::ScrubStatus;
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::tier::worker::TierWorker;
use crate::observe::{EventLogger, Faults, IoStats, Latencies, PanicStats};

/// The engine state that all clients share.
pub(crate) struct EngineControl {
    pub(crate) shards: Shards,
    pub(crate) job_queues: Arc<[JobQueue<ShardContext>]>,
    pub(crate) catalog: CatalogHandle,
    pub(crate) tiering: Option<TierWorker>,
    /// The configured tier, from which a backup gets the segments that the disk lacks.
    pub(crate) tier: Option<Tier>,
    pub(crate) reconciler: Arc<PartitionReconciler>,
    pub(crate) panics: Arc<PanicStats>,
    pub(crate) faults: Arc<Faults>,
    pub(crate) retention_coordinator: corelog_storage::CoordinatorSlot,
    /// Whether a backup is running, during which no partition may be deleted or purged.
    pub(crate) backup_lock: Arc<BackupLock>,
    pub(crate) changes_in_flight: Arc<ChangesInFlight>,
    pub(crate) joinable_creations: JoinableCreations,
    /// See [`EngineBuilder::state_machine`](crate::EngineBuilder::state_machine).
    pub(crate) is_state_machine: bool,
    pub(crate) scrub_status: Mutex<Option<ScrubStatus>>,
    pub(crate) direct_io: bool,
    pub(crate) runtime: Runtime,
    pub(crate) events: EventLogger,
}

/// [`Shards::stats`] or [`Shards::totals`].
pub(crate) type StatsRequest = fn(&Shards, usize) -> Call<ShardStats, ControlError>;

/// A pending request for one shard's statistics.
pub(crate) struct PendingShardStats {
    stats: Call<ShardStats, ControlError>,
    runtime_stats: oneshot::Receiver<ShardRuntimeStats>,
}

/// The statistics of one shard's runtime.
pub(crate) struct ShardRuntimeStats {
    pub(crate) memory: MemoryUse,
    pub(crate) latencies: Latencies,
    pub(crate) io: IoStats,
}

impl PendingShardStats {
    pub(crate) async fn receive(self) -> Result<(ShardStats, ShardRuntimeStats), ControlError> {
        let stats = self.stats.await?;
        let report =
            self.runtime_stats.await.map_err(|_| ControlError::from(Unavailable::Closed))?;
        Ok((stats, report))
    }
}

impl EngineControl {
    /// Queues a catalog change. The catalog's thread commits it and then opens or removes the
    /// affected partitions, so the change completes even if the caller drops the result.
    pub(crate) fn submit_catalog_change<T: Send + 'static>(
        &self,
        target: ChangeTarget,
        plan: impl FnOnce(&CatalogModel) -> PlanResult<T> + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<T, ChangeError>>, ChangeError> {
        let committer = self.change_committer();
        let plan = move |model: &CatalogModel| {
            plan(model).map(|(response, plan)| (response, committer.with_marks(model, plan)))
        };
        self.submit_commit_job(target, plan, |response, _, _| response)
    }

    /// Like [`EngineControl::submit_catalog_change`], for a change that another node has planned
    /// and encoded as catalog rows.
    pub(crate) fn submit_replicated_change(
        &self,
        plan: impl FnOnce(&CatalogModel) -> Result<ChangePlan, ChangeError> + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<(), ChangeError>>, ChangeError> {
        let creation = self.reconciler.journals().directory_creation();
        let plan =
            move |model: &CatalogModel| Ok(plan(model)?.collect_affected_items(model, creation));
        self.submit_commit_job(ChangeTarget::Everything, plan, |affected, model, plan| {
            affected.add_to_plan(model, plan)
        })
    }

    /// Queues a job that plans, commits and applies a change. `complete` is called with the updated
    /// model after the commit, before any partition is opened or removed.
    fn submit_commit_job<S, T: Send + 'static>(
        &self,
        target: ChangeTarget,
        plan: impl FnOnce(&CatalogModel) -> PlanResult<S> + Send + 'static,
        complete: fn(S, &CatalogModel, &mut ChangePlan) -> T,
    ) -> Result<oneshot::Receiver<Result<T, ChangeError>>, ChangeError>
    where
        S: 'static,
    {
        let (done, response) = oneshot::channel();
        let committer = self.change_committer();
        let in_flight = self.changes_in_flight.begin(target);
        self.joinable_creations.close_and(|| {
            self.catalog.submit(move |writer| {
                let applied = committer.commit_and_apply(writer, in_flight, plan, complete);
                let _ =
                    done.send(applied.and_then(|(response, failures)| {
                        first_failure(failures).map(|()| response)
                    }));
            })
        })?;
        Ok(response)
    }

    pub(super) fn change_committer(&self) -> ChangeCommitter {
        ChangeCommitter {
            reconciler: Arc::clone(&self.reconciler),
            backup_lock: Arc::clone(&self.backup_lock),
            changes_in_flight: Arc::clone(&self.changes_in_flight),
        }
    }

    /// Queues a job that opens a partition whose earlier open or recovery failed.
    pub(crate) fn submit_open_of_failed_partition(
        &self,
        id: PartitionId,
    ) -> Result<oneshot::Receiver<Result<OpenReport, ReopenError>>, ReopenError> {
        let (done, response) = oneshot::channel();
        let reconciler = Arc::clone(&self.reconciler);
        let backup_lock = Arc::clone(&self.backup_lock);
        let is_state_machine = self.is_state_machine;
        let job = move |writer: &CatalogWriter| {
            // A node does not take part in replication until the partition is open.
            if is_state_machine {
                backup_lock.abandon_backup();
            }
            // Refuse during a backup. Only the partitions that were open when the backup began know
            // that they must keep their files until these are copied.
            let _ = done.send(match backup_lock.protects_partitions.load(Ordering::Acquire) {
                true => Err(Unavailable::Busy.into()),
                false => open_failed_partition(writer, &reconciler, id),
            });
        };
        match self.catalog.submit(job) {
            Ok(()) => Ok(response),
            Err(CatalogQueueError::Busy) => Err(Unavailable::Busy.into()),
            Err(CatalogQueueError::Closed) => Err(Unavailable::Closed.into()),
        }
    }

    /// Fails a reopen unless the whole log is durable. The partition stays readable in either case.
    pub(crate) fn fail_reopen_if_unsynced(
        &self,
        id: PartitionId,
        report: OpenReport,
    ) -> Result<OpenReport, ReopenError> {
        if report.unsynced {
            Err(ReopenError::Partition(self.reconciler.not_durable_error(id, &report)))
        } else {
            Ok(report)
        }
    }

    /// Requests the statistics of the partitions in `scope` from the shards that own them.
    pub(crate) fn request_partition_stats(
        &self,
        scope: Scope,
    ) -> Vec<Call<Vec<(PartitionId, LogSize)>, ControlError>> {
        let shards = match scope {
            Scope::Partition(id) => self.shards.owner(id)..self.shards.owner(id) + 1,
            _ => 0..self.shards.count(),
        };
        shards.map(|shard| self.shards.figures(shard, scope)).collect()
    }

    /// Requests the statistics of every shard.
    pub(crate) fn request_stats(&self, request: StatsRequest) -> Vec<PendingShardStats> {
        let request = |(shard, job_queue): (usize, &JobQueue<_>)| {
            let (done, runtime_stats) = oneshot::channel();
            let send_stats = move |context: ShardContext| drop(done.send(context.runtime_stats()));
            // If the job is rejected or dropped, the receiver sees a closed channel.
            let _ =
                job_queue.push(Box::new(|context| Box::pin(async move { send_stats(context) })));
            PendingShardStats { stats: request(&self.shards, shard), runtime_stats }
        };
        self.job_queues.iter().enumerate().map(request).collect()
    }

    pub(crate) fn assemble_stats(
        &self,
        responses: Vec<(ShardStats, ShardRuntimeStats)>,
    ) -> EngineStats {
        let (shards, memory, latencies, io) = responses
            .into_iter()
            .map(|(stats, it)| (stats, it.memory, it.latencies, it.io))
            .collect();
        let panics = self.panics.snapshot();
        EngineStats {
            shards,
            memory,
            latencies,
            io,
            direct_io: self.direct_io,
            runtime: self.runtime,
            panics: panics.count,
            panic: panics.last_message,
            scrub: *self.scrub_status(),
            tier: self.tiering.as_ref().map(TierWorker::status),
        }
    }
}

/// What a job of the catalog's thread needs to carry out changes.
pub(super) struct ChangeCommitter {
    reconciler: Arc<PartitionReconciler>,
    backup_lock: Arc<BackupLock>,
    pub(super) changes_in_flight: Arc<ChangesInFlight>,
}

impl ChangeCommitter {
    /// Adds the marks of the directories that `plan` leaves to be created on first use.
    pub(super) fn with_marks(&self, model: &CatalogModel, plan: ChangePlan) -> ChangePlan {
        plan.with_pending_directory_marks(model, self.reconciler.journals().directory_creation())
    }

    /// Returns the response with the partitions that could not be opened or removed. After an error,
    /// nothing was changed.
    pub(super) fn commit_and_apply<S, T>(
        &self,
        writer: &CatalogWriter,
        in_flight: ChangeInFlight,
        plan: impl FnOnce(&CatalogModel) -> PlanResult<S>,
        complete: fn(S, &CatalogModel, &mut ChangePlan) -> T,
    ) -> Result<(T, Vec<FailedPartition>), ChangeError> {
        let reconciler = &self.reconciler;
        let (response, mut plan) = writer.commit_change(|model| {
            let (response, plan) = plan(model)?;
            plan.refuse_deletion_during_backup(&self.backup_lock.protects_partitions)?;
            reconciler.check_directories_in_place(model, &plan)?;
            in_flight.record_partitions_to_open(&plan);
            Ok((response, plan.with_tombstones_dropped(reconciler.take_completed_deletions())))
        })?;
        let response = complete(response, &writer.model(), &mut plan);
        let failures = reconciler.apply_plan(&writer.model(), &plan);
        reconciler.record_opened_partitions_in_catalog(writer);
        Ok((response, failures))
    }
}

pub(super) fn first_failure(
    failures: impl IntoIterator<Item = FailedPartition>,
) -> Result<(), ChangeError> {
    let first = failures.into_iter().next();
    first.map_or(Ok(()), |(partition, why)| Err(ChangeError::Partition { partition, why }))
}

fn open_failed_partition(
    writer: &CatalogWriter,
    reconciler: &PartitionReconciler,
    id: PartitionId,
) -> Result<OpenReport, ReopenError> {
    let entry = writer.model().partition_entry(id);
    let entry = entry.ok_or(Unavailable::UnknownPartition(id))?;
    let opened =
        reconciler.open_partitions(&writer.model(), vec![entry]).pop().map(|(_, result)| result);
    reconciler.record_opened_partitions_in_catalog(writer);
    opened.expect("one result per entry").map_err(ReopenError::Partition)
}
