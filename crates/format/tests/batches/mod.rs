//! Batches: built, admitted, stamped, sliced, damaged, and held against the reference
//! implementation and its files.

mod admission;
mod bits;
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
