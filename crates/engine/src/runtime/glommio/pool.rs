//! Makes glommio's fixed buffer pool grow on demand, on huge pages.
//!
//! glommio allocates and faults in its whole pool when the executor is built. Before the first I/O,
//! all of it is taken out as reserve buffers, whose pages are returned to the kernel. To grow, the
//! lowest reserve buffers are zeroed, registered and given back to glommio's allocator. So glommio
//! can only ever hand out memory that is initialised, and registered if it believes so.
#![allow(unsafe_code, reason = "zeroes and discards memory that reserve buffers own")]

use std::ops::Range;
use std::{io, ptr};

use corelog_io::BLOCK;
use glommio::allocate_dma_buffer;
use glommio::io::DmaBuffer;

use super::registration::{RINGS, Registration};
use crate::runtime::memory::huge_alloc::huge_page_bytes;
use crate::runtime::memory::pages::{PoolPages, SmallBecause, is_huge_but_for, is_switched_off};

/// The pool grows by half, because each step registers all of it again, but within these bounds,
/// because a step stalls the shard.
const STEP_MIN: usize = 1 << 20;
const STEP_MAX: usize = 8 << 20;
/// Pages are discarded in ranges aligned to this, which is a multiple of every base page size.
const DISCARD_ALIGN: usize = 2 << 20;
/// Since Linux 6.1.
const MADV_COLLAPSE: libc::c_int = 25;

/// The pool of this thread's executor. Must not outlive it.
pub(super) struct Pool {
    /// The addresses that glommio may hand out.
    active: Range<usize>,
    /// The address up to which `active` may grow.
    end: usize,
    /// Adjacent buffers of `unit` bytes that follow `active`, the lowest last.
    reserve: Vec<DmaBuffer>,
    unit: usize,
    /// Less than a unit at the end of the pool, which is never used.
    _remainder: Vec<DmaBuffer>,
    registration: Registration,
    huge: bool,
}

impl Pool {
    /// Takes over an unused pool of `len` bytes. The shard may register `lockable` bytes.
    pub(super) fn new(len: usize, huge: bool, lockable: usize) -> (Pool, PoolPages) {
        let mut pool = Pool::reserved(len);
        let obstacle = match huge {
            false => Some(SmallBecause::NotWanted),
            true if len < 2 * huge_page_bytes() => Some(SmallBecause::PoolSize),
            true => is_switched_off().then_some(SmallBecause::SwitchedOff),
        };
        let whole = pool.aligned(huge_page_bytes());
        let was_huge = obstacle.is_none() && is_huge_but_for(0, whole.start, whole.len());
        let pages = |obstacle: Option<SmallBecause>, otherwise| match obstacle {
            Some(why) => PoolPages::Small(why),
            None if was_huge => PoolPages::Huge,
            None => otherwise,
        };
        let can_shrink = len > DISCARD_ALIGN;
        let Some(registration) =
            can_shrink.then(|| Registration::take_over(&pool.reserve[0])).flatten()
        else {
            pool.extend(len);
            return (pool, pages(obstacle, PoolPages::Small(SmallBecause::OldKernel)));
        };
        let is_registered = registration.has_rings();
        (pool.registration, pool.huge) = (registration, obstacle.is_none());
        pool.discard();
        let first = if is_registered && lockable / (RINGS + 1) < len {
            // A registered pool cannot grow without locked memory, so it claims what is scarce now.
            len
        } else if pool.huge && !was_huge {
            // Far enough to see whether huge pages are granted.
            whole.start + 1 - pool.active.start
        } else {
            STEP_MIN
        };
        let refusal =
            (!pool.extend(first) || !is_registered).then_some(SmallBecause::NotRegistered);
        let granted = match pool.huge && is_huge_but_for(0, whole.start, huge_page_bytes()) {
            true => PoolPages::Collapsed,
            false => PoolPages::Small(SmallBecause::NoMemory),
        };
        (pool, pages(obstacle.or(refusal), granted))
    }

    /// Takes all memory out of glommio's buddy allocator, whose own tables fill at most one unit.
    fn reserved(len: usize) -> Pool {
        let unit = (len / 128).max(BLOCK);
        let mut reserve: Vec<_> = (1..len / unit).map(|_| allocate_dma_buffer(unit)).collect();
        reserve.sort_unstable_by_key(|buffer| std::cmp::Reverse(buffer.as_ptr()));
        let is_adjacent =
            |pair: &[DmaBuffer]| pair[1].as_ptr().wrapping_add(unit) == pair[0].as_ptr();
        assert!(reserve.windows(2).all(is_adjacent), "glommio's pool has an unknown layout");
        let end = reserve[0].as_ptr().addr() + unit;
        let start = end - reserve.len() * unit;
        let smaller = (1..).map(|shift| unit >> shift).take_while(|len| *len >= BLOCK);
        Pool {
            active: start..start,
            end,
            reserve,
            unit,
            _remainder: smaller.map(allocate_dma_buffer).collect(),
            registration: Registration::default(),
            huge: false,
        }
    }

    /// Whether the buffer at `address` is from the pool, and therefore initialised.
    pub(super) fn holds(&self, address: *const u8) -> bool {
        self.active.contains(&address.addr())
    }

    /// Grows because a buffer of `len` bytes did not fit. Returns false if that cannot help.
    pub(super) fn grow(&mut self, len: usize) -> bool {
        let step = (self.active.len() / 2).clamp(STEP_MIN, STEP_MAX);
        len.next_power_of_two() <= self.end - self.active.start && self.extend(step.max(len))
    }

    /// Activates `bytes` more, or the rest. Returns false if nothing was added.
    fn extend(&mut self, bytes: usize) -> bool {
        let bytes = bytes.next_multiple_of(self.unit).min(self.end - self.active.end);
        if bytes == 0 {
            return false;
        }
        let grown = self.active.start..self.active.end + bytes;
        let kept = self.reserve.len() - bytes / self.unit;
        // Without huge pages the pool is only slower, so the advice may fail.
        let mut pages = self.aligned(huge_page_bytes());
        pages.end = pages.end.min(grown.end.next_multiple_of(huge_page_bytes()));
        if self.huge {
            let _ = self.advise(&pages, libc::MADV_HUGEPAGE);
        }
        for buffer in &mut self.reserve[kept..] {
            // SAFETY: the buffer owns `unit` writable bytes at this pointer.
            unsafe { buffer.as_mut_ptr().write_bytes(0, self.unit) };
        }
        if self.huge {
            // A fault yields small pages where the kernel has kept the table of the discarded ones.
            let _ = self.advise(&pages, MADV_COLLAPSE);
        }
        if self.registration.cover(&grown).is_err() {
            self.end = self.active.end;
            return false;
        }
        self.active = grown;
        self.reserve.truncate(kept);
        true
    }

    /// Returns the pages of the reserve to the kernel. If that fails, they only stay resident.
    fn discard(&mut self) {
        let _ = self.advise(&self.aligned(DISCARD_ALIGN), libc::MADV_DONTNEED);
        if self.huge {
            // Dropping a buffer writes to it, which would fault in the whole pool on close.
            let _ = self.advise(&self.aligned(huge_page_bytes()), libc::MADV_NOHUGEPAGE);
        }
    }

    /// The largest part of the reserve that is aligned to `align`. It may be empty.
    fn aligned(&self, align: usize) -> Range<usize> {
        self.active.end.next_multiple_of(align)..self.end / align * align
    }

    /// Calls madvise on a part of the reserve.
    fn advise(&self, pages: &Range<usize>, advice: libc::c_int) -> io::Result<()> {
        assert!(self.active.end <= pages.start && pages.end <= self.end);
        // SAFETY: reserve buffers own the range, and are zeroed before anything reads them.
        let result =
            unsafe { libc::madvise(ptr::without_provenance_mut(pages.start), pages.len(), advice) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}
