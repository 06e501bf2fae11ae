//! Many small synced writes in flight: the raw I/O baseline for durable appends to many partitions.
//!
//! One ring keeps one synced write in flight per slot. The file system determines whether a shared
//! file or one file per slot is faster, so both layouts are measured and the faster one is the
//! baseline.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use super::ring::{Ring, WriteSync};
use super::synced_writes::Method;
use super::{RawIo, RawIoError, Step, file};
use crate::latency::Latency;

/// The approximate size of the region that each slot overwrites cyclically.
const TARGET_FILE_BYTES_PER_SLOT: u64 = 512 << 10;

/// The bounds on the number of blocks in a slot's region.
const BLOCKS_PER_SLOT_MIN: u64 = 8;
const BLOCKS_PER_SLOT_MAX: u64 = 128;

/// How the concurrent writers (slots) are mapped to files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Each slot has its own file.
    Files,
    /// Each slot has its own region of one shared file.
    Regions,
}

impl Layout {
    /// Returns the layout's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Layout::Files => "a file each",
            Layout::Regions => "one file",
        }
    }

    fn file_count(self, depth: usize) -> usize {
        match self {
            Layout::Files => depth,
            Layout::Regions => 1,
        }
    }
}

/// The parameters of a measurement of concurrent synced writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Many {
    /// Whether the writes go to one shared file or to separate files.
    pub layout: Layout,
    /// How each write becomes durable.
    pub method: Method,
    /// The size of one write in bytes, a positive multiple of 4096.
    pub block: usize,
    /// The number of writes in flight, at least 1.
    pub depth: usize,
}

/// The result of a measurement of concurrent synced writes.
#[derive(Debug, Clone, Default)]
pub struct ManySynced {
    /// The number of synced writes completed per second.
    pub per_s: f64,
    /// The time from submitting a write until it is durable.
    pub latency: Latency,
}

/// Keeps `many.depth` synced writes in flight for `time`.
pub(super) fn measure(
    raw_io: &RawIo,
    many: Many,
    time: Duration,
) -> Result<ManySynced, RawIoError> {
    let path = raw_io.synced_writes_file_path();
    let mut ring = prepare_ring(raw_io, many)?;
    let failed = |position, error| RawIoError::new(Step::Write { position }, &path, error);
    let start = Instant::now();
    let idle = WriteSlotState { completed_writes: 0, sent_at: start, pending_completions: 0 };
    let mut slots = vec![idle; many.depth];
    for (number, slot) in slots.iter_mut().enumerate() {
        slot.queue_next_write(&mut ring, number, many);
    }
    let mut latency = Latency::default();
    while ring.in_flight() > 0 {
        ring.submit(1).map_err(|error| failed(0, error))?;
        let more = start.elapsed() < time;
        while let Some(done) = ring.next_completion() {
            let slot = &mut slots[done.buffer_slot];
            let bytes_written = done.transferred_bytes.map_err(|error| {
                failed(many.write_position(done.buffer_slot, slot.completed_writes), error)
            })?;
            assert!(
                done.is_fdatasync || bytes_written as usize == many.block,
                "a file system writes whole blocks"
            );
            slot.pending_completions -= 1;
            if slot.pending_completions > 0 {
                continue;
            }
            latency.record(slot.sent_at.elapsed());
            slot.completed_writes += 1;
            if more {
                slot.queue_next_write(&mut ring, done.buffer_slot, many);
            }
        }
        raw_io.check_interrupt(&path)?;
    }
    Ok(ManySynced { per_s: latency.count() as f64 / start.elapsed().as_secs_f64(), latency })
}

/// The state of a slot and its in-flight write.
#[derive(Debug, Clone, Copy)]
struct WriteSlotState {
    completed_writes: u64,
    sent_at: Instant,
    /// The number of completions still expected. A linked sync has its own completion.
    pending_completions: u32,
}

impl WriteSlotState {
    fn queue_next_write(&mut self, ring: &mut Ring, number: usize, many: Many) {
        self.sent_at = Instant::now();
        self.pending_completions = match many.method {
            Method::Dsync => 1,
            Method::LinkedFdatasync => 2,
        };
        ring.queue_write(
            number,
            many.write_position(number, self.completed_writes),
            many.method.to_write_sync(),
        );
    }
}

impl Many {
    /// Returns the number of blocks that each slot overwrites cyclically: enough that no block is
    /// rewritten immediately, and fewer for large blocks to save disk space.
    fn blocks_per_slot(self) -> u64 {
        (TARGET_FILE_BYTES_PER_SLOT / self.block as u64)
            .clamp(BLOCKS_PER_SLOT_MIN, BLOCKS_PER_SLOT_MAX)
    }

    /// Returns the file position of write `write_number` of `slot`.
    fn write_position(self, slot: usize, write_number: u64) -> u64 {
        let region = match self.layout {
            Layout::Files => 0,
            Layout::Regions => slot as u64 * self.blocks_per_slot(),
        };
        (region + write_number % self.blocks_per_slot()) * self.block as u64
    }

    /// Returns the total size of the measurement's files.
    pub(crate) fn total_file_bytes(self) -> u64 {
        self.blocks_per_slot() * self.block as u64 * self.depth as u64
    }
}

/// Opens or creates the files, then writes and syncs all their blocks, so that the timed writes are
/// overwrites.
fn prepare_ring(raw_io: &RawIo, many: Many) -> Result<Ring, RawIoError> {
    let Many { layout, block, depth, .. } = many;
    let count = layout.file_count(depth);
    let bytes = many.total_file_bytes() / count as u64;
    let path = |number: usize| {
        raw_io.synced_writes_file_path().with_extension(format!("{block}-{count}-{number}"))
    };
    let files: Vec<File> = (0..count)
        .map(|number| {
            let path = path(number);
            match path.metadata() {
                Ok(found) if found.len() == bytes => file::open_existing_direct(&path),
                _ => file::create_preallocated(&path, bytes),
            }
        })
        .collect::<Result<_, _>>()?;
    let first = path(0);
    let mut ring = super::prepare_ring(files, depth, block, &first)?;
    for write_number in 0..many.blocks_per_slot() {
        write_block_per_slot(&mut ring, many, write_number, &first)?;
    }
    for (number, file) in ring.files().iter().enumerate() {
        let synced = file.sync_all();
        synced.map_err(|error| RawIoError::new(Step::Sync, &path(number), error))?;
    }
    Ok(ring)
}

/// Writes block `write_number` of every slot without syncing, and waits for completion.
fn write_block_per_slot(
    ring: &mut Ring,
    many: Many,
    write_number: u64,
    path: &Path,
) -> Result<(), RawIoError> {
    let failed = Step::Write { position: 0 }.failed_on(path);
    for slot in 0..ring.slot_count() {
        ring.queue_write(slot, many.write_position(slot, write_number), WriteSync::Unsynced);
    }
    while ring.in_flight() > 0 {
        ring.submit(1).map_err(failed)?;
        while let Some(done) = ring.next_completion() {
            done.transferred_bytes.map_err(failed)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use corelog_io::sim::Rng;

    use super::*;

    #[test]
    fn concurrent_writers_write_only_their_own_blocks_with_any_layout_and_sync_method() {
        let (raw_io, _dir) = RawIo::for_test("synced-many");
        for block in [4096, 3 * 4096] {
            for layout in [Layout::Files, Layout::Regions] {
                for method in [Method::Dsync, Method::LinkedFdatasync] {
                    let many = Many { layout, method, block, depth: 3 };
                    let synced = raw_io.synced_many(many, Duration::from_millis(20)).unwrap();
                    assert!(synced.per_s > 0.0 && synced.latency.count() >= 3);
                    assert_blocks_match_slot_data(&raw_io, many);
                }
            }
        }
    }

    /// Asserts that each slot's blocks contain that slot's data.
    fn assert_blocks_match_slot_data(raw_io: &RawIo, many: Many) {
        let Many { layout, block, depth, .. } = many;
        let bytes_per_slot = many.total_file_bytes() as usize / depth;
        let files = layout.file_count(depth);
        let path = |number: usize| {
            raw_io.synced_writes_file_path().with_extension(format!("{block}-{files}-{number}"))
        };
        let all: Vec<u8> = (0..files).flat_map(|number| fs::read(path(number)).unwrap()).collect();
        assert_eq!(all.len(), depth * bytes_per_slot);
        let mut expected = vec![0; block];
        for (slot, bytes) in all.chunks(bytes_per_slot).enumerate() {
            Rng::new(slot as u64).fill(&mut expected);
            assert!(bytes.chunks(block).all(|found| found == expected), "slot {slot}");
        }
    }

    #[test]
    fn each_writer_gets_between_8_and_128_file_blocks_depending_on_the_block_size() {
        let many =
            |block, depth| Many { layout: Layout::Files, method: Method::Dsync, block, depth };
        assert_eq!(many(4096, 64).total_file_bytes(), 64 * 128 * 4096);
        assert_eq!(many(1 << 20, 2).total_file_bytes(), (2 * 8) << 20);
    }
}
