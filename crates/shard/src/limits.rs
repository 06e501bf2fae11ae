//! The limits of a shard and of a client, fixed at startup.

/// The limits of one shard. A request that exceeds a mailbox or in-flight limit fails with `Busy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardLimits {
    /// The capacity of the mailbox, in requests. Default 4096.
    pub mailbox_requests: usize,
    /// The maximum number of unacknowledged appends, across all clients. Default 8192.
    pub appends_in_flight: usize,
    /// The maximum total bytes of unacknowledged appends. An append of any size is accepted when no
    /// other is in flight. Default 256 MiB.
    pub append_bytes_in_flight: usize,
    /// The maximum number of pending polls that do not wait for messages, across all clients. Long
    /// polls are counted separately, against the same number. Default 8192; from that number on, at
    /// least 32768 long polls are allowed.
    pub polls_in_flight: usize,
    /// The maximum number of bytes that one poll returns, whatever it requests (a single batch may
    /// be longer). Default 8 MiB.
    pub poll_bytes: usize,
    /// The number of requests that the shard dispatches before it yields to other tasks and I/O.
    /// Default 64.
    pub run_requests: usize,
    /// The number of batch bytes that the shard copies before it processes I/O (a single batch may
    /// be longer). It is limited because no write is submitted to the device while the shard is
    /// copying. Default 256 KiB.
    pub run_bytes: usize,
    /// The maximum number of partitions that are opened or closed concurrently. Default 64.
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

impl ShardLimits {
    /// The maximum number of pending long polls. Most of them are idle, and cost only memory.
    pub(crate) fn long_polls_in_flight(&self) -> usize {
        let polls = self.polls_in_flight;
        let default = ShardLimits::default().polls_in_flight;
        if polls < default { polls } else { polls.max(4 * default) }
    }
}

/// The in-flight limits of one client, across all shards. A request that exceeds them fails with
/// `Busy`. Clones of a client share the limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLimits {
    /// The maximum number of pending requests other than long polls. Default 4096.
    pub requests_in_flight: usize,
    /// The maximum total bytes of unacknowledged appends. An append of any size is accepted when no
    /// other is in flight. Default 128 MiB.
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
