//! The engine's resource limits and their defaults. They are fixed when the engine opens.

use std::time::Duration;

use corelog_format::BATCH_BYTES_MAX;
use corelog_io::BLOCK;
use corelog_runtime::{FILE_THREADS_MAX, MemoryLimits};
use corelog_shard::{ClientLimits, ShardLimits};
use corelog_storage::SharedLimits;

use crate::groups::GroupLimits;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// 100 years. Longer durations are clamped to this, so that adding them to an `Instant` cannot
/// overflow.
pub(crate) const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The pause before the engine retries one of its own requests that failed with `Busy`.
pub(crate) const BUSY_RETRY_DELAY: Duration = Duration::from_millis(1);
/// The highest value that any limit may have.
const LIMIT_VALUE_MAX: usize = 1 << 40;
const WRITE_BUDGET_BYTES_MIN: usize = 4 * MIB;

/// An engine's resource limits, fixed when it opens. At a limit, a request fails with `Busy`,
/// waits, or receives copies instead of shared buffers, as each field describes.
///
/// Limits are **per shard** unless stated otherwise. Defaults for buffers and files are scaled down
/// to the machine: see [`Resources::fit`](crate::machine::Resources::fit).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The size of the buffer pool in bytes: a power of two, at least 64 KiB. The pool grows on
    /// demand, as locked memory if allowed. Further buffers come from the allocator and are
    /// slightly slower. On glommio, the whole pool is resident from the start. Default 64 MiB.
    pub registered_bytes: usize,
    /// Bytes of write buffers, including those cached for readers. Appends wait at this limit. At
    /// least 4 MiB, and at least 2 MiB more than `cache_bytes + lease_bytes`. Default 64 MiB.
    pub write_bytes: usize,
    /// Bytes of read buffers, allocated on demand. Polls wait at this limit. At least
    /// `max(128 MiB, cache_bytes) + 2 * lease_bytes`, so that a consumer can poll the largest batch
    /// while it holds earlier records. Default 256 MiB.
    pub read_bytes: usize,
    /// Bytes cached for readers. Recently written data counts towards `write_bytes`, and data that
    /// was read or read ahead towards `read_bytes`. Under contention each kind gets at least half.
    /// Default 32 MiB.
    pub cache_bytes: usize,
    /// Bytes of shard buffers that polled records may hold. Beyond this, polls return copies. Each
    /// buffer counts as at least half its size. Default 24 MiB.
    pub lease_bytes: usize,
    /// The number of buffer slices that polled records may hold, regardless of size. Beyond this,
    /// polls return copies. Default 4,096.
    pub leases: usize,
    /// The largest disk write in bytes: a power of two from 4 KiB to 16 MiB. Default 1 MiB.
    pub single_write_bytes: usize,
    /// Writes in flight for one partition. Default 8.
    pub writes_in_flight: usize,
    /// Open files for reading segments. Default 256.
    pub open_files: usize,
    /// Open files for appending, one per partition. At this limit, idle partitions close their file
    /// and reopen it for their next append. The process needs `active_files + open_files`
    /// descriptors per shard, plus 200. Default 1,024.
    pub active_files: usize,
    /// Requests queued in the shard's mailbox. Further ones fail with `Busy`. Default 4,096.
    pub mailbox_requests: usize,
    /// Unacknowledged appends from all clients. Further ones fail with `Busy`. Default 8,192.
    pub appends_in_flight: usize,
    /// Bytes of unacknowledged appends from all clients. Further ones fail with `Busy`, but a
    /// larger batch is accepted if no other is in flight. Default 256 MiB.
    pub append_bytes_in_flight: usize,
    /// Pending polls from all clients. Further ones fail with `Busy`. Long polls, which include those
    /// of tails and readers, are counted separately, against the same number. Default 8,192; from that
    /// number on, at least 32,768 long polls are allowed.
    pub polls_in_flight: usize,
    /// The most bytes that a poll returns, unless its first batch is larger. Default 8 MiB.
    pub poll_bytes: usize,
    /// Pending requests of one client and its clones, **across all shards**, except long polls. Further
    /// ones fail with `Busy`. The default, 4,096, is multiplied by the number of shards.
    pub client_requests_in_flight: usize,
    /// Bytes of one client's unacknowledged appends, **across all shards**. Further ones fail with
    /// `Busy`, but a larger batch is accepted if no other is in flight. The default, 128 MiB, is
    /// multiplied by the number of shards.
    pub client_bytes_in_flight: usize,
    /// The number of partitions that are opened or closed concurrently. Default 64.
    pub openings: usize,
    /// Threads for blocking file operations (open, allocate, truncate, rename), **per engine**,
    /// from 1 to 63. If hung operations delay others, more are started, up to 64 in total. Beyond
    /// that, polls and segment rolls that need to open a file fail. The default, 2, grows to one
    /// per shard, up to 32.
    pub file_threads: usize,
    /// Consumer group memberships, **per engine**. Further joins fail with `TooMany`. Each uses
    /// about 300 bytes. Default 16,384.
    pub group_members: usize,
    /// Partitions summed over all groups that have members, **per engine**. Further joins fail with
    /// `TooMany`. Each uses about 90 bytes, and 300 more once it is polled. Default 4,194,304.
    pub group_partitions: usize,
    /// When a consumer group reassigns a partition, how long it waits for the previously assigned
    /// member to store the offset of the messages that this member has polled. Default 30 s.
    pub group_patience: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let shard = ShardLimits::default();
        let client = ClientLimits::default();
        let shared = SharedLimits::default();
        let groups = GroupLimits::default();
        Limits {
            registered_bytes: 64 * MIB,
            write_bytes: 64 * MIB,
            read_bytes: 256 * MIB,
            cache_bytes: shared.cache_bytes,
            single_write_bytes: shared.write_bytes,
            writes_in_flight: shared.writes_in_flight,
            lease_bytes: 24 * MIB,
            leases: 4096,
            open_files: shared.open_files,
            active_files: shared.active_files,
            mailbox_requests: shard.mailbox_requests,
            appends_in_flight: shard.appends_in_flight,
            append_bytes_in_flight: shard.append_bytes_in_flight,
            polls_in_flight: shard.polls_in_flight,
            poll_bytes: shard.poll_bytes,
            client_requests_in_flight: client.requests_in_flight,
            client_bytes_in_flight: client.bytes_in_flight,
            openings: shard.openings,
            file_threads: 2,
            group_members: groups.total_members_max,
            group_partitions: groups.total_partitions_max,
            group_patience: groups.reassignment_timeout,
        }
    }
}

/// Returns the buffer size needed to read the largest batch. The batch may begin and end in the
/// middle of a block, and the pool allocates only powers of two.
pub(crate) fn largest_read_buffer_bytes() -> usize {
    (BATCH_BYTES_MAX as usize + 2 * BLOCK).next_power_of_two()
}

/// A limit is out of range or conflicts with another. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{option} = {value} is not allowed: choose {allowed}")]
#[non_exhaustive]
pub struct InvalidLimit {
    /// The option: a field of `Limits`, or "shards".
    pub option: &'static str,
    /// The rejected value.
    pub value: usize,
    /// The allowed values.
    pub allowed: String,
}

impl Limits {
    /// Checks the limits as opening an engine does, without opening one.
    ///
    /// # Errors
    /// The first limit that is out of range. A conflict names every limit that is involved.
    pub fn validate(&self) -> Result<(), InvalidLimit> {
        let refused =
            |option, value: usize, allowed: String| Err(InvalidLimit { option, value, allowed });
        let registered = self.registered_bytes;
        if !registered.is_power_of_two() || !(64 * KIB..=1 << 36).contains(&registered) {
            let allowed = "a power of two from 65536 (64 KiB) to 2^36".to_owned();
            return refused("registered_bytes", registered, allowed);
        }
        let single = self.single_write_bytes;
        if !single.is_power_of_two() || !(4 * KIB..=16 * MIB).contains(&single) {
            let allowed = "a power of two from 4096 (4 KiB) to 16777216 (16 MiB)".to_owned();
            return refused("single_write_bytes", single, allowed);
        }
        let cache = self.cache_bytes;
        let lease = self.lease_bytes;
        let writes = self.write_budget_bytes_min();
        if self.write_bytes < writes && writes > WRITE_BUDGET_BYTES_MIN {
            let allowed = format!(
                "a value from {writes} to {LIMIT_VALUE_MAX}, the sum of cache_bytes ({cache}), lease_bytes \
                 ({lease}) and twice single_write_bytes ({single}); or lower those"
            );
            return refused("write_bytes", self.write_bytes, allowed);
        }
        let ranges = [
            ("write_bytes", self.write_bytes, writes),
            ("leases", self.leases, 0),
            ("writes_in_flight", self.writes_in_flight, 1),
            ("open_files", self.open_files, 1),
            ("active_files", self.active_files, 1),
            ("mailbox_requests", self.mailbox_requests, 1),
            ("appends_in_flight", self.appends_in_flight, 1),
            ("polls_in_flight", self.polls_in_flight, 1),
            ("poll_bytes", self.poll_bytes, 1),
            ("client_requests_in_flight", self.client_requests_in_flight, 1),
            ("openings", self.openings, 1),
            ("file_threads", self.file_threads, 1),
        ];
        // These limits size tables that are allocated at startup, so their maximum is lower.
        let preallocated = [
            "leases",
            "writes_in_flight",
            "mailbox_requests",
            "appends_in_flight",
            "polls_in_flight",
        ];
        for (option, value, min) in ranges {
            let max = if preallocated.contains(&option) { 1 << 20 } else { LIMIT_VALUE_MAX };
            if !(min..=max).contains(&value) {
                return refused(option, value, format!("a value from {min} to {max}"));
            }
        }
        let reads = self.read_budget_bytes_min();
        if !(reads..=LIMIT_VALUE_MAX).contains(&self.read_bytes) {
            let largest = largest_read_buffer_bytes();
            let allowed = format!(
                "a value from {reads} to {LIMIT_VALUE_MAX}, the sum of twice lease_bytes ({lease}) and the \
                 larger of cache_bytes ({cache}) and a poll of the largest batch ({largest}); or \
                 lower those limits"
            );
            return refused("read_bytes", self.read_bytes, allowed);
        }
        if self.file_threads >= FILE_THREADS_MAX {
            let allowed = format!("a value from 1 to {}", FILE_THREADS_MAX - 1);
            return refused("file_threads", self.file_threads, allowed);
        }
        Ok(())
    }

    pub(crate) fn file_threads_for(&self, shards: usize) -> usize {
        match self.file_threads == Limits::default().file_threads {
            true => shards.clamp(self.file_threads, FILE_THREADS_MAX / 2),
            false => self.file_threads,
        }
    }

    pub(crate) fn write_budget_bytes_min(&self) -> usize {
        let reserved = self.cache_bytes.saturating_add(self.lease_bytes);
        WRITE_BUDGET_BYTES_MIN
            .max(reserved.saturating_add(self.single_write_bytes.saturating_mul(2)))
    }

    /// Returns the lowest `read_bytes` at which a poll cannot wait for ever. Leases, which may
    /// never be returned, occupy at most twice `lease_bytes`, and the cache evicts only down to its
    /// own limit.
    pub(crate) fn read_budget_bytes_min(&self) -> usize {
        let wanted = largest_read_buffer_bytes().max(self.cache_bytes);
        wanted.saturating_add(self.lease_bytes.saturating_mul(2))
    }

    pub(crate) fn memory_limits(&self) -> MemoryLimits {
        MemoryLimits {
            write_bytes: self.write_bytes,
            read_bytes: self.read_bytes,
            lease_slots: self.leases,
            lease_bytes: self.lease_bytes,
        }
    }

    pub(crate) fn shared_storage_limits(&self) -> SharedLimits {
        let shared = SharedLimits::default();
        // Polls that hold buffers while they wait for more must leave enough memory to read the
        // largest batch. Otherwise that read and those polls would deadlock.
        let others = largest_read_buffer_bytes() + 2 * self.lease_bytes + self.cache_bytes;
        SharedLimits {
            held_bytes: self.read_bytes.saturating_sub(others).min(shared.held_bytes),
            cache_bytes: self.cache_bytes,
            open_files: self.open_files,
            active_files: self.active_files,
            write_bytes: self.single_write_bytes,
            writes_in_flight: self.writes_in_flight,
            ..SharedLimits::default()
        }
    }

    pub(crate) fn shard_limits(&self) -> ShardLimits {
        ShardLimits {
            mailbox_requests: self.mailbox_requests,
            appends_in_flight: self.appends_in_flight,
            append_bytes_in_flight: self.append_bytes_in_flight,
            polls_in_flight: self.polls_in_flight,
            poll_bytes: self.poll_bytes,
            openings: self.openings,
            ..ShardLimits::default()
        }
    }

    pub(crate) fn group_limits(&self) -> GroupLimits {
        GroupLimits {
            // A member's id in its group is a u32.
            total_members_max: self.group_members.min(u32::MAX as usize),
            total_partitions_max: self.group_partitions,
            reassignment_timeout: self.group_patience.min(FOREVER),
        }
    }

    pub(crate) fn client_limits(&self) -> ClientLimits {
        ClientLimits {
            requests_in_flight: self.client_requests_in_flight,
            bytes_in_flight: self.client_bytes_in_flight,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_file_threads_grow_with_the_shards() {
        assert_eq!(
            [1, 8, 200].map(|shards| Limits::default().file_threads_for(shards)),
            [2, 8, 32]
        );
        assert_eq!(Limits { file_threads: 3, ..Limits::default() }.file_threads_for(8), 3);
    }

    #[test]
    fn default_limits_are_valid_and_an_invalid_limit_is_named_in_the_error() {
        Limits::default().validate().unwrap();
        type SetInvalidValue = fn(&mut Limits);
        let wrong: [(&str, SetInvalidValue); 19] = [
            ("registered_bytes", |l| l.registered_bytes = 3 * MIB),
            ("registered_bytes", |l| l.registered_bytes = 32 * KIB),
            ("write_bytes", |l| l.write_bytes = 2 * MIB),
            ("write_bytes", |l| l.lease_bytes = 60 * MIB),
            ("write_bytes", |l| l.cache_bytes = usize::MAX),
            ("write_bytes", |l| l.single_write_bytes = 16 * MIB),
            ("single_write_bytes", |l| l.single_write_bytes = 3 * MIB),
            ("writes_in_flight", |l| l.writes_in_flight = 0),
            ("active_files", |l| l.active_files = 0),
            ("read_bytes", |l| l.read_bytes = 127 * MIB),
            ("read_bytes", |l| l.read_bytes = 128 * MIB + 2 * l.lease_bytes - 1),
            ("read_bytes", |l| (l.write_bytes, l.cache_bytes) = (512 * MIB, 209 * MIB)),
            ("read_bytes", |l| l.read_bytes = (1 << 40) + 1),
            ("leases", |l| l.leases = usize::MAX),
            ("mailbox_requests", |l| l.mailbox_requests = 0),
            ("appends_in_flight", |l| l.appends_in_flight = 1 << 21),
            ("polls_in_flight", |l| l.polls_in_flight = 0),
            ("poll_bytes", |l| l.poll_bytes = 0),
            ("file_threads", |l| l.file_threads = 64),
        ];
        for (option, set) in wrong {
            let mut limits = Limits::default();
            set(&mut limits);
            let error = limits.validate().unwrap_err();
            assert_eq!(error.option, option, "{error}");
            assert!(error.to_string().contains(option), "{error}");
        }
        let limits = Limits { read_bytes: 176 * MIB - 1, ..Limits::default() };
        let text = limits.validate().unwrap_err().to_string();
        // The message names the value to set, and the other limits that could be lowered instead.
        for part in ["read_bytes = 184549375", "from 184549376", "twice lease_bytes"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        Limits { read_bytes: 176 * MIB, ..limits }.validate().unwrap();
        let limits = Limits { cache_bytes: 128 * MIB, ..Limits::default() };
        let text = limits.validate().unwrap_err().to_string();
        for part in ["write_bytes = 67108864", "cache_bytes (134217728)", "lease_bytes (25165824)"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
