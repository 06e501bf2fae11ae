//! Deletes what has become old or too much, in all partitions that have a rule for it, about once a
//! second; and on demand.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};
use corelog_storage::{Retention, TrimError};

use crate::error::{ControlError, OffsetError, PartitionFailure, Unavailable};
use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::timing::ShardNotice;
use crate::transport::records::Lend;
use crate::transport::reply::Reply;
use crate::worker::shard::{BytesOf, ShardState};

const PASS_INTERVAL: Duration = Duration::from_millis(900);

/// The rules of a shard's partitions; those that keep everything have none.
#[derive(Default)]
pub(crate) struct RetentionRules {
    rules: RefCell<BTreeMap<PartitionId, Retention>>,
    /// A task looks after them.
    is_task_running: Cell<bool>,
}

impl RetentionRules {
    pub(crate) fn rule(&self, id: PartitionId) -> Retention {
        self.rules.borrow().get(&id).copied().unwrap_or_default()
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> ShardState<P, L> {
    /// `rule` counts for partition `id` from now on.
    pub(crate) fn set_retention(self: &Rc<Self>, id: PartitionId, rule: Retention) {
        if rule.keeps_all() {
            self.retention_rules.rules.borrow_mut().remove(&id);
            return;
        }
        self.retention_rules.rules.borrow_mut().insert(id, rule);
        if self.retention_rules.is_task_running.replace(true) {
            return;
        }
        // It must not keep the shard alive, nor be waited for: it ends with the shard.
        let (state, platform) = (Rc::downgrade(self), self.platform().clone());
        self.platform().spawn().spawn(async move {
            loop {
                platform.clock().sleep(PASS_INTERVAL).await;
                let Some(state) = state.upgrade() else { return };
                if state.is_shutting_down() || !state.run_retention_pass().await {
                    return;
                }
            }
        });
    }

    /// A life of the partition ends or begins, and has no rule until it is told one: it may be
    /// another topic's than the one before.
    pub(crate) fn forget_retention(&self, id: PartitionId) {
        self.retention_rules.rules.borrow_mut().remove(&id);
    }

    /// One pass. False where no rule is left.
    async fn run_retention_pass(self: &Rc<Self>) -> bool {
        let ids: Vec<_> = self.retention_rules.rules.borrow().keys().copied().collect();
        for id in ids {
            // As it stands when its turn has come: it may be another life's by now.
            let rule = self.retention_rules.rules.borrow().get(&id).copied();
            let Some((rule, partition)) = rule.zip(self.partitions.borrow().get(id)) else {
                continue;
            };
            let running = self.tasks.enter();
            // What could not be removed now is tried again the next time.
            match catch_panic_async(partition.retain(rule)).await {
                Ok(
                    Ok(_)
                    | Err(TrimError::Closed | TrimError::Poisoned(_) | TrimError::BackupRunning),
                ) => {}
                Ok(Err(error)) => self.reporter.report_event(id, &ShardNotice::NotTrimmed(&error)),
                Err(message) => drop(self.fail_partition(id, message)),
            }
            drop(running);
            self.yield_now().await;
            if self.is_shutting_down() {
                break;
            }
        }
        let has_rules = !self.retention_rules.rules.borrow().is_empty();
        self.retention_rules.is_task_running.set(has_rules);
        has_rules
    }

    /// Answers `reply` when `work` on partition `id` has ended.
    pub(crate) fn spawn_control_op<V: 'static, E: 'static>(
        self: &Rc<Self>,
        id: PartitionId,
        work: impl Future<Output = Result<V, E>> + 'static,
        error: fn(E) -> ControlError,
        reply: Reply<V, ControlError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match catch_panic_async(work).await {
                Ok(result) => result.map_err(error),
                Err(message) => Err(partition_failed(state.fail_partition(id, message)).into()),
            });
        });
    }

    /// Answers `reply` when `stored` has ended.
    pub(crate) fn spawn_offset_update(
        self: &Rc<Self>,
        id: PartitionId,
        stored: impl Future<Output = Result<(), corelog_storage::OffsetError>> + 'static,
        reply: Reply<(), OffsetError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match catch_panic_async(stored).await {
                Ok(result) => result.map_err(OffsetError::Storage),
                Err(message) => Err(partition_failed(state.fail_partition(id, message)).into()),
            });
        });
    }
}

fn partition_failed(failure: PartitionFailure) -> Unavailable {
    Unavailable::PartitionFailed(failure)
}
