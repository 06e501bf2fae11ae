//! The code that runs on a shard's thread and owns its partitions.
//!
//! `shard` holds the state and the loop that drains the mailbox; the other modules each serve one
//! kind of request or background work. This layer uses `transport` and does not know `api`.

mod busy_poll;
mod call_order;
mod deferred_open;
mod deletion_epoch;
mod file_checks;
mod journal;
mod lifecycle;
mod log_change;
mod long_polls;
mod partitions;
mod polls;
mod reopen;
mod retention;
pub(crate) mod shard;
mod stats;
mod storage_usage;
mod tasks;
