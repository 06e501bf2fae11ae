//! Finds options that a command can use, but that have no effect because of other options or the
//! state of the data directory.

use corelog_cli::ignored_options::{Rule, reason};

use super::options::OPTIONS;
use super::subcommands::uses_option;
use super::{OptionSource, Settings};
use crate::Config;
use crate::backup::socket;
use crate::tier_decision::was_used_with_bucket;

/// The options that depend on a feature, whether it is off, and the flag that enables it.
fn feature_rules(config: &Config) -> [Rule<'static>; 4] {
    let cluster = "cluster_second_secret_file cluster_election_timeout cluster_checkpoint";
    [
        ("metrics_*", config.metrics.is_none(), "--metrics"),
        ("tier_*", config.tier.location.is_none(), "--tier"),
        (cluster, config.cluster.listen.is_none(), "--cluster-listen"),
        ("journal_bytes", config.journal == Some(false), "--journal true or auto"),
    ]
}

pub(super) fn warnings(command: &str, settings: &Settings) -> Vec<String> {
    let data = &settings.broker.data;
    let why = match command {
        "" | "print-config" => return disabled_feature_warnings(settings),
        // The socket file may be stale, so the warning only says "if a broker is running".
        "backup" | "losses" if data.join(socket::FILE_NAME).exists() => {
            "if a broker is running, because it then does the work with its own options"
        }
        "tier confirm" | "tier claim" | "tier discard" if was_used_with_bucket(data) => {
            "because the decision applies to the bucket that this directory's broker uses"
        }
        _ => return Vec::new(),
    };
    let flags = OPTIONS.iter().zip(&settings.values).filter(|(option, value)| {
        let is_local = option.key == "data" || option.key.starts_with("log_");
        value.source == OptionSource::CommandLine && uses_option(command, &option.key) && !is_local
    });
    flags.map(|(option, _)| format!("--{} has no effect {why}", option.flag())).collect()
}

/// Returns a warning for each option that is set although its feature is off. Default values cause
/// no warning, because a file that `print-config` wrote lists them all.
fn disabled_feature_warnings(settings: &Settings) -> Vec<String> {
    let rules = feature_rules(&settings.broker);
    let chosen = OPTIONS.iter().zip(&settings.values).filter(|(option, value)| {
        value.source == OptionSource::CommandLine || value.text != option.default
    });
    let warnings = chosen.filter_map(|(option, value)| {
        let enabling_flag = reason(&rules, &option.key)?;
        Some(format!("{} has no effect without {enabling_flag}", value.source.name_of(option)))
    });
    warnings.collect()
}
