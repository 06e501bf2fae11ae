//! Survives SIGBUS when a mapped file is truncated while it is being read.
#![expect(
    unsafe_code,
    reason = "a signal handler, and zeros in the place of a mapping that is gone"
)]

use std::ptr;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use libc::{c_int, c_void, siginfo_t};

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

/// Prevents SIGBUS in one address range from killing the process. An access to a page that was
/// truncated from the file reads zeros, and [`SigbusGuard::was_truncated`] is true from then on.
///
/// # Safety contract
///
/// The range must be a read-only mapping with the same owner as the guard, and the guard must be
/// dropped before the range is unmapped. The handler therefore only replaces pages of a live
/// mapping. It replaces everything from the missing page to the end of the range in one system
/// call. It takes no lock, allocates nothing and reads only atomics.
#[derive(Debug)]
pub(crate) struct SigbusGuard {
    guard_slot_index: usize,
}

impl SigbusGuard {
    /// Guards `start..end`. Returns `None` if all slots are in use.
    pub(crate) fn register(start: usize, end: usize) -> Option<SigbusGuard> {
        static HANDLER_INSTALLED: Once = Once::new();
        HANDLER_INSTALLED.call_once(|| {
            // SAFETY: `sysconf` only queries a system constant.
            let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
            PAGE_BYTES.store(usize::try_from(page_bytes).unwrap_or(4096), Ordering::Relaxed);
            install_handler(libc::SIGBUS, on_bus_error as *const () as usize, libc::SA_SIGINFO);
        });
        let slot = GUARD_SLOTS.iter().position(|slot| {
            // Claim the slot with an empty range, which matches no address in the handler.
            slot.start_address
                .compare_exchange(0, usize::MAX, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
        })?;
        GUARD_SLOTS[slot].was_truncated.store(false, Ordering::Relaxed);
        GUARD_SLOTS[slot].end_address.store(end, Ordering::Release);
        GUARD_SLOTS[slot].start_address.store(start, Ordering::Release);
        Some(SigbusGuard { guard_slot_index: slot })
    }

    /// Whether an access hit a page that was truncated from the file.
    pub(crate) fn was_truncated(&self) -> bool {
        GUARD_SLOTS[self.guard_slot_index].was_truncated.load(Ordering::Acquire)
    }
}

impl Drop for SigbusGuard {
    fn drop(&mut self) {
        GUARD_SLOTS[self.guard_slot_index].end_address.store(0, Ordering::Release);
        GUARD_SLOTS[self.guard_slot_index].start_address.store(0, Ordering::Release);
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
            // `SigbusGuard`). Only its owner reads it, and it remains readable.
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
