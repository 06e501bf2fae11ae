//! Reads /proc/locks, and determines whether the reading has missed a lock.
//!
//! One read returns a consistent part of the table, of up to a page. The next one resumes at an
//! index, so it skips an entry for each earlier lock that was released meanwhile. Two readers
//! therefore take turns, half a part apart. Locks keep their order while they are held, so nothing
//! was skipped between consecutive parts that have locks in common.

use std::collections::{HashMap, HashSet};
use std::io::{self, Read};

use procfs::{FromBufRead, Lock, Locks};

/// The bytes of one read. It is less than a page, so that only the end of the table shortens it.
const PART_BYTES: usize = 3072;
/// Each further pass reads parts that are this much shorter, which moves their boundaries.
const PART_BYTES_STEP: usize = 128;
const PASSES_MAX: usize = 10;
/// How many common locks connect two parts. A single one may have been released and taken again,
/// which moves it.
const COMMON_LOCKS_MIN: usize = 4;

/// Several locks that are released and taken again can make a gap look connected, but only rarely,
/// and at another position in each pass.
const CONNECTED_PASSES_WANTED: usize = 3;

/// How one pass over the table went.
enum Pass {
    /// A single read returned the whole table.
    OnePart,
    /// All consecutive parts had locks in common.
    Connected,
    WithGap,
}

/// The major and minor number of a device.
pub(super) type DeviceMajorMinor = (u32, u32);

/// The flocks that were held while the table was read.
#[derive(Debug, Default)]
pub(super) struct LockTable {
    devices_by_inode: HashMap<u64, HashSet<DeviceMajorMinor>>,
    /// Whether every lock that was held throughout the reading is known to be listed.
    pub(super) is_complete: bool,
}

impl LockTable {
    /// Reads the table from files that `open` returns. If that fails, the table is incomplete.
    pub(super) fn read<R: Read>(open: impl Fn() -> io::Result<R>) -> LockTable {
        let mut table = LockTable::default();
        let mut connected_passes = 0;
        for pass in 0..PASSES_MAX {
            match table.read_pass(&open, PART_BYTES - pass * PART_BYTES_STEP) {
                Ok(Pass::OnePart) => connected_passes = CONNECTED_PASSES_WANTED,
                Ok(Pass::Connected) => connected_passes += 1,
                Ok(Pass::WithGap) => {}
                Err(_) => break,
            }
            table.is_complete = connected_passes > 0;
            if connected_passes == CONNECTED_PASSES_WANTED {
                break;
            }
        }
        table
    }

    /// The devices on which a file with this inode number is locked.
    pub(super) fn devices_with_flock(&self, inode: u64) -> Option<&HashSet<DeviceMajorMinor>> {
        self.devices_by_inode.get(&inode)
    }

    fn read_pass<R: Read>(
        &mut self,
        open: impl Fn() -> io::Result<R>,
        part_bytes: usize,
    ) -> io::Result<Pass> {
        // Each reader has the line of which it has read only the beginning.
        let mut readers = [(open()?, String::new()), (open()?, String::new())];
        let mut buffer = [0; PART_BYTES];
        let mut wanted = [part_bytes / 2, part_bytes];
        let mut current = 0;
        let mut was_short = false;
        let mut has_gap = false;
        let mut previous_locks = HashSet::<String>::new();
        let mut turn = 0;
        loop {
            let (file, text) = &mut readers[current];
            let len = file.read(&mut buffer[..wanted[current]])?;
            if len == 0 {
                return Ok(match turn {
                    1.. if has_gap || !was_short => Pass::WithGap,
                    0 | 1 => Pass::OnePart,
                    _ => Pass::Connected,
                });
            }
            // The kernel had formatted that line during the previous read.
            let outdated_lines = usize::from(!text.is_empty());
            *text += &String::from_utf8_lossy(&buffer[..len]);
            let rest = text.split_off(text.rfind('\n').map_or(0, |at| at + 1));
            let whole_lines = std::mem::replace(text, rest);
            for lock in whole_lines.lines().filter_map(held_flock) {
                self.devices_by_inode
                    .entry(lock.inode)
                    .or_default()
                    .insert((lock.devmaj, lock.devmin));
            }
            let locks = whole_lines.lines().skip(outdated_lines).filter_map(without_number);
            // Shared locks of one process on one file have equal lines, and each counts.
            let locks = Vec::from_iter(locks);
            let common = locks.iter().filter(|lock| previous_locks.contains(**lock)).count();
            has_gap |= turn > 0 && common < locks.len().clamp(1, COMMON_LOCKS_MIN);
            previous_locks = locks.into_iter().map(str::to_owned).collect();
            // After a short read, the same reader confirms the end of the table.
            was_short = len < wanted[current];
            wanted[current] = part_bytes;
            current = if was_short { current } else { 1 - current };
            turn += 1;
        }
    }
}

/// Removes the number from a line such as `1: FLOCK ADVISORY WRITE 708 fe:00:4294 0 EOF`. A waiter
/// has `->` after the number. It holds no lock, but connects two parts like one.
fn without_number(line: &str) -> Option<&str> {
    Some(line.split_once(':')?.1.trim_start())
}

/// Parses a line if it is a held flock. `procfs` does not tell a waiter from a holder.
fn held_flock(line: &str) -> Option<Lock> {
    without_number(line)?.strip_prefix("FLOCK ")?;
    Locks::from_buf_read(line.as_bytes()).ok()?.0.pop()
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::fs::File;

    use super::*;

    #[test]
    fn only_held_flocks_on_the_inode_are_matched() {
        let text = "1: FLOCK  ADVISORY  WRITE 708 fe:00:4294 0 EOF\n\
                    2: POSIX  ADVISORY  WRITE 709 fe:00:5000 0 EOF\n\
                    3: -> FLOCK  ADVISORY  WRITE 710 fe:00:6000 0 EOF\n\
                    4: FLOCK  ADVISORY  READ 711 08:1f:4294 0 EOF\n\
                    junk\n:::\n1: FLOCK 1:2\n";
        let table = LockTable::read(|| Ok(text.as_bytes()));
        assert_eq!(table.devices_by_inode, [(4294, [(254, 0), (8, 31)].into())].into());
        assert!(table.is_complete && LockTable::read(|| Ok(io::empty())).is_complete);
        assert!(!LockTable::read::<File>(|| Err(io::ErrorKind::NotFound.into())).is_complete);
    }

    /// Reads a table of inode numbers as the kernel does, after calling `change` on it.
    struct SimulatedReader<'a> {
        inodes: &'a RefCell<Vec<u64>>,
        change: &'a dyn Fn(&mut Vec<u64>),
        index: usize,
        unread: Vec<u8>,
    }

    impl Read for SimulatedReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let mut inodes = self.inodes.borrow_mut();
            (self.change)(&mut inodes);
            while self.unread.len() < buffer.len()
                && let Some(inode) = inodes.get(self.index)
            {
                self.index += 1;
                let line =
                    format!("{}: FLOCK  ADVISORY  WRITE 7 fe:00:{inode} 0 EOF\n", self.index);
                self.unread.extend(line.bytes());
            }
            let len = self.unread.as_slice().read(buffer)?;
            self.unread.drain(..len);
            Ok(len)
        }
    }

    fn read_simulated(inodes: Vec<u64>, change: &dyn Fn(&mut Vec<u64>)) -> LockTable {
        let inodes = &RefCell::new(inodes);
        LockTable::read(|| Ok(SimulatedReader { inodes, change, index: 0, unread: Vec::new() }))
    }

    fn count_missed(table: &LockTable, held: std::ops::Range<u64>) -> usize {
        held.filter(|inode| table.devices_with_flock(*inode).is_none()).count()
    }

    #[test]
    fn an_unchanging_table_of_any_length_takes_the_fewest_passes() {
        for count in (0..140).chain([5000]) {
            let reads = Cell::new(0);
            let table = read_simulated(Vec::from_iter(0..count), &|_| reads.set(reads.get() + 1));
            assert!(table.is_complete && count_missed(&table, 0..count) == 0, "{count}");
            assert!(
                reads.get() <= CONNECTED_PASSES_WANTED as u64 * (3 + count / 25),
                "{} reads of {count} locks",
                reads.get()
            );
        }
    }

    #[test]
    fn a_long_queue_of_waiters_is_no_gap() {
        let lock = |inode| format!("1: FLOCK  ADVISORY  WRITE 7 fe:00:{inode} 0 EOF\n");
        let waiter = |pid| format!("1: -> FLOCK  ADVISORY  WRITE {pid} fe:00:39 0 EOF\n");
        let lines = (0..40).map(lock).chain((100..300).map(waiter)).chain((40..80).map(lock));
        let text = String::from_iter(lines);
        assert!(LockTable::read(|| Ok(text.as_bytes())).is_complete);
    }

    #[test]
    fn a_run_of_equal_lines_is_no_gap() {
        let table = read_simulated(Vec::from_iter([7; 400].into_iter().chain(0..3)), &|_| ());
        assert!(table.is_complete && count_missed(&table, 0..3) == 0);
    }

    #[test]
    fn locks_that_a_burst_of_releases_hides_are_found_by_another_pass() {
        for burst_at in 1..40 {
            let reads = Cell::new(0);
            let release = |inodes: &mut Vec<u64>| {
                if reads.replace(reads.get() + 1) == burst_at {
                    inodes.drain(..200);
                }
            };
            let table = read_simulated(Vec::from_iter(0..1000), &release);
            assert!(table.is_complete, "at read {burst_at}");
            assert_eq!(count_missed(&table, 200..1000), 0, "at read {burst_at}");
        }
    }

    #[test]
    fn a_table_that_always_misses_locks_is_known_to_be_incomplete() {
        // The first locks are replaced during each read, so that no two parts overlap.
        let next = Cell::new(10_000);
        let replace = |inodes: &mut Vec<u64>| {
            inodes[..100].fill_with(|| next.replace(next.get() + 1));
        };
        assert!(!read_simulated(Vec::from_iter(0..1000), &replace).is_complete);
    }

    #[test]
    fn locks_that_are_taken_again_further_on_do_not_hide_a_gap() {
        // Each pass misses the same locks, and meets the first 200 again at the end.
        let inodes = &RefCell::new(Vec::new());
        let reads = Cell::new(0);
        let change = &|inodes: &mut Vec<u64>| {
            if reads.replace(reads.get() + 1) == 12 {
                inodes.rotate_left(200);
            }
        };
        let table = LockTable::read(|| {
            reads.set(0);
            inodes.replace(Vec::from_iter(0..1000));
            Ok(SimulatedReader { inodes, change, index: 0, unread: Vec::new() })
        });
        assert!(count_missed(&table, 200..1000) > 0 && !table.is_complete);
    }
}
