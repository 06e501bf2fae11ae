//! Decides how a poll continues after a read has failed. Performs no I/O.
//!
//! `poll` first tries the other copies of the data. It samples the facts again after that, because
//! the log may have changed while it waited.

use std::ops::Range;

use super::files::PollDamage;
use crate::policy::OnGap;
use crate::read::{PollQuery, ReaderKind};

/// Counters that reveal changes to a log's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileVersions {
    /// Grows when segments are evicted, or evicted segments become known.
    pub(super) evictions: u64,
    /// The number of files that repairs have replaced.
    pub(super) replacements: u64,
}

/// A poll whose read has failed, with the state of the log when that read began.
pub(super) struct FailedPoll {
    pub(super) query: PollQuery,
    pub(super) reader: ReaderKind,
    pub(super) readable: Range<u64>,
    pub(super) versions: FileVersions,
}

impl FailedPoll {
    /// The offset that the poll tried to read; `None` for a lookup by time.
    pub(super) fn wanted_offset(&self) -> Option<u64> {
        self.query.from.resolve_start_offset(self.readable.start, self.readable.end)
    }

    /// Whether the data that the poll was about to read may have been deleted, evicted or repaired
    /// since, given the log's current start and file versions.
    pub(super) fn is_outdated(&self, start_offset: u64, versions: FileVersions) -> bool {
        start_offset > self.readable.start || versions != self.versions
    }
}

/// What is known about a failed poll that no other copy could serve.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetryFacts {
    pub(super) reader: ReaderKind,
    /// See [`FailedPoll::is_outdated`].
    pub(super) is_outdated: bool,
    /// `None` if the error is about neither damage nor a missing file.
    pub(super) damage: Option<PollDamage>,
    /// Whether the damage is a file that has vanished during this run.
    pub(super) is_file_missing: bool,
    /// Whether the partition's whole directory is gone.
    pub(super) are_all_files_removed: bool,
    pub(super) on_gap: OnGap,
}

/// How a failed poll continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryAction {
    /// Read again from the same position.
    Repeat,
    /// Return the read's error.
    Fail,
    /// Return the error of an empty segment instead.
    FailAsHole(PollDamage),
    /// Continue after the damage as far as `rule` allows, or else return the read's error.
    Skip { rule: OnGap, damage: PollDamage },
}

pub(super) fn retry_action(facts: RetryFacts) -> RetryAction {
    if facts.is_outdated {
        return RetryAction::Repeat;
    }
    let Some(damage) = facts.damage else { return RetryAction::Fail };
    if facts.reader == ReaderKind::Replicator {
        // For replication, a sealed file that has vanished is a hole like an empty one, unless the
        // whole directory is gone.
        let is_hole =
            facts.is_file_missing && damage.resume_offset.is_some() && !facts.are_all_files_removed;
        return if is_hole { RetryAction::FailAsHole(damage) } else { RetryAction::Fail };
    }
    match facts.on_gap {
        OnGap::Fail => RetryAction::Fail,
        // A file that has vanished may merely be on an unmounted file system, so its messages are
        // skipped only if their loss was accepted.
        _ if facts.is_file_missing => RetryAction::Skip { rule: OnGap::SkipRepaired, damage },
        rule => RetryAction::Skip { rule, damage },
    }
}

#[cfg(test)]
mod tests {
    use super::RetryAction::{Fail, FailAsHole, Repeat, Skip};
    use super::*;
    use crate::read::From;

    const DAMAGE: PollDamage = PollDamage { segment: 10, resume_offset: Some(20) };
    const CORRUPT: RetryFacts = RetryFacts {
        reader: ReaderKind::Consumer,
        is_outdated: false,
        damage: Some(DAMAGE),
        is_file_missing: false,
        are_all_files_removed: false,
        on_gap: OnGap::Skip,
    };
    const MISSING: RetryFacts = RetryFacts { is_file_missing: true, ..CORRUPT };

    #[test]
    fn a_consumer_skips_damage_as_far_as_its_policy_allows() {
        let skip = |rule| Skip { rule, damage: DAMAGE };
        let limited = ReaderKind::ConsumerWithBatchSizeLimit(100);
        for (facts, expected) in [
            (CORRUPT, skip(OnGap::Skip)),
            (RetryFacts { reader: limited, ..CORRUPT }, skip(OnGap::Skip)),
            (RetryFacts { on_gap: OnGap::SkipRepaired, ..CORRUPT }, skip(OnGap::SkipRepaired)),
            (RetryFacts { on_gap: OnGap::Fail, ..CORRUPT }, Fail),
            (MISSING, skip(OnGap::SkipRepaired)),
            (RetryFacts { on_gap: OnGap::Fail, ..MISSING }, Fail),
            (RetryFacts { damage: None, ..CORRUPT }, Fail),
            (RetryFacts { is_outdated: true, ..CORRUPT }, Repeat),
            (
                RetryFacts { is_outdated: true, damage: None, on_gap: OnGap::Fail, ..CORRUPT },
                Repeat,
            ),
        ] {
            assert_eq!(retry_action(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_replicator_never_skips_and_sees_a_missing_sealed_file_as_a_hole() {
        let at_log_end = Some(PollDamage { resume_offset: None, ..DAMAGE });
        for (facts, expected) in [
            (CORRUPT, Fail),
            (MISSING, FailAsHole(DAMAGE)),
            (RetryFacts { on_gap: OnGap::Fail, ..MISSING }, FailAsHole(DAMAGE)),
            (RetryFacts { damage: at_log_end, ..MISSING }, Fail),
            (RetryFacts { are_all_files_removed: true, ..MISSING }, Fail),
            (RetryFacts { is_outdated: true, ..MISSING }, Repeat),
        ] {
            let facts = RetryFacts { reader: ReaderKind::Replicator, ..facts };
            assert_eq!(retry_action(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_poll_is_outdated_after_a_trim_an_eviction_or_a_repair() {
        let versions = FileVersions { evictions: 3, replacements: 1 };
        let query = PollQuery::new(From::First, 1, 1);
        let poll = FailedPoll { query, reader: ReaderKind::Consumer, readable: 5..9, versions };
        assert!(!poll.is_outdated(5, versions));
        assert!(poll.is_outdated(6, versions));
        assert!(poll.is_outdated(5, FileVersions { evictions: 4, ..versions }));
        assert!(poll.is_outdated(5, FileVersions { replacements: 2, ..versions }));
    }
}
