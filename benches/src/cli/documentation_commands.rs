//! The commands that describe the program: `schema`, `completions` and `man`.

use std::error::Error;
use std::process::ExitCode;

use clap::CommandFactory;
use corelog_cli::completions::{self, Shell};
use corelog_cli::manual;

use crate::args::{Cli, SchemaArgs};
use crate::cli::outputs::{print_json, write_stdout};

pub(super) fn print_schema(args: &SchemaArgs) -> Result<ExitCode, Box<dyn Error>> {
    print_json(&args.of.schema())?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print_completions(shell: Shell) -> Result<ExitCode, Box<dyn Error>> {
    let all = Cli::command();
    // Omit the hidden subcommand, which clap's generators would otherwise offer as a completion.
    let visible = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let program =
        clap::Command::new("corelog-bench").version(corelog_cli::VERSION).subcommands(visible);
    write_stdout(&completions::script(program, shell))?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the manual page of the program, or of the command that these words name.
pub(super) fn print_man_page(words: &[String]) -> Result<ExitCode, Box<dyn Error>> {
    write_stdout(&manual::page(Cli::command(), words)?)?;
    Ok(ExitCode::SUCCESS)
}
