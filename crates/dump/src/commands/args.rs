//! The top-level command line: global flags and the list of commands.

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
use crate::commands::option_rules;
use crate::commands::program_info::args::{CompletionsArgs, ManArgs, SchemaArgs};
use crate::commands::repair::args::{IndexArgs, RepairArgs};
use crate::commands::show::args::ShowArgs;
use crate::commands::stats::args::StatsArgs;
use crate::commands::verify::args::VerifyArgs;
use crate::output::style::ColourChoice;

/// Inspect and repair Corelog and Iggy segment files. Nothing is modified without --apply.
#[derive(Debug, Parser)]
#[command(name = "corelog-dump", version = corelog_cli::VERSION, max_term_width = 100, after_help = EXIT_CODES_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Read files with pread instead of mmap. Files held by an engine are never mapped.
    #[arg(long, global = true)]
    pub(crate) no_mmap: bool,
    /// Bypass the page cache with O_DIRECT. Files held by an engine are always read this way.
    #[arg(long, global = true)]
    pub(crate) direct: bool,
    /// Print all columns, however wide: in ls, and in batches and messages on a terminal.
    #[arg(long, global = true)]
    pub(crate) wide: bool,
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
    pub(crate) color: ColourChoice,
}

/// The command line's definition, for parsing, the help, completions and manual pages.
pub(crate) fn program() -> clap::Command {
    option_rules::hide_inapplicable_global_options(Args::command())
}

const EXIT_CODES_HELP: &str = "Exit codes: 0 clean, 1 damage, 2 usage or I/O error, 3 repair \
refused. Data goes to standard output, messages to standard error.";

/// The subcommands. Each one's help text is the doc comment of its arguments struct.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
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

#[cfg(test)]
mod tests {
    #[test]
    fn the_command_line_definition_passes_claps_checks() {
        super::program().debug_assert();
    }
}
