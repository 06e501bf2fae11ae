//! The commands that check, repair, and say something about the program itself.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap_complete::Shell;

use crate::commands::about;
use crate::commands::about::args::Output;
use crate::commands::job::announced;
use crate::commands::repair;
use crate::commands::repair::args::{IndexCommand, RepairArgs};
use crate::commands::repair::index_show;
use crate::commands::verify;
use crate::commands::verify::args::{VerifyArgs, jobs};
use crate::failure::Failure;
use crate::scan::records::{self, IncompleteBackup};
use crate::session::Session;
use crate::source::discover::{self, Accept, Found, Partition};

/// One of them, ready to be done.
pub(crate) enum Upkeep {
    Verify { found: Found, how: verify::How },
    Index { found: Found, how: repair::How, rebuild: bool },
    IndexShow { found: Found, ndjson: bool, json: bool },
    Repair { found: Found, how: repair::How },
    Schema(Output),
    Completions(Shell),
    Man(Vec<String>),
}

impl Upkeep {
    /// `verify` as it was typed.
    pub(crate) fn verify(args: VerifyArgs) -> Upkeep {
        let VerifyArgs { paths, topics, json, level, jobs: asked } = args;
        let how = verify::How { json, level, jobs: jobs(asked), backlogs: true };
        if topics.selects_all() {
            // The report on a data directory already lists what is missing from it.
            let found = match paths.iter().any(|it| it.is_dir() && !discover::is_data_dir(it)) {
                true => topics.discover(&paths, Accept::Streams),
                false => discover::discover(&paths),
            };
            return Upkeep::Verify { found, how };
        }
        let mut found = topics.discover(&paths, Accept::Streams);
        // As if the selected directories had been named.
        found.homes.clear();
        if found.partitions.is_empty() && found.failures.is_empty() && found.missing.is_empty() {
            let why = "no partition directory matches the selection, so nothing was verified";
            found.failures.push(Failure::not_ours(&paths[0], why));
        }
        Upkeep::Verify { found, how }
    }

    /// `index check`, `index rebuild` or `index show`.
    pub(crate) fn index(command: IndexCommand) -> Upkeep {
        let (paths, apply, json, rebuild) = match command {
            IndexCommand::Check(args) => (args.paths, false, args.json, false),
            IndexCommand::Rebuild(args) => (args.paths, args.apply, args.json, true),
            IndexCommand::Show(args) => {
                let found = discover::accepting(&args.paths, Accept::Indexes);
                return Upkeep::IndexShow { found, ndjson: args.ndjson, json: args.json };
            }
        };
        let how = repair::How { apply, json, ..repair::How::default() };
        let paths: Vec<PathBuf> = paths.into_iter().map(log_of_index).collect();
        let accept = if rebuild { Accept::InPlace } else { Accept::Streams };
        Upkeep::Index { found: discover::accepting(&paths, accept), how, rebuild }
    }

    /// `repair`.
    pub(crate) fn repair(args: &RepairArgs) -> Upkeep {
        let how =
            repair::How { apply: args.apply, json: args.json, ignore_bucket: args.ignore_bucket };
        Upkeep::Repair { found: discover::accepting(&args.paths, Accept::InPlace), how }
    }

    /// Does it.
    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        match self {
            Upkeep::Verify { found, how } => {
                let homes = found.homes.clone();
                let partitions = announced(session, found)?;
                verify::run(session, &partitions, &homes, how)
            }
            Upkeep::Index { found, how, rebuild } => {
                let partitions = match rebuild {
                    true => repairable(session, found)?,
                    false => announced(session, found)?,
                };
                repair::indexes(session, &partitions, how, rebuild)
            }
            Upkeep::IndexShow { found, ndjson, json } => {
                let partitions = announced(session, found)?;
                index_show::run(session, &partitions, ndjson, json)
            }
            Upkeep::Repair { found, how } => {
                let partitions = repairable(session, found)?;
                repair::run(session, &partitions, how)
            }
            Upkeep::Schema(output) => about::schema(session, output),
            Upkeep::Completions(shell) => about::completions(session, shell),
            Upkeep::Man(command) => about::man(session, &command),
        }
    }
}

/// The log beside a named index, if there is one. Any other path is returned unchanged.
fn log_of_index(path: PathBuf) -> PathBuf {
    let log = path.with_extension("log");
    let is_index = path.extension().is_some_and(|extension| extension == "index");
    if is_index && !path.is_dir() && log.is_file() { log } else { path }
}

/// Like [`announced`], but refuses incomplete backups and leaves out their partitions.
fn repairable(session: &mut Session, found: Found) -> Result<Vec<Partition>, Failure> {
    let mut refused: BTreeSet<_> =
        found.homes.iter().filter_map(|home| IncompleteBackup::at(home)).collect();
    let mut partitions = announced(session, found)?;
    partitions.retain(|partition| {
        let backup = records::incomplete_backup_around(&partition.dir);
        let is_repairable = backup.is_none();
        refused.extend(backup);
        is_repairable
    });
    for backup in refused {
        session.refuse(backup)?;
    }
    Ok(partitions)
}
