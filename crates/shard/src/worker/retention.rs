//! Applies age and size retention about once a second, to all partitions that have a rule. It also
//! runs on-demand operations, such as trims, as tasks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};
use corelog_storage::{Retention, RetentionWait, RetentionWaits, TrimError};

use crate::error::{ControlError, OffsetError, PartitionFailure, Unavailable};
use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::timing::ShardNotice;
use crate::transport::records::Lend;
use crate::transport::reply::ReplySender;
use crate::worker::shard::{DiskBytesOf, ShardState};

const PASS_INTERVAL: Duration = Duration::from_millis(900);

/// The retention rules of a shard's partitions. A partition that keeps everything has no entry.
#[derive(Default)]
pub(crate) struct RetentionRules {
    rules: RefCell<BTreeMap<PartitionId, Retention>>,
    /// Whether the retention task is running.
    is_task_running: Cell<bool>,
    /// The partitions that had to wait in the last pass.
    pub(crate) waits: Cell<RetentionWaits>,
}

impl RetentionRules {
    pub(crate) fn rule(&self, id: PartitionId) -> Retention {
        self.rules.borrow().get(&id).copied().unwrap_or_default()
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Sets the retention rule of partition `id`, and starts the retention task if necessary.
    pub(crate) fn set_retention(self: &Rc<Self>, id: PartitionId, rule: Retention) {
        if rule.keeps_all() {
            self.retention_rules.rules.borrow_mut().remove(&id);
            return;
        }
        self.retention_rules.rules.borrow_mut().insert(id, rule);
        if self.retention_rules.is_task_running.replace(true) {
            return;
        }
        // The task must not keep the shard alive or delay its shutdown. It therefore holds a weak
        // reference, and bypasses `ShardState::spawn`, whose tasks a shutdown waits for.
        let state = Rc::downgrade(self);
        let platform = self.platform().clone();
        self.platform().spawn().spawn(async move {
            loop {
                platform.clock().sleep(PASS_INTERVAL).await;
                let Some(state) = state.upgrade() else { return };
                if state.is_shutting_down() || state.run_retention().await.is_break() {
                    return;
                }
            }
        });
    }

    /// Removes the partition's rule when it is opened or closed. The next instance with this id may
    /// belong to another topic, so it must not inherit the rule.
    pub(crate) fn remove_retention_rule(&self, id: PartitionId) {
        self.retention_rules.rules.borrow_mut().remove(&id);
    }

    /// Runs one retention pass over all partitions. Breaks if no rule is left.
    async fn run_retention(self: &Rc<Self>) -> ControlFlow<()> {
        let ids: Vec<_> = self.retention_rules.rules.borrow().keys().copied().collect();
        let mut waits = RetentionWaits::default();
        for id in ids {
            // Read the rule only now, because the partition may have been replaced since the pass
            // began.
            let rule = self.retention_rules.rules.borrow().get(&id).copied();
            let Some((rule, partition)) = rule.zip(self.partitions.borrow().get_if_serving(id))
            else {
                waits.extend(
                    rule.and(self.partitions.borrow().failure(id)).map(|_| RetentionWait::Fault),
                );
                continue;
            };
            let running = self.tasks.track_task();
            // Segments that cannot be deleted now are retried in the next pass.
            match catch_panic_async(partition.retain(rule)).await {
                Ok(
                    Ok(_)
                    | Err(TrimError::Closed | TrimError::Poisoned(_) | TrimError::BackupRunning),
                ) => {}
                Ok(Err(error)) => self.reporter.report_event(id, &ShardNotice::NotTrimmed(&error)),
                Err(message) => drop(self.fail_partition(id, message)),
            }
            waits.extend(partition.retention_wait());
            drop(running);
            self.yield_now().await;
            if self.is_shutting_down() {
                break;
            }
        }
        let has_rules = !self.retention_rules.rules.borrow().is_empty();
        self.retention_rules.is_task_running.set(has_rules);
        self.retention_rules.waits.set(if has_rules { waits } else { RetentionWaits::default() });
        if has_rules { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Runs `work` on partition `id` as a task, and sends its result to `reply`.
    pub(crate) fn spawn_control_op<V: 'static, E: 'static>(
        self: &Rc<Self>,
        id: PartitionId,
        work: impl Future<Output = Result<V, E>> + 'static,
        error: fn(E) -> ControlError,
        reply: ReplySender<V, ControlError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match catch_panic_async(work).await {
                Ok(result) => result.map_err(error),
                Err(message) => {
                    Err(partition_failed_error(state.fail_partition(id, message)).into())
                }
            });
        });
    }

    /// Awaits the offset update `stored` in a task, and sends its result to `reply`.
    pub(crate) fn spawn_offset_update(
        self: &Rc<Self>,
        id: PartitionId,
        stored: impl Future<Output = Result<(), corelog_storage::OffsetError>> + 'static,
        reply: ReplySender<(), OffsetError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match catch_panic_async(stored).await {
                Ok(result) => result.map_err(OffsetError::Storage),
                Err(message) => {
                    Err(partition_failed_error(state.fail_partition(id, message)).into())
                }
            });
        });
    }
}

fn partition_failed_error(failure: PartitionFailure) -> Unavailable {
    Unavailable::PartitionFailed(failure)
}
