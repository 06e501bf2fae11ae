//! Formatting shared by the commands: JSON, text rows, annotated bytes, times, units and colours.

pub(crate) mod annotate;
pub(crate) mod fold;
pub(crate) mod guard;
pub(crate) mod json;
pub(crate) mod names;
pub(crate) mod progress;
pub(crate) mod render;
pub(crate) mod rows;
pub(crate) mod style;
pub(crate) mod target;
pub(crate) mod time;
pub(crate) mod units;
