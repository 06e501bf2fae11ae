//! Finds options that a command can use, but that have no effect because of other options or the
//! state of the data directory.

use super::options::{OPTIONS, defaults};
use super::subcommands::Subcommand;
use super::{Settings, Source};
use crate::Config;
use crate::backup::socket;
use crate::tier_decision::records_bucket;

/// Options that depend on a feature.
struct Dependency {
    prefixes: &'static [&'static str],
    is_on: fn(&Config) -> bool,
    /// What turns the feature on.
    needs: &'static str,
}

const DEPENDENCIES: [Dependency; 4] = [
    Dependency {
        prefixes: &["metrics_"],
        is_on: |config| config.metrics.is_some(),
        needs: "--metrics",
    },
    Dependency {
        prefixes: &["tier_"],
        is_on: |config| config.tier.location.is_some(),
        needs: "--tier",
    },
    Dependency {
        prefixes: &["cluster_second_secret_file", "cluster_election", "cluster_checkpoint"],
        is_on: |config| config.cluster.listen.is_some(),
        needs: "--cluster-listen",
    },
    Dependency {
        prefixes: &["journal_bytes"],
        is_on: |config| config.journal || config.journals_on_demand(),
        needs: "--journal true or auto",
    },
];

pub(super) fn warnings(command: &Subcommand, settings: &Settings) -> Vec<String> {
    let data = &settings.broker.data;
    let why = match command.path {
        "" | "print-config" => return of_features(settings),
        // The socket may be stale, so the warning is conditional.
        "backup" | "losses" if data.join(socket::NAME).exists() => {
            "if a broker is running, because it then does the work with its own options"
        }
        "tier confirm" | "tier claim" | "tier discard" if records_bucket(data) => {
            "because the decision applies to the bucket that this directory's broker uses"
        }
        _ => return Vec::new(),
    };
    let flags = OPTIONS.iter().zip(&settings.sources).filter(|(option, source)| {
        let is_local = option.key == "data" || option.key.starts_with("log_");
        **source == Source::CommandLine && command.uses(option.key) && !is_local
    });
    flags.map(|(option, _)| format!("--{} has no effect {why}", option.flag())).collect()
}

/// One warning for each option of a feature that is off. A file that `print-config` wrote lists the
/// defaults, which get none.
fn of_features(settings: &Settings) -> Vec<String> {
    let defaults = defaults();
    let chosen = OPTIONS.iter().zip(&settings.sources).filter(|(option, source)| {
        **source == Source::CommandLine || (option.show)(settings) != (option.show)(&defaults)
    });
    let warnings = chosen.filter_map(|(option, source)| {
        let covers = |it: &&Dependency| it.prefixes.iter().any(|key| option.key.starts_with(key));
        let off = DEPENDENCIES.iter().find(covers).filter(|it| !(it.is_on)(&settings.broker))?;
        let name = match source {
            Source::CommandLine => format!("--{}", option.flag()),
            Source::Environment => option.variable(),
            Source::File { .. } | Source::Default => option.key.to_owned(),
        };
        Some(format!("{name} has no effect without {}", off.needs))
    });
    warnings.collect()
}
