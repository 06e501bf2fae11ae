//! The entry points for appends, polls and consumer offsets.
//!
//! `client` works from any thread, `context` from a shard's own thread, and `producer` keeps one
//! partition's appends in order under backpressure. `log_admin` adds the calls for replication and
//! backups. This is the top layer: it uses `worker` and `transport`.

pub(crate) mod client;
pub(crate) mod context;
mod log_admin;
pub(crate) mod prepared;
pub(crate) mod producer;
mod send;
pub(crate) mod waitable;
