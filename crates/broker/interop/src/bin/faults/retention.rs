//! Faults that give a follower a wrong view of retention, and then make it the leader. The ledgers
//! report a start that is too high or has gone back.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::wait_for;

use crate::clock::YEAR;
use crate::ledger::LOST;
use crate::network::Link;
use crate::operator::{Retention, SHORT_EXPIRY};
use crate::rig::Rig;
use crate::session::{EXPIRING, HELD};

/// Enough for a node to seal and delete a segment that it considers expired.
const RETENTION_RUNS: Duration = Duration::from_secs(3);

/// A node's retention ignores a forward jump of its clock for this long.
const CLOCK_SETTLES: Duration = Duration::from_secs(30);

/// A new node receives expired segments long before the consumer offset that holds them.
pub fn join_while_held(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.shared.is_holding.store(true, Ordering::Relaxed);
    rig.set_retention(Retention::Short)?;
    let mut bytes = 0;
    while bytes < 6 << 20 {
        bytes += rig.operator.send(HELD, true)?.bytes();
    }
    sleep(SHORT_EXPIRY);
    rig.set_links(node, Link::Slow);
    rig.replace(node, true)?;
    lead(rig, node)?;
    rig.shared.is_holding.store(false, Ordering::Relaxed);
    Ok(())
}

/// The expiry is raised while `node` is cut off.
pub fn miss_longer_expiry(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.set_retention(Retention::Short)?;
    rig.operator.send(EXPIRING, false)?;
    // The next entry carries the commit to the followers.
    rig.operator.send(EXPIRING, false)?;
    rig.set_links(node, Link::Closed);
    rig.set_retention(Retention::Long)?;
    sleep(SHORT_EXPIRY + RETENTION_RUNS);
    lead(rig, node)
}

/// Messages expire while `node` is cut off, under options that it never sees in effect.
pub fn miss_deletion(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.set_retention(Retention::Long)?;
    rig.operator.send(EXPIRING, false)?;
    rig.operator.check_starts()?;
    let start = rig.shared.ledger(EXPIRING).bounds().start;
    rig.set_links(node, Link::Closed);
    rig.set_retention(Retention::Short)?;
    wait_for("expired messages to be deleted", Duration::from_secs(60), || {
        sleep(Duration::from_millis(300));
        let polled = rig.operator.check_starts();
        (polled.is_err() || rig.shared.ledger(EXPIRING).bounds().start > start).then_some(polled)
    })??;
    rig.set_retention(Retention::Long)?;
    lead(rig, node)
}

/// For a while, everything has expired by the clock of `node`.
pub fn expire_by_clock(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.set_retention(Retention::Long)?;
    rig.operator.send(EXPIRING, false)?;
    rig.shift_clock(node, YEAR);
    sleep(CLOCK_SETTLES + RETENTION_RUNS);
    rig.check_service()?;
    rig.shift_clock(node, 0);
    lead(rig, node)
}

fn lead(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.elect(node)?;
    rig.operator.send(EXPIRING, false)?;
    // A node that has deleted committed offsets either skips them or fails the poll.
    let read = [HELD, EXPIRING].into_iter().try_for_each(|at| rig.operator.read(at));
    read.map_err(|why| format!("{LOST}, or cannot serve it: {why}"))
}
