//! The commands that check, repair, and say something about the program itself.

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
use crate::session::Session;
use crate::source::discover::{self, Found};

/// One of them, ready to be done.
pub(crate) enum Upkeep {
    Verify { found: Found, how: verify::How },
    Index { found: Found, how: repair::How, rebuild: bool },
    IndexShow { found: Found, ndjson: bool },
    Repair { found: Found, how: repair::How },
    Schema(Output),
    Completions(Shell),
    Man(Vec<String>),
}

impl Upkeep {
    /// `verify` as it was typed.
    pub(crate) fn verify(args: VerifyArgs) -> Upkeep {
        let VerifyArgs { paths, json, level, jobs: asked } = args;
        let how = verify::How { json, level, jobs: jobs(asked) };
        Upkeep::Verify { found: discover::discover(&paths), how }
    }

    /// `index check`, `index rebuild` or `index show`.
    pub(crate) fn index(command: IndexCommand) -> Upkeep {
        let (paths, apply, json, rebuild) = match command {
            IndexCommand::Check(args) => (args.paths, false, args.json, false),
            IndexCommand::Rebuild(args) => (args.paths, args.apply, args.json, true),
            IndexCommand::Show(args) => {
                let found = discover::discover(&args.paths);
                return Upkeep::IndexShow { found, ndjson: args.ndjson };
            }
        };
        let how = repair::How { apply, json };
        Upkeep::Index { found: discover::discover(&paths), how, rebuild }
    }

    /// `repair`.
    pub(crate) fn repair(args: &RepairArgs) -> Upkeep {
        let how = repair::How { apply: args.apply, json: args.json };
        Upkeep::Repair { found: discover::discover(&args.paths), how }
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
                let partitions = announced(session, found)?;
                repair::indexes(session, &partitions, how, rebuild)
            }
            Upkeep::IndexShow { found, ndjson } => {
                let partitions = announced(session, found)?;
                index_show::run(session, &partitions, ndjson)
            }
            Upkeep::Repair { found, how } => {
                let partitions = announced(session, found)?;
                repair::run(session, &partitions, how)
            }
            Upkeep::Schema(output) => about::schema(session, output),
            Upkeep::Completions(shell) => about::completions(session, shell),
            Upkeep::Man(command) => about::man(session, &command),
        }
    }
}
