//! Finds out whether a file system passes `O_DIRECT` writes through the page cache.
#![allow(unsafe_code, reason = "maps a page, which is never accessed")]

use std::io;
use std::os::fd::OwnedFd;
use std::ptr;

use corelog_io::BLOCK;
use rustix::mm::{self, MapFlags, ProtFlags};

/// Overwrites the first block of `file`, which has `O_DIRECT`, and returns whether the write was
/// buffered.
///
/// A direct write evicts its pages from the cache. If the kernel falls back to a buffered write, it
/// evicts them too, but skips mapped pages. So a mapped page that stays cached reveals the
/// fallback.
pub(super) fn is_direct_write_buffered(file: &OwnedFd) -> io::Result<bool> {
    let memory = vec![0_u8; 2 * BLOCK];
    let block = &memory[memory.as_ptr().align_offset(BLOCK)..][..BLOCK];
    let flags = MapFlags::SHARED | MapFlags::POPULATE;
    // SAFETY: the address is null, so the kernel chooses an unused range and replaces no existing
    // mapping.
    let page = unsafe { mm::mmap(ptr::null_mut(), BLOCK, ProtFlags::READ, flags, file, 0) }?;
    let written = rustix::io::pwrite(file, block, 0);
    let mut residency = 0_u8;
    // SAFETY: a block is at most one page, so the kernel writes only one byte, into `residency`.
    let is_cached =
        unsafe { libc::mincore(page, BLOCK, &mut residency) } == 0 && residency & 1 == 1;
    // SAFETY: no reference into the mapping exists, and `page` is not used again.
    unsafe { mm::munmap(page, BLOCK) }?;
    written?;
    Ok(is_cached)
}
