//! Bugs on demand: known mistakes that the simulator must catch, so that its silence means something.
//!
//! Only the feature `canary` builds them, and only the tests of this crate and of `corelog-sim` enable that. In
//! every other build [`is`] is the constant `false`. A bug is switched on for the calling thread.
//!
//! To add one: a variant that says what goes wrong, `canary::is(..)` at the place where the mistake
//! would be made, and a line in `crates/sim/tests/sim/canaries.rs`.

/// A mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "canary"), expect(unreachable_pub, reason = "the feature shows it"))]
pub enum Canary {
    /// An append is answered as `Written` or `Durable` when it is appended.
    EarlyAck,
    /// `durable`, and the mark after it (an O_DSYNC write that makes only itself durable), move over
    /// writes that no sync has covered.
    SkippedSync,
    /// Recovery begins at an index entry above the durable mark.
    TrustedIndex,
    /// Retention drops what a consumer has not read.
    IgnoredBarrier,
    /// Segments are unlinked before the first retained offset is durable.
    EarlyUnlink,
    /// A consumer's offset is answered as durable when it is in memory.
    EarlyOffset,
    /// A truncation is acknowledged before the shortened segment is synced.
    UnsyncedCut,
    /// A truncation removes batches that the durable mark still covers.
    HighMark,
    /// A journaled append is answered as `Durable` when it is written.
    UnsyncedJournal,
    /// The journal's head passes batches that are not drained.
    EarlyReuse,
    /// A batch enters the journal although its predecessors in the segment are not durable.
    UnanchoredJournal,
    /// A drain releases its batches before the segment is synced.
    UnsyncedDrain,
    /// Replay leaves out a partition's last batch.
    SkippedReplay,
    /// A segment is evicted before it is published.
    EarlyEviction,
    /// An owner overwrites the manifest of a later generation.
    IgnoredGeneration,
    /// A segment that one read shows as damaged is uploaded without a second read.
    TrustedRead,
    /// A segment is evicted without a check of its object.
    UncheckedEviction,
    /// A repaired segment replaces the original before it is synced.
    UnsyncedRepair,
    /// A directory accepts changes after a failed sync.
    NoLatch,
    /// Every change of the manifest takes only one slot.
    OneSlot,
    /// Recovery stores its evidence after it has changed the log.
    LateEvidence,
    /// A one-off command, a backup or a fenced directory may delete.
    UnprovenDeletion,
}

#[cfg(feature = "canary")]
thread_local! {
    static SET: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) };
}

/// Switches a mistake on, or all off, for this thread.
#[cfg(feature = "canary")]
pub fn set(canary: Option<Canary>) {
    SET.set(canary);
}

#[cfg(feature = "canary")]
pub(crate) fn is(canary: Canary) -> bool {
    SET.get() == Some(canary)
}

#[cfg(not(feature = "canary"))]
pub(crate) const fn is(_: Canary) -> bool {
    false
}
