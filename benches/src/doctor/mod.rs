//! The `doctor` command: checks whether this machine and directory are suitable, and advises on any
//! problems.
//!
//! It first collects facts (the machine's properties, and the results of test I/O on the disk). The
//! checks are a pure function of those facts, so tests can simulate any machine.

mod checks;
mod disk_probe;

use std::io::{self, Write};
use std::path::Path;

use serde_json::{Value, json};

use crate::interrupt::Interrupt;
use crate::machine::{BackgroundCpuLoad, Machine};
use crate::report::SCHEMA_VERSION;
use crate::work_dir::WorkDir;

use checks::run_checks;
use disk_probe::DiskProbeResults;

/// The facts about the machine and the disk that the checks evaluate.
#[derive(Debug, Clone, Default)]
pub(crate) struct SystemFacts {
    machine: Machine,
    disk_probe: DiskProbeResults,
    lacks_fallocate: bool,
}

/// The status of one check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckStatus {
    /// No problem was found.
    Pass,
    /// The kernel does not report the information, or the test was not run.
    Unknown,
    /// The engine works, but measurements or throughput suffer.
    Warning,
    /// The engine cannot work under this condition.
    Fail,
}

impl CheckStatus {
    fn label(self) -> &'static str {
        match self {
            CheckStatus::Pass => "ok",
            CheckStatus::Unknown => "unknown",
            CheckStatus::Warning => "poor",
            CheckStatus::Fail => "UNFIT",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckResult {
    pub(crate) name: &'static str,
    pub(crate) status: CheckStatus,
    /// A description of what the check observed.
    pub(crate) finding: String,
    /// The recommended action, if any.
    pub(crate) advice: Option<String>,
}

/// The results of all checks.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    dir: String,
    checks: Vec<CheckResult>,
    machine: Machine,
}

/// Examines the machine, and tests the disk of `dir` in `work_dir`, a temporary directory inside
/// it.
pub(crate) fn diagnose_machine(dir: &Path, work_dir: &WorkDir, interrupt: &Interrupt) -> Diagnosis {
    let machine = Machine {
        background_load: BackgroundCpuLoad::sample(),
        ..Machine::detect(work_dir.path())
    };
    let trial = DiskProbeResults::run(work_dir, interrupt);
    let facts =
        SystemFacts { machine, disk_probe: trial, lacks_fallocate: work_dir.lacks_fallocate() };
    let checks = run_checks(&facts);
    Diagnosis { dir: dir.display().to_string(), checks, machine: facts.machine }
}

impl Diagnosis {
    /// Returns false if any check found a problem that prevents the engine from working.
    pub(crate) fn is_machine_suitable(&self) -> bool {
        self.checks.iter().all(|check| check.status != CheckStatus::Fail)
    }

    /// Prints one line per check, each followed by its advice, and then the verdict.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        for CheckResult { name, status, finding, advice } in &self.checks {
            writeln!(out, "{:<8} {name:<20} {finding}", status.label())?;
            if let Some(advice) = advice {
                writeln!(out, "{:<8} {:<20} -> {advice}", "", "")?;
            }
        }
        let count = |status| self.checks.iter().filter(|one| one.status == status).count();
        let verdict = match (count(CheckStatus::Fail), count(CheckStatus::Warning)) {
            (0, 0) => "suitable".to_owned(),
            (0, poor) => {
                format!("suitable, with warnings in {poor} of {} checks", self.checks.len())
            }
            (unfit, _) => format!("NOT suitable: {unfit} of {} checks failed", self.checks.len()),
        };
        writeln!(out, "\n{} is {verdict}.", self.dir)
    }

    pub(crate) fn to_json(&self) -> Value {
        let check = |check: &CheckResult| {
            json!({
                "name": check.name,
                "standing": check.status.label().to_lowercase(),
                "found": check.finding,
                "advice": check.advice,
            })
        };
        json!({
            "schema": SCHEMA_VERSION,
            "dir": self.dir,
            "fit": self.is_machine_suitable(),
            "checks": self.checks.iter().map(check).collect::<Vec<_>>(),
            "machine": self.machine.to_json(),
        })
    }
}

#[cfg(test)]
mod tests;
