//! Completion scripts for shells.

use clap::{Arg, Command};
pub use clap_complete::Shell;

/// Returns the script with which `shell` completes the commands and options of `program`,
/// including hidden ones, and the possible values of their arguments. The program must have the
/// command `man`.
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
    let mut script =
        String::from_utf8_lossy(&script).replace(&format!(" {alias}\n"), &format!(" {name}\n"));
    if shell == Shell::Fish {
        let prefix = format!("__fish_{}", name.replace('-', "_"));
        // This line fails, and so disables all completions, if the program's last option has no value yet.
        let parse = format!("argparse -s ({prefix}_global_optspecs) -- $cmd");
        let retry = format!("{parse} 2>/dev/null\n    or {parse} value 2>/dev/null");
        script = script.replace(&format!("{parse} 2>/dev/null"), &retry);
        // The generator omits positional arguments, but defines these two functions.
        script += &fish_positionals(&name, &program, &format!("{prefix}_needs_command"));
        for command in program.get_subcommands() {
            let condition = format!("{prefix}_using_subcommand {}", command.get_name());
            script += &fish_positionals(&name, command, &condition);
            for inner in command.get_subcommands() {
                let seen =
                    format!("{condition}; and __fish_seen_subcommand_from {}", inner.get_name());
                script += &fish_positionals(&name, inner, &seen);
            }
        }
    }
    script
}

/// The lines with which fish offers the possible values of the positional arguments of `command`,
/// while `condition` holds.
fn fish_positionals(program: &str, command: &Command, condition: &str) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\\', r"\\").replace('\'', r"\'"));
    let takes_files = command.get_positionals().any(|arg| arg.get_possible_values().is_empty());
    let files = if takes_files { "" } else { " -f" };
    let values = command.get_positionals().flat_map(Arg::get_possible_values);
    let lines = values.filter(|value| !value.is_hide_set()).map(|value| {
        // fish expands the argument of `-a` once more.
        let word = quoted(&quoted(value.get_name()));
        let help = value.get_help().map(ToString::to_string).unwrap_or_default();
        let help = quoted(&help.replace('\n', " "));
        format!("complete -c {program} -n {}{files} -a {word} -d {help}\n", quoted(condition))
    });
    lines.collect()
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

#[cfg(test)]
mod tests {
    use clap::builder::PossibleValue;

    use super::*;

    #[test]
    fn every_shell_gets_the_possible_values_of_options_and_positional_arguments() {
        let presets = [PossibleValue::new("fsync").help("The disk's syncs"), "mixed".into()];
        let run = Command::new("run")
            .arg(Arg::new("preset").value_parser(presets))
            .arg(Arg::new("runtime").long("runtime").value_parser(["ring", "epoll"]));
        let show =
            Command::new("show").arg(Arg::new("part").value_parser(["head"])).arg(Arg::new("file"));
        let index = Command::new("index").subcommand(show);
        let program = Command::new("a-b").subcommands([run, index, Command::new("man")]);
        for (shell, wanted) in [
            (Shell::Bash, r#"compgen -W "ring epoll""#),
            (Shell::Bash, "--help fsync mixed"),
            (Shell::Zsh, "(ring epoll)"),
            (Shell::Zsh, r"::preset:((fsync\:"),
            (Shell::Fish, "or argparse -s (__fish_a_b_global_optspecs) -- $cmd value"),
            (Shell::Fish, r#"-l runtime -r -f -a "ring\t"#),
            (Shell::Fish, r"using_subcommand run' -f -a '\'fsync\'' -d 'The disk\'s syncs'"),
            (Shell::Fish, r"index; and __fish_seen_subcommand_from show' -a '\'head\''"),
        ] {
            let script = script(program.clone(), shell);
            assert!(script.contains(wanted), "{wanted} is not in {script}");
        }
    }
}
