//! Passes the faults that shards report to the thread that reopens partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use corelog_io::counted::Mutex;
use corelog_shard::{PartitionId, ShardNotice};
use corelog_storage::{Notice, OpenReport};

#[derive(Debug, Default)]
pub(crate) struct Faults {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The partitions whose last open has failed for a cause that may pass.
    unopened: BTreeSet<PartitionId>,
    /// The partitions that the engine has tried to reopen, each with the report of its success, until
    /// the program requests a reopen itself.
    automatic_reopens: BTreeMap<PartitionId, Option<OpenReport>>,
    has_new_fault: bool,
    has_freed_space: bool,
    is_stopped: bool,
}

impl Faults {
    pub(crate) fn observe(&self, id: PartitionId, notice: &ShardNotice<'_>) {
        match notice {
            ShardNotice::Opened { report, .. } => self.update(|state| {
                state.unopened.remove(&id);
                state.automatic_reopens.entry(id).and_modify(|it| *it = Some((*report).clone()));
                state.has_new_fault |= report.read_only;
            }),
            ShardNotice::Failed(failure) if failure.reason.is_transient() => self.update(|state| {
                state.unopened.insert(id);
                state.has_new_fault = true;
            }),
            ShardNotice::Failed(_) => _ = self.state().unopened.remove(&id),
            ShardNotice::Log(Notice::Poisoned(_)) => self.update(|it| it.has_new_fault = true),
            ShardNotice::Log(Notice::Dropped { .. }) => self.update(|it| it.has_freed_space = true),
            _ => {}
        }
    }

    /// The partitions of a topic that are worth another attempt to open them.
    pub(crate) fn unopened_partitions(&self, stream: u32, topic: u32) -> Vec<PartitionId> {
        let [first, last] = [0, u32::MAX].map(|number| PartitionId::new(stream, topic, number));
        self.state().unopened.range(first..=last).copied().collect()
    }

    pub(crate) fn begin_automatic_attempt(&self, id: PartitionId) {
        self.state().automatic_reopens.insert(id, None);
    }

    pub(crate) fn has_automatic_attempt(&self, id: PartitionId) -> bool {
        self.state().automatic_reopens.contains_key(&id)
    }

    pub(crate) fn take_automatic_report(&self, id: PartitionId) -> Option<OpenReport> {
        self.state().automatic_reopens.remove(&id)?
    }

    /// Blocks until a fault was reported since the last call. Returns false once stopped.
    pub(crate) fn wait_for_fault(&self) -> bool {
        let waited =
            self.changed.wait_while(self.state(), |it| !it.has_new_fault && !it.is_stopped);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.has_new_fault = false;
        !state.is_stopped
    }

    /// Sleeps, and returns whether segments were deleted since the last call, or `None` once stopped.
    pub(crate) fn sleep(&self, time: Duration) -> Option<bool> {
        let waited = self.changed.wait_timeout_while(self.state(), time, |it| !it.is_stopped);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        (!state.is_stopped).then(|| std::mem::take(&mut state.has_freed_space))
    }

    pub(crate) fn stop(&self) {
        self.update(|state| state.is_stopped = true);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let state = &mut self.state();
        change(state);
        if state.has_new_fault || state.is_stopped {
            self.changed.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
