//! The commands that describe the program: JSON schemas of its outputs, shell completions and
//! manual pages.

pub(crate) mod args;
mod schemas;

use std::io::Write;

use clap::{Arg, Command, ValueHint};
use corelog_cli::completions::{self, Shell};
use corelog_cli::manual;

use crate::commands::args::program;
use crate::commands::program_info::args::JsonOutputKind;
use crate::failure::Failure;
use crate::session::Session;

pub(crate) fn print_schema(session: &mut Session, output: JsonOutputKind) -> Result<(), Failure> {
    Ok(writeln!(session.out, "{:#}", schemas::schema_of(output).as_value())?)
}

pub(crate) fn print_completions(session: &mut Session, shell: Shell) -> Result<(), Failure> {
    let script = completions::script(with_suggested_values(program()), shell);
    Ok(session.out.write_all(script.as_bytes())?)
}

/// Suggests the keywords of the options that also take other values, and file names only for paths.
fn with_suggested_values(command: Command) -> Command {
    let suggest = |arg: Arg| match arg.get_long() {
        Some("from") => arg.value_parser(["start", "end"]),
        Some("time") => arg.value_parser(["today", "yesterday"]),
        Some("pipe") => arg.value_hint(ValueHint::CommandString),
        Some(_)
            if arg.get_action().takes_values() && arg.get_value_hint() == ValueHint::Unknown =>
        {
            arg.value_hint(ValueHint::Other)
        }
        _ => arg,
    };
    command.mut_args(suggest).mut_subcommands(with_suggested_values)
}

/// Prints the manual page of the program, or of the command that these words name.
pub(crate) fn print_man_page(session: &mut Session, words: &[String]) -> Result<(), Failure> {
    let page = manual::page(program(), words).map_err(Failure::Other)?;
    Ok(session.out.write_all(page.as_bytes())?)
}
