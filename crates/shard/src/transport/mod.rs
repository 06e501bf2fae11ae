//! Carries requests to the owning shard and responses back to the caller.
//!
//! `router` picks the shard, `request` travels through its `mailbox`, and the response returns
//! through a `reply` slot. This layer knows neither `worker` nor `api`.
//!
//! `tests/loom.rs` includes some of these files in its own module tree, to compile them against
//! loom's atomics. Those files must import their siblings through `super`, not `crate::transport`.

pub(crate) mod budget;
pub(crate) mod client_budget;
pub(crate) mod control_types;
pub(crate) mod current;
mod free;
pub(crate) mod mailbox;
pub(crate) mod polling;
pub(crate) mod records;
pub(crate) mod remote_wake;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod router;
mod slab;
mod startup;
mod sync;
pub(crate) mod truncation_watchers;
pub(crate) mod wait_queue;
mod wake;
pub(crate) mod watchdog;
