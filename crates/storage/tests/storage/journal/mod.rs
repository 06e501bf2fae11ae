//! The shard's journal: what goes through it, and its answer to each failure.

pub(crate) mod bypassed;
mod damage;
mod exactly_once;
mod faults;
mod paths;
mod polls;
mod shard;
mod snapshots;
