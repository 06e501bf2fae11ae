//! Whether the next write waits for those whom the last one has answered.
//!
//! Producers that append again as soon as they are answered split into two groups that take turns:
//! the next write has left before the answered ones are back. Where they are tasks of this shard, one
//! turn of its queue brings them all, and one write does for two. No time is waited for. Where they are
//! elsewhere the turn only delays the write, so one that brought too few is not tried again for long.

/// Fewer answers than this are no group.
const GROUP_ACKS_MIN: usize = 4;

/// Behind a longer write the device would idle for longer than a second write takes, bytes.
const GROUP_WRITE_BYTES_MAX: u64 = 64 << 10;

/// Groups that are answered without a turn behind one that did not pay.
const BACKOFF_GROUPS: u32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupCommit {
    /// So many groups are still to be passed over.
    Inactive(u32),
    /// A turn is due, or has begun; it pays when `missing` more appends have come.
    Yielding { has_begun: bool, missing_appends: usize },
}

impl GroupCommit {
    /// A write of `bytes` has landed and answers `answers` calls.
    pub(super) fn on_write_completed(&mut self, acks: usize, bytes: u64) {
        match self {
            _ if acks < GROUP_ACKS_MIN || bytes > GROUP_WRITE_BYTES_MAX => {}
            GroupCommit::Inactive(0) => {
                *self = GroupCommit::Yielding { has_begun: false, missing_appends: acks / 2 }
            }
            GroupCommit::Inactive(left) => *left -= 1,
            GroupCommit::Yielding { .. } => {}
        }
    }

    /// True, once, where a turn is due.
    pub(super) fn begin_yield(&mut self) -> bool {
        let GroupCommit::Yielding { has_begun, .. } = self else { return false };
        !std::mem::replace(has_begun, true)
    }

    /// True while a partial write is held back.
    pub(super) fn delays_partial_write(self) -> bool {
        matches!(self, GroupCommit::Yielding { .. })
    }

    /// An append has come.
    pub(super) fn on_append(&mut self) {
        if let GroupCommit::Yielding { missing_appends, .. } = self {
            *missing_appends = missing_appends.saturating_sub(1);
        }
    }

    /// The turn is over.
    pub(super) fn end_yield(&mut self) {
        let was_worthwhile = matches!(self, GroupCommit::Yielding { missing_appends: 0, .. });
        *self = GroupCommit::Inactive(if was_worthwhile { 0 } else { BACKOFF_GROUPS });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Turns that are taken behind 130 writes, where `back` of those answered come within one.
    fn count_yields(acks: usize, bytes: u64, returning: usize) -> usize {
        let (mut group_commit, mut yields) = (GroupCommit::Inactive(0), 0);
        for _ in 0..130 {
            group_commit.on_write_completed(acks, bytes);
            if group_commit.begin_yield() {
                assert!(group_commit.delays_partial_write() && !group_commit.begin_yield());
                (0..returning).for_each(|_| group_commit.on_append());
                group_commit.end_yield();
                yields += 1;
            }
            assert!(!group_commit.delays_partial_write());
        }
        yields
    }

    #[test]
    fn yielding_continues_only_while_half_of_the_producers_append_again() {
        assert_eq!(count_yields(8, GROUP_WRITE_BYTES_MAX, 4), 130);
        assert_eq!(count_yields(8, GROUP_WRITE_BYTES_MAX, 3), 2);
        assert_eq!(count_yields(8, GROUP_WRITE_BYTES_MAX + 1, 8), 0);
        assert_eq!(count_yields(GROUP_ACKS_MIN - 1, 4096, 8), 0);
    }
}
