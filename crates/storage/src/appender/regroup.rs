//! Whether the next write waits for those whom the last one has answered.
//!
//! Producers that append again as soon as they are answered split into two groups that take turns:
//! the next write has left before the answered ones are back. Where they are tasks of this shard, one
//! turn of its queue brings them all, and one write does for two. No time is waited for. Where they are
//! elsewhere the turn only delays the write, so one that brought too few is not tried again for long.

/// Fewer answers than this are no group.
const GROUP_MIN: usize = 4;

/// Behind a longer write the device would idle for longer than a second write takes, bytes.
const WRITE_MAX: u64 = 64 << 10;

/// Groups that are answered without a turn behind one that did not pay.
const PAUSE: u32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Regroup {
    /// So many groups are still to be passed over.
    Resting(u32),
    /// A turn is due, or has begun; it pays when `missing` more appends have come.
    Turn { has_begun: bool, missing: usize },
}

impl Regroup {
    /// A write of `bytes` has landed and answers `answers` calls.
    pub(super) fn landed(&mut self, answers: usize, bytes: u64) {
        match self {
            _ if answers < GROUP_MIN || bytes > WRITE_MAX => {}
            Regroup::Resting(0) => *self = Regroup::Turn { has_begun: false, missing: answers / 2 },
            Regroup::Resting(left) => *left -= 1,
            Regroup::Turn { .. } => {}
        }
    }

    /// True, once, where a turn is due.
    pub(super) fn begin(&mut self) -> bool {
        let Regroup::Turn { has_begun, .. } = self else { return false };
        !std::mem::replace(has_begun, true)
    }

    /// True while a partial write is held back.
    pub(super) fn holds(self) -> bool {
        matches!(self, Regroup::Turn { .. })
    }

    /// An append has come.
    pub(super) fn came(&mut self) {
        if let Regroup::Turn { missing, .. } = self {
            *missing = missing.saturating_sub(1);
        }
    }

    /// The turn is over.
    pub(super) fn end(&mut self) {
        let has_paid = matches!(self, Regroup::Turn { missing: 0, .. });
        *self = Regroup::Resting(if has_paid { 0 } else { PAUSE });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Turns that are taken behind 130 writes, where `back` of those answered come within one.
    fn turns(answers: usize, bytes: u64, back: usize) -> usize {
        let (mut regroup, mut turns) = (Regroup::Resting(0), 0);
        for _ in 0..130 {
            regroup.landed(answers, bytes);
            if regroup.begin() {
                assert!(regroup.holds() && !regroup.begin());
                (0..back).for_each(|_| regroup.came());
                regroup.end();
                turns += 1;
            }
            assert!(!regroup.holds());
        }
        turns
    }

    #[test]
    fn turns_are_taken_while_they_bring_half_of_a_group_back() {
        assert_eq!(turns(8, WRITE_MAX, 4), 130);
        assert_eq!(turns(8, WRITE_MAX, 3), 2);
        assert_eq!(turns(8, WRITE_MAX + 1, 8), 0);
        assert_eq!(turns(GROUP_MIN - 1, 4096, 8), 0);
    }
}
