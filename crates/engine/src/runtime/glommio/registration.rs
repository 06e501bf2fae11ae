//! Changes which part of glommio's buffer pool is registered with its rings.
//!
//! glommio only knows that the pool is buffer 0, so that entry can be replaced by any range that
//! covers the buffers in use. Its rings are private, and are found through `/proc`.
#![allow(unsafe_code, reason = "glommio's rings and pool can only be named by number")]

use std::ops::Range;
use std::os::fd::RawFd;
use std::time::Duration;
use std::{fs, io, ptr, thread};

use glommio::io::DmaBuffer;

/// An executor has a main, a latency and a polling ring.
pub(super) const RINGS: usize = 3;
/// How often the rings are inspected, a millisecond apart.
const ATTEMPTS: usize = 200;

/// The rings with which a pool is registered. Must not outlive their executor.
#[derive(Default)]
pub(super) struct Registration {
    rings: Vec<RawFd>,
}

impl Registration {
    /// Unregisters the pool that `buffer` is from. Returns `None`, with nothing changed, if a ring
    /// cannot be found or Linux is older than 5.13.
    pub(super) fn take_over(buffer: &DmaBuffer) -> Option<Registration> {
        // Finding no ring proves nothing, and a ring that was missed would transfer stale pages.
        if format!("{buffer:?}").contains("uring_buffer_id: None") {
            return Some(Registration::default());
        }
        let read = |ring| fs::read_to_string(format!("/proc/self/fdinfo/{ring}")).ok();
        let rings = rings_with(buffer.as_ptr().addr(), all_rings()?, read)?;
        // If only some rings fail, `cover` replaces their entries before any buffer is used.
        let cleared = rings.iter().filter(|ring| update(**ring, &(0..0)).is_ok()).count();
        (cleared > 0).then_some(Registration { rings })
    }

    /// False if glommio could not register the pool.
    pub(super) fn has_rings(&self) -> bool {
        !self.rings.is_empty()
    }

    /// Registers `addresses` with every ring. After an error, some rings keep their previous range.
    pub(super) fn cover(&self, addresses: &Range<usize>) -> io::Result<()> {
        self.rings.iter().try_for_each(|ring| update(*ring, addresses))
    }
}

/// The rings of this process.
pub(super) fn all_rings() -> Option<Vec<RawFd>> {
    let ring = |entry: fs::DirEntry| {
        fs::read_link(entry.path()).ok().filter(|to| to.as_os_str() == "anon_inode:[io_uring]")?;
        entry.file_name().to_str()?.parse().ok()
    };
    Some(fs::read_dir("/proc/self/fd").ok()?.flatten().filter_map(ring).collect())
}

/// The [`RINGS`] candidates that have `address` registered. A ring's fdinfo is incomplete while
/// someone else reads it, as every starting shard does, so this retries.
fn rings_with(
    address: usize,
    mut candidates: Vec<RawFd>,
    mut fdinfo: impl FnMut(RawFd) -> Option<String>,
) -> Option<Vec<RawFd>> {
    let mut found = Vec::new();
    for _ in 0..ATTEMPTS {
        found.extend(candidates.extract_if(.., |ring| {
            fdinfo(*ring).is_some_and(|text| registered(&text, address).is_some())
        }));
        if found.len() >= RINGS {
            break;
        }
        thread::sleep(Duration::from_millis(1));
    }
    (found.len() == RINGS).then_some(found)
}

/// Replaces buffer 0 of `ring`. Operations in flight keep the previous entry.
fn update(ring: RawFd, addresses: &Range<usize>) -> io::Result<()> {
    const REGISTER_BUFFERS_UPDATE: u32 = 16;
    /// The kernel's `io_uring_rsrc_update2`.
    #[repr(C)]
    #[derive(Default)]
    struct Update {
        offset: u32,
        reserved: u32,
        data: u64,
        tags: u64,
        count: u32,
        reserved_2: u32,
    }
    let iov_base = ptr::without_provenance_mut(addresses.start);
    let buffer = libc::iovec { iov_base, iov_len: addresses.len() };
    let data = ptr::from_ref(&buffer).expose_provenance() as u64;
    let update = Update { data, count: 1, ..Update::default() };
    let (call, size) = (libc::SYS_io_uring_register, size_of::<Update>());
    // SAFETY: the kernel copies both structs. The ring belongs to this thread's executor, which
    // keeps the pool alive.
    let result =
        unsafe { libc::syscall(call, ring, REGISTER_BUFFERS_UPDATE, &raw const update, size) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Start and length of the registered buffer 0 that holds `address`, out of a ring's fdinfo:
///
/// ```text
/// UserBufs:       1
///     0: 0x7ffb93e00000/67108864
/// ```
fn registered(fdinfo: &str, address: usize) -> Option<(usize, usize)> {
    let mut lines = fdinfo.lines().skip_while(|line| !line.starts_with("UserBufs:"));
    let count = lines.next()?.split_whitespace().nth(1)?;
    // glommio registers exactly one buffer.
    if count != "1" {
        return None;
    }
    let range = lines.next()?.trim().strip_prefix("0: 0x")?;
    let (start, len) = range.split_once('/')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let len = len.trim().parse().ok()?;
    (start..start.checked_add(len)?).contains(&address).then_some((start, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FDINFO: &str = "SqThread:\t-1\nUserFiles:\t0\nUserBufs:\t1\n    0: 0x7ffb93e00000/67108864\n\
                          PollList:\n  op=6, task_works=0\n";

    #[test]
    fn all_three_rings_are_found_even_if_busy_or_none_is() {
        let (address, mut reads) = (0x7ffb_93e0_0000, 0);
        let mut fdinfo = |ring| {
            reads += 1;
            Some(if ring < 3 && reads > 6 { FDINFO } else { "" }.to_owned())
        };
        assert_eq!(rings_with(address, vec![0, 1, 2, 3], &mut fdinfo), Some(vec![2, 0, 1]));
        assert_eq!(rings_with(address, vec![1, 2, 3], &mut fdinfo), None);
    }

    #[test]
    fn finds_the_pool_in_fdinfo() {
        let start = 0x7ffb_93e0_0000;
        assert_eq!(registered(FDINFO, start), Some((start, 64 << 20)));
        assert_eq!(registered(FDINFO, start + (64 << 20) - 1), Some((start, 64 << 20)));
        assert_eq!(registered(FDINFO, start + (64 << 20)), None);
        assert_eq!(registered(FDINFO, start - 1), None);
        assert_eq!(registered("UserBufs:\t0\nPollList:\n", start), None);
        assert_eq!(registered("UserBufs:\t2\n    0: 0x1000/9\n    1: 0x9000/9\n", 0x1000), None);
        assert_eq!(registered("pos:\t0\nflags:\t02\n", start), None);
    }
}
