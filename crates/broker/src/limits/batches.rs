//! What sends and polls have shown about the length of each partition's batches.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

use corelog::PartitionId;

use crate::sync::lock;

/// This many polls of a partition's backlog are taken as representative of the rest.
const SAMPLES: u8 = 4;
/// Separate locks, so that shards rarely contend.
const STRIPES: usize = 32;

/// The batch lengths of all partitions.
#[derive(Default)]
pub(crate) struct Batches([Mutex<HashMap<PartitionId, Lengths>>; STRIPES]);

/// The batch lengths of one partition. Only oversized batches count.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lengths {
    /// The longest batch that was accepted or polled.
    pub(crate) stored: usize,
    /// The longest batch of the sends in progress, which a poll may already see.
    pub(crate) arriving: usize,
    /// The number of accepted sends.
    pub(crate) accepted: u64,
    sends_in_progress: u32,
    samples: u8,
}

/// The send of an oversized batch, which is in progress until this is dropped.
pub(crate) struct Arrival<'a> {
    batches: &'a Batches,
    partition: PartitionId,
    len: usize,
}

impl Lengths {
    /// True if `stored` is assumed to cover the batches from before this run too.
    pub(crate) fn is_sampled(&self) -> bool {
        self.samples >= SAMPLES
    }
}

impl Batches {
    pub(crate) fn of(&self, partition: PartitionId) -> Lengths {
        self.stripe(partition).get(&partition).copied().unwrap_or_default()
    }

    /// Notes a poll of the backlog, with the length of its reply if that was oversized.
    pub(crate) fn sample(&self, partition: PartitionId, oversized: Option<usize>) {
        self.update(partition, |lengths| {
            lengths.samples = lengths.samples.saturating_add(1);
            lengths.stored = lengths.stored.max(oversized.unwrap_or(0));
        });
    }

    /// Notes that an oversized batch is about to be appended.
    pub(crate) fn announce(&self, partition: PartitionId, len: usize) -> Arrival<'_> {
        self.update(partition, |lengths| {
            lengths.sends_in_progress += 1;
            lengths.arriving = lengths.arriving.max(len);
        });
        Arrival { batches: self, partition, len }
    }

    fn update(&self, partition: PartitionId, change: impl FnOnce(&mut Lengths)) {
        change(self.stripe(partition).entry(partition).or_default());
    }

    fn stripe(&self, partition: PartitionId) -> MutexGuard<'_, HashMap<PartitionId, Lengths>> {
        lock(&self.0[partition.owner(STRIPES)])
    }
}

impl Arrival<'_> {
    /// Notes that the batch was stored.
    pub(crate) fn accept(self) {
        self.batches.update(self.partition, |lengths| {
            lengths.accepted += 1;
            lengths.stored = lengths.stored.max(self.len);
        });
    }
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        self.batches.update(self.partition, |lengths| {
            lengths.sends_in_progress -= 1;
            if lengths.sends_in_progress == 0 {
                lengths.arriving = 0;
            }
        });
    }
}
