//! How much of the active file is allocated, and when to ask for more.
//!
//! Space is reserved before an offset is stamped, so that nothing stamped is ever withdrawn. Steps
//! grow fourfold with the partition's rate: a partition that writes little reserves little, a fast one
//! asks rarely, ahead of need, and off the append's path.

use corelog_io::align_up;

use crate::config::LogConfig;

const STEP_MIN: u64 = 64 << 10;
/// The largest piece that ext4 takes from its buddy lists, which are aligned. A longer one goes
/// wherever it fits, mostly right behind a block group's bitmaps.
const STEP_MAX: u64 = 32 << 20;
/// For small synced batches the steps are filled with zeros (see `Partition::allocate`), which costs
/// the device a second write of every byte: stay a little ahead, no more.
const STEP_MAX_ZEROED: u64 = 4 << 20;

/// Zeros save a metadata update per write. From this mean batch length on, they cost more than that.
const ZERO_FILL_BATCH_BYTES_MAX: u64 = 128 << 10;
/// Steps of this length and more end at multiples of it. From the second on they are exact powers of
/// two, which ext4 places aligned on the device: writes that are aligned in the file stay so.
const STEP_ALIGNMENT: u64 = 1 << 20;

pub(crate) struct Preallocation {
    allocated_bytes: u64,
    step: u64,
    enforces_fsync: bool,
    /// Moving average of recent batch lengths.
    mean_batch_bytes: u64,
    segment_bytes: u64,
    /// The last request found no space: ask for no more than is needed.
    is_disk_full: bool,
    /// The whole segment at once.
    allocates_whole_segment: bool,
}

impl Preallocation {
    /// A file of which `reserved` bytes are allocated.
    pub(crate) fn new(allocated_bytes: u64, config: &LogConfig) -> Self {
        let (segment_bytes, allocates_whole_segment) =
            (config.segment_bytes, config.preallocate_segments);
        Preallocation {
            allocated_bytes,
            step: STEP_MIN,
            enforces_fsync: config.enforce_fsync,
            mean_batch_bytes: 0,
            segment_bytes,
            is_disk_full: false,
            allocates_whole_segment,
        }
    }

    /// Notes the length of the next batch.
    pub(crate) fn record_batch_len(&mut self, len: u64) {
        self.mean_batch_bytes =
            if self.mean_batch_bytes == 0 { len } else { (3 * self.mean_batch_bytes + len) / 4 };
        self.step = self.step.min(self.step_max());
    }

    /// Makes a step last for several drains of `len` bytes, and returns how many of them to reserve
    /// after `end` before the drain starts: none if space is scarce.
    pub(crate) fn plan_drain(&mut self, end: u64, len: u64) -> u64 {
        self.step = self.step.max((4 * len).next_power_of_two().min(STEP_ALIGNMENT));
        if self.is_disk_full { 0 } else { len.min(self.segment_bytes.saturating_sub(end)) }
    }

    /// True if new space is worth filling with zeros.
    pub(crate) fn should_zero_fill(&self) -> bool {
        self.enforces_fsync && self.mean_batch_bytes < ZERO_FILL_BATCH_BYTES_MAX
    }

    fn step_max(&self) -> u64 {
        if self.should_zero_fill() { STEP_MAX_ZEROED } else { STEP_MAX }
    }

    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes
    }

    /// The length to allocate so that bytes up to `end` fit; `None` where they do.
    pub(crate) fn required_allocation(&self, end: u64) -> Option<u64> {
        (end > self.allocated_bytes)
            .then(|| if self.is_disk_full { align_up(end) } else { self.target_len(end) })
    }

    /// The length to allocate ahead of need with the log at `end`; `None` where enough is left.
    /// A log that reserved nothing yet, and one that is close to its segment's end, ask for none.
    pub(crate) fn advance_allocation(&self, end: u64) -> Option<u64> {
        let left = self.allocated_bytes.saturating_sub(end);
        let grown = self.step > STEP_MIN;
        // Half of the step before this one.
        let wanted = grown && !self.is_disk_full && left < self.step / 8;
        (wanted && self.allocated_bytes < self.segment_bytes).then(|| self.target_len(end))
    }

    fn target_len(&self, end: u64) -> u64 {
        let step = if self.allocates_whole_segment { self.segment_bytes } else { self.step };
        let to = if step < STEP_ALIGNMENT {
            end + step
        } else {
            let from = if end < self.allocated_bytes + step { self.allocated_bytes } else { end };
            (from + step).next_multiple_of(STEP_ALIGNMENT)
        };
        // Never beyond the segment, but for a last batch that crosses its end.
        align_up(end.max(self.segment_bytes.min(to)))
    }

    pub(crate) fn on_allocated(&mut self, to: u64) {
        self.allocated_bytes = self.allocated_bytes.max(to);
        self.step = (self.step * 4).min(self.step_max());
        self.is_disk_full = false;
    }

    pub(crate) fn on_disk_full(&mut self) {
        self.is_disk_full = true;
        self.step = STEP_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_steps_grow_and_stop_at_the_segment_size() {
        let config = LogConfig { segment_bytes: 4 << 20, ..LogConfig::default() };
        let mut space = Preallocation::new(0, &config);
        assert_eq!(space.advance_allocation(0), None, "an idle partition reserves nothing");
        let to = space.required_allocation(1000).unwrap();
        assert_eq!(to, align_up(1000 + STEP_MIN));
        space.on_allocated(to);
        assert_eq!(space.required_allocation(to), None);
        assert_eq!(space.advance_allocation(1000), None);
        let to = space.advance_allocation(to - 1000).unwrap();
        space.on_allocated(to);
        let mut end = to;
        while let Some(to) = space.required_allocation(end + 4096) {
            space.on_allocated(to);
            end = to;
            if end >= config.segment_bytes {
                break;
            }
        }
        assert_eq!(end, config.segment_bytes, "steps end with the segment");
        assert_eq!(
            space.required_allocation(end + 1),
            Some(end + 4096),
            "a last batch may cross it"
        );
        assert_eq!(space.advance_allocation(end), None);
    }

    #[test]
    fn large_allocation_steps_are_powers_of_two_that_ext4_aligns() {
        let mut space = Preallocation::new(0, &LogConfig::default());
        while space.allocated_bytes() < 256 << 20 {
            let from = space.allocated_bytes();
            space.on_allocated(space.required_allocation(from + 1000).unwrap());
            let step = space.allocated_bytes() - from;
            assert!(
                from < STEP_ALIGNMENT || (step.is_power_of_two() && step <= 32 << 20),
                "{step}"
            );
        }
    }

    #[test]
    fn after_a_full_disk_only_the_needed_blocks_are_allocated() {
        let mut space = Preallocation::new(0, &LogConfig::default());
        space.on_disk_full();
        assert_eq!(space.required_allocation(5000), Some(8192));
        assert_eq!(space.advance_allocation(5000), None);
    }

    #[test]
    fn preallocation_allocates_exactly_the_segment_size() {
        let config = LogConfig {
            segment_bytes: 1 << 20,
            preallocate_segments: true,
            ..LogConfig::default()
        };
        assert_eq!(Preallocation::new(0, &config).required_allocation(1), Some(1 << 20));
    }
}
