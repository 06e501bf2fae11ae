//! CPU cache prefetch hints.

use std::collections::VecDeque;

const CACHE_LINE: usize = 64;

/// Starts to load the `T` at `address` into the CPU's cache, without waiting. Any address is safe,
/// because it is never dereferenced.
#[inline(always)]
pub fn prefetch<T>(address: *const T) {
    prefetch_bytes(address, size_of::<T>());
}

/// Like [`prefetch`], for `len` bytes.
#[inline(always)]
pub fn prefetch_bytes<T>(address: *const T, len: usize) {
    let first = address.cast::<i8>();
    for line in 0..len.div_ceil(CACHE_LINE) {
        prefetch_line(first.wrapping_add(line * CACHE_LINE));
    }
    prefetch_line(first.wrapping_add(len.saturating_sub(1)));
}

/// Prefetches the slot after the last element of `queue`, which the next push usually fills.
#[inline(always)]
pub fn prefetch_back<T>(queue: &VecDeque<T>) {
    let (front, back) = queue.as_slices();
    prefetch(if back.is_empty() { front } else { back }.as_ptr_range().end);
}

#[inline(always)]
fn prefetch_line(address: *const i8) {
    branches::prefetch_read_data::<_, 0>(address);
}
