//! Resolves and runs the maintenance commands (`verify`, `index`, `repair`) and the commands that
//! describe the program (`schema`, `completions`, `man`).

use std::collections::BTreeSet;
use std::path::PathBuf;

use corelog_cli::completions::Shell;
use corelog_format::names;

use crate::commands::job::report_discovery_problems;
use crate::commands::program_info;
use crate::commands::program_info::args::JsonOutputKind;
use crate::commands::repair;
use crate::commands::repair::args::{IndexCommand, RepairArgs};
use crate::commands::repair::index_show;
use crate::commands::verify;
use crate::commands::verify::args::{VerifyArgs, jobs_or_cpu_count};
use crate::failure::Failure;
use crate::scan::metadata_files::{self, IncompleteBackup};
use crate::session::Session;
use crate::source::discover::{self, AcceptedInputs, Discovery, Partition};

/// A maintenance command, or one of `schema`, `completions` and `man`, that is ready to run.
pub(crate) enum MaintenanceTask {
    Verify { discovery: Discovery, options: verify::VerifyOptions },
    IndexCheckOrRebuild { discovery: Discovery, options: repair::RepairOptions, rebuild: bool },
    IndexShow { discovery: Discovery, ndjson: bool, json: bool },
    Repair { discovery: Discovery, options: repair::RepairOptions },
    Schema(JsonOutputKind),
    Completions(Shell),
    Man(Vec<String>),
}

impl MaintenanceTask {
    pub(crate) fn from_verify_args(args: VerifyArgs) -> MaintenanceTask {
        let VerifyArgs { paths, topics, json, level, jobs: requested_jobs } = args;
        let options = verify::VerifyOptions {
            json,
            level,
            parallel_jobs: jobs_or_cpu_count(requested_jobs),
            reports_backlogs: true,
        };
        if topics.selects_all() {
            // `topics.discover` also looks for missing files. That is needed only for directories
            // other than data directories, because `verify` itself lists the files that a data
            // directory lacks.
            let found = match paths.iter().any(|it| it.is_dir() && !discover::is_data_dir(it)) {
                true => topics.discover_partitions(&paths, AcceptedInputs::SegmentsFromAnySource),
                false => discover::discover(&paths),
            };
            return MaintenanceTask::Verify { discovery: found, options };
        }
        let mut found = topics.discover_partitions(&paths, AcceptedInputs::SegmentsFromAnySource);
        // Skip the checks of whole data directories, as if the user had named only the selected
        // partition directories.
        found.data_dirs.clear();
        if found.partitions.is_empty()
            && found.failures.is_empty()
            && found.missing_data_messages.is_empty()
        {
            let why = "no partition directory matches the selection, so nothing was verified";
            found.failures.push(Failure::unusable_path(&paths[0], why));
        }
        MaintenanceTask::Verify { discovery: found, options }
    }

    /// Resolves the arguments of `index check`, `index rebuild` or `index show`.
    pub(crate) fn from_index_command(command: IndexCommand) -> MaintenanceTask {
        let (paths, apply, json, rebuild) = match command {
            IndexCommand::Check(args) => (args.paths, false, args.json, false),
            IndexCommand::Rebuild(args) => (args.paths, args.apply, args.json, true),
            IndexCommand::Show(args) => {
                let found = discover::discover_accepted_inputs(
                    &args.paths,
                    AcceptedInputs::SegmentsAndIndexes,
                );
                return MaintenanceTask::IndexShow {
                    discovery: found,
                    ndjson: args.ndjson,
                    json: args.json,
                };
            }
        };
        let options = repair::RepairOptions { apply, json, ..repair::RepairOptions::default() };
        let paths: Vec<PathBuf> = paths.into_iter().map(log_path_for_index).collect();
        let accept = if rebuild {
            AcceptedInputs::PlainFileSegments
        } else {
            AcceptedInputs::SegmentsFromAnySource
        };
        MaintenanceTask::IndexCheckOrRebuild {
            discovery: discover::discover_accepted_inputs(&paths, accept),
            options,
            rebuild,
        }
    }

    pub(crate) fn from_repair_args(args: &RepairArgs) -> MaintenanceTask {
        let options = repair::RepairOptions {
            apply: args.apply,
            json: args.json,
            ignore_bucket: args.ignore_bucket,
        };
        MaintenanceTask::Repair {
            discovery: discover::discover_accepted_inputs(
                &args.paths,
                AcceptedInputs::PlainFileSegments,
            ),
            options,
        }
    }

    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        match self {
            MaintenanceTask::Verify { discovery: found, options } => {
                let data_dirs = found.data_dirs.clone();
                let partitions = report_discovery_problems(session, found)?;
                verify::run(session, &partitions, &data_dirs, options)
            }
            MaintenanceTask::IndexCheckOrRebuild { discovery: found, options, rebuild } => {
                let partitions = match rebuild {
                    true => repairable_partitions(session, found)?,
                    false => report_discovery_problems(session, found)?,
                };
                repair::check_or_rebuild_indexes(session, &partitions, options, rebuild)
            }
            MaintenanceTask::IndexShow { discovery: found, ndjson, json } => {
                let partitions = report_discovery_problems(session, found)?;
                index_show::run(session, &partitions, ndjson, json)
            }
            MaintenanceTask::Repair { discovery: found, options } => {
                let partitions = repairable_partitions(session, found)?;
                repair::run(session, &partitions, options)
            }
            MaintenanceTask::Schema(output) => program_info::print_schema(session, output),
            MaintenanceTask::Completions(shell) => program_info::print_completions(session, shell),
            MaintenanceTask::Man(command) => program_info::print_man_page(session, &command),
        }
    }
}

/// Maps the path of an index to its log file, if that exists. Any other path is returned unchanged.
fn log_path_for_index(path: PathBuf) -> PathBuf {
    let log = names::with_suffix(&path, names::LOG_SUFFIX);
    let is_index = names::has_suffix(&path, names::INDEX_SUFFIX);
    if is_index && !path.is_dir() && log.is_file() { log } else { path }
}

/// Like [`report_discovery_problems`], but refuses incomplete backups and leaves out their
/// partitions.
fn repairable_partitions(
    session: &mut Session,
    found: Discovery,
) -> Result<Vec<Partition>, Failure> {
    let mut refused: BTreeSet<_> = found
        .data_dirs
        .iter()
        .filter_map(|data_dir| IncompleteBackup::detect_in(data_dir))
        .collect();
    let mut partitions = report_discovery_problems(session, found)?;
    partitions.retain(|partition| {
        let backup = metadata_files::enclosing_incomplete_backup(&partition.dir);
        let is_repairable = backup.is_none();
        refused.extend(backup);
        is_repairable
    });
    for backup in refused {
        session.report_refused_repair(backup)?;
    }
    Ok(partitions)
}
