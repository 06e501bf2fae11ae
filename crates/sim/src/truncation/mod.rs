//! The truncation scenario: one ordinary partition is truncated at any offset, restarted, trimmed and
//! backed up, under I/O errors, clock steps and crashes. Three seeds in four use a journal.
//!
//! | file | job |
//! | --- | --- |
//! | `oracle` | the logs that are consistent with the responses |
//! | `process` | one process: recovers the log, compares it with the oracle, sends requests |

mod oracle;
mod process;

use std::cell::RefCell;
use std::ops::Deref;

use corelog_io::sim::Rng;
use corelog_storage::{LogConfig, SEGMENT_BYTES_MIN};

use crate::simulation::{CheckResult, RunSettings, Simulation, catch_violation};
use crate::single_partition::Machine;
use crate::{Failure, Probe, Report};
use oracle::Oracle;
use process::SimulatedProcess;

/// The state that survives a crash.
struct World {
    machine: Machine,
    oracle: RefCell<Oracle>,
}

impl Deref for World {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl World {
    /// Checks and records the disk operations since the last call, then `event`.
    fn log_with_disk_trace(&self, event: &str) -> CheckResult {
        self.check_disk_trace(Probe::LinkedSegmentTruncated)?;
        self.log_event(event);
        Ok(())
    }
}

pub(crate) fn run(settings: RunSettings) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(settings.seed);
    let config = LogConfig {
        segment_bytes: SEGMENT_BYTES_MIN,
        enforce_fsync: rng.chance(1, 5),
        preallocate_segments: rng.chance(1, 4),
        index_step: rng.pick(&[4 << 10, 64 << 10]),
        ..LogConfig::default()
    };
    let simulation = Simulation::new(settings, rng.next_u64());
    let machine = Machine::new(simulation, config, rng.chance(3, 4));
    let world = World { machine, oracle: RefCell::default() };
    let checked = catch_violation(|| run_processes(&world, &mut rng));
    let result = world.log_with_disk_trace("the run ends").and(checked);
    world.outcome(result, || format!("{:#?}\njournaled: {}", world.config, world.is_journaled))
}

fn run_processes(world: &World, rng: &mut Rng) -> CheckResult {
    let last = rng.between(4, 8);
    for number in 0..=last {
        world.log_with_disk_trace(&format!("process {number} starts"))?;
        // The partition is created without faults, and the last process has none.
        world.run_process(
            SimulatedProcess::start(world, rng.fork()).run(number > 0, number < last),
        )?;
        let is_power_cut = rng.chance(1, 2);
        world.log_with_disk_trace(if is_power_cut { "power cut" } else { "kill" })?;
        world.end_process(is_power_cut, rng.next_u64());
        if is_power_cut {
            world.oracle.borrow_mut().record_power_cut();
        }
        world.sim.disk().lift_all();
        if rng.chance(1, 3) {
            world.sim.clock().step(-60_000_000);
        }
    }
    Ok(())
}
