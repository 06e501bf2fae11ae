//! The contents of one simulated file: the visible bytes, the durable bytes and the pending
//! changes.
//!
//! Each block has its durable content and a list of unsynced changes, oldest first. A change is
//! either the data of a completed write, or a truncation that zeroes the block from some position
//! on.
//!
//! Changes of the file's length have a separate list. A real file system's journal persists them in
//! order, so a power cut keeps a prefix of that list. A block is zeroed by a truncation only if
//! that length change is kept. Unsynced writes are kept or lost sector by sector.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use super::Rng;
use super::block_versions::{
    Block, SeqNo, UnsyncedBlockVersions, copy_with_zeroed_suffix, zeroed_block,
};
use super::power_cut::{SECTOR_BYTES, UnsyncedSurvivalPolicy};
use crate::BLOCK;

#[derive(Clone)]
struct LenChange {
    len: u64,
    applied_at: SeqNo,
    sync_failed: bool,
}

/// A write that was submitted and has not returned.
#[derive(Clone)]
pub(super) struct InFlightWrite {
    pub(super) op_id: u64,
    pub(super) position: u64,
    pub(super) bytes: Rc<[u8]>,
}

/// The visible and durable contents of one file.
#[derive(Clone, Default)]
pub(super) struct FileContent {
    len: u64,
    visible_blocks_by_index: BTreeMap<u64, Block>,
    durable_len: u64,
    durable_blocks_by_index: BTreeMap<u64, Block>,
    unsynced_blocks_by_index: BTreeMap<u64, UnsyncedBlockVersions>,
    unsynced_len_changes: Vec<LenChange>,
    /// The number of blocks at the start of the file that are allocated, whether written or not.
    preallocated_blocks: u64,
    pub(super) in_flight_writes: Vec<InFlightWrite>,
}

fn block_index_of(at: u64) -> u64 {
    at / BLOCK as u64
}

impl FileContent {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// The disk space that the file uses, in bytes.
    pub(super) fn allocated_bytes(&self) -> u64 {
        let beyond = self.visible_blocks_by_index.range(self.preallocated_blocks..).count() as u64;
        (self.preallocated_blocks + beyond) * BLOCK as u64
    }

    /// Whether writing `block` requires new disk space.
    pub(super) fn is_block_unallocated(&self, block: u64) -> bool {
        block >= self.preallocated_blocks && !self.visible_blocks_by_index.contains_key(&block)
    }

    /// Reads up to `len` bytes at `at` and returns the count. For each sector that a write in
    /// flight covers, `rng` picks the old or the new data.
    pub(super) fn read(&self, at: u64, len: usize, rng: &mut Rng, out: &mut [u8]) -> usize {
        let end = at.saturating_add(len as u64).min(self.len);
        if at >= end {
            return 0;
        }
        let count = (end - at) as usize;
        for (i, piece) in out[..count].chunks_mut(BLOCK).enumerate() {
            let number = block_index_of(at) + i as u64;
            match self.visible_blocks_by_index.get(&number) {
                Some(block) => piece.copy_from_slice(&block[..piece.len()]),
                None => piece.fill(0),
            }
            for write in &self.in_flight_writes {
                let first = block_index_of(write.position);
                let Some(new) = number
                    .checked_sub(first)
                    .and_then(|i| write.bytes.chunks(BLOCK).nth(i as usize))
                else {
                    continue;
                };
                for (old, new) in piece.chunks_mut(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES)) {
                    if rng.chance(1, 2) {
                        old.copy_from_slice(&new[..old.len()]);
                    }
                }
            }
        }
        count
    }

    /// Returns a write in flight that overlaps `len` bytes at `at`, if there is one.
    pub(super) fn find_overlapping_in_flight_write(
        &self,
        at: u64,
        len: usize,
    ) -> Option<&InFlightWrite> {
        let end = at + len as u64;
        self.in_flight_writes
            .iter()
            .find(|w| w.position < end && at < w.position + w.bytes.len() as u64)
    }

    /// Returns a write in flight that extends beyond `len`, if there is one.
    pub(super) fn find_in_flight_write_ending_beyond(&self, len: u64) -> Option<&InFlightWrite> {
        self.in_flight_writes.iter().find(|w| w.position + w.bytes.len() as u64 > len)
    }

    /// Removes and returns the write in flight with the given operation id.
    pub(super) fn take_in_flight_write(&mut self, op_id: u64) -> Option<InFlightWrite> {
        let at = self.in_flight_writes.iter().position(|w| w.op_id == op_id)?;
        Some(self.in_flight_writes.swap_remove(at))
    }

    /// Applies a whole write. It becomes visible, but is not durable yet.
    pub(super) fn apply_write(&mut self, at: u64, bytes: &[u8], now: SeqNo) {
        for (i, data) in bytes.chunks_exact(BLOCK).enumerate() {
            self.apply_block_write(block_index_of(at) + i as u64, Rc::from(data), now);
        }
        self.grow(at + bytes.len() as u64, now);
    }

    /// Applies every write in flight, ordered after all completed operations.
    pub(super) fn apply_in_flight_writes(&mut self) {
        for write in std::mem::take(&mut self.in_flight_writes) {
            self.apply_write(write.position, &write.bytes, SeqNo::MAX);
        }
    }

    /// Applies a random subset of a write's sectors, because it failed or its process died.
    pub(super) fn apply_partial_write(&mut self, at: u64, bytes: &[u8], now: SeqNo, rng: &mut Rng) {
        let policy = UnsyncedSurvivalPolicy::random(rng);
        let mut end = 0;
        for (i, data) in bytes.chunks_exact(BLOCK).enumerate() {
            let number = block_index_of(at) + i as u64;
            let old =
                self.visible_blocks_by_index.get(&number).cloned().unwrap_or_else(zeroed_block);
            let mut mixed = old.to_vec();
            let mut any = false;
            policy.for_each_atomic_write_unit(rng, |unit, rng| {
                if policy.should_keep_change(rng) {
                    mixed[unit.clone()].copy_from_slice(&data[unit]);
                    any = true;
                }
            });
            if any {
                self.apply_block_write(number, Rc::from(mixed), now);
                end = (number + 1) * BLOCK as u64;
            }
        }
        if end != 0 {
            self.grow(end, now);
        }
    }

    fn apply_block_write(&mut self, number: u64, data: Block, now: SeqNo) {
        self.visible_blocks_by_index.insert(number, Rc::clone(&data));
        self.unsynced_blocks_by_index.entry(number).or_default().push_data(data, now);
    }

    fn grow(&mut self, len: u64, now: SeqNo) {
        if len > self.len {
            self.len = len;
            self.unsynced_len_changes.push(LenChange { len, applied_at: now, sync_failed: false });
        }
    }

    /// Reserves `len` bytes; the length is at least that afterwards.
    pub(super) fn allocate(&mut self, len: u64, now: SeqNo) {
        self.preallocated_blocks = self.preallocated_blocks.max(len.div_ceil(BLOCK as u64));
        self.grow(len, now);
    }

    /// The additional bytes of disk space that [`FileContent::allocate`] needs for `len`.
    pub(super) fn extra_bytes_needed_to_allocate(&self, len: u64) -> u64 {
        let blocks = len.div_ceil(BLOCK as u64);
        let new = blocks.saturating_sub(self.preallocated_blocks);
        let written = match new {
            0 => 0,
            _ => {
                self.visible_blocks_by_index.range(self.preallocated_blocks..blocks).count() as u64
            }
        };
        (new - written) * BLOCK as u64
    }

    /// Sets the length. Truncated bytes read as zeros if the file grows again.
    pub(super) fn set_len(&mut self, len: u64, now: SeqNo) {
        if len >= self.len {
            self.grow(len, now);
            return;
        }
        let partial = (len % BLOCK as u64) as usize;
        let first = block_index_of(len);
        // Find every affected block that has visible, pending or durable data.
        let mut touched: Vec<u64> =
            self.visible_blocks_by_index.range(first..).map(|(n, _)| *n).collect();
        touched.extend(self.unsynced_blocks_by_index.range(first..).map(|(n, _)| *n));
        touched.extend(self.durable_blocks_by_index.range(first..).map(|(n, _)| *n));
        touched.sort_unstable();
        touched.dedup();
        for number in touched {
            let from = if number == first { partial } else { 0 };
            if from == 0 {
                self.visible_blocks_by_index.remove(&number);
            } else if let Some(block) = self.visible_blocks_by_index.get_mut(&number) {
                *block = copy_with_zeroed_suffix(block, from);
            }
            self.unsynced_blocks_by_index.entry(number).or_default().push_truncation(from, now);
        }
        self.preallocated_blocks = self.preallocated_blocks.min(len.div_ceil(BLOCK as u64));
        self.len = len;
        self.unsynced_len_changes.push(LenChange { len, applied_at: now, sync_failed: false });
    }

    /// Handles a successful sync: the changes that completed before it started become durable.
    pub(super) fn persist_changes_before(&mut self, sync_started_at: SeqNo) {
        let covered = self
            .unsynced_len_changes
            .iter()
            .rposition(|l| l.applied_at < sync_started_at && !l.sync_failed);
        let truncations_up_to = self.persist_len_changes(covered);
        for number in self.unsynced_blocks_by_index.keys().copied().collect::<Vec<u64>>() {
            self.persist_block_with(number, |versions, base| {
                versions.persist_changes_before(base, sync_started_at, truncations_up_to)
            });
        }
    }

    /// Handles a completed O_DSYNC write: only its own blocks, and the file length up to them,
    /// become durable.
    pub(super) fn persist_dsync_write(&mut self, at: u64, len: usize) {
        let end = at + len as u64;
        let reached =
            self.durable_len >= end && self.unsynced_len_changes.iter().all(|l| l.len >= end);
        if !reached {
            let truncations_up_to =
                self.persist_len_changes(self.unsynced_len_changes.len().checked_sub(1));
            for number in self.unsynced_blocks_by_index.keys().copied().collect::<Vec<u64>>() {
                self.persist_block_with(number, |versions, base| {
                    versions.persist_truncations(base, truncations_up_to)
                });
            }
        }
        for number in block_index_of(at)..block_index_of(end) {
            self.persist_block_with(number, |versions, base| versions.persist_newest(base));
        }
    }

    /// Makes the length changes up to index `last` durable, and returns the sequence number of the
    /// newest.
    fn persist_len_changes(&mut self, last: Option<usize>) -> SeqNo {
        let Some(last) = last else { return 0 };
        let newest = self.unsynced_len_changes[last].applied_at;
        self.durable_len = self.unsynced_len_changes[last].len;
        self.unsynced_len_changes.drain(..=last);
        newest
    }

    /// Calls `commit` to move a block's pending changes into its durable content.
    fn persist_block_with(
        &mut self,
        number: u64,
        commit: impl FnOnce(&mut UnsyncedBlockVersions, Option<Block>) -> Option<Block>,
    ) {
        let Some(mut versions) = self.unsynced_blocks_by_index.remove(&number) else { return };
        if let Some(base) = commit(&mut versions, self.durable_blocks_by_index.remove(&number)) {
            self.durable_blocks_by_index.insert(number, base);
        }
        if !versions.is_empty() {
            self.unsynced_blocks_by_index.insert(number, versions);
        }
    }

    /// Handles a failed sync. The changes that completed before it started may be lost in a power
    /// cut, even after a later successful sync, unless they are written again.
    pub(super) fn mark_sync_failed(&mut self, sync_started_at: SeqNo) {
        for versions in self.unsynced_blocks_by_index.values_mut() {
            versions.mark_sync_failed(sync_started_at);
        }
        for change in
            self.unsynced_len_changes.iter_mut().filter(|l| l.applied_at < sync_started_at)
        {
            change.sync_failed = true;
        }
    }

    /// Simulates a power cut. No write may be in flight.
    pub(super) fn power_cut(&mut self, rng: &mut Rng) {
        assert!(self.in_flight_writes.is_empty(), "writes in flight outlive a power cut");
        let policy = UnsyncedSurvivalPolicy::random(rng);
        let kept = policy.surviving_prefix_len(rng, self.unsynced_len_changes.len());
        let truncations_up_to = self.persist_len_changes(kept.checked_sub(1));
        for (number, versions) in std::mem::take(&mut self.unsynced_blocks_by_index) {
            let base = self.durable_blocks_by_index.remove(&number).unwrap_or_else(zeroed_block);
            self.durable_blocks_by_index
                .insert(number, versions.after_power_cut(&base, truncations_up_to, policy, rng));
        }
        self.unsynced_len_changes.clear();
        self.discard_beyond_durable_len();
        self.revert_to_durable();
    }

    /// Discards durable bytes beyond the durable length, so that they read as zeros if the file
    /// grows again.
    fn discard_beyond_durable_len(&mut self) {
        let first_out = self.durable_len.div_ceil(BLOCK as u64);
        self.durable_blocks_by_index.retain(|number, _| *number < first_out);
        let partial = (self.durable_len % BLOCK as u64) as usize;
        if partial != 0
            && let Some(block) =
                self.durable_blocks_by_index.get_mut(&block_index_of(self.durable_len))
        {
            *block = copy_with_zeroed_suffix(block, partial);
        }
    }

    fn revert_to_durable(&mut self) {
        self.len = self.durable_len;
        self.visible_blocks_by_index.clone_from(&self.durable_blocks_by_index);
        self.preallocated_blocks = self.preallocated_blocks.min(self.len.div_ceil(BLOCK as u64));
    }

    /// All bytes as readers see them.
    pub(super) fn visible_bytes(&self) -> Vec<u8> {
        concat_blocks(&self.visible_blocks_by_index, self.len)
    }

    /// The durable bytes, which survive any power cut.
    pub(super) fn durable_bytes(&self) -> Vec<u8> {
        concat_blocks(&self.durable_blocks_by_index, self.durable_len)
    }

    /// Replaces the whole contents durably. Tests use this to create, replace and truncate files
    /// directly.
    pub(super) fn replace_durably(&mut self, bytes: &[u8]) {
        self.unsynced_blocks_by_index.clear();
        self.unsynced_len_changes.clear();
        self.durable_blocks_by_index.clear();
        for (number, data) in bytes.chunks(BLOCK).enumerate() {
            let mut block = data.to_vec();
            block.resize(BLOCK, 0);
            self.durable_blocks_by_index.insert(number as u64, Rc::from(block));
        }
        self.durable_len = bytes.len() as u64;
        self.revert_to_durable();
    }

    /// Changes a range within one block, in every version of the block, so that the damage survives
    /// a power cut.
    pub(super) fn corrupt_range(&mut self, range: Range<u64>, change: impl Fn(u64, u8) -> u8) {
        let number = block_index_of(range.start);
        let change = |block: &Block| -> Block {
            let mut bytes = block.to_vec();
            for at in range.clone() {
                let byte = &mut bytes[(at - number * BLOCK as u64) as usize];
                *byte = change(at, *byte);
            }
            Rc::from(bytes)
        };
        let visible =
            self.visible_blocks_by_index.get(&number).cloned().unwrap_or_else(zeroed_block);
        self.visible_blocks_by_index.insert(number, change(&visible));
        let durable =
            self.durable_blocks_by_index.get(&number).cloned().unwrap_or_else(zeroed_block);
        self.durable_blocks_by_index.insert(number, change(&durable));
        if let Some(versions) = self.unsynced_blocks_by_index.get_mut(&number) {
            versions.corrupt_all_versions(change);
        }
    }
}

fn concat_blocks(blocks: &BTreeMap<u64, Block>, len: u64) -> Vec<u8> {
    let len = usize::try_from(len).expect("a simulated file fits in memory");
    let mut out = vec![0; len];
    for (number, block) in blocks {
        let start = (*number as usize) * BLOCK;
        if start < len {
            let count = BLOCK.min(len - start);
            out[start..start + count].copy_from_slice(&block[..count]);
        }
    }
    out
}
