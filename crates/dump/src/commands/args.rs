//! The top-level command line: global flags, the list of commands, and their dispatch.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::commands::bucket::args::BucketArgs;
use crate::commands::decode::args::DecodeArgs;
use crate::commands::diff::args::DiffArgs;
use crate::commands::extract::args::ExtractArgs;
use crate::commands::follow::args::FollowArgs;
use crate::commands::hex::args::HexArgs;
use crate::commands::journal::args::JournalArgs;
use crate::commands::ls::args::LsArgs;
use crate::commands::offsets::args::OffsetsArgs;
use crate::commands::program_info::args::{CompletionsArgs, ManArgs, SchemaArgs};
use crate::commands::repair::args::{IndexArgs, IndexCommand, RepairArgs};
use crate::commands::show::args::ShowArgs;
use crate::commands::stats::args::StatsArgs;
use crate::commands::verify::args::VerifyArgs;
use crate::commands::{
    bucket, decode, diff, extract, follow, hex, journal, ls, offsets, option_rules, program_info,
    repair, show, stats, verify,
};
use crate::output::progress::CommandProgress;
use crate::output::style::{ColourChoice, Style};
use crate::session::Session;
use crate::source::AccessOptions;

/// Inspect and repair Corelog and Iggy segment files. Nothing is modified without --apply.
#[derive(Debug, Parser)]
#[command(name = "corelog-dump", version = corelog_cli::VERSION, max_term_width = 100, after_help = EXIT_CODES_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    /// Read files with pread instead of mmap. Files held by an engine are never mapped.
    #[arg(long, global = true)]
    no_mmap: bool,
    /// Bypass the page cache with O_DIRECT. Files held by an engine are always read this way.
    #[arg(long, global = true)]
    direct: bool,
    /// Print all columns, however wide: in ls, and in batches and messages on a terminal.
    #[arg(long, global = true)]
    wide: bool,
    /// When to use colour: auto (if standard output is a terminal and NO_COLOR is unset), always or
    /// never.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "WHEN",
        default_value = "auto",
        hide_possible_values = true
    )]
    color: ColourChoice,
}

/// The command line's definition, for parsing, the help, completions and manual pages.
pub(crate) fn program() -> clap::Command {
    option_rules::hide_inapplicable_global_options(Args::command())
}

const EXIT_CODES_HELP: &str = "Exit codes: 0 clean, 1 damage, 2 usage or I/O error, 3 repair \
refused. Data goes to standard output, messages to standard error.";

/// The subcommands. Each one's help text is the doc comment of its arguments struct.
#[derive(Debug, Subcommand)]
enum Command {
    Ls(LsArgs),
    Show(ShowArgs),
    Follow(FollowArgs),
    Hex(HexArgs),
    Stats(StatsArgs),
    Offsets(OffsetsArgs),
    Diff(DiffArgs),
    Extract(ExtractArgs),
    Verify(VerifyArgs),
    Journal(JournalArgs),
    Bucket(BucketArgs),
    Index(IndexArgs),
    Repair(RepairArgs),
    Decode(DecodeArgs),
    Schema(SchemaArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

impl Args {
    /// Runs the command, and returns the exit code.
    pub(crate) fn run(self) -> ExitCode {
        let progress = self.command.name_on_progress_line().and_then(CommandProgress::start);
        let access = AccessOptions {
            use_mmap: !self.no_mmap,
            use_direct_io: self.direct,
            ignore_locks: false,
        };
        Session::new(access, Style::for_stdout(self.color, self.wide)).run(|session| {
            let _progress = progress;
            if self.command.continues_after_closed_pipe() {
                session.ignore_closed_pipe();
            }
            match &self.command {
                Command::Ls(args) => ls::run(session, args, self.wide),
                Command::Show(args) => show::run(session, args),
                Command::Follow(args) => follow::run(session, args),
                Command::Hex(args) => hex::run(session, args),
                Command::Stats(args) => stats::run(session, args),
                Command::Offsets(args) => offsets::run(session, args),
                Command::Diff(args) => diff::run(session, args),
                Command::Extract(args) => extract::run(session, args),
                Command::Verify(args) => verify::run(session, args),
                Command::Journal(args) => journal::run(session, args),
                Command::Bucket(args) => bucket::run(session, args),
                Command::Index(args) => repair::index::run(session, &args.command),
                Command::Repair(args) => repair::run(session, args),
                Command::Decode(args) => decode::run(session, args),
                Command::Schema(args) => program_info::print_schema(session, args.output),
                Command::Completions(args) => program_info::print_completions(session, args.shell),
                Command::Man(args) => program_info::print_man_page(session, &args.command),
            }
        })
    }
}

impl Command {
    /// Whether the command continues even if the reader of its output closes the pipe. That is
    /// necessary if its exit code reports the result of checking the whole input.
    fn continues_after_closed_pipe(&self) -> bool {
        match self {
            Command::Diff(_) | Command::Bucket(_) | Command::Verify(_) | Command::Repair(_) => true,
            Command::Decode(args) => !args.reads_stdin(),
            Command::Journal(args) => !args.prints_messages(),
            Command::Index(args) => !matches!(args.command, IndexCommand::Show(_)),
            _ => false,
        }
    }

    /// Returns `None` for a command that has no progress line.
    fn name_on_progress_line(&self) -> Option<&'static str> {
        Some(match self {
            Command::Ls(_) => "ls",
            Command::Show(_) => "show",
            Command::Hex(_) => "hex",
            Command::Stats(_) => "stats",
            Command::Offsets(_) => "offsets",
            Command::Diff(_) => "diff",
            // The command of `--pipe` may write to the terminal at any time.
            Command::Extract(args) if args.pipe.is_none() => "extract",
            Command::Verify(_) => "verify",
            Command::Journal(_) => "journal",
            Command::Bucket(_) => "bucket",
            Command::Index(_) => "index",
            Command::Repair(_) => "repair",
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_command_line_definition_passes_claps_checks() {
        super::program().debug_assert();
    }
}
