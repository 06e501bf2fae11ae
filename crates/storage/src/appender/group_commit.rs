//! Group commit: decides whether the next write waits for the producers that the last write
//! acknowledged.
//!
//! Producers that append again as soon as they are acknowledged split into two alternating groups,
//! because the next write starts before the acknowledged producers have appended again. If the
//! producers are tasks on this shard, yielding for one event-loop iteration collects all their
//! appends, so one write replaces two. No timer is involved. If they run elsewhere, the yield only
//! delays the write, so yielding is suspended for a while after a yield that collected too few
//! appends.

/// A write must acknowledge at least this many requests for the appender to yield, and so collect
/// more appends, before the next write.
const MIN_ACKS_TO_AWAIT_MORE_APPENDS: usize = 4;

/// The longest write after which the appender yields to collect more appends, in bytes. The device
/// is idle during the yield. For more data than this, that idle time would exceed the time of the
/// write that is saved.
const MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS: u64 = 64 << 10;

/// After a yield that collected too few appends, the yield is skipped for this many writes that
/// would otherwise justify one.
const GROUP_COMMIT_BACKOFF_WRITES: u32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupCommitState {
    /// No yield is due. The value is the number of yields that are still to be skipped.
    Inactive(u32),
    /// A yield is due or has begun. It is worthwhile if `appends_still_expected` more appends
    /// arrive.
    YieldingForMoreAppends { has_yield_begun: bool, appends_still_expected: usize },
}

impl GroupCommitState {
    /// Records that a write of `bytes` has completed and has acknowledged `acks` requests.
    pub(super) fn on_write_completed(&mut self, acks: usize, bytes: u64) {
        match self {
            _ if acks < MIN_ACKS_TO_AWAIT_MORE_APPENDS
                || bytes > MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS => {}
            GroupCommitState::Inactive(0) => {
                *self = GroupCommitState::YieldingForMoreAppends {
                    has_yield_begun: false,
                    appends_still_expected: acks / 2,
                }
            }
            GroupCommitState::Inactive(left) => *left -= 1,
            GroupCommitState::YieldingForMoreAppends { .. } => {}
        }
    }

    /// Begins the yield if one is due and has not begun yet. Returns whether it did.
    pub(super) fn begin_yield_if_due(&mut self) -> bool {
        let GroupCommitState::YieldingForMoreAppends { has_yield_begun: has_begun, .. } = self
        else {
            return false;
        };
        !std::mem::replace(has_begun, true)
    }

    /// True while the write of a partly filled tail buffer is delayed to collect more appends.
    pub(super) fn delays_partial_buffer_write(self) -> bool {
        matches!(self, GroupCommitState::YieldingForMoreAppends { .. })
    }

    /// Records the arrival of an append.
    pub(super) fn on_append(&mut self) {
        if let GroupCommitState::YieldingForMoreAppends {
            appends_still_expected: missing_appends,
            ..
        } = self
        {
            *missing_appends = missing_appends.saturating_sub(1);
        }
    }

    /// Ends the yield, and suspends yielding if too few appends have arrived.
    pub(super) fn end_yield(&mut self) {
        let was_worthwhile = matches!(
            self,
            GroupCommitState::YieldingForMoreAppends { appends_still_expected: 0, .. }
        );
        *self = GroupCommitState::Inactive(if was_worthwhile {
            0
        } else {
            GROUP_COMMIT_BACKOFF_WRITES
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the yields after 130 writes, if `returning_producers` of the acknowledged producers
    /// append again during each yield.
    fn count_yields(acks: usize, bytes: u64, returning_producers: usize) -> usize {
        let (mut group_commit, mut yields) = (GroupCommitState::Inactive(0), 0);
        for _ in 0..130 {
            group_commit.on_write_completed(acks, bytes);
            if group_commit.begin_yield_if_due() {
                assert!(
                    group_commit.delays_partial_buffer_write()
                        && !group_commit.begin_yield_if_due()
                );
                (0..returning_producers).for_each(|_| group_commit.on_append());
                group_commit.end_yield();
                yields += 1;
            }
            assert!(!group_commit.delays_partial_buffer_write());
        }
        yields
    }

    #[test]
    fn writes_keep_waiting_for_more_appends_only_if_half_of_the_acked_producers_append_again() {
        assert_eq!(count_yields(8, MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS, 4), 130);
        assert_eq!(count_yields(8, MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS, 3), 2);
        assert_eq!(count_yields(8, MAX_WRITE_BYTES_TO_AWAIT_MORE_APPENDS + 1, 8), 0);
        assert_eq!(count_yields(MIN_ACKS_TO_AWAIT_MORE_APPENDS - 1, 4096, 8), 0);
    }
}
