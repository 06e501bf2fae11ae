//! Deliberate bugs ("canaries") that tests switch on, to prove that the simulator detects them.
//!
//! They are compiled only with the feature `canary`, which only the tests of this crate and of
//! `corelog-sim` enable. In every other build [`is_active`] is the constant `false`. A bug is
//! switched on for the calling thread only.
//!
//! To add a canary, add a variant that describes the bug, a `canary::is_active(..)` check where the
//! bug would occur, and a line in `crates/sim/tests/sim/canaries.rs`.

/// A deliberate bug that a test can switch on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "canary"), expect(unreachable_pub, reason = "the feature shows it"))]
pub enum Canary {
    /// An append is acknowledged as `Written` or `Durable` while it is only in memory.
    EarlyAck,
    /// Polls see a batch before it has the level that its append requested.
    EarlyVisibility,
    /// The segment's sync is skipped, so the `durable` watermark and the stored durable mark cover
    /// unsynced writes. (The mark is stored with O_DSYNC, which does not sync other writes.)
    SkippedSync,
    /// Recovery begins at an index entry above the durable mark.
    TrustedIndex,
    /// Retention deletes messages that a consumer has not read yet.
    IgnoredBarrier,
    /// Segments are unlinked before the first retained offset is durable.
    EarlyUnlink,
    /// A consumer's offset is acknowledged as durable while it is only in memory.
    EarlyOffset,
    /// A truncation is acknowledged before the shortened segment is synced.
    UnsyncedCut,
    /// A truncation removes batches that the durable mark still covers.
    HighMark,
    /// A journaled append is acknowledged as `Durable` when it is written but not yet synced.
    UnsyncedJournal,
    /// The journal reuses the space of batches that have not been drained to their segments.
    EarlyReuse,
    /// A batch enters the journal although its predecessors in the segment are not durable.
    UnanchoredJournal,
    /// A drain releases its batches before the segment is synced.
    UnsyncedDrain,
    /// Journal replay skips a partition's last batch.
    SkippedReplay,
    /// A segment's local files are evicted before the segment is published in the bucket.
    EarlyEviction,
    /// A bucket's owner overwrites a bucket manifest that a later generation has written.
    IgnoredGeneration,
    /// A segment that looks damaged on the first read is uploaded without a second read to confirm
    /// the damage.
    TrustedRead,
    /// A segment's local files are evicted without a check of the uploaded copy in the bucket.
    UncheckedEviction,
    /// A repaired segment replaces the original before it is synced.
    UnsyncedRepair,
    /// A partition's directory still accepts changes after a sync of it has failed.
    NoLatch,
    /// Every change of the manifest is written to only one of its two slots.
    OneSlot,
    /// Recovery changes the log before it has stored its record of the damage.
    LateEvidence,
    /// Data may be deleted on the basis of possibly outdated state: by a one-off command, in a
    /// restored backup, or in a data directory whose bucket has been taken over by another owner.
    UnprovenDeletion,
    /// An exact trim is acknowledged while the visible start is only in memory.
    UnstoredStart,
    /// The stored visible start stays above the end of a log that recovery has shortened.
    StaleStart,
    /// The visible start is left out of the bucket's manifest.
    UnpublishedStart,
    /// The manifest forgets a truncation, so that a replay revives the journaled batches that it deleted.
    ForgottenTruncation,
}

#[cfg(feature = "canary")]
thread_local! {
    static ACTIVE_CANARY: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) };
}

/// Switches one canary on for this thread, or all of them off with `None`.
#[cfg(feature = "canary")]
pub fn set(canary: Option<Canary>) {
    ACTIVE_CANARY.set(canary);
}

#[cfg(feature = "canary")]
pub(crate) fn is_active(canary: Canary) -> bool {
    ACTIVE_CANARY.get() == Some(canary)
}

#[cfg(not(feature = "canary"))]
pub(crate) const fn is_active(_: Canary) -> bool {
    false
}
