//! The tier scenario: one partition and a faulty object store. Processes crash at any step, and a
//! new node may be restored from the bucket while the former owner keeps running. Each seed ends by
//! starting a node that is not entitled to delete data, such as a fenced one, and checks that it
//! deletes nothing.
//!
//! | file | job |
//! | --- | --- |
//! | `world` | the state that survives a crash (disk, bucket, expected state), and the bucket's invariants |
//! | `expected_state` | the expected content of one node's log |
//! | `damage` | damage to one copy, and the check that it was repaired |
//! | `node` | a running node: appends, trims and checked polls |

mod damage;
mod expected_state;
mod node;
mod world;

use std::time::Duration;

use corelog_io::sim::{Fault, Rng, errno};
use corelog_io::task::join_all;
use corelog_io::{Clock, IoOp};

use crate::simulation::{CheckResult, RunSettings, catch_violation};
use crate::{Failure, Probe, Report};
use node::{Node, StartMode};
use world::World;

/// The number of task polls after which a process without faults counts as stuck.
const TASK_POLLS_MAX: u64 = 3_000_000;

pub(crate) fn run(settings: RunSettings) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(settings.seed);
    let world = World::new(settings, &mut rng);
    let checked = catch_violation(|| run_processes(&world, &mut rng));
    let result = world.check_no_violation().and(checked);
    world.outcome(result, || format!("{:#?}\njournal: {}", world.tier_config, world.is_journaled))
}

fn run_processes(world: &World, rng: &mut Rng) -> CheckResult {
    let has_damage = rng.chance(2, 3);
    for _ in 0..rng.between(4, 10) {
        let settles = has_damage && rng.chance(1, 5);
        if settles {
            let settled = world.sim.run_until_halt(TASK_POLLS_MAX, run_node_until_idle(world, rng));
            settled.ok_or("a process without faults is stuck")??;
        } else {
            world.set_store_faults(rng.pick(&[0, 2, 10, 30]), rng.fork());
            let steps = rng.between(50, 12_000);
            world.sim.run_until_halt(steps, run_faulty_process(world, rng.fork())).transpose()?;
        }
        world.crash(rng.chance(1, 2), rng.next_u64())?;
        if has_damage && rng.chance(2, 3) {
            world.inject_damage(rng, settles);
        }
    }
    let last = async {
        let node = run_node_until_idle(world, rng).await?;
        node.read_all(rng).await?;
        // A restore from the bucket alone must recover the whole log.
        let end = node.expected.durable_end.get();
        world.restore_node_from_bucket().await?;
        let restored = Node::start(world, StartMode::Service).await?;
        if restored.expected.durable_end.get() != end {
            return Err(format!("restored up to {} of {end}", restored.expected.durable_end.get()));
        }
        restored.read_all(rng).await?;
        // Leave unfinished uploads, evictions and object deletions, so that the next process has
        // something that it could wrongly delete.
        restored.run_workload(rng, 12, false).await
    };
    world
        .sim
        .run_until_halt(TASK_POLLS_MAX, last)
        .unwrap_or(Err("the last process is stuck".into()))?;
    world.crash(rng.chance(1, 2), rng.next_u64())?;
    let checked =
        world.sim.run_until_halt(TASK_POLLS_MAX, run_node_and_check_it_deletes_nothing(world, rng));
    checked.ok_or("a process that may not delete is stuck")?
}

/// Runs a node that may be outdated or serves a one-off command, and checks that it deletes
/// nothing.
async fn run_node_and_check_it_deletes_nothing(world: &World, rng: &mut Rng) -> CheckResult {
    let mode =
        rng.pick(&[StartMode::OneOff, StartMode::Backup, StartMode::Fenced, StartMode::StaleCopy]);
    // A node that runs on an outdated copy of its directory learns only from the bucket that it is
    // not the owner, so the object store must work in that mode.
    if mode != StartMode::StaleCopy {
        world.set_store_faults(rng.pick(&[0, 10, 100]), rng.fork());
    }
    Node::start(world, mode).await?.check_deletes_nothing(mode).await
}

/// Starts a node without faults, and waits until it has nothing left to do.
async fn run_node_until_idle<'a>(world: &'a World, rng: &mut Rng) -> CheckResult<Node<'a>> {
    world.set_store_faults(0, rng.fork());
    // Wait for delayed store requests to take effect.
    world.sim.clock().sleep(Duration::from_secs(30)).await;
    if world.is_restoring.get() {
        world.restore_node_from_bucket().await?;
    }
    let node = Node::start(world, StartMode::Service).await?;
    if !world.damage.borrow().is_empty() && rng.chance(1, 2) {
        node.read_all(rng).await?;
    }
    node.finish_background_work().await?;
    Ok(node)
}

/// Runs a node under faults, until it finishes its steps or is halted. Sometimes a second node then
/// restores from the bucket while the first keeps running.
async fn run_faulty_process(world: &World, mut rng: Rng) -> CheckResult {
    if world.is_restoring.get() {
        world.restore_node_from_bucket().await?;
    }
    let node = Node::start(world, StartMode::Service).await?;
    let disk = world.sim.disk();
    for _ in 0..rng.below(3) {
        node.has_disk_faults.set(true);
        let is_repair =
            !world.damage.borrow().damaged_local_segment_offsets.is_empty() && rng.chance(2, 3);
        let (op, part) =
            rng.pick(if is_repair { REPAIR_FAULT_POINTS } else { PUBLISH_FAULT_POINTS });
        let nth = rng.between(1, if is_repair { 2 } else { 4 });
        let fault = if rng.chance(1, 2) { Fault::halt() } else { Fault::fail(errno::ENOSPC) };
        disk.inject(fault.of(op).on(part).from_nth(nth).times(rng.between(1, 3)));
    }
    if rng.chance(1, 3) {
        node.may_read_flipped_bits.set(true);
        disk.inject(Fault::flip_read().of(IoOp::Read).on(".log").from_nth(rng.between(1, 6)));
    }
    if world.is_journaled && rng.chance(1, 2) {
        // Slow down the journal's drain, so that uploads and evictions happen while it is in
        // progress.
        let slow = Fault::delay(Duration::from_millis(rng.below(1_000)));
        disk.inject(slow.of(IoOp::Write).on(".log").times(rng.between(1, 20)));
    }
    let steps = rng.between(5, 60);
    node.run_workload(&mut rng, steps, true).await?;
    if !rng.chance(1, 3) || !node.has_claimed_bucket() || world.damage.borrow().is_bucket_damaged()
    {
        return Ok(());
    }
    disk.lift_all();
    let actors = [true, false].map(|is_former| {
        let mut rng = rng.fork();
        let node = &node;
        async move {
            if is_former {
                node.run_workload(&mut rng, 30, false).await?;
                world.record_coverage_if(node.is_fenced(), Probe::RunningOwnerFenced);
                return Ok(());
            }
            world.restore_node_from_bucket().await?;
            let restored = Node::start(world, StartMode::Service).await?;
            restored.run_workload(&mut rng, 30, true).await
        }
    });
    join_all(actors).await.into_iter().collect()
}

/// The local disk operations of publishing and eviction, as kind and path substring.
const PUBLISH_FAULT_POINTS: &[(IoOp, &str)] = &[
    (IoOp::Write, "tier-manifest"),
    (IoOp::Rename, "tier-manifest"),
    (IoOp::Write, "/manifest"),
    (IoOp::Remove, ".log"),
    (IoOp::Remove, ".index"),
];

/// The local disk operations of a repair, as kind and path substring.
const REPAIR_FAULT_POINTS: &[(IoOp, &str)] = &[
    (IoOp::Write, "repair.tmp"),
    (IoOp::Sync, "repair.tmp"),
    (IoOp::Rename, "repair.tmp"),
    (IoOp::Rename, ".log"),
    (IoOp::SyncDir, "quarantine"),
    (IoOp::Rename, ".repaired"),
];
