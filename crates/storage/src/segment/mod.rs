//! Segment files: their order, their creation, their sparse indexes, and a verifying scan.

pub(crate) mod audit;
pub(crate) mod index;
pub(crate) mod scanner;
pub(crate) mod set;
