//! The baseline's I/O buffers: slots of equal size on 2 MiB pages, so that a request needs few
//! scatter-gather segments.
//!
//! With 4 KiB pages, a 1 MiB request needs up to 256 segments and results vary widely. With 2 MiB
//! pages it needs one or two. Reserved huge pages (`MAP_HUGETLB`) are used if the machine has them,
//! and otherwise transparent ones are requested. The report states which kind was obtained.
#![expect(unsafe_code, reason = "maps memory and lends it by slot; contracts in crates/UNSAFE.md")]

use std::fs;
use std::io;
use std::ptr;

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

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
/// Access to a slot's bytes is `unsafe`: the kernel reads and writes them while a request is in
/// flight, and only the owner (`Ring`) knows which slots are in use.
#[derive(Debug)]
pub(crate) struct BufferSlots {
    mapping_start: *mut u8,
    mapping_bytes: usize,
    slots_start: *mut u8,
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
        if let Ok(map) = map_anonymous_memory(bytes, MapFlags::HUGETLB | MapFlags::HUGE_2MB)
            && prefault_pages(map, bytes).is_ok()
        {
            let pages = Pages::Reserved;
            return Ok(BufferSlots {
                mapping_start: map,
                mapping_bytes: bytes,
                slots_start: map,
                slot_bytes,
                count,
                page_kind: pages,
            });
        }

        // Map one extra huge page, so that the mapping contains an aligned region of `bytes`.
        let map_bytes = bytes + HUGE_PAGE_BYTES;
        let map = map_anonymous_memory(map_bytes, MapFlags::empty())?;
        let skip = map.align_offset(HUGE_PAGE_BYTES);
        // SAFETY: `skip < HUGE_PAGE_BYTES`, and the map is that much longer than `bytes`.
        let base = unsafe { map.add(skip) };
        let mut slots = BufferSlots {
            mapping_start: map,
            mapping_bytes: map_bytes,
            slots_start: base,
            slot_bytes,
            count,
            page_kind: Pages::Transparent,
        };
        // SAFETY: the range is within the mapping, which nothing else refers to yet. A kernel
        // without huge pages rejects the advice, which `huge_page_bytes_in_mapping` detects below.
        let _ = unsafe { madvise(base.cast(), bytes, Advice::LinuxHugepage) };
        prefault_pages(base, bytes)?;
        if huge_page_bytes_in_mapping(base as usize).is_none_or(|huge| huge < bytes) {
            slots.page_kind = Pages::Small;
        }
        Ok(slots)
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

    /// Returns the start address and the length in bytes of all slots together.
    pub(crate) fn region_ptr_and_len(&self) -> (*mut u8, usize) {
        (self.slots_start, self.count * self.slot_bytes)
    }

    /// Returns the address of slot `slot`. It is aligned to [`BLOCK_BYTES`] and never changes.
    pub(crate) fn slot_ptr(&self, slot: usize) -> *mut u8 {
        assert!(slot < self.count, "slot {slot} of {}", self.count);
        // SAFETY: slot < count, so the result is inside of the mapped region.
        unsafe { self.slots_start.add(slot * self.slot_bytes) }
    }

    /// The bytes of a slot.
    ///
    /// # Safety
    /// No request at all on this slot's memory is in flight.
    pub(crate) unsafe fn bytes_mut(&mut self, slot: usize) -> &mut [u8] {
        // SAFETY: the memory is mapped and initialised (anonymous memory is zero). The caller
        // guarantees that the kernel is not using it, and `&mut self` rules out other references.
        unsafe { std::slice::from_raw_parts_mut(self.slot_ptr(slot), self.slot_bytes) }
    }
}

impl Drop for BufferSlots {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping and unmaps it only here. The owner has drained its
        // requests, or leaks the slots instead of dropping them. An error could only mean a wrong
        // range, which would leak the memory.
        let _ = unsafe { munmap(self.mapping_start.cast(), self.mapping_bytes) };
    }
}

fn map_anonymous_memory(bytes: usize, flags: MapFlags) -> io::Result<*mut u8> {
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: a new private anonymous mapping at an address of the kernel's choice.
    let map = unsafe { mmap_anonymous(ptr::null_mut(), bytes, access, MapFlags::PRIVATE | flags) }?;
    Ok(map.cast())
}

/// Faults every page in, so that no measurement pays for it.
fn prefault_pages(base: *mut u8, bytes: usize) -> io::Result<()> {
    // SAFETY: the range is within a mapping that we own, and populating does not change its
    // contents.
    match unsafe { madvise(base.cast(), bytes, Advice::LinuxPopulateWrite) } {
        Ok(()) => return Ok(()),
        // Before Linux 5.14 there is no such advice; touch the pages by hand.
        Err(rustix::io::Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }
    for at in (0..bytes).step_by(BLOCK_BYTES) {
        // SAFETY: the address is within the mapping, which nothing else refers to yet.
        unsafe { base.add(at).write_volatile(0) };
    }
    Ok(())
}

/// Returns how many bytes of the mapping that contains `address` are on transparent huge pages, or
/// `None` if unknown.
fn huge_page_bytes_in_mapping(address: usize) -> Option<usize> {
    parse_huge_page_bytes(&fs::read_to_string("/proc/self/smaps").ok()?, address)
}

/// Implements `huge_page_bytes_in_mapping` on the text of an `smaps` file.
fn parse_huge_page_bytes(smaps: &str, address: usize) -> Option<usize> {
    let mut inside = false;
    for line in smaps.lines() {
        let first = line.split_whitespace().next()?;
        if let Some((from, to)) = first.split_once('-') {
            let from = usize::from_str_radix(from, 16).ok()?;
            let to = usize::from_str_radix(to, 16).ok()?;
            inside = (from..to).contains(&address);
        } else if inside && first == "AnonHugePages:" {
            let kib: usize = line.split_whitespace().nth(1)?.parse().ok()?;
            return Some(kib * 1024);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_aligned_disjoint_and_writable() {
        let mut slots = BufferSlots::new(3, 3 * BLOCK_BYTES).unwrap();
        for slot in 0..3 {
            assert_eq!(slots.slot_ptr(slot) as usize % BLOCK_BYTES, 0);
            // SAFETY: no request was ever made.
            unsafe { slots.bytes_mut(slot) }.fill(slot as u8 + 1);
        }
        for slot in 0..3 {
            // SAFETY: this test submits no I/O request, so the kernel does not use the slot.
            let bytes = unsafe { slots.bytes_mut(slot) };
            assert_eq!(bytes.len(), 3 * BLOCK_BYTES);
            assert!(bytes.iter().all(|byte| *byte == slot as u8 + 1));
        }
        assert_eq!(slots.region_ptr_and_len().1, 9 * BLOCK_BYTES);
        assert_eq!(slots.region_ptr_and_len().0 as usize % HUGE_PAGE_BYTES, 0);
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
        let smaps = "1000-3000 rw-p 00000000 00:00 0\nRss: 4 kB\nAnonHugePages: 0 kB\n\
                     7f0000200000-7f0000600000 rw-p 00000000 00:00 0\nAnonHugePages:  4096 kB\n";
        assert_eq!(parse_huge_page_bytes(smaps, 0x2fff), Some(0));
        assert_eq!(parse_huge_page_bytes(smaps, 0x7f00_0030_0000), Some(4 << 20));
        assert_eq!(parse_huge_page_bytes(smaps, 0x3000), None);
    }
}
