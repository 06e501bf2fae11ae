//! Faults that give a follower a wrong view of retention, and then make it the leader.
//! `PartitionModel` reports a start offset that is too high or has decreased.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::wait_for;

use crate::clock::YEAR;
use crate::harness::Harness;
use crate::partition_model::LOST_BATCH;
use crate::network::Link;
use crate::operator_client::{Retention, SHORT_EXPIRY};
use crate::session::{EXPIRING_PARTITION, HELD_BACK_PARTITION};

/// Enough time for a node to seal and delete a segment that it considers expired.
const RETENTION_PASS_TIME: Duration = Duration::from_secs(3);

/// A node's retention ignores a forward jump of its clock for this long.
const CLOCK_SETTLE_TIME: Duration = Duration::from_secs(30);

/// Replaces `node`, so that the new node receives expired segments long before the consumer offset
/// that protects them from deletion.
pub fn join_while_retention_is_held_back(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.shared.is_slow_consumer_paused.store(true, Ordering::Relaxed);
    harness.set_retention(Retention::Short)?;
    let mut bytes = 0;
    while bytes < 6 << 20 {
        bytes += harness.operator.send(HELD_BACK_PARTITION, true)?.bytes();
    }
    sleep(SHORT_EXPIRY);
    harness.set_links(node, Link::Slow);
    harness.replace(node, true)?;
    elect_and_check(harness, node)?;
    harness.shared.is_slow_consumer_paused.store(false, Ordering::Relaxed);
    Ok(())
}

/// Raises the message expiry while `node` is cut off.
pub fn miss_longer_expiry(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.set_retention(Retention::Short)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    // Send a second batch, whose replication tells the followers that the first one is committed.
    harness.operator.send(EXPIRING_PARTITION, false)?;
    harness.set_links(node, Link::Closed);
    harness.set_retention(Retention::Long)?;
    sleep(SHORT_EXPIRY + RETENTION_PASS_TIME);
    elect_and_check(harness, node)
}

/// Messages expire while `node` is cut off, under a short retention that is reverted before the
/// node returns.
pub fn miss_deletion(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.set_retention(Retention::Long)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    harness.operator.check_start_offsets()?;
    let start = harness.shared.ledger(EXPIRING_PARTITION).bounds().start;
    harness.set_links(node, Link::Closed);
    harness.set_retention(Retention::Short)?;
    wait_for("expired messages to be deleted", Duration::from_secs(60), || {
        sleep(Duration::from_millis(300));
        let polled = harness.operator.check_start_offsets();
        (polled.is_err() || harness.shared.ledger(EXPIRING_PARTITION).bounds().start > start)
            .then_some(polled)
    })??;
    harness.set_retention(Retention::Long)?;
    elect_and_check(harness, node)
}

/// Moves the clock of `node` forward for a while, so that it considers all messages expired.
pub fn expire_by_clock(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.set_retention(Retention::Long)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    harness.shift_clock(node, YEAR);
    sleep(CLOCK_SETTLE_TIME + RETENTION_PASS_TIME);
    harness.check_service()?;
    harness.shift_clock(node, 0);
    elect_and_check(harness, node)
}

fn elect_and_check(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.elect(node)?;
    harness.operator.send(EXPIRING_PARTITION, false)?;
    // A node that has deleted committed offsets either skips them or fails the poll.
    let read = [HELD_BACK_PARTITION, EXPIRING_PARTITION]
        .into_iter()
        .try_for_each(|at| harness.operator.read_all(at));
    read.map_err(|why| format!("{LOST_BATCH}, or cannot serve it: {why}"))
}
