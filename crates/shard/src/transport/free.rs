//! A lock-free, allocation-free stack of free slot numbers, shared by all threads. It is last in,
//! first out, because the most recently used slot is likely to be in the CPU cache.

use super::sync::{AtomicU32, AtomicU64, Ordering};

/// The sentinel for "no slot". Valid slot numbers are smaller.
const NO_SLOT: u32 = u32::MAX;

/// The head of the stack. Each slot stores its own link to the slot below it.
///
/// The head carries a tag that is incremented on every change, to prevent the ABA problem. Without
/// it, a thread that read "7 is on top, 5 is next" and was then preempted could make 5 the top,
/// although other threads had meanwhile popped 7 and 5 and pushed 7 back. With a 32-bit tag, that
/// would take four billion changes during one preemption.
pub(crate) struct FreeStack {
    /// A packed [`Head`].
    tagged_head: AtomicU64,
}

impl FreeStack {
    pub(crate) fn new() -> Self {
        FreeStack { tagged_head: AtomicU64::new(Head { tag: 0, slot: NO_SLOT }.pack()) }
    }

    /// Pops a slot, or returns `None` if the stack is empty. `link(n)` returns the link of slot
    /// `n`.
    pub(crate) fn pop<'a>(&self, link: impl Fn(u32) -> &'a AtomicU32) -> Option<u32> {
        let mut head = self.tagged_head.load(Ordering::Acquire);
        loop {
            let Head { tag, slot } = Head::unpack(head);
            if slot == NO_SLOT {
                return None;
            }
            // The link may be stale if another thread has popped the slot. The compare-exchange
            // then fails.
            let below = link(slot).load(Ordering::Relaxed);
            let new = Head { tag: tag.wrapping_add(1), slot: below }.pack();
            match self.tagged_head.compare_exchange_weak(
                head,
                new,
                Ordering::AcqRel,
                Ordering::Acquire,
            ) {
                Ok(_) => return Some(slot),
                Err(now) => head = now,
            }
        }
    }

    /// Puts `slot` on top. It must not be on the stack.
    pub(crate) fn push<'a>(&self, slot: u32, link: impl Fn(u32) -> &'a AtomicU32) {
        let mut head = self.tagged_head.load(Ordering::Relaxed);
        loop {
            let Head { tag, slot: top } = Head::unpack(head);
            link(slot).store(top, Ordering::Relaxed);
            let new = Head { tag: tag.wrapping_add(1), slot }.pack();
            match self.tagged_head.compare_exchange_weak(
                head,
                new,
                Ordering::AcqRel,
                Ordering::Relaxed,
            ) {
                Ok(_) => return,
                Err(now) => head = now,
            }
        }
    }
}

/// The slot on top of the stack, with its tag.
#[derive(Clone, Copy)]
struct Head {
    tag: u32,
    slot: u32,
}

impl Head {
    const fn pack(self) -> u64 {
        (self.tag as u64) << 32 | self.slot as u64
    }

    const fn unpack(packed: u64) -> Head {
        Head { tag: (packed >> 32) as u32, slot: packed as u32 }
    }
}
