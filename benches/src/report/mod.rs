//! The reports of a run: a text summary, and JSON, CSV, HdrHistogram and HTML files.
//!
//! JSON keys include their units, and a value that was not measured is null. Percentiles come from
//! merged histograms, and the main metrics of every report come from `summary`. The HTML page is
//! rendered from the JSON, so it shows nothing that scripts cannot read.

mod csv;
pub(crate) mod hdr_histogram;
pub(crate) mod headline;
pub(crate) mod html;
mod json;
mod percentile_curve;
pub(crate) mod schema;
mod settings_json;
pub(crate) mod summary;
pub(crate) mod text;
mod text_details;
pub(crate) mod upgrade;
mod utilisation;
mod validity_warnings;
pub(crate) mod warnings;

use std::time::SystemTime;

pub(crate) use json::{MetadataJson, ProgramJson};
pub(crate) use percentile_curve::PercentilesJson;

use crate::args::Percentiles;
use crate::machine::Machine;
use crate::results::Phase;
use crate::run::{RunResults, Settings};

/// The version of the JSON of `run`. It is incremented when a key is removed or changes its meaning,
/// but not when a key is added.
pub(crate) const RUN_SCHEMA_VERSION: u32 = 2;

/// How much a text report shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// The main figures, under plain names.
    Brief,
    /// Everything, as with `--verbose`.
    Full,
}

impl Detail {
    pub(crate) fn from_verbose_flag(verbose: bool) -> Detail {
        if verbose { Detail::Full } else { Detail::Brief }
    }
}

/// The data from which all reports of a run are generated.
#[derive(Debug)]
pub(crate) struct Report<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) machine: &'a Machine,
    pub(crate) results: &'a RunResults,
    /// The wall-clock time at which the run started.
    pub(crate) started_at: SystemTime,
    /// The percentiles that the full text report shows. The file formats use a fixed set.
    pub(crate) percentiles: Percentiles,
}

impl Report<'_> {
    fn phase(&self, name: &str) -> Option<&Phase> {
        self.results.phase(name)
    }
}

#[cfg(test)]
pub(crate) mod tests;
