//! What the command lines of `corelog-broker`, `corelog-dump` and `corelog-bench` share.
//!
//! This crate serves only those programs. The compatibility promise does not cover it.

pub mod progress;
pub mod units;
