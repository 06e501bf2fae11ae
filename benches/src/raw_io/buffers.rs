//! The baseline's I/O buffers: slots of equal size on 2 MiB pages, so that a request needs few
//! scatter-gather segments.
//!
//! With 4 KiB pages, a 1 MiB request needs up to 256 segments and results vary widely. With 2 MiB
//! pages it needs one or two. Reserved huge pages (`MAP_HUGETLB`) are used if the machine has them,
//! and otherwise transparent ones are requested. The report states which kind was obtained.

use std::io;

use memmap2::{Advice, MmapMut, MmapOptions, MmapRaw};
use procfs::process::Process;

/// Length of a huge page on x86-64, in bytes.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The alignment of memory, file positions and lengths for O_DIRECT, in bytes.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// The kind of pages that back the buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pages {
    /// Reserved 2 MiB pages.
    Reserved,
    /// Transparent 2 MiB pages, which the kernel has confirmed for the whole region.
    Transparent,
    /// 4 KiB pages, at least in part, because the kernel could not provide enough 2 MiB pages.
    Small,
}

impl Pages {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Pages::Reserved => "2 MiB reserved",
            Pages::Transparent => "2 MiB transparent",
            Pages::Small => "4 KiB",
        }
    }
}

/// `count` buffers of `slot_bytes` each, in one pre-faulted mapping that is unmapped on drop.
///
/// Slots are given out as pointers: the kernel reads and writes them while a request is in flight,
/// and only the owner (`Ring`) knows which slots are in use.
#[derive(Debug)]
pub(crate) struct BufferSlots {
    mapping: MmapRaw,
    /// The position of the first slot in the mapping.
    start: usize,
    slot_bytes: usize,
    count: usize,
    page_kind: Pages,
}

impl BufferSlots {
    /// Maps the slots and faults their pages in.
    ///
    /// `slot_bytes` is a positive multiple of [`BLOCK_BYTES`] and `count` at least 1 (asserted).
    pub(crate) fn new(count: usize, slot_bytes: usize) -> io::Result<BufferSlots> {
        assert!(count > 0 && slot_bytes > 0 && slot_bytes.is_multiple_of(BLOCK_BYTES));
        let bytes = count
            .checked_mul(slot_bytes)
            .and_then(|bytes| bytes.checked_next_multiple_of(HUGE_PAGE_BYTES))
            .filter(|bytes| *bytes <= isize::MAX as usize - HUGE_PAGE_BYTES)
            .ok_or(io::ErrorKind::OutOfMemory)?;
        let slots = |mapping: MmapMut, start, page_kind| {
            Ok(BufferSlots { mapping: mapping.into(), start, slot_bytes, count, page_kind })
        };
        let page_bits = HUGE_PAGE_BYTES.ilog2() as u8;
        if let Ok(mut mapping) = MmapOptions::new().len(bytes).huge(Some(page_bits)).map_anon()
            && prefault_pages(&mut mapping, 0, bytes).is_ok()
        {
            return slots(mapping, 0, Pages::Reserved);
        }

        // Map one extra huge page, so that the mapping contains an aligned region of `bytes`.
        let mut mapping = MmapMut::map_anon(bytes + HUGE_PAGE_BYTES)?;
        let start = mapping.as_ptr().align_offset(HUGE_PAGE_BYTES);
        // A kernel without huge pages rejects the advice, which `huge_page_bytes_around` detects.
        let _ = mapping.advise_range(Advice::HugePage, start, bytes);
        prefault_pages(&mut mapping, start, bytes)?;
        let is_huge = huge_page_bytes_around(mapping[start..].as_ptr()) >= Some(bytes as u64);
        slots(mapping, start, if is_huge { Pages::Transparent } else { Pages::Small })
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn slot_bytes(&self) -> usize {
        self.slot_bytes
    }

    /// Returns the kind of pages that back the slots.
    pub(crate) fn page_kind(&self) -> Pages {
        self.page_kind
    }

    /// Returns the address of slot `slot`. It is aligned to [`BLOCK_BYTES`] and never changes. The
    /// slots follow each other without a gap.
    pub(crate) fn slot_ptr(&self, slot: usize) -> *mut u8 {
        assert!(slot < self.count, "slot {slot} of {}", self.count);
        self.mapping.as_mut_ptr().wrapping_add(self.start + slot * self.slot_bytes)
    }
}

/// Faults the pages of `bytes` from `start` in, so that no measurement pays for it.
fn prefault_pages(mapping: &mut MmapMut, start: usize, bytes: usize) -> io::Result<()> {
    match mapping.advise_range(Advice::PopulateWrite, start, bytes) {
        // Before Linux 5.14 there is no such advice; touch the pages by hand.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            mapping[start..][..bytes].fill(0);
            Ok(())
        }
        advised => advised,
    }
}

/// Returns how many bytes of the mapping that contains `address` are on transparent huge pages, or
/// `None` if unknown.
fn huge_page_bytes_around(address: *const u8) -> Option<u64> {
    let mut mappings = Process::myself().ok()?.smaps().ok()?.into_iter();
    let found = mappings.find(|it| (it.address.0..it.address.1).contains(&(address as u64)))?;
    found.extension.map.get("AnonHugePages").copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_aligned_and_disjoint() {
        let slots = BufferSlots::new(3, 3 * BLOCK_BYTES).unwrap();
        let [first, second, third] = [0, 1, 2].map(|slot| slots.slot_ptr(slot) as usize);
        assert_eq!(first % HUGE_PAGE_BYTES, 0);
        assert_eq!((second - first, third - first), (3 * BLOCK_BYTES, 6 * BLOCK_BYTES));
    }

    #[test]
    #[should_panic(expected = "slot 2 of 2")]
    fn a_slot_index_out_of_range_panics() {
        BufferSlots::new(2, BLOCK_BYTES).unwrap().slot_ptr(2);
    }

    #[test]
    fn mapping_too_much_memory_returns_an_error() {
        assert!(BufferSlots::new(usize::MAX / BLOCK_BYTES, BLOCK_BYTES).is_err());
        assert!(BufferSlots::new(1 << 40, BLOCK_BYTES).is_err());
    }

    #[test]
    fn huge_page_bytes_come_from_the_mapping_containing_the_address() {
        let mut mapping = MmapMut::map_anon(2 * HUGE_PAGE_BYTES).unwrap();
        let _ = mapping.advise(Advice::NoHugePage);
        mapping.fill(1);
        assert_eq!(huge_page_bytes_around(mapping.as_ptr()), Some(0));
        assert_eq!(huge_page_bytes_around(std::ptr::null()), None);
    }
}
