//! Returns the system allocator's free memory to the kernel.
#![allow(unsafe_code, reason = "calls glibc's allocator; contract in crates/UNSAFE.md")]

/// Returns free heap memory to the kernel, and makes the allocator return freed blocks of 2 MiB or
/// more immediately from now on.
///
/// glibc keeps freed blocks of up to 32 MiB, and reuses aligned ones poorly, so its heap can grow
/// to several times what is in use. This is for a program that nears its memory limit: the engine
/// itself never changes the host process's allocator. It does nothing with another C library.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the calls take no pointers and affect no allocated block. glibc itself changes both
    // thresholds while other threads allocate.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 2 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 4 << 20);
        libc::malloc_trim(0);
    }
}
