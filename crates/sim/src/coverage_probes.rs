//! Rare states that the runs must reach. A simulator that no longer reaches edge cases would still
//! pass, so these states are counted and the tests require them.

use std::collections::BTreeMap;
use std::fmt;

use crate::Scenario;

macro_rules! probes {
    ($($scenario:ident { $($name:ident: $what:literal,)* })*) => {
        /// A rare state that the runs must reach.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Probe {
            $($(#[doc = $what] $name,)*)*
        }

        /// The probes that a scenario must reach, with their descriptions.
        fn required_probes(scenario: Scenario) -> &'static [(Probe, &'static str)] {
            match scenario {
                $(Scenario::$scenario => &[$((Probe::$name, $what),)*],)*
            }
        }
    };
}

probes! {
    Storage {
        SegmentRolled: "a partition had more than one segment",
        StorageFull: "an append failed with StorageFull",
        ResumedAfterStorageFull: "appends resumed after StorageFull without a reopen",
        Trimmed: "prefix truncation deleted segments",
        TrimmedExactly: "an exact trim advanced the start of a log",
        TrimmedOnFullDisk: "an exact trim succeeded in a process whose disk was filled",
        ExactTrimFreedSpace: "an exact trim deleted segments",
        TrimBeyondEnd: "an exact trim beyond the end was refused",
        RetentionAdvancedStart: "retention advanced the start of a log",
        SegmentsDeleted: "segments were deleted by count",
        DeletionBlockedByConsumer: "unread messages prevented the deletion of segments",
        Purged: "a partition was purged",
        CrashInPurge: "a crash hit a purge between its catalog and directory updates",
        OffsetStored: "an offset was acknowledged as durable",
        OffsetRefused: "an offset was rejected",
        TooManyConsumers: "a consumer beyond the limit was rejected",
        OffsetNotDurable: "an offset could not be made durable",
        OffsetLost: "a crash lost an offset that was not durable",
        OffsetLowered: "recovery may have lowered an offset to the end of the log",
        AutoCommitted: "a poll auto-committed its offset",
        ResumedFromStoredOffset: "a poll resumed after a stored offset",
        LongPollWoken: "a long poll returned new messages",
        LongPollTimedOut: "a long poll timed out",
        NoSegment: "the next segment's file could not be created",
        NoFile: "a parked partition's file could not be reopened",
        NoOffsets: "an append failed because the stored offsets were unreadable",
        Poisoned: "an append failed with Poisoned",
        ReopenedInPlace: "a poisoned partition was closed and reopened without a restart",
        ReopenedOnShard: "a poisoned partition was recovered by its shard",
        TornTailTruncated: "recovery truncated a torn tail",
        Quarantined: "recovery quarantined whole batches",
        BitFlipped: "a bit flipped in a log",
        WriteLostOrMisdirected: "a write was lost or misdirected",
        IndexCorrupted: "an index file was corrupted",
        CorruptRead: "a poll failed with Corrupt",
        CorruptionSkipped: "a reader continued past corruption",
        Unreadable: "recovery found unreadable bytes",
        CorruptionAtRecovery: "recovery found corruption below the durable mark",
        UnacknowledgedBatchSurvived: "an unacknowledged batch survived a crash",
        AcknowledgedBatchLost: "a crash lost a batch whose acknowledgement level allows that",
        PowerCut: "the power was cut",
        Kill: "the process was killed",
        CrashInOpen: "a crash occurred while a partition was opening",
        CrashInWrite: "a crash occurred with log writes in flight",
        CrashInTwoWrites: "a crash occurred with two writes to one log in flight",
        CrashInSync: "a crash occurred with a sync in flight",
        CrashInManifest: "a crash occurred with a manifest write in flight",
        CrashInFileTruncation: "a crash occurred during a file truncation",
        CrashInDirSync: "a crash occurred with a directory sync in flight",
        CrashInAllocation: "a crash occurred with an allocation in flight",
        CrashInRemoval: "a crash occurred during a segment deletion",
        CrashInOffsetsWrite: "a crash occurred with a write of stored offsets in flight",
        PartialBatchServed: "a poll returned part of a batch",
        ReadFromDisk: "a poll read from the disk",
        TimestampPoll: "a poll by timestamp was checked against the known timestamps",
        Busy: "a request failed with Busy",
        BufferPoolExhausted: "the buffer pool was exhausted",
        TimestampBoundReached: "an append waited for the timestamp upper bound",
        ClockJumpedBack: "the clock jumped backwards",
        Stalled: "an operation stalled",
        ReadError: "a poll failed with an I/O error",
        OpenError: "opening a partition failed with an I/O error",
        CloseError: "a close failed",
        AppendDuringClose: "an append reached a partition that was closing",
    }
    Replica {
        Truncated: "a truncation removed batches",
        TruncatedAtSegment: "a truncation ended the log at a segment boundary",
        Reset: "a reset removed batches",
        AppendQueuedAfterTruncation: "an append queued behind a truncation or reset was stored",
        InvalidRefused: "an invalid append, truncation or reset was refused",
        RefusedForSnapshot: "a snapshot prevented a trim, truncation or reset",
        LinkCopied: "a hard-linked segment was replaced by a copy",
        ReplicaTrimmed: "a trim deleted segments",
        HiddenBatchRead: "`read_batches` returned hidden batches",
        PollStoppedAtVisibleEnd: "a poll stopped at the visible end",
        TruncationFailed: "a truncation or reset failed with an I/O error",
        CrashInTruncation: "a crash interrupted a truncation",
        CrashInReset: "a crash interrupted a reset",
        CrashInRecovery: "a crash interrupted recovery",
        PartlyTruncated: "an interrupted truncation or reset removed only some of its batches",
        PowerCutAfterTruncation: "the power was cut right after an acknowledged truncation or reset",
        ReplicaReopened: "a poisoned replica was reopened in place",
        TruncatedWithBacklog: "a truncation began while batches were only in the journal",
        ReplicaEvictedInDrain: "a replica's segment was evicted during a drain",
        ResetInUpload: "a reset began during an upload",
        StartLowered: "trimmed offsets were expected again",
        HoleRead: "a read failed at a hole",
        HoleFilled: "a hole was filled from the source",
        TruncatedInHole: "a truncation ended the log in a hole",
        CrashInExpectOffsets: "a crash interrupted `expect_offsets`",
    }
    Journal {
        JournalWrapped: "a journal wrote more than one lap",
        JournalGrew: "a journal grew",
        JournalFull: "an append waited for room in a journal",
        JournalStalled: "a full journal sent appends to their segments",
        JournalRepaired: "a journal took batches again after a write or sync had failed",
        WritePathSwitched: "a partition went from the journal to its segment and back",
        Replayed: "an opening replayed journaled batches",
        ReplayedInPlace: "reopening a poisoned partition drained its backlog",
        ReplayedOnOtherShard: "batches were replayed by another shard than had journaled them",
        ReplayedWithJournalOff: "batches were replayed with the journal off",
        ReplayPending: "old journals were kept because a replay could not be drained",
        JournaledBatchQuarantined: "journaled batches that could not be replayed were quarantined",
        JournalUnreadable: "unreadable blocks of a journal were reported as a loss",
        JournalDamaged: "a journal was damaged or deleted",
        JournalGap: "the offsets of lost journaled batches stayed taken",
        RefusedAfterJournalLoss: "a partition that may have lost batches refused an append",
        CrashInJournalWrite: "a crash occurred with a journal write in flight",
        CrashInJournalSync: "a crash occurred with a journal sync in flight",
        CrashInReplacement: "a crash occurred while the journals were being replaced",
    }
    Tier {
        RemoteRead: "a poll was served from the bucket",
        RemoteTimestampPoll: "a poll by timestamp began in the bucket",
        RemoteReadFailed: "a poll of evicted messages failed with an I/O error",
        RemoteTrimmed: "a trim dropped evicted segments",
        ExactStartRestored: "a restored log began inside a segment",
        ExactStartBeyondBucket: "a restored log ended below the former owner's start",
        ObjectsDeleted: "garbage was deleted from the bucket",
        ManifestCopyOutdated: "a crash left evicted segments that the local copy does not list",
        CrashInUpload: "a crash left objects that no manifest lists",
        CrashInEviction: "a crash left files below the local start",
        CrashInRestore: "a crash interrupted a restore",
        Restored: "a node was restored from the bucket",
        OffsetsReused: "a restore ended before the former owner's log",
        RunningOwnerFenced: "a running owner was fenced by a restore",
        TieredReplay: "a tiered partition replayed journaled batches",
        EvictedInDrain: "a segment was evicted during a drain",
        FileRepaired: "a local segment was rebuilt from the bucket",
        ObjectRepaired: "an object was uploaded again",
        ScrubRepaired: "a scrub found and repaired damage",
        CrashInRepair: "a crash interrupted a repair",
        LocalManifestLost: "a partition's local manifest was lost",
        RemoteManifestLost: "a partition's manifest in the bucket was lost, damaged or older",
    }
    Truncation {
        TruncatedInsideBatch: "a truncation was requested inside a batch",
        TruncatedBetweenBatches: "a truncation was requested between two batches",
        TruncatedToStart: "a truncation of all messages was requested",
        Restarted: "a restart at or beyond the end was requested",
        LinkedSegmentTruncated: "a segment that a backup links to was replaced",
        ExactTruncationFailed: "a truncation, restart or trim failed with an I/O error",
        InterruptedChangeCompleted: "recovery found the result of an unacknowledged change",
        InterruptedChangeAbsent: "recovery found the log from before an unacknowledged change",
    }
}

/// The number of times that each probe was reached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CoverageCounts {
    scenario: Scenario,
    counts: BTreeMap<Probe, u64>,
}

impl CoverageCounts {
    pub(crate) fn new(scenario: Scenario) -> Self {
        CoverageCounts { scenario, counts: BTreeMap::new() }
    }

    pub(crate) fn record_reached(&mut self, probe: Probe) {
        *self.counts.entry(probe).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &CoverageCounts) {
        for (probe, count) in &other.counts {
            *self.counts.entry(*probe).or_default() += count;
        }
    }

    /// How often `probe` was reached.
    pub fn count(&self, probe: Probe) -> u64 {
        self.counts.get(&probe).copied().unwrap_or(0)
    }

    /// Returns the scenario's probes that were never reached.
    pub fn unreached_probes(&self) -> Vec<Probe> {
        required_probes(self.scenario)
            .iter()
            .map(|it| it.0)
            .filter(|probe| self.count(*probe) == 0)
            .collect()
    }
}

impl fmt::Display for CoverageCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (probe, what) in required_probes(self.scenario) {
            writeln!(f, "{:>9}  {what}", self.count(*probe))?;
        }
        Ok(())
    }
}
