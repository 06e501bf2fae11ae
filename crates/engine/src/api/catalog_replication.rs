//! Replicates the catalog: a leader plans each change, and every node applies the resulting rows.

use std::sync::Arc;

use corelog_shard::PartitionId;

use crate::api::catalog::Catalog;
use crate::api::engine_control::EngineControl;
use crate::api::pending_change::Change;
use crate::catalog::{CatalogModel, ChangeError, PlanResult};

pub(super) type ProposalHandler = Arc<dyn Fn(Proposal) + Send + Sync>;

type CompletionCallback = Box<dyn FnOnce(Result<(), ChangeError>) + Send>;
type PlanOrRefuseFn = Box<dyn FnOnce(Result<(), ChangeError>) -> Option<Planned> + Send>;

/// A change that was requested through [`Catalog::proposing`]. If it is dropped, its caller gets `Closed`.
pub struct Proposal(PlanOrRefuseFn);

/// A [`Proposal`] whose ids, incarnations and times are chosen. If it is dropped, its caller gets `Closed`.
pub struct Planned {
    encoded_catalog_rows: Vec<u8>,
    on_completion: CompletionCallback,
}

impl Proposal {
    pub(super) fn new<T: Send + 'static>(
        control: &Arc<EngineControl>,
        plan: impl FnOnce(&CatalogModel) -> PlanResult<T> + Send + 'static,
    ) -> (Proposal, oneshot::Receiver<Result<T, ChangeError>>) {
        let (done, receiver) = oneshot::channel();
        let control = Arc::clone(control);
        let planner = move |allowed: Result<(), ChangeError>| {
            let planned = allowed.and_then(|()| {
                let model = control.catalog.model();
                let (value, plan) = plan(&model)?;
                plan.refuse_deletion_during_backup(&control.backup_lock.protects_partitions)?;
                Ok((value, model.encode_proposal(&plan)))
            });
            match planned {
                Ok((value, rows)) => {
                    let finish =
                        move |result: Result<(), _>| drop(done.send(result.map(|()| value)));
                    Some(Planned { encoded_catalog_rows: rows, on_completion: Box::new(finish) })
                }
                Err(error) => {
                    drop(done.send(Err(error)));
                    None
                }
            }
        };
        (Proposal(Box::new(planner)), receiver)
    }

    /// Plans the change on the catalog as it is now, without changing it. If the change is invalid, its
    /// caller gets the error and this returns `None`.
    pub fn plan(self) -> Option<Planned> {
        (self.0)(Ok(()))
    }

    /// Fails the change: its caller receives `error`.
    pub fn refuse(self, error: ChangeError) {
        (self.0)(Err(error));
    }
}

impl Planned {
    /// Returns the encoded change, to pass to [`Catalog::apply`] on every node.
    pub fn rows(&self) -> &[u8] {
        &self.encoded_catalog_rows
    }

    /// Completes the change: its caller receives `result`.
    pub fn finish(self, result: Result<(), ChangeError>) {
        (self.on_completion)(result);
    }
}

impl Catalog {
    /// A handle that passes its changes to `proposer` instead of applying them: see
    /// [`replication`](crate::replication). `proposer` runs on the caller's thread and must not
    /// block.
    #[must_use]
    pub fn proposing(&self, proposer: impl Fn(Proposal) + Send + Sync + 'static) -> Catalog {
        let mut catalog = self.clone();
        catalog.proposal_handler = Some(Arc::new(proposer));
        catalog
    }

    /// Applies the change encoded in [`Planned::rows`], and records `index`, its position in the
    /// embedder's log, in the same transaction. An `index` at or below [`Catalog::applied`] changes
    /// nothing.
    ///
    /// # Errors
    /// `Outdated` if it was not planned on this state of the catalog; see also [`ChangeError`].
    pub fn apply(&self, index: u64, rows: Vec<u8>) -> Change<()> {
        Change::new(
            self.control
                .submit_replicated_change(move |model| model.plan_from_proposal(index, &rows)),
        )
    }

    /// The index of the last applied change; `None` until the first [`Catalog::import`].
    pub fn applied(&self) -> Option<u64> {
        self.control.catalog.model().applied_log_index
    }

    /// A counter that rises with each partition that a change opens, closes or removes. It distinguishes a
    /// long change from a stalled one.
    pub fn progress(&self) -> u64 {
        self.control.reconciler.completed_step_count()
    }

    /// Returns the whole catalog, encoded, with the index from [`Catalog::applied`] (0 if there is
    /// none).
    pub fn export(&self) -> Vec<u8> {
        self.control.catalog.model().export_replicated_rows()
    }

    /// Makes this catalog equal to an exported one, in one transaction. **Partitions that it does
    /// not list are deleted**; the others keep their messages. Group memberships end. A running backup
    /// fails if a partition is deleted.
    ///
    /// Importing a catalog's own export marks it as replicated, after which older releases refuse
    /// to open it.
    pub fn import(&self, export: Vec<u8>) -> Change<()> {
        let backup = Arc::clone(&self.control.backup_lock);
        Change::new(self.control.submit_replicated_change(move |model| {
            let plan = model.plan_import(&export)?;
            // A replica that needs a whole catalog cannot follow its leader until it has it.
            if !plan.ended_incarnations.is_empty() {
                backup.abandon_backup();
            }
            Ok(plan)
        }))
    }

    /// The number that distinguishes a partition from every other that had or will have its id. A purge
    /// changes it. It is equal on all replicas.
    pub fn incarnation(&self, partition: PartitionId) -> Option<u64> {
        self.control.catalog.model().incarnation(partition)
    }

    /// Every partition with its [incarnation](Catalog::incarnation), by id.
    pub fn incarnations(&self) -> Vec<(PartitionId, u64)> {
        let entries = self.control.catalog.model().partition_entries();
        entries.into_iter().map(|entry| (entry.id, entry.incarnation)).collect()
    }
}
