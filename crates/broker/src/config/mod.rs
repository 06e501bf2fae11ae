//! Configuration from flags, environment variables and a TOML file.
//!
//! | module | contents |
//! | --- | --- |
//! | `broker_options`, `engine_options` | the declaration of the options |
//! | `options` | the list of all options, from their declaration |
//! | `values` | parsing and formatting of sizes, durations and keywords |
//! | `address`, `path` | host names, and paths that start with `~` |
//! | `file` | the TOML file |
//! | `subcommands` | all commands |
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
mod broker_options;
mod bucket_overlap;
mod check;
mod clap_command;
mod engine_options;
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

pub use broker_options::Config;
pub use engine_options::EngineOptions;
pub(crate) use options::defaults;
pub use read::read;
pub use subcommands::{ClusterCommand, Command, TierCommand};
pub use unknown_env_vars::check_variable_names;
pub(crate) use values::{size, time, time_text};

use crate::{LogFormat, LogLevel};

/// The settings of a `corelog-broker` process: the command to run, and all options.
#[derive(Debug, Clone, clap::Args)]
pub struct Settings {
    /// The broker's configuration.
    #[command(flatten)]
    pub broker: Config,
    /// File with the root user's password, instead of CORELOG_ROOT_PASSWORD.
    #[arg(value_name = "FILE")]
    root_password_file: Option<PathBuf>,
    /// Log level: off, error, warn, info, debug or trace.
    #[arg(value_name = "LEVEL", default_value = "info")]
    pub log_level: LogLevel,
    /// Log format: text or json; one line per event, on standard error.
    #[arg(value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
    /// Time that connections get to finish their requests during shutdown.
    #[arg(value_name = "TIME", value_parser = time, default_value = "10s")]
    pub stop_timeout: Duration,
    /// The command, or `None` if the process serves clients.
    #[arg(skip)]
    pub command: Option<Command>,
    /// One message for each option that was accepted but has no effect.
    #[arg(skip)]
    pub warnings: Vec<String>,
    /// The value of each option, in the order of their declaration.
    #[arg(skip)]
    values: Vec<OptionValue>,
}

/// The effective value of an option.
#[derive(Debug, Clone)]
struct OptionValue {
    /// The canonical spelling, or `None` if the option is unset.
    text: Option<String>,
    source: OptionSource,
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
    /// An option is unknown, missing or malformed, or conflicts with others.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigError {
    /// The error for an invalid value of the flag or variable `name`.
    fn value(name: &str, why: impl std::fmt::Display) -> ConfigError {
        ConfigError::Invalid(format!("{name}: {why}"))
    }
}

impl From<clap::Error> for ConfigError {
    fn from(error: clap::Error) -> ConfigError {
        ConfigError::Flags(Box::new(error))
    }
}
