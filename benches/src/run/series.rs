//! What the presets that consist of several runs have in common.

use std::fmt::Display;

use serde::Serialize;

use super::{Outcome, Settings};
use crate::args::RunArgs;

/// The result of one run of a series: a line of its table, and an element of its JSON.
pub(crate) trait Row: Display + Serialize {
    /// The settings of every run, on a machine with `cpus` CPUs. Never empty.
    fn runs(args: &RunArgs, cpus: usize) -> Result<Vec<Settings>, String>;

    /// The text above the table.
    fn heading(first: &Settings) -> String;

    fn new(settings: &Settings, outcome: &Outcome) -> Self;
}
