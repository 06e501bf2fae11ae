//! The top-level command line: global flags and the list of commands.

use clap::{Parser, Subcommand};

use crate::output::style::When;
use CRATE::commands::about::args::{CompletionsArgs, ManArgs, SchemaArgs};
use CRATE::commands::decode::args::DecodeArgs;
use CRATE::commands::diff::args::DiffArgs;
use CRATE::commands::extract::args::ExtractArgs;
use CRATE::commands::follow::args::FollowArgs;
use CRATE::commands::hex::args::HexArgs;
use CRATE::commands::ls::args::LsArgs;
use CRATE::commands::repair::args::{IndexArgs, RepairArgs};
use CRATE::commands::show::args::ShowArgs;
use CRATE::commands::stats::args::StatsArgs;
use CRATE::commands::verify::args::VerifyArgs;

/// Looks inside Corelog and Iggy segment files. Changes nothing without --apply.
#[derive(Debug, Parser)]
#[command(name = "corelog-dump", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Read files with pread instead of mapping them (files that an engine holds always are).
    #[arg(long, global = true)]
    pub(crate) no_mmap: bool,
    /// Read every file with O_DIRECT and leave the page cache as it is (files that an engine holds
    /// always are).
    #[arg(long, global = true)]
    pub(crate) direct: bool,
    /// Colours: auto (where standard output is a terminal and NO_COLOR is not set), always, never.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "WHEN",
        default_value = "auto",
        hide_possible_values = true
    )]
    pub(crate) color: When,
}

const EXIT_CODES: &str = "Exit codes: 0 clean, 1 damage, 2 usage or I/O error, 3 repair \
refused. Data goes to standard output, messages to standard error.";

/// What to do. Each command's help stands on its arguments.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Ls(LsArgs),
    Show(ShowArgs),
    Follow(FollowArgs),
    Hex(HexArgs),
    Stats(StatsArgs),
    Diff(DiffArgs),
    Extract(ExtractArgs),
    Verify(VerifyArgs),
    Index(IndexArgs),
    Repair(RepairArgs),
    Decode(DecodeArgs),
    Schema(SchemaArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_definition_is_sound() {
        super::Args::command().debug_assert();
    }
}
