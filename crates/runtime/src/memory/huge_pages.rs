//! Requests huge pages for a buffer pool, and reports what was granted.
#![allow(unsafe_code, reason = "advises and touches the memory of a pool")]

use std::fs::{self, File};
use std::io::{BufRead, BufReader};

use rustix::mm::{Advice, madvise};

use super::huge_alloc::huge_page_bytes;

/// Available since Linux 6.1.
const MADV_COLLAPSE: libc::c_int = 25;

/// The type of memory pages that back a shard's buffer pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PoolPages {
    /// Huge pages from the start.
    Huge,
    /// Huge pages, into which the engine collapsed the pool after allocating it.
    Collapsed,
    /// Small pages, for the given reason.
    Small(SmallBecause),
}

/// Why a pool stays on small pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SmallBecause {
    /// Huge pages are disabled in the engine's options.
    NotWanted,
    /// The pool is too small to contain an aligned huge page.
    PoolSize,
    /// Transparent huge pages are switched off on this system.
    SwitchedOff,
    /// The ring runtime's pool is not registered (RLIMIT_MEMLOCK, usually). It may still get huge pages.
    NotRegistered,
    /// The kernel found no free huge pages, or glommio has already pinned small ones, which
    /// [`crate::HugePageAlloc`] prevents.
    NoMemory,
}

/// Requests huge pages for `len` bytes at `start` if `wanted` is set, and touches one page to check
/// the result.
///
/// # Safety
/// The caller must own the range, and must not need its contents.
pub(crate) unsafe fn request_huge_pages(start: *mut u8, len: usize, wanted: bool) -> PoolPages {
    let page = huge_page_bytes();
    let skipped = start.align_offset(page);
    if !wanted || len <= skipped + page {
        return PoolPages::Small(if wanted {
            SmallBecause::PoolSize
        } else {
            SmallBecause::NotWanted
        });
    }
    let first = start.wrapping_add(skipped);
    let len = (len - skipped) / page * page;
    let setting = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    // SAFETY: `first` and `len` describe a part of the range that the caller owns, and the advice
    // does not change its contents.
    let advised = unsafe { madvise(first.cast(), len, Advice::LinuxHugepage) };
    if advised.is_err() || setting.map_or(true, |text| text.contains("[never]")) {
        return PoolPages::Small(SmallBecause::SwitchedOff);
    }
    // SAFETY: the byte is within the range, which the caller owns and whose contents it does not
    // need.
    unsafe { first.write_volatile(0) };
    let smaps = File::open("/proc/self/smaps").map(BufReader::new);
    if smaps.is_ok_and(|smaps| huge_page_bytes_in_range(smaps, first.addr(), page) == page) {
        return PoolPages::Huge;
    }
    // glommio faults in its whole pool, even if it may not lock it, so try to collapse the small
    // pages. Pinned pages cannot be collapsed.
    //
    // SAFETY: this is the same part of the caller's range as above, and this advice does not change
    // its contents either.
    let is_collapsed = unsafe { libc::madvise(first.cast(), len, MADV_COLLAPSE) } == 0;
    if is_collapsed { PoolPages::Collapsed } else { PoolPages::Small(SmallBecause::NoMemory) }
}

/// Returns the bytes of huge pages in the `smaps` mappings that overlap the range. A mapping may be
/// larger than the range, so the result is an upper bound, capped at the range's length.
///
/// It reads no further than the range, because the kernel walks the page tables of each mapping
/// that it lists, including the pools of all other shards.
fn huge_page_bytes_in_range(smaps: impl BufRead, start: usize, len: usize) -> usize {
    let mut overlaps = false;
    let mut kib = 0_usize;
    for line in smaps.lines().map_while(Result::ok) {
        if let Some((from, to)) = parse_smaps_address_range(&line) {
            if from >= start + len {
                break;
            }
            overlaps = start < to;
        } else if overlaps && let Some(value) = line.strip_prefix("AnonHugePages:") {
            kib += value.split_whitespace().next().and_then(|kb| kb.parse().ok()).unwrap_or(0);
        }
    }
    (kib * 1024).min(len)
}

/// Parses the address range from the first line of a mapping in smaps.
fn parse_smaps_address_range(line: &str) -> Option<(usize, usize)> {
    let (from, to) = line.split_once(' ')?.0.split_once('-')?;
    Some((usize::from_str_radix(from, 16).ok()?, usize::from_str_radix(to, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_counted_only_in_mappings_that_overlap_the_given_range() {
        let smaps: &[u8] = b"1000000-1800000 rw-p 00000000 00:00 0 \nAnonHugePages:      6144 kB\n\
                     2000000-2200000 rw-p 00000000 00:00 0 \nAnonHugePages:      2048 kB\n";
        assert_eq!(huge_page_bytes_in_range(smaps, 0x100_0000, 8 << 20), 6 << 20);
        assert_eq!(
            huge_page_bytes_in_range(smaps, 0x120_0000, 2 << 20),
            2 << 20,
            "cut to the range"
        );
        assert_eq!(huge_page_bytes_in_range(smaps, 0x180_0000, 1 << 20), 0);
        let mut unread = smaps;
        huge_page_bytes_in_range(&mut unread, 0x100_0000, 8 << 20);
        assert_eq!(unread, b"AnonHugePages:      2048 kB\n");
    }
}
