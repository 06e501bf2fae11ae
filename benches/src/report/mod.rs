//! What a run says: a few lines for people, and files for scripts, tools and browsers.
//!
//! JSON keys include their units, and a value that was not measured is null. Percentiles come from
//! merged histograms, and the main figures of every report come from `summary`. The HTML page is
//! rendered from the JSON, so it shows nothing that scripts cannot read.

mod csv;
mod curve;
pub(crate) mod hdr;
pub(crate) mod html;
mod json;
mod limit;
pub(crate) mod schema;
mod summary;
mod text;
mod validity;
pub(crate) mod warnings;

use std::time::SystemTime;

pub(crate) use curve::percentiles;
pub(crate) use json::{end_reason_name, program_json};
pub(crate) use summary::with_summaries;

use crate::args::Percentiles;
use crate::machine::Machine;
use crate::results::Phase;
use crate::run::{RunResults, Settings};

/// Version of the JSON: raised when a key changes its meaning or goes; new keys do not count.
pub(crate) const SCHEMA_VERSION: u32 = 1;

/// A run, ready to be told.
#[derive(Debug)]
pub(crate) struct Report<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) machine: &'a Machine,
    pub(crate) outcome: &'a RunResults,
    /// When the run began, by the clock on the wall.
    pub(crate) started: SystemTime,
    /// Those that the text tells; files have their own.
    pub(crate) percentiles: Percentiles,
}

impl Report<'_> {
    fn phase(&self, name: &str) -> Option<&Phase> {
        self.outcome.phase(name)
    }
}

#[cfg(test)]
mod tests;
