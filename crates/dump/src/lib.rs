//! Inspects and repairs Corelog and Iggy segment files. This crate is the `corelog-dump` program;
//! [`verdicts`] and [`repair`] expose its `verify` and `repair` commands as functions.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `commands` | Arguments and implementation of each command |
//! | `scan` | Walks batches, resynchronises after damage, reads indexes, metadata and journals |
//! | `source` | Finds files and reads their bytes |
//! | `output` | JSON and text formatting |
//! | `session`, `failure` | Output streams, errors and the exit code |
//!
//! Byte layouts are defined in `corelog-format`. Only `repair --apply` and `index rebuild --apply`
//! modify the files that they inspect.

mod commands;
mod failure;
mod output;
mod scan;
mod session;
mod source;
#[cfg(test)]
mod testing;

pub use commands::repair::{Repair, repair};
pub use commands::verify::verdicts::{FileVerdict, Verdicts, verdicts};
pub use scan::walk::Verdict;

use std::process::ExitCode;

use clap::FromArgMatches;

use crate::commands::args::{Args, program};
use crate::commands::option_rules::Invocation;

/// Runs the command given on the command line, and returns the exit code.
pub fn main() -> ExitCode {
    let mut program = program();
    // clap exits here: with code 2 for a usage error, and with 0 for --help and --version.
    let matches = program.get_matches_mut();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let warnings = match Invocation::new(&program, &matches).validate_and_collect_warnings() {
        Ok(warnings) => warnings,
        Err(failure) => return session::report_fatal_failure(&failure),
    };
    warnings.iter().for_each(|warning| session::print_to_stderr(warning));
    args.run()
}
