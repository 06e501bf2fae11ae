//! Tracks the catalog changes that are queued or being applied, so that a lookup can tell whether it
//! must wait for one of them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use corelog_io::sort::VecMap;

use crate::api::catalog::Ident;
use crate::catalog::{CatalogModel, ChangePlan, Resolved};

/// The existing topics that a change may alter, rename or delete.
pub(crate) enum ChangeTarget {
    Nothing,
    Stream(Ident),
    Topic(Ident, Ident),
    Everything,
}

/// The changes in flight. The capacity of the catalog's queue bounds their number.
#[derive(Default)]
pub(crate) struct ChangesInFlight(Mutex<State>);

#[derive(Default)]
struct State {
    next_number: u64,
    targets_by_number: VecMap<u64, ChangeTarget>,
    /// The number of the change that is being applied, and the ids of the streams and topics whose
    /// partitions it opens. The catalog lists those partitions before they are served.
    opening: Option<(u64, Vec<StreamAndTopic>)>,
}

type StreamAndTopic = (u32, Option<u32>);

/// Keeps a change registered until it is dropped.
pub(crate) struct ChangeInFlight {
    all: Arc<ChangesInFlight>,
    number: u64,
}

impl ChangesInFlight {
    pub(crate) fn begin(self: &Arc<Self>, target: ChangeTarget) -> ChangeInFlight {
        let mut state = self.state();
        let number = state.next_number;
        state.next_number += 1;
        state.targets_by_number.insert(number, target);
        ChangeInFlight { all: Arc::clone(self), number }
    }

    /// Whether a change is opening partitions of `topic`, which are therefore not served yet.
    pub(crate) fn are_opening(&self, topic: Resolved) -> bool {
        let ids = (topic.stream.id, topic.topic.map(|it| it.id));
        self.state().opening.as_ref().is_some_and(|(_, topics)| topics.contains(&ids))
    }

    /// Whether a change may alter, rename or delete `topic`, which is in `model`.
    pub(crate) fn may_alter(&self, model: &CatalogModel, topic: Resolved) -> bool {
        let resolve = |stream: &Ident, topic: Option<&Ident>| {
            let topic = topic.map(Ident::to_wire_identifier).transpose().ok()?;
            model.resolve_identity(stream.to_wire_identifier().ok()?, topic)
        };
        self.state().targets_by_number.values().any(|target| match target {
            ChangeTarget::Nothing => false,
            ChangeTarget::Stream(stream) => {
                resolve(stream, None).is_some_and(|it| it.stream == topic.stream)
            }
            ChangeTarget::Topic(stream, name) => resolve(stream, Some(name)) == Some(topic),
            ChangeTarget::Everything => true,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ChangeInFlight {
    /// Call this before `plan` is committed.
    pub(crate) fn record_partitions_to_open(&self, plan: &ChangePlan) {
        let partitions = plan.created_partitions.iter();
        let mut topics = Vec::from_iter(partitions.map(|it| (it.id.stream, Some(it.id.topic))));
        topics.dedup();
        self.all.state().opening = Some((self.number, topics));
    }
}

impl Drop for ChangeInFlight {
    fn drop(&mut self) {
        let mut state = self.all.state();
        state.targets_by_number.remove(&self.number);
        state.opening.take_if(|(number, _)| *number == self.number);
    }
}
