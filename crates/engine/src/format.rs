//! Parses the batches of a segment file, such as one that an Iggy server has written. The example
//! `replay.rs` shows how.

pub use corelog_format::{Expect, Step, UnverifiedBatch, scan};
