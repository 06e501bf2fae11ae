//! Tracks how much of the active file is allocated, and decides when to allocate more.
//!
//! Space is allocated before a batch gets its offset, so that a full disk never revokes an offset.
//! Each allocation step is four times as large as the previous one. A partition that writes little
//! therefore reserves little, and a fast partition allocates rarely and in advance, without
//! delaying appends.

use corelog_io::{BLOCK, align_up};

use crate::config::LogConfig;

/// The lengths of a file before its first step, as long as each is enough for the next batch. Many
/// partitions never hold more.
const SMALL_FILE_LENS: [u64; 2] = [BLOCK as u64, 16 << 10];
const STEP_BYTES_MIN: u64 = 64 << 10;
/// The first step after a full segment of at least four times this size. Appends would have to wait
/// for each of the smaller ones.
const STEP_BYTES_AFTER_FULL_SEGMENT: u64 = 4 << 20;
/// The largest allocation step. It is the largest extent that ext4 takes from its buddy allocator,
/// which aligns extents. A longer extent is placed wherever it fits, usually right after a block
/// group's bitmaps.
const STEP_BYTES_MAX: u64 = 32 << 20;
/// Steps of at least this length end at a multiple of it. After the first such step, they are exact
/// powers of two, which ext4 aligns on the device. Writes that are aligned in the file are then
/// aligned on the device too.
const STEP_ALIGNMENT: u64 = 1 << 20;

pub(crate) struct Preallocation {
    allocated_bytes: u64,
    step_bytes: u64,
    segment_bytes: u64,
    /// Whether the last allocation failed for lack of space. If so, only the bytes that are needed
    /// are requested.
    is_disk_full: bool,
    /// Whether the whole segment is allocated at once.
    allocates_whole_segment: bool,
}

impl Preallocation {
    /// Creates the state for a file whose first `allocated_bytes` bytes are allocated.
    pub(crate) fn new(allocated_bytes: u64, config: &LogConfig) -> Self {
        let segment_bytes = config.segment_bytes;
        let allocates_whole_segment = config.preallocate_segments;
        Preallocation {
            allocated_bytes,
            step_bytes: STEP_BYTES_MIN,
            segment_bytes,
            is_disk_full: false,
            allocates_whole_segment,
        }
    }

    pub(crate) fn set_segment_bytes(&mut self, segment_bytes: u64) {
        self.segment_bytes = segment_bytes;
    }

    pub(crate) fn continue_after_full_segment(&mut self, sealed_bytes: u64) {
        if sealed_bytes >= 4 * STEP_BYTES_AFTER_FULL_SEGMENT {
            self.step_bytes = STEP_BYTES_AFTER_FULL_SEGMENT;
        }
    }

    /// Enlarges the step so that it lasts for several drains of `len` bytes. Returns the number of
    /// bytes to reserve after `end` before the drain starts, which is 0 if disk space is scarce.
    pub(crate) fn plan_allocation_for_drain(&mut self, end: u64, len: u64) -> u64 {
        self.step_bytes = self.step_bytes.max((4 * len).next_power_of_two().min(STEP_ALIGNMENT));
        if self.is_disk_full { 0 } else { len.min(self.segment_bytes.saturating_sub(end)) }
    }

    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes
    }

    /// The file length to allocate so that the bytes up to `end` fit, or `None` if they already
    /// fit.
    pub(crate) fn required_file_len(&self, end: u64) -> Option<u64> {
        (end > self.allocated_bytes)
            .then(|| if self.is_disk_full { align_up(end) } else { self.target_file_len(end) })
    }

    /// The file length to allocate in advance when the log ends at `end`. Returns `None` if enough
    /// space is left, if nothing was allocated yet, if the disk is full, or if the whole segment is
    /// allocated.
    pub(crate) fn file_len_to_allocate_ahead(&self, end: u64) -> Option<u64> {
        let left = self.allocated_bytes.saturating_sub(end);
        let grown = self.step_bytes > STEP_BYTES_MIN;
        // Allocate when less than half of the previous step is left. Steps grow fourfold, so that
        // is `step_bytes / 8`.
        let wanted = grown && !self.is_disk_full && left < self.step_bytes / 8;
        (wanted && self.allocated_bytes < self.segment_bytes).then(|| self.target_file_len(end))
    }

    fn target_file_len(&self, end: u64) -> u64 {
        let step = if self.allocates_whole_segment { self.segment_bytes } else { self.step_bytes };
        let to = if step == STEP_BYTES_MIN {
            let next_len = SMALL_FILE_LENS.into_iter().find(|len| *len > self.allocated_bytes);
            next_len.filter(|len| end <= *len).unwrap_or(end + step)
        } else if step < STEP_ALIGNMENT {
            end + step
        } else {
            let from = if end < self.allocated_bytes + step { self.allocated_bytes } else { end };
            (from + step).next_multiple_of(STEP_ALIGNMENT)
        };
        // Allocate beyond the segment size only for a last batch that crosses it.
        align_up(end.max(self.segment_bytes.min(to)))
    }

    pub(crate) fn on_allocated(&mut self, to: u64) {
        self.allocated_bytes = self.allocated_bytes.max(to);
        if to >= STEP_BYTES_MIN {
            self.step_bytes = (self.step_bytes * 4).min(STEP_BYTES_MAX);
        }
        self.is_disk_full = false;
    }

    pub(crate) fn on_disk_full(&mut self) {
        self.is_disk_full = true;
        self.step_bytes = STEP_BYTES_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_steps_grow_and_stop_at_the_segment_size() {
        let config = LogConfig { segment_bytes: 4 << 20, ..LogConfig::default() };
        let mut preallocation = Preallocation::new(0, &config);
        assert_eq!(
            preallocation.file_len_to_allocate_ahead(0),
            None,
            "an idle partition reserves nothing"
        );
        for (end, to) in [(1000, 4096), (5000, 16_384)] {
            assert_eq!(preallocation.required_file_len(end), Some(to));
            preallocation.on_allocated(to);
            assert_eq!(preallocation.file_len_to_allocate_ahead(end), None);
        }
        let to = preallocation.required_file_len(17_000).unwrap();
        assert_eq!(to, align_up(17_000 + STEP_BYTES_MIN));
        preallocation.on_allocated(to);
        assert_eq!(preallocation.required_file_len(to), None);
        assert_eq!(preallocation.file_len_to_allocate_ahead(1000), None);
        let to = preallocation.file_len_to_allocate_ahead(to - 1000).unwrap();
        preallocation.on_allocated(to);
        let mut end = to;
        while let Some(to) = preallocation.required_file_len(end + 4096) {
            preallocation.on_allocated(to);
            end = to;
            if end >= config.segment_bytes {
                break;
            }
        }
        assert_eq!(end, config.segment_bytes, "steps end with the segment");
        assert_eq!(
            preallocation.required_file_len(end + 1),
            Some(end + 4096),
            "a last batch may cross it"
        );
        assert_eq!(preallocation.file_len_to_allocate_ahead(end), None);
    }

    #[test]
    fn large_allocation_steps_are_powers_of_two_that_ext4_aligns() {
        let mut preallocation = Preallocation::new(0, &LogConfig::default());
        while preallocation.allocated_bytes() < 256 << 20 {
            let from = preallocation.allocated_bytes();
            preallocation.on_allocated(preallocation.required_file_len(from + 1000).unwrap());
            let step = preallocation.allocated_bytes() - from;
            assert!(
                from < STEP_ALIGNMENT || (step.is_power_of_two() && step <= 32 << 20),
                "{step}"
            );
        }
    }

    #[test]
    fn after_a_full_disk_only_the_needed_blocks_are_allocated() {
        let mut preallocation = Preallocation::new(0, &LogConfig::default());
        preallocation.on_disk_full();
        assert_eq!(preallocation.required_file_len(5000), Some(8192));
        assert_eq!(preallocation.file_len_to_allocate_ahead(5000), None);
    }

    #[test]
    fn with_the_preallocate_option_the_first_allocation_covers_the_whole_segment() {
        let config = LogConfig {
            segment_bytes: 1 << 20,
            preallocate_segments: true,
            ..LogConfig::default()
        };
        assert_eq!(Preallocation::new(0, &config).required_file_len(1), Some(1 << 20));
    }
}
