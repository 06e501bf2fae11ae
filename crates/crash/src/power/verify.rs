//! The process that opens an engine on what a power cut has left, and judges it.
//!
//! It says on its standard output what it knows, whenever it knows more: everything that is there
//! after the opening, what it is about to append, what was answered. Each time the whole, as a
//! ledger, and then the line `known`: the next power cut is judged by that.

use std::fs;
use std::path::Path;

use super::plan::Plan;
use crate::checker::{CheckOptions, CheckStats, check_directory_with_progress};
use crate::history::{Crash, History, Violation};
use crate::ledger::{Event, Ledger};

/// Ends what was known at one moment.
pub const CHECKPOINT_MARKER: &str = "known";

/// Judges the data directory `dir` by the ledger in the file `ledger`.
///
/// # Errors
/// The first broken promise, in words.
pub fn verify(plan: &Plan, dir: &Path, ledger: &Path) -> Result<CheckStats, String> {
    let text = fs::read_to_string(ledger).map_err(|error| error.to_string())?;
    let ledger = Ledger::parse(&text).map_err(|error| error.to_string())?;
    check_against_ledger(plan, dir, &ledger).map_err(|violation| violation.to_string())
}

fn check_against_ledger(plan: &Plan, dir: &Path, ledger: &Ledger) -> Result<CheckStats, Violation> {
    let mut history = History::new(plan.content, "see below");
    for (id, enforce_fsync) in plan.partitions() {
        history.add_partition(id, enforce_fsync);
    }
    history.record(ledger)?;
    history.record_crash(Crash::PowerCut);
    let created = ledger.entries.iter().any(|entry| entry.event == Event::Opened);
    let [setup, again] = plan.checker_setups(ledger.entries.len() as u64);
    let checks = CheckOptions { setup, check_appends: true, reopen: Some(again) };
    let stats = check_directory_with_progress(&mut history, dir, checks, &mut |history| {
        print_checkpoint(history, created)
    })?;
    // It appended to every partition that the engine knows.
    if created
        && let Some(id) = plan.partitions().map(|(id, _)| id).find(|id| history.known_end(*id) == 0)
    {
        let violation =
            history.violation("every partition whose creation was acknowledged", "an unknown one");
        return Err(Violation { partition: Some(id), ..violation });
    }
    Ok(stats)
}

fn print_checkpoint(history: &History, created: bool) {
    if created {
        Event::Opened.print();
    }
    for event in history.export_events() {
        event.print();
    }
    println!("{CHECKPOINT_MARKER}");
}
