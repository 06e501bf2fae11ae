//! Finds the options that a user has set, but that have no effect. Each program supplies the rules,
//! and decides whether to warn or to refuse.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// A [list](is_listed) of options, whether they are ignored in this invocation, and the reason,
/// with a remedy.
pub type Rule<'a> = (&'a str, bool, &'a str);

/// Whether `list` names `option`. Its entries are separated by spaces or commas, and one that ends
/// in `*` is a prefix.
pub fn is_listed(list: &str, option: &str) -> bool {
    list.split([' ', ','])
        .any(|entry| entry.strip_suffix('*').map_or(entry == option, |it| option.starts_with(it)))
}

/// Returns the reason of the first rule by which `option` is ignored.
pub fn reason<'a>(rules: &[Rule<'a>], option: &str) -> Option<&'a str> {
    let rule = rules.iter().find(|(list, is_ignored, _)| *is_ignored && is_listed(list, option));
    rule.map(|(.., why)| *why)
}

/// The command that a command line selects, and which of its long options the line contains.
#[derive(Debug)]
pub struct GivenOptions<'a> {
    /// The words that select the command, such as `index check`.
    pub command_name: String,
    /// The command's parsed arguments.
    pub matches: &'a ArgMatches,
    command: &'a Command,
}

impl<'a> GivenOptions<'a> {
    /// Finds the innermost command in `matches`, which `program` has parsed.
    pub fn new(program: &'a Command, mut matches: &'a ArgMatches) -> GivenOptions<'a> {
        let mut command = program;
        let mut words = Vec::new();
        while let Some((word, inner)) = matches.subcommand() {
            command = command.find_subcommand(word).expect("the program has parsed this command");
            matches = inner;
            words.push(word);
        }
        GivenOptions { command_name: words.join(" "), matches, command }
    }

    /// The options on the command line, without their dashes, in the order of their definition.
    pub fn names(&self) -> impl Iterator<Item = &'a str> {
        let source = |id| self.matches.value_source(id);
        let given = self.command.get_arguments();
        given
            .filter(move |arg| source(arg.get_id().as_str()) == Some(ValueSource::CommandLine))
            .filter_map(clap::Arg::get_long)
    }

    /// Whether the command line contains an option of this [list](is_listed).
    pub fn contains_any(&self, list: &str) -> bool {
        self.names().any(|name| is_listed(list, name))
    }

    /// Returns each reason that applies, with the options that it applies to, such as `--total`.
    ///
    /// # Panics
    /// In a debug build, if an option of the command is in no rule. A new option must be classified.
    pub fn ignored<'r>(&self, rules: &[Rule<'r>]) -> Vec<(Vec<String>, &'r str)> {
        for name in self.command.get_arguments().filter_map(clap::Arg::get_long) {
            let has_rule = || rules.iter().any(|(list, ..)| is_listed(list, name));
            debug_assert!(name == "help" || has_rule(), "--{name} has no rule");
        }
        let mut found: Vec<(Vec<String>, &str)> = Vec::new();
        for (name, why) in self.names().filter_map(|name| Some((name, reason(rules, name)?))) {
            match found.iter_mut().find(|(_, other)| *other == why) {
                Some((flags, _)) => flags.push(format!("--{name}")),
                None => found.push((vec![format!("--{name}")], why)),
            }
        }
        found
    }
}
