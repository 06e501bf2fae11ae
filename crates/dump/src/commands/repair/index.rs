//! `index check` and `index rebuild`: report the state of each index. A rebuild replaces faulty
//! indexes, and also writes pending indexes, which the engine has not finished yet.

use std::borrow::Cow;
use std::io::Write;
use std::ops::Not;
use std::path::{Path, PathBuf};

use corelog_format::names;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::IndexCommand;
use super::files::PartitionDir;
use super::individual_files::refusal_for_name_without_offset;
use super::{
    apply, find_repairable_partitions, index_show, report_refusal_for_locked_file,
    take_or_check_locks,
};
use crate::commands::topic_args::report_discovery_problems;
use crate::commands::verify::verify_partition_unless_replaced_meanwhile;
use crate::failure::{EscapedPath, Failure};
use crate::output::json::ListWriter;
use crate::scan::index_check::{IndexState, index_path_of};
use crate::scan::partition_watcher::PartitionWatcher;
use crate::session::Session;
use crate::source::discover;

#[derive(Serialize, JsonSchema)]
pub(crate) struct IndexReport<'a> {
    path: Cow<'a, str>,
    index: IndexOutcome,
    /// The engine has yet to write the index, so its state is normal.
    #[serde(skip_serializing_if = "Not::not")]
    #[schemars(extend("const" = true))]
    index_pending: bool,
    batches: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum IndexOutcome {
    Rebuilt,
    #[serde(untagged)]
    Found(IndexState),
}

pub(crate) fn run(session: &mut Session, command: &IndexCommand) -> Result<(), Failure> {
    let (paths, is_json, rebuild, apply) = match command {
        IndexCommand::Show(args) => return index_show::run(session, args),
        IndexCommand::Check(args) => (&args.paths, args.json, false, false),
        IndexCommand::Rebuild(args) => (&args.paths, args.json, true, args.apply),
    };
    let paths = Vec::from_iter(paths.iter().map(|path| log_path_for_index(path)));
    let partitions = &match rebuild {
        true => find_repairable_partitions(session, &paths)?,
        false => report_discovery_problems(session, discover::discover(&paths))?,
    };
    let mut list = ListWriter::begin(&mut session.out, is_json, "indexes")?;
    // The partitions of a data directory share its lock, so they would all report the same refusal.
    session.suppress_duplicate_diagnostics();
    let watcher = &mut PartitionWatcher::new(partitions);
    for partition in partitions {
        let locks = rebuild.then(|| take_or_check_locks(partition, apply)).transpose()?;
        if let Some(Err(path)) = &locks {
            report_refusal_for_locked_file(session, path)?;
            continue;
        }
        let verified = verify_partition_unless_replaced_meanwhile(session, watcher, partition)?;
        for report in verified.into_iter().flat_map(|(reports, _)| reports) {
            let is_faulty = report.index.is_faulty();
            let is_wanted = is_faulty || report.index.is_pending && report.batches > 0;
            let rebuilt = report.offset_in_name.filter(|_| is_wanted && apply);
            if let Some(log) = rebuilt {
                apply::rebuild_index(
                    &PartitionDir::prepare_for_repair(&partition.dir)?,
                    partition,
                    log,
                )?;
            } else if is_faulty {
                session.record_damage();
            }
            let is_due = rebuild && is_faulty && rebuilt.is_none();
            if is_due && report.offset_in_name.is_none() {
                session.print_diagnostic(match partition.has_export() {
                    true => format!("{}: an export has no index", EscapedPath(&report.path)),
                    false => refusal_for_name_without_offset(&report.path, report.first_offset),
                })?;
            }
            let path = index_path_of(&report.path);
            if is_json {
                let item = IndexReport {
                    path: path.to_string_lossy(),
                    index: rebuilt
                        .map_or(IndexOutcome::Found(report.index.state), |_| IndexOutcome::Rebuilt),
                    index_pending: report.index.is_pending && rebuilt.is_none(),
                    batches: report.batches,
                };
                list.write_item(&mut session.out, &item)?;
            } else {
                let state = rebuilt.map_or(report.index.to_string(), |_| "rebuilt".to_owned());
                let can_rebuild = is_due && report.offset_in_name.is_some();
                let hint = if can_rebuild { "; run with --apply to rebuild it" } else { "" };
                writeln!(session.out, "{state:<9} {}{hint}", EscapedPath(&path))?;
            }
        }
    }
    Ok(list.end(&mut session.out)?)
}

/// Maps the path of an index to its log file, if that exists. Any other path is returned unchanged.
fn log_path_for_index(path: &Path) -> PathBuf {
    let log = names::with_suffix(path, names::LOG_SUFFIX);
    let is_index = names::has_suffix(path, names::INDEX_SUFFIX);
    if is_index && !path.is_dir() && log.is_file() { log } else { path.to_owned() }
}
