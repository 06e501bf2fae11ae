//! Group commit: decides whether the next write waits for the producers that the last write
//! acknowledged.
//!
//! Producers that append again as soon as they are acknowledged split into two alternating groups,
//! because the next write starts before the acknowledged producers have appended again. If the
//! producers are tasks on this shard, yielding for one event-loop iteration collects all their
//! appends, so one write replaces two. No timer is involved.

/// A write must acknowledge at least this many requests for the appender to yield, and so collect
/// more appends, before the next write.
const MIN_ACKS_TO_AWAIT_MORE_APPENDS: usize = 4;

/// The longest write after which the appender yields to collect more appends, in bytes. The device
/// is idle during the yield. For more data than this, that idle time would exceed the time of the
/// write that is saved.
const MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS: u64 = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupCommitState {
    Inactive,
    YieldDue,
    Yielding,
}

impl GroupCommitState {
    /// Records that a write of `bytes` has completed and has acknowledged `acks` requests.
    pub(super) fn on_write_completed(&mut self, acks: usize, bytes: u64) {
        if *self == GroupCommitState::Inactive
            && acks >= MIN_ACKS_TO_AWAIT_MORE_APPENDS
            && bytes <= MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS
        {
            *self = GroupCommitState::YieldDue;
        }
    }

    /// Begins the yield if one is due. Returns whether it did.
    pub(super) fn begin_yield_if_due(&mut self) -> bool {
        let is_due = *self == GroupCommitState::YieldDue;
        if is_due {
            *self = GroupCommitState::Yielding;
        }
        is_due
    }

    /// True while the write of a partly filled tail buffer is delayed to collect more appends.
    pub(super) fn delays_partial_buffer_write(self) -> bool {
        self != GroupCommitState::Inactive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_write_with_several_acknowledgements_is_followed_by_one_yield() {
        for (acks, bytes, yields) in [(4, 65_536, true), (4, 65_537, false), (3, 4096, false)] {
            let mut state = GroupCommitState::Inactive;
            state.on_write_completed(acks, bytes);
            assert_eq!(state.begin_yield_if_due(), yields, "{acks} in {bytes}");
            state.on_write_completed(acks, bytes);
            assert!(!state.begin_yield_if_due(), "a yield has begun, or none is due");
            assert_eq!(state.delays_partial_buffer_write(), yields);
        }
    }
}
