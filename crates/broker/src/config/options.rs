//! The options that [`Settings`] declares with clap's derive. Flags, variables, the file's keys,
//! `print-config` and `--help` all come from that declaration.
//!
//! An option's id is its key, and the first paragraph of its doc comment is its help. Its
//! `value_name` selects the spellings that it accepts, and may end in a keyword that unsets the
//! option, as in `TIME|off`.
//!
//! clap's `env` attribute is not used, because its errors name the flag instead of the variable.

use std::sync::LazyLock;

use clap::builder::PossibleValue;
use clap::{Arg, ArgAction, Args, Command, FromArgMatches};
use corelog::machine::Resources;

use super::{Settings, values};

/// The definition of an option.
pub(super) struct OptionSpec {
    /// The key in the configuration file. The flag and the variable are derived from it.
    pub(super) key: String,
    /// The placeholder for the value in the help, such as `SIZE`.
    pub(super) value_name: String,
    /// The keyword that unsets the option.
    pub(super) unset_keyword: Option<String>,
    /// All values except that keyword, if they are a fixed set.
    pub(super) words: Vec<PossibleValue>,
    pub(super) help: String,
    /// The default, in its canonical spelling.
    pub(super) default: Option<String>,
}

pub(super) static OPTIONS: LazyLock<Vec<OptionSpec>> = LazyLock::new(|| {
    Settings::augment_args(Command::new("")).get_arguments().map(OptionSpec::new).collect()
});

/// The headings of the help, each with the key prefixes of its options. An option is listed under
/// the last heading that matches.
pub(super) const HELP_HEADINGS: [(&str, &str); 9] = [
    ("Options", ""),
    ("Security", "root_ tls_ allow_"),
    ("Storage", "acknowledge sync_ journal scrub_ retention_"),
    ("Tiered storage", "tier"),
    ("Cluster", "cluster_"),
    (
        "Tuning: CPUs and disks",
        "cpus pin direct_io runtime journal_ open_ scrub_bytes skip_ tier_cache",
    ),
    ("Tuning: cluster", "cluster_election cluster_checkpoint"),
    ("Tuning: clients", "connections frame_ reply_ failed_ login_ idle_ stop_ tier_poll"),
    ("Tuning: engine", "engine_ prefault"),
];

impl OptionSpec {
    fn new(arg: &Arg) -> OptionSpec {
        let mut names = arg.get_value_names().expect("an option has a value name")[0].split('|');
        let mut option = OptionSpec {
            key: arg.get_id().to_string(),
            value_name: names.next().unwrap_or_default().to_owned(),
            unset_keyword: names.next().map(str::to_owned),
            words: arg.get_value_parser().possible_values().into_iter().flatten().collect(),
            help: arg.get_help().expect("an option has a doc comment").to_string(),
            default: None,
        };
        // `data` has no default; its empty path is only a placeholder.
        if let Some(default) = default_of(arg).filter(|it| !it.is_empty()) {
            option.default = values::canonical(&option, &default).expect("the default is valid");
        }
        option
    }

    /// The flag without its leading dashes, such as `log-level`.
    pub(super) fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// The environment variable, such as `CORELOG_LOG_LEVEL`.
    pub(super) fn env_var(&self) -> String {
        format!("CORELOG_{}", self.key.to_ascii_uppercase())
    }

    /// Whether the option's default is scaled to the machine at startup.
    pub(super) fn default_scales_with_machine(&self) -> bool {
        ["frame_memory", "reply_memory", "engine_poll_bytes"].contains(&&*self.key)
            || self.key.strip_prefix("engine_").is_some_and(|it| Resources::SCALED.contains(&it))
    }

    /// The index of the option's heading in [`HELP_HEADINGS`].
    pub(super) fn help_heading_index(&self) -> usize {
        let has =
            |(_, prefixes): &(&str, &str)| prefixes.split(' ').any(|it| self.key.starts_with(it));
        HELP_HEADINGS.iter().rposition(has).unwrap_or(0)
    }

    /// Returns `text`, followed by the option's default and its environment variable.
    pub(super) fn with_default_and_variable(&self, text: &str) -> String {
        let default = self.default.as_ref().map(|it| format!(" [default: {it}]"));
        format!("{text}{} [env: {}]", default.unwrap_or_default(), self.env_var())
    }
}

/// Returns the index of the option with this key.
pub(super) fn option_index_of(key: &str) -> Option<usize> {
    OPTIONS.iter().position(|option| option.key == key)
}

pub(super) fn default_of(arg: &Arg) -> Option<String> {
    arg.get_default_values().first().map(|it| it.to_string_lossy().into_owned())
}

/// Builds `T` from the text of each of its options, where `None` means unset.
pub(super) fn from_texts<T: Args + FromArgMatches>(
    text_of: impl Fn(&Arg) -> Option<String>,
) -> Result<T, clap::Error> {
    let parser = T::augment_args(Command::new("")).mut_args(|arg| {
        let text = text_of(&arg);
        let flag = arg.get_id().to_string();
        arg.long(flag).action(ArgAction::Set).default_values(text)
    });
    T::from_arg_matches(&parser.try_get_matches_from([""])?)
}

/// Returns `T` with every option at its default.
pub(crate) fn defaults<T: Args + FromArgMatches>() -> T {
    from_texts(default_of).expect("the defaults are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_options_key_determines_its_flag_and_its_variable() {
        let level = &OPTIONS[option_index_of("log_level").unwrap()];
        assert_eq!(level.flag(), "log-level");
        let help = level.with_default_and_variable(&level.help);
        assert!(help.ends_with("trace [default: info] [env: CORELOG_LOG_LEVEL]"), "{help}");
    }
}
