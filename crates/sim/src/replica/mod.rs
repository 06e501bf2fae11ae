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
//! | `world` | the state that survives a crash: the oracle, the peers and the bucket |

mod calls;
mod oracle;
mod process;
mod remote_copies;
mod requests;
mod world;

use corelog_io::sim::Rng;
use corelog_storage::Cut;

use crate::simulation::{CheckResult, RunSettings, catch_violation};
use crate::{Failure, Probe, Report};
use process::SimulatedProcess;
use requests::Request;
use world::World;

pub(crate) fn run(settings: RunSettings) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(settings.seed);
    let world = World::new(settings, &mut rng);
    let checked = catch_violation(|| run_processes(&world, &mut rng));
    let result = world.log_with_disk_trace("the run ends").and(checked);
    world.outcome(result, || {
        let tier = world.tier.as_ref().map(|it| &it.config);
        format!("{:#?}", (&world.config, &world.limits, world.is_journaled, tier))
    })
}

fn run_processes(world: &World, rng: &mut Rng) -> CheckResult {
    let last = rng.between(4, 8);
    for number in 0..=last {
        world.log_with_disk_trace(&format!("process {number} starts"))?;
        let mut process = SimulatedProcess::start(world, rng.fork());
        // Two parts of a run have no faults: the first process's open, which creates the partition,
        // and the whole last process, which checks the final state.
        world.run_process(process.run(number > 0, number < last))?;
        let is_power_cut = rng.chance(1, 2);
        let probe = match world.oracle.borrow().oldest_pending() {
            Some(Request::TruncateOrReset(Cut::Truncate(_))) => Some(Probe::CrashInTruncation),
            Some(Request::TruncateOrReset(Cut::Reset(_))) => Some(Probe::CrashInReset),
            Some(Request::ExpectOffsets { .. }) => Some(Probe::CrashInExpectOffsets),
            None if process.is_recovering => Some(Probe::CrashInRecovery),
            None if process.has_just_truncated && is_power_cut => {
                Some(Probe::PowerCutAfterTruncation)
            }
            _ => None,
        };
        probe.inspect(|probe| world.record_coverage(*probe));
        drop(process);
        world.log_with_disk_trace(if is_power_cut { "power cut" } else { "kill" })?;
        world.end_process(is_power_cut, rng.next_u64());
        world.sim.disk().lift_all();
        world.oracle.borrow_mut().record_crash(is_power_cut)?;
    }
    Ok(())
}
