//! What every scenario has: the simulated machine, the history of events, and the rare states that
//! were reached.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use corelog_io::Clock;
use corelog_io::sim::{Event, Sim};

use crate::{CoverageCounts, Failure, Probe, Report, Scenario};

/// The result of a check. The error describes the violated guarantee.
pub(crate) type CheckResult<T = ()> = Result<T, String>;

/// One run of a seed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunSettings {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    /// The number of most recent events whose text is kept for a failure.
    pub(crate) events: usize,
}

/// The part of a scenario's world that does not depend on the scenario.
pub(crate) struct Simulation {
    pub(crate) sim: Sim,
    pub(crate) probes: RefCell<CoverageCounts>,
    settings: RunSettings,
    recent_events: RefCell<VecDeque<String>>,
    /// Covers all events and disk operations.
    hasher: RefCell<DefaultHasher>,
    event_count: Cell<u64>,
}

/// Runs `check`. A panic counts as a violation.
pub(crate) fn catch_violation(check: impl FnOnce() -> CheckResult) -> CheckResult {
    catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        Err(text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned())
    })
}

impl Simulation {
    pub(crate) fn new(settings: RunSettings, sim_seed: u64) -> Self {
        Simulation {
            sim: Sim::new(sim_seed),
            probes: RefCell::new(CoverageCounts::new(settings.scenario)),
            settings,
            recent_events: RefCell::default(),
            hasher: RefCell::default(),
            event_count: Cell::new(0),
        }
    }

    /// Records one event, at the current virtual time.
    pub(crate) fn log_event(&self, event: &str) {
        let line =
            format!("{:>11.3} ms  {event}\n", self.sim.clock().elapsed().as_secs_f64() * 1e3);
        line.hash(&mut *self.hasher.borrow_mut());
        self.event_count.update(|count| count + 1);
        let mut recent = self.recent_events.borrow_mut();
        if recent.len() >= self.settings.events.max(1) {
            recent.pop_front();
        }
        recent.push_back(line);
    }

    /// Returns the disk operations since the last call, and adds them to the history's hash.
    pub(crate) fn take_disk_trace(&self) -> Vec<Event> {
        let trace = self.sim.disk().trace();
        self.sim.disk().clear_trace();
        for Event { op, path, at, len, begun, ended, errno, .. } in &trace {
            let fields = (*op as u8, path.as_os_str(), at, len, begun, ended, errno);
            fields.hash(&mut *self.hasher.borrow_mut());
        }
        trace
    }

    pub(crate) fn record_coverage(&self, probe: Probe) {
        self.probes.borrow_mut().record_reached(probe);
    }

    pub(crate) fn record_coverage_if(&self, is_reached: bool, probe: Probe) {
        if is_reached {
            self.record_coverage(probe);
        }
    }

    pub(crate) async fn sleep_us(&self, us: u64) {
        self.sim.clock().sleep(Duration::from_micros(us)).await;
    }

    /// Cuts the power or kills the process.
    pub(crate) fn end_process(&self, is_power_cut: bool, seed: u64) {
        match is_power_cut {
            true => self.sim.disk().power_cut(seed),
            false => self.sim.disk().process_kill(seed),
        }
    }

    /// Ends the run. `params` describes its settings, for a failure.
    pub(crate) fn outcome(
        &self,
        result: CheckResult,
        params: impl FnOnce() -> String,
    ) -> Result<Report, Box<Failure>> {
        let history_hash = self.hasher.borrow().finish();
        let Err(mut violation) = result else {
            let probes = self.probes.take();
            return Ok(Report { history_hash, event_count: self.event_count.get(), probes });
        };
        // Task panics are included in the report, because they often cause the violation.
        for task in self.sim.take_panics() {
            violation += &format!("\n  a task panicked: {}", task.message);
        }
        let RunSettings { scenario, seed, .. } = self.settings;
        let history = self.recent_events.take().into_iter().collect();
        Err(Box::new(Failure {
            scenario,
            seed,
            violation,
            history,
            params: params(),
            history_hash,
        }))
    }
}
