//! The limits of a shard and of a client, fixed at startup.

/// What one shard takes in before it answers `Busy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardLimits {
    /// Requests that wait in the mailbox. Default 4096.
    pub mailbox_requests: usize,
    /// Appends not answered yet, of all clients. Default 8192.
    pub appends_in_flight: usize,
    /// Bytes of them. An append is always taken when none is in flight, however long. Default
    /// 256 MiB.
    pub append_bytes_in_flight: usize,
    /// Polls not answered yet, of all clients. Default 8192.
    pub polls_in_flight: usize,
    /// Most bytes one poll gets, whatever it asks for (one batch may be longer). Default 8 MiB.
    pub poll_bytes: usize,
    /// Requests that the shard hands out before it lets other tasks and I/O run. Default 64.
    pub run_requests: usize,
    /// Bytes of batches that the shard copies before it turns to its I/O (one batch may be longer):
    /// a copy holds up the device's next write. Default 256 KiB.
    pub run_bytes: usize,
    /// Partitions that are opened or closed side by side. Default 64.
    pub openings: usize,
}

impl Default for ShardLimits {
    fn default() -> Self {
        ShardLimits {
            mailbox_requests: 4096,
            appends_in_flight: 8192,
            append_bytes_in_flight: 256 << 20,
            polls_in_flight: 8192,
            poll_bytes: 8 << 20,
            run_requests: 64,
            run_bytes: 256 << 10,
            openings: 64,
        }
    }
}

/// What one client has in flight, on all shards together, before it is answered `Busy`. Clones of
/// a client share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLimits {
    /// Requests not answered yet. Default 4096.
    pub requests_in_flight: usize,
    /// Bytes of appends not answered yet. An append is always taken when none is in flight,
    /// however long. Default 128 MiB.
    pub bytes_in_flight: usize,
}

impl Default for ClientLimits {
    fn default() -> Self {
        ClientLimits { requests_in_flight: 4096, bytes_in_flight: 128 << 20 }
    }
}

impl ClientLimits {
    /// Multiplies the limits that are at their defaults by the number of shards.
    #[must_use]
    pub fn scaled(self, shards: usize) -> Self {
        let default = ClientLimits::default();
        let scale = |value: usize, default| {
            if value == default { value.saturating_mul(shards) } else { value }
        };
        ClientLimits {
            requests_in_flight: scale(self.requests_in_flight, default.requests_in_flight),
            bytes_in_flight: scale(self.bytes_in_flight, default.bytes_in_flight),
        }
    }
}
