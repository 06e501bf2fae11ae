//! The options that set the engine's resource limits.

use std::time::Duration;

use corelog::Limits;

use super::values::{size, time, time_text};

/// The engine's [`Limits`] that the broker has options for.
#[derive(Debug, Clone, clap::Args)]
pub struct EngineOptions {
    /// Buffers registered with io_uring, per shard; counts as locked memory.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().registered_bytes)]
    engine_registered_bytes: usize,
    /// Memory for pending writes and recently written data, per shard.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().write_bytes)]
    engine_write_bytes: usize,
    /// Memory for disk reads, per shard.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().read_bytes)]
    engine_read_bytes: usize,
    /// Read cache per shard; 96MiB if no buffer size is set and memory is 2GiB per shard.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().cache_bytes)]
    engine_cache_bytes: usize,
    /// Memory lent to zero-copy replies, per shard; further replies are copied.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().lease_bytes)]
    engine_lease_bytes: usize,
    /// Maximum unacknowledged append bytes per shard; further appends get a retryable error.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().append_bytes_in_flight)]
    engine_append_bytes_in_flight: usize,
    /// Maximum number of unacknowledged appends per shard.
    #[arg(value_name = "N", default_value_t = defaults().appends_in_flight)]
    engine_appends_in_flight: usize,
    /// Maximum number of polls in flight per shard.
    #[arg(value_name = "N", default_value_t = defaults().polls_in_flight)]
    engine_polls_in_flight: usize,
    /// Maximum bytes returned by one poll; a single batch may exceed it.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = defaults().poll_bytes)]
    engine_poll_bytes: usize,
    /// Maximum number of queued cross-shard requests per shard.
    #[arg(value_name = "N", default_value_t = defaults().mailbox_requests)]
    engine_mailbox_requests: usize,
    /// Maximum number of files open for reading, per shard.
    #[arg(value_name = "N", default_value_t = defaults().open_files)]
    engine_open_files: usize,
    /// Maximum number of files open for appending, per shard.
    #[arg(value_name = "N", default_value_t = defaults().active_files)]
    engine_active_files: usize,
    /// Maximum number of consumer group memberships in the broker.
    #[arg(value_name = "N", default_value_t = defaults().group_members)]
    engine_group_members: usize,
    /// Time that a group member may keep a partition after a rebalance reassigns it.
    #[arg(value_name = "TIME", value_parser = time, default_value = time_text(defaults().group_patience))]
    engine_group_patience: Duration,
}

fn defaults() -> Limits {
    Limits::default()
}

impl EngineOptions {
    /// The limits with these options, and the others at their defaults.
    pub fn limits(&self) -> Limits {
        let mut limits = defaults();
        limits.registered_bytes = self.engine_registered_bytes;
        limits.write_bytes = self.engine_write_bytes;
        limits.read_bytes = self.engine_read_bytes;
        limits.cache_bytes = self.engine_cache_bytes;
        limits.lease_bytes = self.engine_lease_bytes;
        limits.append_bytes_in_flight = self.engine_append_bytes_in_flight;
        limits.appends_in_flight = self.engine_appends_in_flight;
        limits.polls_in_flight = self.engine_polls_in_flight;
        limits.poll_bytes = self.engine_poll_bytes;
        limits.mailbox_requests = self.engine_mailbox_requests;
        limits.open_files = self.engine_open_files;
        limits.active_files = self.engine_active_files;
        limits.group_members = self.engine_group_members;
        limits.group_patience = self.engine_group_patience;
        limits
    }
}
