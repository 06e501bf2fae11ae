//! Deferred partitions, which are opened on first use instead of at startup. Requests to such a
//! partition are queued here, in order, until it has been opened.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform};

use crate::error::Unavailable;
use crate::placement::PartitionId;
use crate::transport::control_types::{Deferred, Scope, WorkCallback};
use crate::transport::records::Lend;
use crate::transport::request::PartitionOp;
use crate::worker::shard::{DiskBytesOf, ShardState};

/// A request for storage usage has to open the deferred partitions that it covers. It asks for at
/// most this many at a time.
const CONCURRENT_OPEN_REQUESTS_MAX: usize = 64;
/// How often a request for storage usage checks whether the partitions that it needs are open.
const OPEN_COMPLETION_CHECK_INTERVAL: Duration = Duration::from_millis(1);

struct UnopenedPartition {
    /// The queued operations. The in-flight limits bound their number.
    queued_ops: Vec<PartitionOp>,
    is_open_requested: bool,
    contents: LogContents,
}

/// What is known about the log of a partition that has not been opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogContents {
    Empty,
    Unknown,
}

#[derive(Default)]
pub(crate) struct UnopenedPartitions {
    entries: RefCell<BTreeMap<PartitionId, UnopenedPartition>>,
    partitions_to_open: RefCell<Vec<PartitionId>>,
    on_open_request: RefCell<Option<WorkCallback>>,
}

impl UnopenedPartitions {
    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    pub(crate) fn contains(&self, id: PartitionId) -> bool {
        self.entries.borrow().contains_key(&id)
    }

    pub(crate) fn defer_opening(&self, partitions: Vec<Deferred>, open_callback: WorkCallback) {
        self.on_open_request.replace(Some(open_callback));
        let mut entries = self.entries.borrow_mut();
        for Deferred { partition, is_empty } in partitions {
            entries.entry(partition).or_insert(UnopenedPartition {
                queued_ops: Vec::new(),
                is_open_requested: false,
                contents: if is_empty { LogContents::Empty } else { LogContents::Unknown },
            });
        }
    }

    /// Queues `op` if its partition is deferred, otherwise returns it. Settings updates are never
    /// queued, because they are sent again when the partition is opened.
    pub(crate) fn queue_if_deferred(
        &self,
        id: PartitionId,
        op: PartitionOp,
    ) -> Option<PartitionOp> {
        let mut entries = self.entries.borrow_mut();
        let is_notification =
            matches!(op, PartitionOp::SetTopicSettings(_) | PartitionOp::SetPolicy(_));
        let Some(entry) = entries.get_mut(&id).filter(|_| !is_notification) else {
            return Some(op);
        };
        entry.queued_ops.push(op);
        self.request_open(id, entry);
        None
    }

    fn request_open(&self, id: PartitionId, entry: &mut UnopenedPartition) {
        if !std::mem::replace(&mut entry.is_open_requested, true) {
            self.partitions_to_open.borrow_mut().push(id);
            self.on_open_request.borrow().iter().for_each(|callback| callback());
        }
    }

    /// The deferred partitions that should be opened because a request waits for them.
    pub(crate) fn partitions_to_open(&self) -> Vec<PartitionId> {
        let entries = self.entries.borrow();
        let mut requested = self.partitions_to_open.borrow_mut();
        requested.retain(|id| entries.get(id).is_some_and(|entry| entry.is_open_requested));
        requested.clone()
    }

    /// Stops treating the partition as deferred, and returns the operations that were queued for
    /// it.
    pub(crate) fn remove(&self, id: PartitionId) -> Option<Vec<PartitionOp>> {
        self.entries.borrow_mut().remove(&id).map(|entry| entry.queued_ops)
    }

    /// Handles a partition that is closed before it was ever opened: removes it and refuses its
    /// queued operations. Returns false if it was not deferred.
    pub(crate) fn try_remove_and_refuse_queued_ops(&self, id: PartitionId) -> bool {
        let Some(waiting) = self.remove(id) else { return false };
        waiting.into_iter().for_each(|op| drop(op.refuse(Unavailable::UnknownPartition(id))));
        true
    }

    /// Returns the deferred partitions in `scope` that have these `contents`, sorted by id.
    pub(crate) fn ids_in_scope(&self, scope: Scope, contents: LogContents) -> Vec<PartitionId> {
        let first = match scope {
            Scope::All => PartitionId::new(0, 0, 0),
            Scope::Stream(stream) => PartitionId::new(stream, 0, 0),
            Scope::Topic { stream, topic } => PartitionId::new(stream, topic, 0),
            Scope::Partition(id) => id,
        };
        let entries = self.entries.borrow();
        let selected = entries.range(first..).take_while(|(id, _)| scope.holds(**id));
        selected.filter(|(_, entry)| entry.contents == contents).map(|(id, _)| *id).collect()
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    pub(crate) fn finish_deferred_open(self: &Rc<Self>, id: PartitionId) {
        self.unopened_partitions
            .remove(id)
            .into_iter()
            .flatten()
            .for_each(|op| self.dispatch_partition_op(id, op));
    }

    /// Requests that the partitions `ids` be opened. Waits until each has been opened, has failed
    /// to open or was closed, or until the shard shuts down.
    pub(crate) async fn wait_until_opened(&self, ids: &[PartitionId]) {
        for ids in ids.chunks(CONCURRENT_OPEN_REQUESTS_MAX) {
            for id in ids {
                if let Some(entry) = self.unopened_partitions.entries.borrow_mut().get_mut(id) {
                    self.unopened_partitions.request_open(*id, entry);
                }
            }
            let is_waiting = |id| {
                self.unopened_partitions
                    .entries
                    .borrow()
                    .get(id)
                    .is_some_and(|g| g.is_open_requested)
            };
            while ids.iter().any(is_waiting) && !self.is_shutting_down() {
                self.platform().clock().sleep(OPEN_COMPLETION_CHECK_INTERVAL).await;
            }
        }
    }
}
