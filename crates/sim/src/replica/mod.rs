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

use std::panic::{AssertUnwindSafe, catch_unwind};

use corelog_io::sim::Rng;
use corelog_storage::Cut;

use crate::run::panic_message;
use crate::{Failure, Probe, Report, Scenario};
use process::SimulatedProcess;
use requests::Request;
use world::World;

/// The number of task polls after which a process counts as stuck.
const TASK_POLLS_MAX: u64 = 2_000_000;

/// The result of a check. The error describes the violated guarantee.
type CheckResult<T = ()> = Result<T, String>;

pub(crate) fn run(seed: u64, events: usize) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(seed);
    let world = World::new(&mut rng, events);
    let caught = catch_unwind(AssertUnwindSafe(|| run_processes(&world, &mut rng)));
    let checked = caught.unwrap_or_else(|panic| Err(panic_message(panic.as_ref())));
    let result = world.log_event("the run ends").and(checked);
    let history = world.history.borrow();
    let hash = history.hash();
    match result {
        Ok(()) => Ok(Report {
            history_hash: hash,
            event_count: history.event_count(),
            probes: world.probes.take(),
        }),
        Err(mut violation) => {
            for task in world.sim.take_panics() {
                violation += &format!("\n  a task panicked: {}", task.message);
            }
            let (params, history) = (
                format!(
                    "{:#?}",
                    (
                        &world.config,
                        &world.limits,
                        world.is_journaled,
                        world.tier.as_ref().map(|it| &it.config)
                    )
                ),
                history.format_recent(),
            );
            Err(Box::new(Failure {
                scenario: Scenario::Replica,
                seed,
                violation,
                history,
                params,
                history_hash: hash,
            }))
        }
    }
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
