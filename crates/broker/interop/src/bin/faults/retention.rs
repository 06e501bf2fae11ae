//! Faults that give a follower a wrong view of retention, and then make it the leader.
//! `PartitionModel` reports a start offset that is too high or has decreased.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::wait_for;

use crate::clock::YEAR_SECONDS;
use crate::harness::Harness;
use crate::network::LinkState;
use crate::operator_client::{Retention, SHORT_EXPIRY};
use crate::partition_model::LOST_BATCH_VIOLATION;
use crate::session::{EXPIRING_PARTITION, SLOW_CONSUMER_PARTITION};

/// Enough time for a node to seal and delete a segment that it considers expired.
const EXPIRED_SEGMENT_DELETION_WAIT: Duration = Duration::from_secs(3);

/// A node's retention ignores a forward jump of its clock for this long.
const CLOCK_JUMP_IGNORED_FOR: Duration = Duration::from_secs(30);

/// Replaces `node`, so that the new node receives expired segments long before the consumer offset
/// that protects them from deletion.
pub fn replace_node_while_consumer_blocks_retention(
    harness: &mut Harness,
    node: usize,
) -> Result<(), String> {
    harness.round_state.is_slow_consumer_paused.store(true, Ordering::Relaxed);
    harness.set_retention(Retention::Short)?;
    let mut bytes = 0;
    while bytes < 6 << 20 {
        bytes += harness.operator.send(SLOW_CONSUMER_PARTITION, true)?.total_payload_bytes();
    }
    sleep(SHORT_EXPIRY);
    harness.set_all_links_of(node, LinkState::Slow);
    harness.wipe_and_replace_node(node, true)?;
    make_leader_and_check_messages(harness, node)?;
    harness.round_state.is_slow_consumer_paused.store(false, Ordering::Relaxed);
    Ok(())
}

/// Raises the message expiry while `node` is cut off.
pub fn raise_expiry_while_node_is_isolated(
    harness: &mut Harness,
    node: usize,
) -> Result<(), String> {
    harness.set_retention(Retention::Short)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    // Send a second batch, whose replication tells the followers that the first one is committed.
    harness.operator.send(EXPIRING_PARTITION, false)?;
    harness.set_all_links_of(node, LinkState::Closed);
    harness.set_retention(Retention::Long)?;
    sleep(SHORT_EXPIRY + EXPIRED_SEGMENT_DELETION_WAIT);
    make_leader_and_check_messages(harness, node)
}

/// Messages expire while `node` is cut off, under a short retention that is reverted before the
/// node returns.
pub fn expire_messages_while_node_is_isolated(
    harness: &mut Harness,
    node: usize,
) -> Result<(), String> {
    harness.set_retention(Retention::Long)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    harness.operator.check_start_offsets()?;
    let start = harness.round_state.partition_model(EXPIRING_PARTITION).known_offset_range().start;
    harness.set_all_links_of(node, LinkState::Closed);
    harness.set_retention(Retention::Short)?;
    wait_for("expired messages to be deleted", Duration::from_secs(60), || {
        sleep(Duration::from_millis(300));
        let polled = harness.operator.check_start_offsets();
        (polled.is_err()
            || harness.round_state.partition_model(EXPIRING_PARTITION).known_offset_range().start
                > start)
            .then_some(polled)
    })??;
    harness.set_retention(Retention::Long)?;
    make_leader_and_check_messages(harness, node)
}

/// Moves the clock of `node` forward for a while, so that it considers all messages expired.
pub fn jump_node_clock_past_expiry(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.set_retention(Retention::Long)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    harness.shift_clock(node, YEAR_SECONDS);
    sleep(CLOCK_JUMP_IGNORED_FOR + EXPIRED_SEGMENT_DELETION_WAIT);
    harness.check_send_and_poll()?;
    harness.shift_clock(node, 0);
    make_leader_and_check_messages(harness, node)
}

fn make_leader_and_check_messages(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.make_leader(node)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    // A node that has deleted committed offsets either skips them or fails the poll.
    let read = [SLOW_CONSUMER_PARTITION, EXPIRING_PARTITION]
        .into_iter()
        .try_for_each(|at| harness.operator.read_all(at));
    read.map_err(|why| format!("{LOST_BATCH_VIOLATION}, or cannot serve it: {why}"))
}
