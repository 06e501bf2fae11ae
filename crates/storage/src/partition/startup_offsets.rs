//! Decides what a partition does with its consumer offsets when it opens. Performs no I/O.

use crate::condition::Condition;
use crate::consumers::OffsetsReadiness;

/// Returns the offset below which the stored consumer offsets and the visible start must stay.
///
/// That is normally the end of the log. If the journal is lost there is no limit, because an
/// operator may still restore it, with the messages that they refer to.
pub(super) fn offset_limit(condition: Condition, end_offset: u64) -> u64 {
    if condition == Condition::JournalLost { u64::MAX } else { end_offset }
}

/// What startup has found out about the consumer offsets.
#[derive(Debug, Clone, Copy)]
pub(super) struct OffsetFacts {
    pub(super) has_file: bool,
    /// Whether the file is damaged, and no earlier instance of the partition knew its offsets.
    pub(super) is_file_damaged: bool,
    /// Whether a marker shows that the file lacks offsets which were lost earlier.
    pub(super) has_incomplete_marker: bool,
    /// Whether the local copy of the bucket's manifest lists consumer offsets.
    pub(super) has_offsets_in_bucket: bool,
    pub(super) has_object_store: bool,
    pub(super) is_replica: bool,
}

/// Whether the consumer offsets are restored from the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreAction {
    /// Use the local offsets alone.
    KeepLocal,
    /// Let tiering restore any offsets that the bucket has, unless this is a replica.
    CheckBucket,
    /// As `CheckBucket`, but the local offsets count as incomplete until they are restored.
    AwaitRestore,
}

pub(super) fn restore_action(facts: OffsetFacts) -> RestoreAction {
    // The file is normally absent if no consumer has stored an offset. It counts as missing only if
    // the bucket is known to have offsets.
    let is_missing = !facts.has_file && facts.has_offsets_in_bucket;
    let has_bucket = facts.has_offsets_in_bucket || facts.has_object_store;
    let is_lost =
        is_missing || ((facts.is_file_damaged || facts.has_incomplete_marker) && has_bucket);
    // A replica gets its offsets from its cluster, so it never waits for the bucket.
    if is_lost && !facts.is_replica {
        RestoreAction::AwaitRestore
    } else if is_lost || !facts.has_file {
        RestoreAction::CheckBucket
    } else {
        RestoreAction::KeepLocal
    }
}

/// When the loaded consumer offsets are written to their file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreAction {
    /// Store any changes in the background.
    Soon,
    /// Make them durable before any append. Otherwise a crash could restore offsets beyond the end
    /// of the log, and new messages would count as consumed.
    Now,
    /// Store nothing, because the partition is poisoned and takes no appends.
    Skip,
}

pub(super) fn store_action(readiness: OffsetsReadiness, is_poisoned: bool) -> StoreAction {
    match readiness {
        OffsetsReadiness::Ready | OffsetsReadiness::Unreadable => StoreAction::Soon,
        OffsetsReadiness::MustStore if is_poisoned => StoreAction::Skip,
        OffsetsReadiness::MustStore => StoreAction::Now,
    }
}

#[cfg(test)]
mod tests {
    use super::RestoreAction::{AwaitRestore, CheckBucket, KeepLocal};
    use super::*;

    const INTACT: OffsetFacts = OffsetFacts {
        has_file: true,
        is_file_damaged: false,
        has_incomplete_marker: false,
        has_offsets_in_bucket: false,
        has_object_store: false,
        is_replica: false,
    };
    const NO_FILE: OffsetFacts = OffsetFacts { has_file: false, ..INTACT };
    const DAMAGED: OffsetFacts = OffsetFacts { is_file_damaged: true, ..INTACT };
    const INCOMPLETE: OffsetFacts = OffsetFacts { has_incomplete_marker: true, ..INTACT };

    #[test]
    fn a_restore_is_awaited_only_for_lost_offsets_that_a_bucket_may_have() {
        for (facts, expected) in [
            (INTACT, KeepLocal),
            (
                OffsetFacts { has_offsets_in_bucket: true, has_object_store: true, ..INTACT },
                KeepLocal,
            ),
            (NO_FILE, CheckBucket),
            (OffsetFacts { has_object_store: true, ..NO_FILE }, CheckBucket),
            (OffsetFacts { has_offsets_in_bucket: true, ..NO_FILE }, AwaitRestore),
            (DAMAGED, KeepLocal),
            (OffsetFacts { has_object_store: true, ..DAMAGED }, AwaitRestore),
            (OffsetFacts { has_offsets_in_bucket: true, ..DAMAGED }, AwaitRestore),
            (INCOMPLETE, KeepLocal),
            (OffsetFacts { has_object_store: true, ..INCOMPLETE }, AwaitRestore),
            (OffsetFacts { has_offsets_in_bucket: true, ..INCOMPLETE }, AwaitRestore),
            (OffsetFacts { is_replica: true, has_object_store: true, ..DAMAGED }, CheckBucket),
            (OffsetFacts { is_replica: true, has_offsets_in_bucket: true, ..NO_FILE }, CheckBucket),
        ] {
            assert_eq!(restore_action(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn lowered_offsets_are_stored_at_once_unless_the_partition_is_poisoned() {
        for (readiness, if_healthy, if_poisoned) in [
            (OffsetsReadiness::Ready, StoreAction::Soon, StoreAction::Soon),
            (OffsetsReadiness::Unreadable, StoreAction::Soon, StoreAction::Soon),
            (OffsetsReadiness::MustStore, StoreAction::Now, StoreAction::Skip),
        ] {
            let actions = [false, true].map(|is_poisoned| store_action(readiness, is_poisoned));
            assert_eq!(actions, [if_healthy, if_poisoned], "{readiness:?}");
        }
    }

    #[test]
    fn offsets_are_not_lowered_while_the_journal_is_lost() {
        assert_eq!(offset_limit(Condition::Serving, 7), 7);
        assert_eq!(offset_limit(Condition::JournalLost, 7), u64::MAX);
    }
}
