//! Keeps requests from overtaking the appends and trims that they depend on.
//!
//! An append is invisible until it is acknowledged. A request that refers to such an append, such as
//! the commit of its offset, waits for it, and so do the partition's later requests except polls.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use corelog_io::Platform;
use rustc_hash::FxHashMap;

use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::transport::request::PartitionOp;
use crate::worker::partitions::OpenPartition;
use crate::worker::shard::{DiskBytesOf, ShardState};

/// The waiting requests of each partition, in arrival order. The in-flight limits bound them.
#[derive(Default)]
pub(crate) struct HeldRequests(RefCell<FxHashMap<PartitionId, Held>>);

struct Held {
    requests: Vec<PartitionOp>,
    /// The tasks that wait to close the partition.
    closers: Vec<Waker>,
}

impl HeldRequests {
    /// Returns `op`, unless it now waits after earlier requests.
    #[inline]
    pub(crate) fn queue_if_holding(&self, id: PartitionId, op: PartitionOp) -> Option<PartitionOp> {
        match self.0.borrow_mut().get_mut(&id) {
            Some(held) if !matches!(op, PartitionOp::Poll { .. }) => held.requests.push(op),
            _ => return Some(op),
        }
        None
    }

    pub(crate) fn is_holding(&self, id: PartitionId) -> bool {
        self.0.borrow().contains_key(&id)
    }

    /// Completes when the partition has received all of its requests.
    pub(crate) async fn released(&self, id: PartitionId) {
        poll_fn(|cx| match self.0.borrow_mut().get_mut(&id) {
            Some(held) => {
                held.closers.push(cx.waker().clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
    }
}

/// Whether the result of `op` depends on an append or a trim that is still in flight.
pub(crate) fn depends_on_appends<P: Platform>(
    op: &PartitionOp,
    partition: &OpenPartition<P>,
) -> bool {
    let reaches_beyond_end = match op {
        PartitionOp::StoreOffset { offset: Some(last), .. } => *last >= partition.readable_end(),
        PartitionOp::DeleteBefore { offset, .. } => *offset > partition.readable_end(),
        PartitionOp::BoundsAfterAppends { .. } if partition.has_unstored_trims() => return true,
        PartitionOp::BoundsAfterAppends { .. } => true,
        _ => false,
    };
    reaches_beyond_end && partition.has_invisible_appends()
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Runs `op` once the earlier appends have completed, and then the requests after it.
    pub(crate) fn run_after_appends(
        self: &Rc<Self>,
        id: PartitionId,
        partition: OpenPartition<P>,
        op: PartitionOp,
    ) {
        let held = Held { requests: Vec::new(), closers: Vec::new() };
        self.held_requests.0.borrow_mut().insert(id, held);
        let state = Rc::clone(self);
        self.spawn(async move {
            let waits_for_trims = matches!(op, PartitionOp::BoundsAfterAppends { .. });
            let finished = async {
                partition.finish_appends().await;
                if waits_for_trims {
                    partition.finish_storing_trims().await;
                }
            };
            if let Err(message) = catch_panic_async(finished).await {
                state.fail_partition(id, message);
            }
            let held = state.held_requests.0.borrow_mut().remove(&id);
            let Held { requests, closers } = held.expect("only this task removes it");
            if let Some((partition, op)) = state.route_partition_op(id, op) {
                state.run_partition_op(id, partition, op);
            }
            requests.into_iter().for_each(|op| state.dispatch_partition_op(id, op));
            closers.into_iter().for_each(Waker::wake);
        });
    }
}
