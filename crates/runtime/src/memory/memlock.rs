//! The limit on locked memory, RLIMIT_MEMLOCK, which all processes of a user share.
//!
//! Registered buffers are charged to it. Some kernels charge rings too, about 64 KiB per shard: those
//! before Linux 5.12, and those from 6.14 on without the fix that 7.3 has. Nothing here depends on
//! the version. A shard needs its rings but can do without registration, so the rings come first.

use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

/// The part of the limit that the ring runtime's pools never use. It is the usual limit, so that any
/// number of engines under that limit leave all of it to their rings. glommio cannot be restricted.
const RESERVED_FOR_RINGS_BYTES_MIN: usize = 8 << 20;
/// The pauses of [`retry_until_refunded`] double up to this, so they add up to two seconds.
const REFUND_PAUSE_MAX: Duration = Duration::from_millis(1024);

/// Calls `create_rings` again while it is refused memory, for a bounded time.
///
/// The kernel refunds a closed ring and its buffers in the background, usually within tens of
/// milliseconds, and signals nothing. An engine that has just closed would block its successor.
pub(crate) fn retry_until_refunded<T>(
    mut create_rings: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut pause = Duration::from_millis(4);
    loop {
        match create_rings() {
            Err(error) if is_out_of_memory(&error) && pause <= REFUND_PAUSE_MAX => {}
            result => return result,
        }
        thread::sleep(pause);
        pause *= 2;
    }
}

pub(crate) fn is_out_of_memory(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOMEM)
}

/// The bytes that each of `shards` shards with a pool of `pool` bytes may register.
pub(crate) fn lockable_bytes_per_shard(pool: usize, shards: usize) -> usize {
    match getrlimit(Resource::Memlock).current.and_then(|limit| usize::try_from(limit).ok()) {
        Some(limit) if !is_exempt_from_limit() => divide_limit_among_shards(limit, pool, shards),
        _ => usize::MAX,
    }
}

/// Divides `limit` among the shards, keeping at least an eighth for the rings themselves. A limit that
/// cannot hold one pool is left entirely to the rings.
fn divide_limit_among_shards(limit: usize, pool: usize, shards: usize) -> usize {
    let reserved = RESERVED_FOR_RINGS_BYTES_MIN.max(limit / 8);
    if limit <= pool { 0 } else { limit.saturating_sub(reserved) / shards.max(1) }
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
        assert_eq!(divide_limit_among_shards(8 << 20, 1 << 20, 1), 0);
        assert_eq!(divide_limit_among_shards(16 << 20, 1 << 20, 4), 2 << 20);
    }

    #[test]
    fn only_a_refusal_of_memory_is_retried() {
        let mut errors = [libc::ENOMEM, libc::ENOMEM, libc::EMFILE, libc::EIO].into_iter();
        let create = || Err::<(), _>(io::Error::from_raw_os_error(errors.next().unwrap()));
        assert_eq!(retry_until_refunded(create).unwrap_err().raw_os_error(), Some(libc::EMFILE));
    }
}
