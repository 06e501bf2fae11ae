//! Tests that build, admit, stamp, slice and damage batches, and compare them with the Iggy
//! implementation and its files.

mod admission;
mod bit_flips;
mod builder;
mod damage;
mod expectations;
pub(crate) mod fixtures;
mod reference;
mod segment;
mod slices;
mod windows;
mod zero_hash;
mod zero_values;
