//! Segment files: the list of a partition's segments, their sparse indexes, and scans that verify
//! their batches.

pub(crate) mod audit;
pub(crate) mod index;
pub(crate) mod scanner;
pub(crate) mod set;
