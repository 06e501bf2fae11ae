//! The truncation scenario: one ordinary partition is truncated at any offset, restarted, trimmed and
//! backed up, under I/O errors, clock steps and crashes. Three seeds in four use a journal.
//!
//! | file | job |
//! | --- | --- |
//! | `oracle` | the logs that are consistent with the responses |
//! | `process` | one process: recovers the log, compares it with the oracle, sends requests |

mod oracle;
mod process;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;

use corelog_io::IoOp;
use corelog_io::sim::{Event, Rng, Sim};
use corelog_storage::{LogConfig, SEGMENT_BYTES_MIN};

use crate::history::History;
use crate::outcome::{CheckResult, EndedRun, catch_violation};
use crate::params::choose_one_of;
use crate::{CoverageCounts, Failure, Probe, Report, Scenario};
use oracle::Oracle;
use process::SimulatedProcess;

/// The number of task polls after which a process counts as stuck.
const TASK_POLLS_MAX: u64 = 2_000_000;

/// The state that survives a crash.
struct World {
    sim: Sim,
    config: LogConfig,
    is_journaled: bool,
    journal_file_exists: Cell<bool>,
    oracle: RefCell<Oracle>,
    history: RefCell<History>,
    probes: RefCell<CoverageCounts>,
    /// The segments that are hard-linked into a backup.
    linked_segments: RefCell<BTreeSet<PathBuf>>,
}

impl World {
    fn record_coverage(&self, probe: Probe) {
        self.probes.borrow_mut().record_reached(probe);
    }

    /// Records the disk operations since the last call, then `event`. Fails if one of them has
    /// modified a linked segment.
    fn log_event(&self, event: &str) -> CheckResult {
        let trace = self.sim.disk().trace();
        self.sim.disk().clear_trace();
        let now_us = self.sim.clock().elapsed().as_micros() as u64;
        let mut history = self.history.borrow_mut();
        let mut linked = self.linked_segments.borrow_mut();
        history.hash_disk_events(&trace);
        for Event { op, path, to, at, errno, .. } in &trace {
            let modifies =
                matches!(op, IoOp::Write | IoOp::SetLen | IoOp::Allocate) && at.is_some();
            if modifies && linked.contains(path) {
                return Err(format!("{op:?} modified {}, which a backup shares", path.display()));
            }
            if *op != IoOp::Read {
                history.record(now_us, &format!("    {op:?} {} {at:?} {errno:?}", path.display()));
            }
            if matches!(op, IoOp::Remove | IoOp::Rename) && errno.is_none() {
                linked.remove(path);
                if to.as_ref().is_some_and(|to| linked.remove(to)) {
                    self.record_coverage(Probe::LinkedSegmentTruncated);
                }
            }
        }
        history.record(now_us, event);
        Ok(())
    }
}

pub(crate) fn run(seed: u64, events: usize) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(seed);
    let config = LogConfig {
        segment_bytes: SEGMENT_BYTES_MIN,
        enforce_fsync: rng.chance(1, 5),
        preallocate_segments: rng.chance(1, 4),
        index_step: choose_one_of(&mut rng, &[4 << 10, 64 << 10]),
        ..LogConfig::default()
    };
    let world = World {
        sim: Sim::new(rng.next_u64()),
        config,
        is_journaled: rng.chance(3, 4),
        journal_file_exists: Cell::default(),
        oracle: RefCell::default(),
        history: RefCell::new(History::new(events)),
        probes: RefCell::new(CoverageCounts::new(Scenario::Truncation)),
        linked_segments: RefCell::default(),
    };
    let checked = catch_violation(|| run_processes(&world, &mut rng));
    let result = world.log_event("the run ends").and(checked);
    let World { sim, history, probes, .. } = &world;
    EndedRun { scenario: Scenario::Truncation, seed, sim, history, probes }
        .outcome(result, || format!("{:#?}\njournaled: {}", world.config, world.is_journaled))
}

fn run_processes(world: &World, rng: &mut Rng) -> CheckResult {
    let last = rng.between(4, 8);
    for number in 0..=last {
        world.log_event(&format!("process {number} starts"))?;
        let mut process = SimulatedProcess::start(world, rng.fork());
        // The partition is created without faults, and the last process has none.
        match world.sim.run_until_halt(TASK_POLLS_MAX, process.run(number > 0, number < last)) {
            Some(checked) => checked?,
            None if process.has_injected_crash_fired() => {}
            None => return Err(format!("process {number} is stuck")),
        }
        drop(process);
        let is_power_cut = rng.chance(1, 2);
        world.log_event(if is_power_cut { "power cut" } else { "kill" })?;
        if is_power_cut {
            world.sim.disk().power_cut(rng.next_u64());
            world.oracle.borrow_mut().record_power_cut();
        } else {
            world.sim.disk().process_kill(rng.next_u64());
        }
        world.sim.disk().lift_all();
        if rng.chance(1, 3) {
            world.sim.clock().step(-60_000_000);
        }
    }
    Ok(())
}
