//! What the command lines of `corelog-broker`, `corelog-dump` and `corelog-bench` share.
//!
//! This crate is internal, and its API may change in any release.

pub mod completions;
pub mod ignored_options;
pub mod line_wrap;
pub mod manual;
pub mod progress;
pub mod units;

/// What `--version` prints: the release, followed by [`COMMIT`] in parentheses if that is known.
pub const VERSION: &str = env!("CORELOG_VERSION");

/// The commit that the programs were built from. It ends in `-dirty` if files had been changed.
pub const COMMIT: Option<&str> = option_env!("CORELOG_COMMIT");
