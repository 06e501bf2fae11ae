//! What is done once for the whole engine: the catalog is changed, and everything is asked how it is.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use corelog_runtime::{MemoryUse, Runtime};
use corelog_shard::{Call, ControlError, PartitionId, Scope, ShardStats, Shards, Unavailable};
use corelog_storage::{Figures, OpenReport};

use crate::api::context::ShardContext;
use crate::api::error::ReopenError;
use crate::api::stats::EngineStats;
use crate::catalog::{CatalogKeeper, ChangeError, Desk, Model, NotTaken, Plan};
use crate::jobs::guests::Door;
use crate::lifecycle::reconcile::Works;
use crate::lifecycle::scrub_record::ScrubStatus;
use crate::lifecycle::tier::keeper::Keeper;
use crate::observe::{Events, IoStats, Latencies, Panics};

/// The engine behind its clients.
pub(crate) struct Control {
    pub(crate) shards: Shards,
    pub(crate) doors: Arc<[Door<ShardContext>]>,
    pub(crate) catalog: CatalogKeeper,
    pub(crate) keeper: Option<Keeper>,
    pub(crate) works: Arc<Works>,
    pub(crate) panics: Arc<Panics>,
    pub(crate) coordinator: corelog_storage::CoordinatorSlot,
    /// A backup is running, so no partition may be deleted or purged.
    pub(crate) backing_up: Arc<AtomicBool>,
    pub(crate) scrub: Mutex<Option<ScrubStatus>>,
    pub(crate) direct_io: bool,
    pub(crate) runtime: Runtime,
    pub(crate) events: Events,
}

/// What one shard is asked about itself, and will answer.
pub(crate) struct AskedShard {
    stats: Call<ShardStats, ControlError>,
    report: oneshot::Receiver<ShardReport>,
}

/// What the runtime of one shard tells.
pub(crate) struct ShardReport {
    pub(crate) memory: MemoryUse,
    pub(crate) latencies: Latencies,
    pub(crate) io: IoStats,
}

impl AskedShard {
    pub(crate) async fn answer(self) -> Result<(ShardStats, ShardReport), ControlError> {
        let stats = self.stats.await?;
        let report = self.report.await.map_err(|_| ControlError::from(Unavailable::Closed))?;
        Ok((stats, report))
    }

    pub(crate) fn wait(self) -> Result<(ShardStats, ShardReport), ControlError> {
        let stats = self.stats.wait()?;
        let report = self.report.recv().map_err(|_| ControlError::from(Unavailable::Closed))?;
        Ok((stats, report))
    }
}

impl Control {
    /// Queues a change of the catalog. The catalog commits first; then, on the same thread, the
    /// partitions follow, so that an answer that nobody waits for leaves nothing half done.
    pub(crate) fn change<T: Send + 'static>(
        &self,
        plan: impl FnOnce(&Model) -> Result<(T, Plan), ChangeError> + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<T, ChangeError>>, ChangeError> {
        let is_lazy = self.works.journals().defers_directories();
        let plan = move |model: &Model| {
            plan(model).map(|(answer, plan)| (answer, plan.creating(model, is_lazy)))
        };
        self.commit(plan, |answer, _, _| answer)
    }

    /// As [`Control::change`], for rows from another node.
    pub(crate) fn replicate(
        &self,
        plan: impl FnOnce(&Model) -> Result<Plan, ChangeError> + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<(), ChangeError>>, ChangeError> {
        let is_lazy = self.works.journals().defers_directories();
        let plan = move |model: &Model| Ok(plan(model)?.touching(model, is_lazy));
        self.commit(plan, |touched, model, plan| touched.complete(model, plan))
    }

    /// `complete` sees the model after the commit, before the partitions follow.
    fn commit<S, T: Send + 'static>(
        &self,
        plan: impl FnOnce(&Model) -> Result<(S, Plan), ChangeError> + Send + 'static,
        complete: fn(S, &Model, &mut Plan) -> T,
    ) -> Result<oneshot::Receiver<Result<T, ChangeError>>, ChangeError>
    where
        S: 'static,
    {
        let (done, answer) = oneshot::channel();
        let (works, backing_up) = (Arc::clone(&self.works), Arc::clone(&self.backing_up));
        let job = move |desk: &Desk| {
            let changed = desk.change(|model| {
                let (answer, plan) = plan(model)?;
                plan.check_backup(&backing_up)?;
                Ok((answer, plan.forgetting(works.removed())))
            });
            let _ = done.send(changed.and_then(|(answer, mut plan)| {
                let answer = complete(answer, &desk.model(), &mut plan);
                let carried_out = works.carry_out(&desk.model(), &plan);
                works.record_openings(desk);
                carried_out.map(|()| answer)
            }));
        };
        match self.catalog.run(job) {
            Ok(()) => Ok(answer),
            Err(NotTaken::Busy) => Err(ChangeError::Busy),
            Err(NotTaken::Closed) => Err(ChangeError::Closed),
        }
    }

    /// Queues the opening of a partition that its shard does not serve: it could not be opened, or
    /// not be recovered.
    pub(crate) fn open_failed(
        &self,
        id: PartitionId,
    ) -> Result<oneshot::Receiver<Result<OpenReport, ReopenError>>, ReopenError> {
        let (done, answer) = oneshot::channel();
        let (works, backing_up) = (Arc::clone(&self.works), Arc::clone(&self.backing_up));
        let job = move |desk: &Desk| {
            // Opened anew, the partition would not know that a backup needs its files to stay.
            let _ = done.send(match backing_up.load(Ordering::Acquire) {
                true => Err(Unavailable::Busy.into()),
                false => open_failed(desk, &works, id),
            });
        };
        match self.catalog.run(job) {
            Ok(()) => Ok(answer),
            Err(NotTaken::Busy) => Err(Unavailable::Busy.into()),
            Err(NotTaken::Closed) => Err(Unavailable::Closed.into()),
        }
    }

    /// A reopening succeeds only if the whole log is durable. Otherwise the partition stays readable.
    pub(crate) fn all_durable(
        &self,
        id: PartitionId,
        report: OpenReport,
    ) -> Result<OpenReport, ReopenError> {
        if report.unsynced {
            Err(ReopenError::Partition(self.works.not_durable(id, &report)))
        } else {
            Ok(report)
        }
    }

    /// Asks the shards that own partitions of `scope` what those hold.
    pub(crate) fn ask_figures(
        &self,
        scope: Scope,
    ) -> Vec<Call<Vec<(PartitionId, Figures)>, ControlError>> {
        let shards = match scope {
            Scope::Partition(id) => self.shards.owner(id)..self.shards.owner(id) + 1,
            _ => 0..self.shards.count(),
        };
        shards.map(|shard| self.shards.figures(shard, scope)).collect()
    }

    /// Asks every shard how it is, and each of its partitions where these are wanted, too.
    pub(crate) fn ask_stats(&self, partitions: bool) -> Vec<AskedShard> {
        let ask = |(shard, door): (usize, &Door<_>)| {
            let (done, report) = oneshot::channel();
            let look = move |context: ShardContext| drop(done.send(context.report()));
            // Refused or dropped, it shows as an answer that never comes.
            let _ = door.enter(Box::new(|context| Box::pin(async move { look(context) })));
            let stats = match partitions {
                true => self.shards.stats(shard),
                false => self.shards.totals(shard),
            };
            AskedShard { stats, report }
        };
        self.doors.iter().enumerate().map(ask).collect()
    }

    pub(crate) fn stats(&self, answers: Vec<(ShardStats, ShardReport)>) -> EngineStats {
        let (mut shards, mut memory, mut latencies, mut io) = (vec![], vec![], vec![], vec![]);
        for (stats, report) in answers {
            shards.push(stats);
            memory.push(report.memory);
            latencies.push(report.latencies);
            io.push(report.io);
        }
        let (panics, panic) = self.panics.told();
        EngineStats {
            shards,
            memory,
            latencies,
            io,
            direct_io: self.direct_io,
            runtime: self.runtime,
            clock_failures: 0,
            clock_failure: None,
            panics,
            panic,
            scrub: *self.scrub_status(),
            tier: self.keeper.as_ref().map(Keeper::status),
        }
    }
}

fn open_failed(desk: &Desk, works: &Works, id: PartitionId) -> Result<OpenReport, ReopenError> {
    let entry = desk.model().entry(id);
    let entry = entry.ok_or(Unavailable::UnknownPartition(id))?;
    let opened = works.open_all(&desk.model(), vec![entry]).pop().map(|(_, result)| result);
    works.record_openings(desk);
    opened.expect("one entry has one answer").map_err(ReopenError::Partition)
}
