//! The commands that describe the program: `schema`, `completions` and `man`.

use std::error::Error;
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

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
    let mut program =
        clap::Command::new("corelog-bench").version(env!("CORELOG_VERSION")).subcommands(visible);
    // Generate into memory first, because clap's generators panic on a write error.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, all.get_name(), &mut script);
    write_stdout(&String::from_utf8_lossy(&script))?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the manual page of the command `name`, or of the program.
pub(super) fn print_man_page(name: Option<&str>) -> Result<ExitCode, Box<dyn Error>> {
    let mut command = Cli::command();
    command.build();
    if let Some(name) = name {
        let unknown = || format!("unknown command {name:?}; see corelog-bench --help");
        command = command.find_subcommand(name).ok_or_else(unknown)?.clone();
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command).render(&mut page)?;
    write_stdout(&String::from_utf8_lossy(&page))?;
    Ok(ExitCode::SUCCESS)
}
