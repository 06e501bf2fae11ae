//! Estimates the disk space that a run needs in addition to its data.
//!
//! A run is refused only if there is too little space for its data and fixed-size files. When the
//! benchmark chooses the size itself, it also allows for the space that the engine may preallocate.

use super::Settings;
use super::preset::RoundStep;

const MIB: u64 = 1 << 20;
/// The size of a partition's first disk allocation.
const INITIAL_PARTITION_BYTES: u64 = 64 << 10;
/// The most unused space that a partition holds preallocated. A segment file is extended in steps
/// before it is full, so this is the largest step plus what is still unused of the step before it.
const PREALLOCATED_BYTES_PER_PARTITION_MAX: u64 = 37 * MIB;
/// The space reserved for the catalog, indexes, durable appends and file system metadata.
const MARGIN_BYTES: u64 = 32 * MIB;

impl Settings {
    /// Returns the disk space that a run needs regardless of the amount of data.
    pub(crate) fn fixed_overhead_bytes(&self, kept_rounds: u64) -> u64 {
        let synced_baselines = self.steps.iter().map(|step| match step {
            RoundStep::DurableSingleProducer => 8 * MIB,
            RoundStep::DurableSeparatePartitions => u64::from(self.durable_phase_producers) * MIB,
            _ => 0,
        });
        synced_baselines.sum::<u64>()
            + self.total_partitions() * INITIAL_PARTITION_BYTES
            + self.journal_disk_bytes() * kept_rounds
    }

    /// Returns the most space that the engine is expected to allocate in addition to `data_bytes`
    /// bytes of appends.
    pub(super) fn headroom_bytes_for(&self, data_bytes: u64) -> u64 {
        let partitions = u64::from(self.partitions);
        let each = (data_bytes / partitions).min(PREALLOCATED_BYTES_PER_PARTITION_MAX);
        // A partition preallocates before it needs the space, each time four times as much as the
        // last time. A small partition can therefore reserve many times the size of its data.
        MARGIN_BYTES
            + partitions * (10 * each).min(5 * each + MIB).min(PREALLOCATED_BYTES_PER_PARTITION_MAX)
    }

    /// Returns the largest amount of data that fits into `space` together with its headroom.
    pub(super) fn data_bytes_that_fit(&self, space: u64) -> u64 {
        (0..u64::BITS).rev().fold(0, |fitting: u64, bit| {
            let data = fitting | 1 << bit;
            if data.saturating_add(self.headroom_bytes_for(data)) <= space { data } else { fitting }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_of_a_small_volume_is_usable_with_few_partitions() {
        let settings = Settings::for_tests();
        assert!(settings.fixed_overhead_bytes(1) < 10 * MIB);
        assert_eq!(settings.data_bytes_that_fit(1024 * MIB), 844 * MIB);
        assert_eq!(settings.data_bytes_that_fit(MIB), 0);
        assert!(
            Settings { partitions: 1000, ..settings }.data_bytes_that_fit(1024 * MIB) < 100 * MIB
        );
    }
}
