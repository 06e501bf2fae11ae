//! `index check` and `index rebuild`: report the state of each index. A rebuild replaces faulty
//! indexes, and also writes pending indexes, which the engine has not finished yet.

use std::io::Write;
use std::path::{Path, PathBuf};

use corelog_format::names;
use serde_json::json;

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
        let locks = if rebuild { take_or_check_locks(partition, apply)? } else { Ok(None) };
        if let Err(path) = &locks {
            report_refusal_for_locked_file(session, path)?;
            continue;
        }
        let verified = verify_partition_unless_replaced_meanwhile(session, watcher, partition)?;
        for report in verified.into_iter().flat_map(|(reports, _)| reports) {
            let is_faulty = report.index.is_faulty();
            let is_wanted = is_faulty || report.index != IndexState::Ok && report.batches > 0;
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
                    false => refusal_for_name_without_offset(&report.path, report.first_offset)
                        .to_string(),
                })?;
            }
            let path = index_path_of(&report.path);
            let state = rebuilt.map_or(report.index.as_str(), |_| "rebuilt");
            if is_json {
                let object = |state| json!({"path": path.to_string_lossy(), "index": state, "batches": report.batches});
                let item = match rebuilt {
                    Some(_) => object(state),
                    None => report.index.add_pending_flag_to_json(object(
                        report.index.with_pending_as_stale_or_missing().as_str(),
                    )),
                };
                list.write_item(&mut session.out, &item)?;
            } else {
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
