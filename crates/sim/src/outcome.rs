//! Runs a scenario of one partition, and turns its result into a report or a failure.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use corelog_io::sim::Sim;

use crate::history::History;
use crate::run::panic_message;
use crate::{CoverageCounts, Failure, Report, Scenario};

/// The result of a check. The error describes the violated guarantee.
pub(crate) type CheckResult<T = ()> = Result<T, String>;

/// Runs `check`. A panic counts as a violation.
pub(crate) fn catch_violation(check: impl FnOnce() -> CheckResult) -> CheckResult {
    catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|panic| Err(panic_message(panic.as_ref())))
}

/// A run that has ended.
pub(crate) struct EndedRun<'a> {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    pub(crate) sim: &'a Sim,
    pub(crate) history: &'a RefCell<History>,
    pub(crate) probes: &'a RefCell<CoverageCounts>,
}

impl EndedRun<'_> {
    /// `params` describes the run's settings, for a failure.
    pub(crate) fn outcome(
        self,
        result: CheckResult,
        params: impl FnOnce() -> String,
    ) -> Result<Report, Box<Failure>> {
        let history = self.history.borrow();
        let history_hash = history.hash();
        let Err(mut violation) = result else {
            let probes = self.probes.take();
            return Ok(Report { history_hash, event_count: history.event_count(), probes });
        };
        for task in self.sim.take_panics() {
            violation += &format!("\n  a task panicked: {}", task.message);
        }
        Err(Box::new(Failure {
            scenario: self.scenario,
            seed: self.seed,
            violation,
            history: history.format_recent(),
            params: params(),
            history_hash,
        }))
    }
}
