//! A buddy allocator that tracks the pool's free blocks by number. It never touches the pool's
//! memory.

/// The largest order that the pool serves: 1 GiB, which is also the largest buffer that the kernel
/// can register.
pub(super) const ORDER_MAX: u8 = 18;

const NO_BLOCK: u32 = u32::MAX;

/// Keeps one free list per order. A range of order `n` is `2^n` blocks long and starts at a
/// multiple of `2^n`.
pub(super) struct BuddyAllocator {
    /// Indexed by block: the order of the free range that starts there, if any.
    free_range_order_by_block: Vec<Option<u8>>,
    /// Indexed by the first block of a free range: its neighbours in the free list of its order.
    free_list_links: Vec<FreeListLinks>,
    free_list_heads: [u32; ORDER_MAX as usize + 1],
}

#[derive(Clone, Copy)]
struct FreeListLinks {
    prev: u32,
    next: u32,
}

impl BuddyAllocator {
    /// Creates an allocator with `blocks` free blocks.
    pub(super) fn new(blocks: u32) -> BuddyAllocator {
        let mut buddy = BuddyAllocator {
            free_range_order_by_block: vec![None; blocks as usize],
            free_list_links: vec![
                FreeListLinks { prev: NO_BLOCK, next: NO_BLOCK };
                blocks as usize
            ],
            free_list_heads: [NO_BLOCK; ORDER_MAX as usize + 1],
        };
        let mut at = 0;
        while at < blocks {
            let fits = (blocks - at).ilog2() as u8;
            let aligned = if at == 0 { ORDER_MAX } else { at.trailing_zeros() as u8 };
            let order = fits.min(aligned).min(ORDER_MAX);
            buddy.add_to_free_list(at, order);
            at += 1 << order;
        }
        buddy
    }

    /// Allocates a range of `order` by splitting the smallest free range that fits. Returns its
    /// first block.
    pub(super) fn allocate(&mut self, order: u8) -> Option<u32> {
        let found =
            (order..=ORDER_MAX).find(|order| self.free_list_heads[*order as usize] != NO_BLOCK)?;
        let at = self.free_list_heads[found as usize];
        self.remove_from_free_list(at, found);
        for half in (order..found).rev() {
            self.add_to_free_list(at + (1 << half), half);
        }
        Some(at)
    }

    /// Frees a range that [`BuddyAllocator::allocate`] returned, and merges it with its free
    /// buddies.
    pub(super) fn release(&mut self, mut at: u32, mut order: u8) {
        while order < ORDER_MAX {
            let other = at ^ (1 << order);
            if self.free_range_order_by_block.get(other as usize).copied().flatten() != Some(order)
            {
                break;
            }
            self.remove_from_free_list(other, order);
            at &= !(1 << order);
            order += 1;
        }
        self.add_to_free_list(at, order);
    }

    fn add_to_free_list(&mut self, at: u32, order: u8) {
        let head = std::mem::replace(&mut self.free_list_heads[order as usize], at);
        self.free_list_links[at as usize] = FreeListLinks { prev: NO_BLOCK, next: head };
        if head != NO_BLOCK {
            self.free_list_links[head as usize].prev = at;
        }
        self.free_range_order_by_block[at as usize] = Some(order);
    }

    fn remove_from_free_list(&mut self, at: u32, order: u8) {
        let FreeListLinks { prev, next } = self.free_list_links[at as usize];
        match prev {
            NO_BLOCK => self.free_list_heads[order as usize] = next,
            prev => self.free_list_links[prev as usize].next = next,
        }
        if next != NO_BLOCK {
            self.free_list_links[next as usize].prev = prev;
        }
        self.free_range_order_by_block[at as usize] = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_disjoint_and_aligned_and_merge_when_freed() {
        // 45 blocks form free ranges of 32, 8, 4 and 1.
        let mut buddy = BuddyAllocator::new(45);
        let mut taken: Vec<(u32, u8)> = Vec::new();
        for order in [3, 0, 2, 0, 1, 3, 0] {
            let at = buddy.allocate(order).expect("there is room");
            assert!(at.is_multiple_of(1 << order), "{at} of order {order}");
            for &(other, size) in &taken {
                assert!(at + (1 << order) <= other || other + (1 << size) <= at, "{at} overlaps");
            }
            taken.push((at, order));
        }
        assert_eq!(buddy.allocate(5), None, "the 32 blocks were split");
        for (at, order) in taken {
            buddy.release(at, order);
        }
        let all: Vec<_> = [5, 3, 2, 0].map(|order| buddy.allocate(order)).into();
        assert_eq!(all, [Some(0), Some(32), Some(40), Some(44)], "all ranges were merged");
        assert_eq!(buddy.allocate(0), None);
    }

    #[test]
    fn random_allocations_never_overlap_or_leak_blocks() {
        let mut buddy = BuddyAllocator::new(300);
        let mut taken = Vec::new();
        let mut owner = vec![false; 300];
        let mut rng = fastrand::Rng::with_seed(7);
        for _ in 0..20_000 {
            let pick = rng.usize(..);
            if !pick.is_multiple_of(3) {
                let order = (pick / 3 % 5) as u8;
                let Some(at) = buddy.allocate(order) else { continue };
                for block in at..at + (1 << order) {
                    assert!(!std::mem::replace(&mut owner[block as usize], true));
                }
                taken.push((at, order));
            } else if !taken.is_empty() {
                let (at, order) = taken.swap_remove(pick / 3 % taken.len());
                owner[at as usize..(at + (1 << order)) as usize].fill(false);
                buddy.release(at, order);
            }
        }
        taken.drain(..).for_each(|(at, order)| buddy.release(at, order));
        assert_eq!((buddy.allocate(8), buddy.allocate(5)), (Some(0), Some(256)));
    }
}
