//! `doctor`: whether this machine and this directory are fit, and what to do where they are not.
//!
//! Facts first (`machine`, and a `trial` on the disk itself), then judgements: a pure function of
//! the facts, so that tests can inject any machine.

mod checks;
mod trial;

use std::io::{self, Write};
use std::path::Path;

use serde_json::{Value, json};

use crate::interrupt::Interrupt;
use crate::machine::{Load, Machine};
use crate::place::Place;
use crate::report::SCHEMA_VERSION;

use checks::checks;
use trial::DiskTrial;

/// Everything that is judged.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observations {
    machine: Machine,
    trial: DiskTrial,
    lacks_fallocate: bool,
}

/// How a thing stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckStatus {
    /// As it should be.
    Fit,
    /// The kernel does not say.
    Unknown,
    /// It works, but figures or throughput suffer.
    Poor,
    /// The engine cannot work like this.
    Unfit,
}

impl CheckStatus {
    fn label(self) -> &'static str {
        match self {
            CheckStatus::Fit => "ok",
            CheckStatus::Unknown => "unknown",
            CheckStatus::Poor => "poor",
            CheckStatus::Unfit => "UNFIT",
        }
    }
}

/// One thing that was looked at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) status: CheckStatus,
    /// What was found.
    pub(crate) finding: String,
    /// What to do about it; None where nothing is to be done.
    pub(crate) advice: Option<String>,
}

/// What the doctor says.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    dir: String,
    checks: Vec<Check>,
    machine: Machine,
}

/// Examines the machine, and tests the disk of `dir` in `place`, a temporary directory inside it.
pub(crate) fn examine(dir: &Path, work_dir: &Place, interrupt: &Interrupt) -> Diagnosis {
    let machine = Machine { load: Load::sample(), ..Machine::detect(work_dir.path()) };
    let trial = DiskTrial::run(work_dir, interrupt);
    let facts = Observations { machine, trial, lacks_fallocate: work_dir.lacks_fallocate() };
    let checks = checks(&facts);
    Diagnosis { dir: dir.display().to_string(), checks, machine: facts.machine }
}

impl Diagnosis {
    /// False where the engine cannot work, or could not be tried.
    pub(crate) fn is_suitable(&self) -> bool {
        self.checks.iter().all(|check| check.status != CheckStatus::Unfit)
    }

    /// One screen for people: a line for each thing, and below it what to do.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        for Check { name, status, finding, advice } in &self.checks {
            writeln!(out, "{:<8} {name:<20} {finding}", status.label())?;
            if let Some(advice) = advice {
                writeln!(out, "{:<8} {:<20} -> {advice}", "", "")?;
            }
        }
        let count = |status| self.checks.iter().filter(|one| one.status == status).count();
        let verdict = match (count(CheckStatus::Unfit), count(CheckStatus::Poor)) {
            (0, 0) => "suitable".to_owned(),
            (0, poor) => {
                format!("suitable, with warnings in {poor} of {} checks", self.checks.len())
            }
            (unfit, _) => format!("NOT suitable: {unfit} of {} checks failed", self.checks.len()),
        };
        writeln!(out, "\n{} is {verdict}.", self.dir)
    }

    /// The same for scripts.
    pub(crate) fn to_json(&self) -> Value {
        let check = |check: &Check| {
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
            "fit": self.is_suitable(),
            "checks": self.checks.iter().map(check).collect::<Vec<_>>(),
            "machine": self.machine.to_json(),
        })
    }
}

#[cfg(test)]
mod tests;
