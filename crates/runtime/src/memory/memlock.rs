//! How much memory a shard may register with io_uring.
//!
//! All processes of a user share RLIMIT_MEMLOCK, and rings are charged to it too. Pools that grew
//! until the kernel refused would prevent the next shard or process from starting.

use std::fs;

use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

/// The bytes that each of `shards` shards with a pool of `pool` bytes may register.
pub(crate) fn lockable_bytes_per_shard(pool: usize, shards: usize) -> usize {
    match getrlimit(Resource::Memlock).current.and_then(|limit| usize::try_from(limit).ok()) {
        Some(limit) if !is_exempt_from_limit() => divide_limit_among_shards(limit, pool, shards),
        _ => usize::MAX,
    }
}

/// Divides `limit` among the shards, keeping an eighth for the rings themselves. A limit that
/// cannot hold one pool is left entirely to the rings.
fn divide_limit_among_shards(limit: usize, pool: usize, shards: usize) -> usize {
    if limit <= pool { 0 } else { (limit - limit / 8) / shards.max(1) }
}

/// Whether RLIMIT_MEMLOCK does not apply to this process. CAP_IPC_LOCK lifts the limit, but only in
/// the initial user namespace.
fn is_exempt_from_limit() -> bool {
    let is_partial = |map: String| !map.split_whitespace().eq(["0", "0", "4294967295"]);
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
        && !fs::read_to_string("/proc/self/uid_map").is_ok_and(is_partial)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_pools_leave_part_of_the_memlock_limit_for_io_uring_queues() {
        assert_eq!(divide_limit_among_shards(8 << 20, 64 << 20, 1), 0);
        assert_eq!(divide_limit_among_shards(128 << 20, 64 << 20, 4), 28 << 20);
    }
}
