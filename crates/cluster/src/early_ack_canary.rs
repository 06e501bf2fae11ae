//! A deliberate bug, acknowledging before replication, that the fault-injection tests must detect.
//! It is built only with the feature `canary`.

use openraft::impls::ProgressResponder;

use crate::entry::{Command, UnstampedBatch, batch_of};
use crate::shared_state::SharedNodeState;

/// With `CORELOG_CANARY=early-ack`, proposes `send` and returns its offset as soon as it is flushed
/// locally, without waiting for a majority.
pub(crate) async fn ack_before_replication(
    shared: &SharedNodeState,
    send: &UnstampedBatch,
) -> Option<u64> {
    crate::canary::is_enabled("early-ack").then_some(())?;
    let node = shared.running_node().filter(|_| shared.is_serving_as_leader())?;
    let first = node.store.state().last_log_id().map_or(0, |last| last.index + 1);
    let (responder, mut response) = ProgressResponder::complete_only();
    let mut flushed = node.store.flushed_below_index.subscribe();
    node.raft.write(Command::Send(Box::new(send.clone()))).responder(responder).await.ok()?;
    let is_sent = |body: &[u8]| body.get(256..) == send.bytes.get(256..);
    loop {
        let end = *flushed.borrow_and_update();
        let found = node.store.state().entries_by_index.range(first..end.max(first)).find_map(
            |(_, slot)| {
                batch_of(&slot.entry)
                    .filter(|it| it.body.as_deref().is_some_and(is_sent))
                    .map(|it| it.base)
            },
        );
        if found.is_some() {
            return found;
        }
        tokio::select! {
            _ = flushed.changed() => {}
            response = &mut response => return match response.ok()?.ok()?.data {
                crate::entry::ApplyOutcome::StoredAtOffset(base) => Some(base),
                _ => None,
            },
        }
    }
}
