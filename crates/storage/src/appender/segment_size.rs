//! Decides at which size the active segment is sealed.
//!
//! Space is freed a segment at a time, so a small log needs small segments. A roll delays appends, and
//! each segment needs a handle and an index to be read, so a large log needs large ones.

use corelog_format::Mark;

/// Segments grow once the log retains more than this many of the first size.
const FIRST_SEGMENTS: u64 = 16;
/// A grown segment has at most this fraction of what the log retains beyond those.
const GROWTH_DIVISOR: u128 = 4;

/// The range of a log's segment sizes, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentSizes {
    pub(crate) first: u64,
    pub(crate) max: u64,
}

impl SegmentSizes {
    pub(crate) fn fixed(bytes: u64) -> Self {
        SegmentSizes { first: bytes, max: bytes }
    }

    /// The size of the active segment, for a log whose oldest segment begins at `start`.
    ///
    /// The retained bytes are estimated from the active segment's mean message size. That needs no
    /// I/O after a restart, includes evicted segments, and lets replicas choose the same boundaries.
    pub(super) fn for_log(self, start: u64, end: Mark) -> u64 {
        let messages = u128::from(end.next_offset.saturating_sub(start));
        let active_messages = u128::from(end.next_offset - end.segment).max(1);
        let retained = u128::from(end.position) * messages / active_messages;
        let share = retained.saturating_sub((FIRST_SEGMENTS * self.first).into()) / GROWTH_DIVISOR;
        let power_of_two = 1 << share.clamp(1, u64::MAX.into()).ilog2();
        self.first.max(power_of_two).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_double_from_the_first_size_to_the_largest_as_the_log_grows() {
        let sizes = SegmentSizes { first: 16 << 20, max: 1 << 30 };
        // Each message has 1 MiB.
        let size_mib = |start, next_offset| {
            let segment = next_offset - 16;
            let end = Mark { segment, position: 16 << 20, next_offset, last_timestamp: 0 };
            sizes.for_log(start, end) >> 20
        };
        for (retained_mib, mib) in [(16, 16), (383, 16), (384, 32), (1024, 128), (4352, 1024)] {
            assert_eq!(size_mib(0, retained_mib), mib);
            assert_eq!(size_mib(9_000, 9_000 + retained_mib), mib, "after a trim");
        }
        assert_eq!(size_mib(0, u64::MAX), 1024);
    }
}
