//! The replica scenario: one partition on one shard, with pipelined requests, I/O errors and
//! crashes. Each seed decides separately whether to use the journal, tiering, and holes. A hole is
//! a range of offsets in the log whose batches only other replicas (the peers) have.
//!
//! | file | job |
//! | --- | --- |
//! | `requests` | generates random requests |
//! | `calls` | sends them and classifies the responses |
//! | `remote_copies` | the repair source and the bucket |
//! | `oracle` | the logs that are consistent with the responses |
//! | `process` | one process: recovers the log, compares it with the oracle, sends requests |
//! | `world` | the state that survives a crash: the disk, its hard links, the history |

mod calls;
mod oracle;
mod process;
mod remote_copies;
mod requests;
mod world;

use corelog_io::sim::Rng;
use corelog_storage::Cut;

use crate::outcome::{CheckResult, EndedRun, catch_violation};
use crate::{Failure, Probe, Report, Scenario};
use process::SimulatedProcess;
use requests::Request;
use world::World;

/// The number of task polls after which a process counts as stuck.
const TASK_POLLS_MAX: u64 = 2_000_000;

pub(crate) fn run(seed: u64, events: usize) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(seed);
    let world = World::new(&mut rng, events);
    let checked = catch_violation(|| run_processes(&world, &mut rng));
    let result = world.log_event("the run ends").and(checked);
    let World { sim, history, probes, .. } = &world;
    EndedRun { scenario: Scenario::Replica, seed, sim, history, probes }.outcome(result, || {
        let tier = world.tier.as_ref().map(|it| &it.config);
        format!("{:#?}", (&world.config, &world.limits, world.is_journaled, tier))
    })
}

fn run_processes(world: &World, rng: &mut Rng) -> CheckResult {
    let last = rng.between(4, 8);
    for number in 0..=last {
        world.log_event(&format!("process {number} starts"))?;
        let mut process = SimulatedProcess::start(world, rng.fork());
        // Two parts of a run have no faults: the first process's open, which creates the partition,
        // and the whole last process, which checks the final state.
        let ended =
            world.sim.run_until_halt(TASK_POLLS_MAX, process.run(number > 0, number < last));
        match ended {
            Some(checked) => checked?,
            None if process.has_injected_crash_fired() => {}
            None => return Err(format!("process {number} is stuck")),
        }
        let is_power_cut = rng.chance(1, 2);
        match world.oracle.borrow().oldest_pending() {
            Some(Request::TruncateOrReset(Cut::Truncate(_))) => {
                world.record_coverage(Probe::CrashInTruncation)
            }
            Some(Request::TruncateOrReset(Cut::Reset(_))) => {
                world.record_coverage(Probe::CrashInReset)
            }
            Some(Request::ExpectOffsets { .. }) => {
                world.record_coverage(Probe::CrashInExpectOffsets)
            }
            None if process.is_recovering => world.record_coverage(Probe::CrashInRecovery),
            None if process.has_just_truncated && is_power_cut => {
                world.record_coverage(Probe::PowerCutAfterTruncation)
            }
            _ => {}
        }
        drop(process);
        world.log_event(if is_power_cut { "power cut" } else { "kill" })?;
        match is_power_cut {
            true => world.sim.disk().power_cut(rng.next_u64()),
            false => world.sim.disk().process_kill(rng.next_u64()),
        }
        world.sim.disk().lift_all();
        world.oracle.borrow_mut().record_crash(is_power_cut)?;
    }
    Ok(())
}
