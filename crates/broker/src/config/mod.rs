//! Configuration from flags, environment variables and a TOML file.
//!
//! | module | contents |
//! | --- | --- |
//! | `options` | the table of all options |
//! | `values` | parsing and formatting of sizes, durations and keywords |
//! | `address`, `path` | host names, and paths that start with `~` |
//! | `file` | the TOML file |
//! | `subcommands` | the table of all commands |
//! | `clap_command` | clap's command tree and the help |
//! | `flags` | a parsed command line |
//! | `password` | the root password and its file |
//! | `unknown_env_vars` | `CORELOG_*` variables that set no option |
//! | `read` | merges the flags, the environment and the file |
//! | `check` | validates the options' ranges and combinations |
//! | `ignored_options` | warns about options that are set but have no effect |
//! | `bucket_overlap` | detects an output directory inside the bucket |
//!
//! The option `log_level` is `--log-level` on the command line, `CORELOG_LOG_LEVEL` in the
//! environment and `log_level` in the file. Flags override the environment, which overrides the
//! file.

mod address;
mod bucket_overlap;
mod check;
mod clap_command;
mod file;
mod flags;
mod ignored_options;
mod options;
mod password;
mod path;
mod read;
mod subcommands;
mod unknown_env_vars;
mod values;

use std::path::PathBuf;
use std::time::Duration;

pub use read::read;
pub use unknown_env_vars::check_variable_names;

use crate::{Config, LogFormat, LogLevel};

/// The settings of a `corelog-broker` process: the command to run, and all options.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Settings {
    /// The broker's configuration.
    pub broker: Config,
    /// Which events are logged.
    pub log_level: LogLevel,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// How long connections get to finish their requests during shutdown.
    pub stop_timeout: Duration,
    /// The file with the root password.
    password_file: Option<PathBuf>,
    /// The source of each option's value, in the order of the option table.
    option_sources: Vec<OptionSource>,
    /// Whether the command line names no command, so that the process serves clients.
    runs_server: bool,
    /// Warnings about options that have no effect.
    warnings: Vec<String>,
    /// Whether to print the configuration and exit.
    pub print: bool,
    /// Rebuild the catalog instead of serving. Topics that are found on disk and added to the
    /// catalog get this configuration.
    pub rebuild: Option<corelog::TopicConfig>,
    /// Back up the data directory to this path instead of serving.
    pub backup: Option<PathBuf>,
    /// The options of the backup.
    pub backup_options: corelog::backup::BackupOptions,
    /// Restore the data directory from the bucket instead of serving.
    pub restore: bool,
    /// Whether the restore leaves the bucket unmodified.
    pub read_only: bool,
    /// Run `tier take-over` instead of serving, which makes the data directory the bucket's owner.
    pub take_over: Option<corelog::internal::OnDivergence>,
    /// Run `tier hand-over` instead of serving, which uploads all local data to the bucket.
    pub hand_over: bool,
    /// Make the running broker scrub its data, instead of serving.
    pub scrub: bool,
    /// Run `losses` instead of serving, which lists unrecoverable messages or accepts their loss.
    pub losses: Option<crate::LossOptions>,
    /// The operator has confirmed the command in advance.
    pub yes: bool,
    /// Record this decision about the bucket (`tier claim`, `confirm` or `discard`) instead of
    /// serving.
    pub tier_decision: Option<crate::TierDecision>,
    /// Send this command to a running node instead of serving.
    pub cluster: Option<corelog_cluster::Action>,
}

/// The source of an option's value. Later variants take precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OptionSource {
    Default,
    File { line: usize },
    Environment,
    CommandLine,
}

/// Invalid configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The command line is invalid, or requests the help or the version.
    #[error("{0}")]
    Flags(#[source] Box<clap::Error>),
    /// The command line requests this completion script or manual page. Print it and exit with 0.
    #[error("{0}")]
    Document(String),
    /// The file is unreadable, is not TOML, or has an invalid key or value.
    #[error("{}{}: {why}", path.display(), line.map_or(String::new(), |n| format!(":{n}")))]
    File {
        /// The file.
        path: PathBuf,
        /// The line, if the error is on one.
        line: Option<usize>,
        /// What is wrong.
        why: String,
    },
    /// A flag or environment variable has an invalid value.
    #[error("{name}: {why}")]
    Value {
        /// The flag or the variable.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// No data directory is configured.
    #[error("no data directory: set --data, CORELOG_DATA, or `data` in the --config file")]
    NoData,
    /// An option is unknown, is out of range or conflicts with others.
    #[error("{0}")]
    Invalid(String),
}

impl From<clap::Error> for ConfigError {
    fn from(error: clap::Error) -> ConfigError {
        ConfigError::Flags(Box::new(error))
    }
}
