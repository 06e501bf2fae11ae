//! Replacements for this process's `memcpy` and `memmove` that count the copied bytes. Every copy
//! that is not inlined goes through them, which includes every copy whose length the compiler does
//! not know.
#![expect(unsafe_code, reason = "replaces two functions of the C library, see crates/UNSAFE.md")]

use std::arch::asm;
use std::ffi::c_void;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The byte that fills all message payloads. It distinguishes copies of messages from other copies,
/// such as moves of futures.
pub(crate) const PAYLOAD_FILL_BYTE: u8 = 0xa7;

/// The minimum length of a counted copy. Shorter copies are headers and keys, not messages.
const COUNTED_COPY_BYTES_MIN: usize = 512;

/// The number of bytes that are sampled to decide whether a copy contains payloads.
const BYTES_SAMPLED_TO_DETECT_PAYLOAD: usize = 31;

static IS_COUNTING: AtomicBool = AtomicBool::new(false);
static COPIED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Runs `work`. Returns its result and the number of message bytes that all threads copied
/// meanwhile, in copies of at least [`COUNTED_COPY_BYTES_MIN`] bytes.
pub(crate) fn count_copied_bytes<T>(work: impl FnOnce() -> T) -> (T, u64) {
    COPIED_BYTES.store(0, Ordering::SeqCst);
    IS_COUNTING.store(true, Ordering::SeqCst);
    let done = work();
    IS_COUNTING.store(false, Ordering::SeqCst);
    (done, COPIED_BYTES.load(Ordering::SeqCst))
}

/// Adds `len` to the count if the copied bytes are mostly message payloads.
///
/// # Safety
///
/// `from` is readable for `len` bytes.
unsafe fn count_if_payload(from: *const c_void, len: usize) {
    if len < COUNTED_COPY_BYTES_MIN || !IS_COUNTING.load(Ordering::Relaxed) {
        return;
    }
    let is_payload = |at: &usize| {
        // SAFETY: `at` is below `len`.
        unsafe { from.cast::<u8>().add(*at).read() == PAYLOAD_FILL_BYTE }
    };
    // Sample several positions, because some fall in message headers. Scatter them, because the
    // headers are evenly spaced.
    let positions = (1..=BYTES_SAMPLED_TO_DETECT_PAYLOAD)
        .map(|sample| sample.wrapping_mul(0x9e37_79b9_7f4a_7c15) % len);
    if positions.filter(is_payload).count() > BYTES_SAMPLED_TO_DETECT_PAYLOAD / 2 {
        COPIED_BYTES.fetch_add(len as u64, Ordering::Relaxed);
    }
}

/// C's `memcpy`.
///
/// # Safety
///
/// As in C, `from` is readable and `to` writable for `len` bytes, and they do not overlap.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
    // SAFETY: the caller guarantees that `from` is readable for `len` bytes.
    unsafe { count_if_payload(from, len) };
    // SAFETY: the caller guarantees that both ranges are valid, and the calling convention
    // guarantees that the direction flag is clear. This uses assembly because a Rust loop might be
    // compiled into a call to `memcpy` itself.
    unsafe {
        asm!("rep movsb", inout("rcx") len => _, inout("rdi") to => _, inout("rsi") from => _,
             options(nostack, preserves_flags));
    }
    to
}

/// C's `memmove`.
///
/// # Safety
///
/// As in C, `from` is readable and `to` writable for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn memmove(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
    if (to as usize).wrapping_sub(from as usize) >= len {
        // SAFETY: `to` is below `from` or the ranges do not overlap, so the forward copy in
        // `memcpy` reads each byte before overwriting it.
        return unsafe { memcpy(to, from, len) };
    }
    // SAFETY: the caller guarantees that `from` is readable for `len` bytes.
    unsafe { count_if_payload(from, len) };
    // SAFETY: the caller guarantees that both ranges are valid. `to` is not below `from`, so
    // copying backwards from the last byte (`len` is not 0 here) reads each byte before overwriting
    // it. The direction flag is cleared afterwards.
    unsafe {
        asm!("std", "rep movsb", "cld",
             inout("rcx") len => _,
             inout("rdi") to.cast::<u8>().add(len - 1) => _,
             inout("rsi") from.cast::<u8>().add(len - 1) => _,
             options(nostack));
    }
    to
}

/// Asserts that the replacements copy correctly, and that they count only message payloads.
pub(crate) fn assert_copy_counting_works() {
    let bytes: Vec<u8> = (0..=255).cycle().take(4000).collect();
    for (from, to, len) in [(0, 1000, 900), (0, 1, 3000), (1, 0, 3000), (7, 7, 10), (5, 9, 0)] {
        let mut moved = bytes.clone();
        moved.copy_within(from..from + len, to);
        let expected: Vec<u8> = (0..4000)
            .map(|at| if (to..to + len).contains(&at) { bytes[at - to + from] } else { bytes[at] })
            .collect();
        // `expected` is built byte by byte. If it were built with `memcpy`, a bug in the
        // replacement could affect both vectors alike and go unnoticed.
        assert!(moved.iter().zip(&expected).all(|(a, b)| a == b), "{from} to {to}, {len}");
    }
    let others = vec![1; 4000];
    let messages = vec![PAYLOAD_FILL_BYTE; 4000];
    let seen = |bytes: &Vec<u8>| count_copied_bytes(|| drop(std::hint::black_box(bytes.clone()))).1;
    assert_eq!((seen(&others), seen(&messages)), (0, 4000));
}
