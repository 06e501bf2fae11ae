//! Completion scripts for shells.

use clap::Command;
pub use clap_complete::Shell;

/// Returns the script with which `shell` completes the commands and options of `program`,
/// including hidden ones. The program must have the command `man`.
pub fn script(program: Command, shell: Shell) -> String {
    let pages = command_names_of(&program);
    let mut program = program.mut_subcommand("man", |man| name_only(&man).subcommands(pages));
    let name = program.get_name().to_owned();
    // The generator for bash derives the labels of subcommands from the program's name, and spells
    // a hyphen in it differently where it sets a label and where it matches one (clap-rs/clap#6421).
    // So it gets a name without hyphens, and the result is registered for the real name.
    let alias = if shell == Shell::Bash { name.replace('-', "_") } else { name.clone() };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, &alias, &mut script);
    String::from_utf8_lossy(&script).replace(&format!(" {alias}\n"), &format!(" {name}\n"))
}

/// The commands below `parent`, without their options, as `man` takes them.
fn command_names_of(parent: &Command) -> Vec<Command> {
    // Fish would take the `man` that has been typed for this one, and offer nothing.
    let commands = parent.get_subcommands().filter(|it| it.get_name() != "man");
    commands.map(|it| name_only(it).subcommands(command_names_of(it))).collect()
}

fn name_only(command: &Command) -> Command {
    let about = command.get_about().cloned().unwrap_or_default();
    Command::new(command.get_name().to_owned()).about(about).disable_help_subcommand(true)
}
