//! The shard's journal: which batches go through it, and how it handles each failure.

pub(crate) mod bypassed_batches;
mod damage;
mod exact_trim;
mod exactly_once;
mod faults;
mod growth;
mod polls;
mod reassigned_offsets;
mod snapshots;
mod test_shard;
mod write_paths;
