//! Finds the server's options that have no effect, because the feature that they tune is off.

use super::options::{OPTIONS, defaults};
use super::{Settings, Source};
use crate::{Config, auto_journal};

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
        is_on: |Config { journal, journal_on_demand, data, .. }| {
            let by_default = || auto_journal::is_new(data) || auto_journal::is_marked(data);
            *journal || journal_on_demand.unwrap_or_else(by_default)
        },
        needs: "--journal true or auto",
    },
];

/// One warning for each such option. A file that `print-config` wrote lists the defaults, which get none.
pub(super) fn warnings(settings: &Settings) -> Vec<String> {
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
