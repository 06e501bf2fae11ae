//! Checks which images a power cut may leave, using traces of a few entries.

use bytes::Bytes;

use super::WriteLossPattern::*;
use super::*;
use crate::power::trace::TraceEntry;

const BLOCK_BYTES: usize = 4096;
/// Blocks filled with this byte are not torn into sectors.
const UNTEARABLE_BLOCK_FILL_BYTE: u8 = 0xee;

/// Builds a short device trace, and cuts the power in it.
#[derive(Default)]
struct TraceBuilder {
    events: DeviceTrace,
    /// `None` cuts the power at the trace's end.
    cut_position: Option<usize>,
    ignored_flushes: usize,
}

impl TraceBuilder {
    /// Submits a write of `blocks` blocks filled with the byte `fill_byte`, starting at block
    /// `block`.
    fn submit_write(&mut self, block: u64, blocks: usize, fill_byte: u8) -> usize {
        let bytes = Bytes::from(vec![fill_byte; blocks * BLOCK_BYTES]);
        self.events.push(TraceEntry::Write { device_position: block * BLOCK_BYTES as u64, bytes })
    }

    fn complete_write(&mut self, write: usize) {
        self.events.push(TraceEntry::WriteCompleted { write_entry_index: write });
    }

    fn submit_and_complete_write(&mut self, block: u64, blocks: usize, fill_byte: u8) {
        let write = self.submit_write(block, blocks, fill_byte);
        self.complete_write(write);
    }

    fn flush(&mut self) {
        self.events.push(TraceEntry::Flush);
    }

    fn end_position(&self) -> usize {
        self.events.entries().len()
    }

    /// Returns the first byte of each sector in the first `blocks` blocks, after the cut.
    fn sector_fill_bytes_after_cut(
        &self,
        pattern: WriteLossPattern,
        seed: u64,
        blocks: usize,
    ) -> Vec<u8> {
        let trace_position = self.cut_position.unwrap_or(self.end_position());
        let cut = PowerCut { trace_position, pattern, seed, ignored_flushes: self.ignored_flushes };
        let image =
            cut.build_image(&DiskImage::new(64 * BLOCK_BYTES as u64), &self.events, |_, bytes| {
                bytes[0] != UNTEARABLE_BLOCK_FILL_BYTE
            });
        let mut bytes = vec![0; blocks * BLOCK_BYTES];
        image.read(0, &mut bytes);
        assert!(bytes.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
        bytes.chunks(512).map(|sector| sector[0]).collect()
    }

    /// Returns the first byte of each block after the cut, and asserts that no block is torn.
    fn block_fill_bytes_after_cut(
        &self,
        pattern: WriteLossPattern,
        seed: u64,
        blocks: usize,
    ) -> Vec<u8> {
        let sectors = self.sector_fill_bytes_after_cut(pattern, seed, blocks);
        assert!(sectors.chunks(8).all(|block| block.iter().all(|sector| *sector == block[0])));
        sectors.chunks(8).map(|block| block[0]).collect()
    }

    /// Returns the distinct states of the first `blocks` blocks after many cuts.
    fn possible_blocks(&self, pattern: WriteLossPattern, blocks: usize) -> Vec<Vec<u8>> {
        let mut all: Vec<_> =
            (0..400).map(|seed| self.block_fill_bytes_after_cut(pattern, seed, blocks)).collect();
        all.sort();
        all.dedup();
        all
    }
}

#[test]
fn flushed_writes_survive_every_loss_pattern() {
    let mut trace = TraceBuilder::default();
    trace.submit_and_complete_write(0, 2, 1);
    trace.submit_and_complete_write(1, 1, 2);
    trace.flush();
    trace.submit_and_complete_write(4, 1, 3);
    for (pattern, name) in LOSS_PATTERNS {
        for seed in 0..50 {
            assert_eq!(
                trace.sector_fill_bytes_after_cut(pattern, seed, 2)[..16],
                [1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2],
                "{name}"
            );
        }
    }
    // If the power is cut before the flush, the earlier writes can still be lost.
    trace.cut_position = Some(4);
    assert_eq!(trace.block_fill_bytes_after_cut(KeepNone, 0, 2), [0, 0]);
}

#[test]
fn a_flush_covers_only_writes_that_completed_before_it() {
    let mut trace = TraceBuilder::default();
    let late = trace.submit_write(0, 1, 1);
    trace.submit_and_complete_write(1, 1, 2);
    trace.flush();
    trace.complete_write(late);
    assert_eq!(trace.block_fill_bytes_after_cut(KeepNone, 0, 2), [0, 2]);
    trace.flush();
    assert_eq!(trace.block_fill_bytes_after_cut(KeepNone, 0, 2), [1, 2]);
}

#[test]
fn each_loss_pattern_keeps_the_expected_unflushed_writes() {
    let mut trace = TraceBuilder::default();
    trace.submit_and_complete_write(3, 1, 9);
    trace.flush();
    for block in 0..3 {
        trace.submit_and_complete_write(block, 1, block as u8 + 1);
    }
    assert_eq!(trace.possible_blocks(KeepNone, 4), [[0, 0, 0, 9]]);
    assert_eq!(trace.possible_blocks(KeepAll, 4), [[1, 2, 3, 9]]);
    assert_eq!(
        trace.possible_blocks(KeepPrefix, 4),
        [[0, 0, 0, 9], [1, 0, 0, 9], [1, 2, 0, 9], [1, 2, 3, 9]]
    );
    assert_eq!(
        trace.possible_blocks(KeepAllButOne, 4),
        [[0, 2, 3, 9], [1, 0, 3, 9], [1, 2, 0, 9], [1, 2, 3, 9]]
    );
    assert_eq!(
        trace.possible_blocks(KeepOne, 4),
        [[0, 0, 0, 9], [0, 0, 3, 9], [0, 2, 0, 9], [1, 0, 0, 9]]
    );
    assert_eq!(trace.possible_blocks(KeepRandomSubset, 4).len(), 8, "every subset");
}

#[test]
fn writes_are_torn_at_aligned_boundaries() {
    let mut trace = TraceBuilder::default();
    trace.submit_and_complete_write(0, 2, 1);
    let torn: Vec<_> = (0..200)
        .map(|seed| trace.sector_fill_bytes_after_cut(TearInto512ByteSectors, seed, 2))
        .collect();
    assert!(torn.iter().any(|sectors| sectors[..8].contains(&0) && sectors[..8].contains(&1)));
    assert_eq!(trace.possible_blocks(TearInto4096ByteBlocks, 2), [[0, 0], [0, 1], [1, 0], [1, 1]]);

    let mut trace = TraceBuilder::default();
    trace.submit_and_complete_write(0, 2, UNTEARABLE_BLOCK_FILL_BYTE);
    let halves = [
        [0, 0],
        [0, UNTEARABLE_BLOCK_FILL_BYTE],
        [UNTEARABLE_BLOCK_FILL_BYTE, 0],
        [UNTEARABLE_BLOCK_FILL_BYTE, UNTEARABLE_BLOCK_FILL_BYTE],
    ];
    assert_eq!(
        trace.possible_blocks(TearInto512ByteSectors, 2),
        halves,
        "atomic blocks are not torn into sectors"
    );

    // An unaligned write's first piece ends at the block boundary.
    let mut trace = TraceBuilder::default();
    let bytes = Bytes::from(vec![1; BLOCK_BYTES]);
    let write = trace.events.push(TraceEntry::Write { device_position: 512, bytes });
    trace.complete_write(write);
    let torn: Vec<_> = (0..200)
        .map(|seed| trace.sector_fill_bytes_after_cut(TearInto4096ByteBlocks, seed, 2))
        .collect();
    let halves = [[0; 16], [0, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0]];
    assert!(halves.iter().all(|half| torn.iter().any(|sectors| sectors[..] == half[..])));
}

#[test]
fn only_concurrent_writes_are_reordered() {
    let mut trace = TraceBuilder::default();
    let first = trace.submit_write(0, 1, 1);
    let second = trace.submit_write(0, 1, 2);
    trace.complete_write(first);
    trace.complete_write(second);
    assert_eq!(trace.possible_blocks(KeepRandomSubset, 1), [[0], [1], [2]]);
    let mut both_kept = TraceBuilder::default();
    both_kept.submit_and_complete_write(0, 1, 1);
    both_kept.submit_and_complete_write(0, 1, 2);
    both_kept.flush();
    assert_eq!(both_kept.possible_blocks(Reordered, 1), [[2]], "one after the other");
    trace.flush();
    assert_eq!(trace.possible_blocks(Reordered, 1), [[1], [2]], "concurrent");
    assert_eq!(trace.possible_blocks(KeepNone, 1), [[2]]);
}

#[test]
fn ignored_flushes_leave_their_writes_unflushed() {
    let mut trace = TraceBuilder::default();
    trace.submit_and_complete_write(0, 1, 1);
    trace.flush();
    trace.submit_and_complete_write(1, 1, 2);
    trace.flush();
    for (ignored, blocks) in [(0, [1, 2]), (1, [1, 0]), (2, [0, 0])] {
        trace.ignored_flushes = ignored;
        assert_eq!(trace.block_fill_bytes_after_cut(KeepNone, 0, 2), blocks);
        assert_eq!(trace.events.count_unflushed_before(trace.end_position(), ignored), ignored);
    }
}
