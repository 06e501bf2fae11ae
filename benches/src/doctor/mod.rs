//! The `doctor` command: checks whether this machine and directory are suitable, and advises on any
//! problems.
//!
//! It first collects facts (the machine's properties, and the results of test I/O on the disk). The
//! checks are a pure function of those facts, so tests can simulate any machine.

mod checks;
mod disk_probe;

use std::io::{self, Write};
use std::path::Path;

use schemars::JsonSchema;
use serde::Serialize;

use crate::interrupt::Interrupt;
use crate::machine::Machine;
use crate::report::schema::SchemaVersion;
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) enum CheckStatus {
    /// No problem was found.
    #[serde(rename = "ok")]
    Pass,
    /// The kernel does not report the information, or the test was not run.
    #[serde(rename = "unknown")]
    Unknown,
    /// The engine works, but measurements or throughput suffer.
    #[serde(rename = "poor")]
    Warning,
    /// The engine cannot work under this condition.
    #[serde(rename = "unfit")]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct CheckResult {
    pub(crate) name: &'static str,
    #[serde(rename = "standing")]
    pub(crate) status: CheckStatus,
    /// A description of what the check observed.
    #[serde(rename = "found")]
    pub(crate) finding: String,
    /// The recommended action, if any.
    pub(crate) advice: Option<String>,
}

/// The results of all checks.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Diagnosis {
    schema: SchemaVersion<1>,
    dir: String,
    /// False if any check found a problem that prevents the engine from working.
    #[serde(rename = "fit")]
    pub(crate) is_suitable: bool,
    checks: Vec<CheckResult>,
    machine: Machine,
}

/// Examines the machine, and tests the disk of `dir` in `work_dir`, a temporary directory inside
/// it.
pub(crate) fn diagnose_machine(dir: &Path, work_dir: &WorkDir, interrupt: &Interrupt) -> Diagnosis {
    let machine = Machine::detect(work_dir.path()).with_background_load();
    let trial = DiskProbeResults::run(work_dir, interrupt);
    let facts =
        SystemFacts { machine, disk_probe: trial, lacks_fallocate: work_dir.lacks_fallocate() };
    Diagnosis::new(dir.display().to_string(), facts)
}

impl Diagnosis {
    fn new(dir: String, facts: SystemFacts) -> Diagnosis {
        let checks = run_checks(&facts);
        let is_suitable = checks.iter().all(|check| check.status != CheckStatus::Fail);
        Diagnosis { schema: SchemaVersion, dir, is_suitable, checks, machine: facts.machine }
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
}

#[cfg(test)]
mod tests;
