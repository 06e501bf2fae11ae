//! Formatting shared by the commands: JSON, text rows, annotated bytes, times, units and colours.

pub(crate) mod annotate;
pub(crate) mod destination;
pub(crate) mod excerpt;
pub(crate) mod finding;
pub(crate) mod json;
pub(crate) mod line_wrap;
pub(crate) mod progress;
pub(crate) mod protected_paths;
pub(crate) mod render;
pub(crate) mod rows;
pub(crate) mod style;
pub(crate) mod time;
pub(crate) mod topic_names;
pub(crate) mod units;
