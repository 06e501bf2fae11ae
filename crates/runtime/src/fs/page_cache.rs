//! Finds out whether a file system passes `O_DIRECT` writes through the page cache.
#![allow(unsafe_code, reason = "maps a page, which is never accessed")]

use std::io;
use std::os::fd::OwnedFd;
use std::ptr;

use corelog_io::BLOCK;
use rustix::mm::{self, MapFlags, ProtFlags};

/// Overwrites the first block of `file`, which has `O_DIRECT`, and returns whether the write was buffered.
///
/// A direct write removes its pages from the cache. A buffered write in its place does that too, but skips mapped pages.
pub(super) fn buffers_writes(file: &OwnedFd) -> io::Result<bool> {
    let memory = vec![0_u8; 2 * BLOCK];
    let block = &memory[memory.as_ptr().align_offset(BLOCK)..][..BLOCK];
    let flags = MapFlags::SHARED | MapFlags::POPULATE;
    // SAFETY: the kernel chooses an unused address.
    let page = unsafe { mm::mmap(ptr::null_mut(), BLOCK, ProtFlags::READ, flags, file, 0) }?;
    let written = rustix::io::pwrite(file, block, 0);
    let mut residency = 0_u8;
    // SAFETY: a block is at most one page, so the kernel writes one byte.
    let is_cached =
        unsafe { libc::mincore(page, BLOCK, &mut residency) } == 0 && residency & 1 == 1;
    // SAFETY: nothing refers to the mapping.
    unsafe { mm::munmap(page, BLOCK) }?;
    written?;
    Ok(is_cached)
}
