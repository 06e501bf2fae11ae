//! The shard's journal: which batches go through it, and how it handles each failure.

pub(crate) mod bypassed;
mod damage;
mod exactly_once;
mod faults;
mod paths;
mod polls;
mod shard;
mod snapshots;
