//! A read-only mapping of a file, which survives the file's truncation.
#![expect(unsafe_code, reason = "maps a file that another process may change, and handles SIGBUS")]

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::ptr;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use libc::{c_int, c_void, siginfo_t};
use memmap2::{Advice, Mmap, MmapOptions};

/// The expected access pattern of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessPattern {
    /// From start to end, with read-ahead.
    Sequential,
    /// Small scattered reads, without read-ahead.
    Sparse,
}

impl AccessPattern {
    /// The faster way to read only the headers of batches that are `batch_length` bytes long.
    pub(crate) fn for_headers_of_batches(batch_length: u64) -> AccessPattern {
        if batch_length >= 128 << 10 { AccessPattern::Sparse } else { AccessPattern::Sequential }
    }
}

/// The maximum number of guarded mappings. If no slot is free, the file is not mapped.
const GUARD_SLOT_COUNT: usize = 256;

/// The address range of a mapping, for the signal handler. A slot is free while `start_address` is
/// zero.
struct GuardSlot {
    start_address: AtomicUsize,
    end_address: AtomicUsize,
    was_truncated: AtomicBool,
}

static GUARD_SLOTS: [GuardSlot; GUARD_SLOT_COUNT] = [const {
    GuardSlot {
        start_address: AtomicUsize::new(0),
        end_address: AtomicUsize::new(0),
        was_truncated: AtomicBool::new(false),
    }
}; GUARD_SLOT_COUNT];

static PAGE_BYTES: AtomicUsize = AtomicUsize::new(4096);

/// The first `len` bytes of a file, mapped for reading.
///
/// # Safety contract
///
/// Rust requires that the bytes of a `&[u8]` do not change while it is borrowed, and an access
/// beyond the end of the file raises SIGBUS. Neither can be ruled out if another process modifies
/// the file. These measures limit the risk:
///
/// - A mapping is read-only, belongs to one pass over one file, and is dropped after that pass.
/// - It never extends beyond the length that fstat returned when the file was opened.
/// - Only [`crate::source`] creates mappings, and only for files that no process holds an flock on
///   (`flock.rs`). An engine locks every segment that it may still write or truncate, from before
///   recovery until the file is sealed. Such files are read with O_DIRECT instead.
/// - The Iggy server takes no lock, but it only appends to a segment or unlinks it. Bytes below the
///   length at open do not change, and an unlinked file exists as long as its mapping.
/// - The decoder checks every length against the slice each time it is used. Bytes that change
///   during a read can therefore cause a wrong verdict, but never an invalid access.
/// - If the file is truncated anyway (by hand, or by an engine that starts during the pass), reads
///   return zeros instead of raising SIGBUS, and the pass ends with an error.
/// - The mapping leaves its slot before it is unmapped, so the signal handler only replaces pages of
///   a live mapping. It replaces everything from the missing page to the end of the range in one
///   system call. It takes no lock, allocates nothing and reads only atomics.
pub(crate) struct Mapping {
    guard: &'static GuardSlot,
    map: Mmap,
}

impl Mapping {
    /// Maps the first `len` bytes of `file`. `len` is not zero (the kernel refuses that).
    pub(crate) fn new(file: &File, len: usize) -> io::Result<Mapping> {
        static HANDLER_INSTALLED: Once = Once::new();
        HANDLER_INSTALLED.call_once(|| {
            PAGE_BYTES.store(procfs::page_size() as usize, Ordering::Relaxed);
            install_handler(libc::SIGBUS, on_bus_error as *const () as usize, libc::SA_SIGINFO);
        });
        // SAFETY: see the contract above. The caller has checked the locks and passes the length
        // that fstat returned.
        let map = unsafe { MmapOptions::new().len(len).map(file)? };
        let start = map.as_ptr().addr();
        let guard = GUARD_SLOTS.iter().find(|slot| {
            // Claim the slot with an empty range, which matches no address in the handler.
            let start = &slot.start_address;
            start.compare_exchange(0, usize::MAX, Ordering::AcqRel, Ordering::Relaxed).is_ok()
        });
        let guard = guard.ok_or_else(|| io::Error::other("too many files are mapped"))?;
        guard.was_truncated.store(false, Ordering::Relaxed);
        guard.end_address.store(start + len, Ordering::Release);
        guard.start_address.store(start, Ordering::Release);
        let mapping = Mapping { guard, map };
        mapping.advise(AccessPattern::Sequential);
        Ok(mapping)
    }

    /// Passes the access pattern to the kernel with madvise. It is only a hint, so errors are
    /// ignored.
    pub(crate) fn advise(&self, pattern: AccessPattern) {
        let _ = self.map.advise(match pattern {
            AccessPattern::Sequential => Advice::Sequential,
            AccessPattern::Sparse => Advice::Random,
        });
    }

    /// Whether an access hit a truncated part of the file and was given zeros.
    pub(crate) fn was_truncated(&self) -> bool {
        self.guard.was_truncated.load(Ordering::Acquire)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        self.guard.end_address.store(0, Ordering::Release);
        self.guard.start_address.store(0, Ordering::Release);
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.map
    }
}

/// The SIGBUS handler. Maps zeros over the missing pages of a guarded range. For any other address,
/// it restores the default action.
extern "C" fn on_bus_error(signal: c_int, info: *mut siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes a valid siginfo to a handler installed with SA_SIGINFO.
    let address = unsafe { (*info).si_addr() }.addr();
    for slot in &GUARD_SLOTS {
        let start = slot.start_address.load(Ordering::Acquire);
        let end = slot.end_address.load(Ordering::Acquire);
        // Another thread may have reused the entry between the two loads.
        let is_one_range = start != 0 && slot.start_address.load(Ordering::Relaxed) == start;
        if is_one_range && start <= address && address < end {
            let page = address & !(PAGE_BYTES.load(Ordering::Relaxed) - 1);
            let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
            // SAFETY: the range is part of a mapping that stays alive while it is in the table (see
            // `Mapping`). Only its owner reads it, and it remains readable.
            let zeros = unsafe {
                let page = ptr::without_provenance_mut(page);
                libc::mmap(page, end - page.addr(), libc::PROT_READ, flags, -1, 0)
            };
            if zeros != libc::MAP_FAILED {
                slot.was_truncated.store(true, Ordering::Release);
                return;
            }
        }
    }
    // On return the faulting instruction runs again, and the default action kills the process.
    install_handler(signal, libc::SIG_DFL, 0);
}

/// Installs `handler`, which is [`on_bus_error`] or SIG_DFL.
fn install_handler(signal: c_int, handler: usize, flags: c_int) {
    // SAFETY: all zeros is a valid sigaction, and the handler is async-signal-safe.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler;
        action.sa_flags = flags;
        libc::sigemptyset(&raw mut action.sa_mask);
        // This fails only for an invalid signal number.
        libc::sigaction(signal, &raw const action, ptr::null_mut());
    }
}
