//! The process that opens an engine on the image after a power cut, and checks it.
//!
//! It prints a checkpoint to standard output after reading the recovered data, before its own
//! appends, and after their acknowledgement. A checkpoint is its whole history as a ledger,
//! followed by the line `known`. A power cut during the check is verified against the last
//! checkpoint.

use std::path::Path;

use super::plan::WorkloadPlan;
use crate::checker::{CheckOptions, CheckStats, check_directory_with_progress};
use crate::history::{Crash, History, Violation};
use crate::ledger::{Event, Ledger};

/// The line that ends a checkpoint.
pub const CHECKPOINT_END_LINE: &str = "known";

/// Checks the data directory `dir` against `ledger`.
///
/// # Errors
/// A description of the first violation.
pub fn verify(plan: &WorkloadPlan, dir: &Path, ledger: &Ledger) -> Result<CheckStats, Violation> {
    let mut history = History::new(plan.generator, "see below");
    for (id, enforce_fsync) in plan.partitions_with_fsync_flag() {
        history.add_partition(id, enforce_fsync);
    }
    history.record_ledger(ledger)?;
    history.record_crash(Crash::PowerCut);
    let topics_created = ledger.entries.iter().any(|entry| entry.event == Event::EngineOpened);
    let [setup, again] = plan.checker_setups(ledger.entries.len() as u64);
    let checks = CheckOptions { setup, append_and_read_back: true, reopen_setup: Some(again) };
    let stats = check_directory_with_progress(&mut history, dir, checks, &mut |history| {
        print_checkpoint(history, topics_created)
    })?;
    // The checker has appended a batch to every partition that exists. If the history has no batch
    // for a partition, that partition was therefore lost.
    if topics_created
        && let Some(id) = plan
            .partitions_with_fsync_flag()
            .map(|(id, _)| id)
            .find(|id| history.known_end_offset(*id) == 0)
    {
        let violation =
            history.violation("every partition whose creation was acknowledged", "an unknown one");
        return Err(Violation { partition: Some(id), ..violation });
    }
    Ok(stats)
}

fn print_checkpoint(history: &History, topics_created: bool) {
    if topics_created {
        Event::EngineOpened.print();
    }
    for event in history.export_events() {
        event.print();
    }
    println!("{CHECKPOINT_END_LINE}");
}
