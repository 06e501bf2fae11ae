//! `repair` and `index`: the only commands that change files, and only with `--apply`.
//!
//! | Step | Module |
//! | --- | --- |
//! | Check that individually named files form a complete log | `individual_files` |
//! | Check that no journal holds records of the partition | `journal_check` |
//! | Check that no other process uses the partition | `lock` |
//! | Scan every file and decide on the changes | `plan` |
//! | Apply the changes in a crash-safe order | `apply`, `files` |
//! | Report the result | this module |
//!
//! `docs/dump.md` and the crate's `README.md` describe what a repair means for offsets, the durable
//! mark, the engine and the Iggy server.

mod apply;
pub(crate) mod args;
mod files;
pub(crate) mod index;
pub(crate) mod index_show;
mod individual_files;
mod journal_check;
mod lock;
mod plan;
pub(crate) mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};

use corelog_format::names;

use crate::commands::topic_args::{add_names_from_catalogs, report_discovery_problems};
use crate::failure::{EscapedPath, Failure};
use crate::output::json::ListWriter;
use crate::scan::durable_mark::{DurableState, ManifestProblem};
use crate::scan::metadata_files::{self, IncompleteBackup};
use crate::scan::tiered::TieringState;
use crate::session::Session;
use crate::source::AccessOptions;
use crate::source::discover::{self, AcceptedInputs, Partition};
use lock::take_or_check_locks;
use report::PartitionRepairReport;

/// The options of a repair.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RepairOptions {
    /// Whether to change files. Otherwise the plan is only printed.
    pub(crate) apply: bool,
    /// Whether to accept offsets as lost even if the bucket may have them.
    pub(crate) ignore_bucket: bool,
}

/// Repairs the partitions or, without `--apply`, prints the plans.
pub(crate) fn run(session: &mut Session, args: &args::RepairArgs) -> Result<(), Failure> {
    let options = RepairOptions { apply: args.apply, ignore_bucket: args.ignore_bucket };
    let partitions = &find_repairable_partitions(session, &args.paths)?;
    let mut list = ListWriter::begin(&mut session.out, args.json, "partitions")?;
    let mut reported_lock = None;
    for partition in partitions {
        let partition = match individual_files::partition_to_repair(partition) {
            Ok(Ok(partition)) => partition,
            Ok(Err(why)) => {
                session.report_refused_repair(why)?;
                continue;
            }
            Err(failure) => {
                session.report_failure(failure)?;
                continue;
            }
        };
        match repair_unless_journal_has_records(session, &partition, options) {
            Ok(RepairOutcome::Finished(done)) => {
                if done.plan.is_needed() && done.quarantined.is_none() {
                    session.record_damage();
                }
                match args.json {
                    true => list.write_item(&mut session.out, &done.json())?,
                    false => write!(session.out, "{done}")?,
                }
            }
            // The partitions of a data directory share its lock, so report it only once.
            Ok(RepairOutcome::Locked(path)) if reported_lock.as_ref() == Some(&path) => {}
            Ok(RepairOutcome::Locked(path)) => {
                report_refusal_for_locked_file(session, reported_lock.insert(path).as_path())?
            }
            Ok(RepairOutcome::NeedsJournalReplay(why)) => session.report_refused_repair(why)?,
            Err(failure) => session.report_failure(failure)?,
        }
    }
    Ok(list.end(&mut session.out)?)
}

/// Finds the partitions under `paths`. Refuses incomplete backups, and leaves out their partitions.
fn find_repairable_partitions(
    session: &mut Session,
    paths: &[PathBuf],
) -> Result<Vec<Partition>, Failure> {
    let mut found = discover::discover_accepted_inputs(paths, AcceptedInputs::PlainFileSegments);
    add_names_from_catalogs(&mut found);
    let mut refused = BTreeSet::from_iter(
        found.data_dirs.iter().filter_map(|it| IncompleteBackup::detect_in(it)),
    );
    let mut partitions = report_discovery_problems(session, found)?;
    partitions.retain(|partition| {
        let backup = metadata_files::enclosing_incomplete_backup(&partition.dir);
        let is_repairable = backup.is_none();
        refused.extend(backup);
        is_repairable
    });
    refused.iter().try_for_each(|backup| session.report_refused_repair(backup))?;
    Ok(partitions)
}

fn report_refusal_for_locked_file(session: &mut Session, path: &Path) -> Result<(), Failure> {
    let path = EscapedPath(path);
    session.report_refused_repair(format_args!(
        "{path}: held by another process; close the engine that has it open and try again"
    ))
}

/// The outcome of an attempt to repair a partition.
enum RepairOutcome {
    Finished(Box<PartitionRepairReport>),
    /// Another process has locked this file.
    Locked(PathBuf),
    /// A journal has to be replayed first. Holds the message for the user.
    NeedsJournalReplay(String),
}

/// Calls [`repair_partition`], unless a journal holds records of the partition.
fn repair_unless_journal_has_records(
    session: &mut Session,
    partition: &Partition,
    options: RepairOptions,
) -> Result<RepairOutcome, Failure> {
    match journal_check::reason_to_refuse_repair(session, partition)? {
        Some(why) => Ok(lock::find_locked_file(partition)
            .map_or(RepairOutcome::NeedsJournalReplay(why), RepairOutcome::Locked)),
        None => repair_partition(partition, options),
    }
}

/// Plans the repair and, with `apply`, carries it out. In that case the locks are taken before any
/// file is read.
fn repair_partition(
    partition: &Partition,
    RepairOptions { apply, ignore_bucket }: RepairOptions,
) -> Result<RepairOutcome, Failure> {
    let _locks = match take_or_check_locks(partition, apply)? {
        Ok(locks) => locks,
        Err(path) => return Ok(RepairOutcome::Locked(path)),
    };
    let durable = match DurableState::read(&partition.dir)? {
        (_, Some(ManifestProblem::Unusable(why))) => {
            return Err(Failure::unusable_path(&partition.dir.join(names::MANIFEST_FILE), why));
        }
        (durable, _) => durable,
    };
    let access = AccessOptions { ignore_locks: apply, ..AccessOptions::default() };
    let mut plan = plan::plan_repair(partition, &durable, access)?;
    if !ignore_bucket {
        plan = plan.leave_to_broker_if_in_bucket(&TieringState::read(&partition.dir));
    }
    let quarantined = match apply && !plan.is_empty() {
        true => Some(apply::apply_and_list_quarantined(partition, &plan, &mut |_| Ok(()))?),
        false => None,
    };
    Ok(RepairOutcome::Finished(Box::new(PartitionRepairReport {
        dir: partition.dir.clone(),
        names: partition.names.clone(),
        plan,
        quarantined,
    })))
}

/// The result of a repair, or of planning one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// Whether the partition needed a repair.
    pub needed: bool,
    /// The offset ranges that no batch holds after the repair: the start and, if it is known, the
    /// exclusive end.
    pub lost: Vec<(u64, Option<u64>)>,
    /// Descriptions of the problems that the repair leaves unresolved.
    pub left: Vec<String>,
    /// The paths of the files that were saved in the quarantine directory.
    pub quarantined: Vec<PathBuf>,
}

/// Repairs the partition in `dir` as `corelog-dump repair` does; nothing is changed without
/// `apply`.
///
/// # Errors
/// Returns a message if another process has locked one of the partition's files, a file cannot be
/// read or written, or the partition has records in a journal or belongs to an incomplete backup.
pub fn repair(dir: &Path, apply: bool) -> Result<Repair, String> {
    crate::source::flock::forget_locks();
    let found =
        discover::discover_accepted_inputs(&[dir.to_path_buf()], AcceptedInputs::PlainFileSegments);
    let partition = match (&found.failures[..], &found.partitions[..]) {
        ([], [partition]) => partition,
        ([failure, ..], _) => return Err(failure.to_string()),
        _ => return Err(format!("{}: not a single partition", EscapedPath(dir))),
    };
    if let Some(backup) = metadata_files::enclosing_incomplete_backup(&partition.dir) {
        return Err(backup.to_string());
    }
    let options = RepairOptions { apply, ..RepairOptions::default() };
    match repair_unless_journal_has_records(
        &mut Session::silent(AccessOptions::default()),
        partition,
        options,
    ) {
        Ok(RepairOutcome::Finished(done)) => {
            let PartitionRepairReport { plan, quarantined, .. } = *done;
            Ok(Repair {
                needed: plan.is_needed(),
                lost: plan.lost_offsets.iter().map(|lost| (lost.from, lost.to)).collect(),
                left: plan.unresolved_problems,
                quarantined: quarantined.unwrap_or_default(),
            })
        }
        Ok(RepairOutcome::Locked(path)) => {
            Err(format!("{}: held by another process", EscapedPath(&path)))
        }
        Ok(RepairOutcome::NeedsJournalReplay(why)) => Err(why),
        Err(failure) => Err(failure.to_string()),
    }
}
