//! A parsed command line: its command and its options.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches, Subcommand};
use corelog_cli::{completions, manual};

use super::clap_command::{PROGRAM, documented_tree, parser};
use super::options::OPTIONS;
use super::subcommands::uses_option;
use super::{Command, ConfigError};

pub(super) struct CommandLine {
    pub(super) command: Option<Command>,
    /// The words that select the command, such as `tier restore`. Empty for the server.
    pub(super) command_name: String,
    matches: ArgMatches,
}

impl CommandLine {
    /// # Errors
    /// The command line is invalid, or requests the help, the version or a document.
    pub(super) fn parse(
        args: impl IntoIterator<Item = OsString>,
    ) -> Result<CommandLine, ConfigError> {
        let matches = parser().try_get_matches_from(add_explicit_switch_values(args))?;
        let command = matches.subcommand().map(|_| Command::from_arg_matches(&matches));
        let words = Vec::from_iter(levels(&matches).filter_map(ArgMatches::subcommand_name));
        let command_name = words.join(" ");
        let flags = CommandLine { command: command.transpose()?, command_name, matches };
        flags.refuse_unused_flags()?;
        Err(ConfigError::Document(match &flags.command {
            Some(Command::Completions { shell }) => completions::script(documented_tree(), *shell),
            Some(Command::Man { command }) => manual::page(documented_tree(), command)
                .map_err(|why| clap::Error::raw(ErrorKind::InvalidSubcommand, why + "\n"))?,
            _ => return Ok(flags),
        }))
    }

    /// Refuses the flags that the subcommand would ignore. Options from the environment and the
    /// configuration file are not checked, because those sources also configure the server.
    fn refuse_unused_flags(&self) -> Result<(), clap::Error> {
        let name = &self.command_name;
        let keys = ["config"].into_iter().chain(OPTIONS.iter().map(|option| &*option.key));
        let unused = keys.filter(|key| self.value(key).is_some() && !uses_option(name, key));
        let unused = Vec::from_iter(unused.map(|key| format!("--{}", key.replace('_', "-"))));
        if unused.is_empty() {
            return Ok(());
        }
        let why = format!(
            "this command does not use {}, so leave that out; see `{PROGRAM} {name} --help`\n",
            unused.join(", ")
        );
        Err(clap::Error::raw(ErrorKind::ArgumentConflict, why))
    }

    /// The last value of an option, before or after the command.
    pub(super) fn value(&self, key: &str) -> Option<&OsString> {
        levels(&self.matches).filter_map(|level| level.get_one(key)).last()
    }
}

/// The parsed arguments of the program, followed by those of each nested subcommand.
fn levels(program: &ArgMatches) -> impl Iterator<Item = &ArgMatches> {
    std::iter::successors(Some(program), |level| Some(level.subcommand()?.1))
}

/// Turns `--journal backup` into `--journal=true backup`, because clap would take the command as the value.
fn add_explicit_switch_values(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<_> = args.into_iter().collect();
    let switches = OPTIONS.iter().filter(|option| option.value_name == "BOOL");
    let switches: Vec<OsString> = switches.map(|it| format!("--{}", it.flag()).into()).collect();
    for next in 1..args.len() {
        if switches.contains(&args[next - 1])
            && args[next].to_str().is_some_and(Command::has_subcommand)
        {
            args[next - 1].push("=true");
        }
    }
    args
}
