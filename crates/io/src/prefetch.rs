//! CPU cache prefetch hints.

const CACHE_LINE: usize = 64;

/// Starts to load `len` bytes at `address` into the CPU's cache, without waiting. Any address is
/// safe, because it is never dereferenced.
#[inline(always)]
pub fn prefetch_bytes<T>(address: *const T, len: usize) {
    let first = address.cast::<i8>();
    for line in 0..len.div_ceil(CACHE_LINE) {
        prefetch_line(first.wrapping_add(line * CACHE_LINE));
    }
    prefetch_line(first.wrapping_add(len.saturating_sub(1)));
}

#[inline(always)]
fn prefetch_line(address: *const i8) {
    branches::prefetch_read_data::<_, 0>(address);
}
