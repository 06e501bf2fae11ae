//! Tests that build, admit, stamp, slice and damage batches, and compare them with the Iggy
//! implementation and its files.

mod admission;
mod bit_flips;
mod builder;
mod continuity;
mod damage;
pub(crate) mod fixtures;
mod iggy_differential;
mod iggy_segment;
mod scan_windows;
mod slices;
mod zero_hash;
mod zero_values;
