//! The flags with which releases up to 0.1.4 selected a command. They are hidden from the help, and this
//! module translates them to subcommands.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};

use super::subcommands::DURABILITIES;

/// Each flag that selects a command, and the subcommand that replaces it.
const SUBCOMMAND_BY_FLAG: [(&str, &str); 11] = [
    ("backup", "backup"),
    ("scrub", "scrub"),
    ("losses", "losses"),
    ("rebuild-catalog", "rebuild-catalog"),
    ("cluster", "cluster"),
    ("restore", "tier restore"),
    ("take-over", "tier take-over"),
    ("hand-over", "tier hand-over"),
    ("tier-confirm", "tier confirm"),
    ("tier-claim", "tier claim"),
    ("tier-discard", "tier discard"),
];

/// Each flag that modifies a command, and the subcommands that have it under the same name.
const SUBCOMMANDS_BY_MODIFIER_FLAG: [(&str, &[&str]); 7] = [
    ("self-contained", &["backup"]),
    ("full", &["losses"]),
    ("accept", &["losses"]),
    ("timeout", &["losses"]),
    ("yes", &["losses", "tier discard"]),
    ("read-only", &["tier restore"]),
    ("keep-local", &["tier take-over"]),
];

/// The flag that, combined with a command, prints that command's options instead of running it.
const PRINT_CONFIG_FLAG: &str = "print-config";

pub(super) fn add_hidden_flags_to(program: Command) -> Command {
    let commands = SUBCOMMAND_BY_FLAG.map(|(name, _)| name);
    program.args(flag_names().map(hidden_arg)).group(ArgGroup::new("command").args(commands))
}

fn flag_names() -> impl Iterator<Item = &'static str> {
    let modifiers = SUBCOMMANDS_BY_MODIFIER_FLAG.into_iter().map(|(name, _)| name);
    SUBCOMMAND_BY_FLAG.into_iter().map(|(name, _)| name).chain(modifiers).chain([PRINT_CONFIG_FLAG])
}

fn hidden_arg(name: &'static str) -> Arg {
    let arg = Arg::new(name).long(name).hide(true);
    match name {
        "backup" => arg.value_name("DEST").value_parser(value_parser!(OsString)),
        "cluster" => arg.value_name("COMMAND").num_args(1..=3).conflicts_with(PRINT_CONFIG_FLAG),
        "accept" => arg.value_name("ID").num_args(1..).action(ArgAction::Append),
        "timeout" => arg.value_name("TIME"),
        "rebuild-catalog" => {
            let arg = arg.value_name("DURABILITY").value_parser(DURABILITIES).ignore_case(true);
            arg.num_args(0..=1).default_missing_value("persisted")
        }
        _ => arg.action(ArgAction::SetTrue),
    }
}

/// The subcommand equivalent of the legacy flags on a command line.
pub(super) struct TranslatedFlags {
    /// The equivalent subcommand and its arguments. It is empty if no flag selects a command.
    pub(super) subcommand_args: Vec<OsString>,
    pub(super) prints_config: bool,
    pub(super) warnings: Vec<String>,
}

/// # Errors
/// A flag lacks its command, or is combined with a subcommand.
pub(super) fn translate_to_subcommand(program: &ArgMatches) -> Result<TranslatedFlags, String> {
    let is_given = |name: &str| program.value_source(name) == Some(ValueSource::CommandLine);
    let values = |name: &str| program.get_raw(name).into_iter().flatten().map(OsString::from);
    if let Some(name) = flag_names().find(|name| is_given(name) && program.subcommand().is_some()) {
        return Err(format!(
            "--{name} cannot precede a command; name one command, and put its own flags after it"
        ));
    }
    let (flag, path) =
        SUBCOMMAND_BY_FLAG.into_iter().find(|(flag, _)| is_given(flag)).unwrap_or_default();
    let mut words: Vec<_> = path.split_whitespace().map(OsString::from).collect();
    for (name, commands) in
        SUBCOMMANDS_BY_MODIFIER_FLAG.into_iter().filter(|(name, _)| is_given(name))
    {
        match name {
            _ if !commands.contains(&path) => {
                let commands = commands.join("` or `corelog-broker ");
                return Err(format!("--{name} belongs to `corelog-broker {commands}`"));
            }
            "accept" | "timeout" => {
                words.extend(values(name).map(|it| format!("--{name}={}", it.display()).into()));
            }
            _ => words.push(format!("--{name}").into()),
        }
    }
    // `--` keeps a value that starts with a dash from being read as a flag.
    match flag {
        "backup" | "rebuild-catalog" => words.extend(["--".into()].into_iter().chain(values(flag))),
        "cluster" => {
            let mut rest = values(flag).map(|word| word.to_string_lossy().trim().into());
            words.extend(rest.next().into_iter().chain(["--".into()]).chain(rest));
        }
        _ => {}
    }
    let prints_config = is_given(PRINT_CONFIG_FLAG);
    let skipped = (prints_config && !words.is_empty()).then(|| {
        format!("--{flag} is not run, because --{PRINT_CONFIG_FLAG} only prints the options")
    });
    Ok(TranslatedFlags {
        subcommand_args: words,
        prints_config,
        warnings: skipped.into_iter().collect(),
    })
}
