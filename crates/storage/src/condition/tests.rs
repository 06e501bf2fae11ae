//! Derives the table from what each operation needs and what each condition lacks.

use super::Condition::{self, *};
use super::Operation::{self, *};
use super::{Event, Verdict};
use Precondition::*;

#[derive(Clone, Copy, PartialEq)]
enum Precondition {
    /// The partition is open.
    Open,
    /// It is not about to close.
    Running,
    /// It can reach its evicted segments.
    StoreReachable,
    /// The disk accepts writes.
    DiskWritable,
    /// The open files are at their paths.
    FilesAtTheirPaths,
    /// The directory was not lost.
    DirectoryIntact,
    /// No batch was lost with a journal.
    JournalIntact,
    /// The consumer offsets are known.
    OffsetsKnown,
    /// Nothing suggests that the bucket holds the next offset.
    NextOffsetUnused,
    /// Nothing suggests that the directory was superseded.
    NotSuperseded,
    /// The comparison of the files with the bucket is not pending.
    ComparedWithBucket,
    /// No messages have yet to be copied from other replicas.
    ReplicaComplete,
}

fn violated_preconditions(condition: Condition) -> &'static [Precondition] {
    match condition {
        Serving => &[],
        NoStore => &[StoreReachable],
        Reconciling => &[ComparedWithBucket],
        Starting => &[ComparedWithBucket, NextOffsetUnused, NotSuperseded],
        Refilling => &[ReplicaComplete],
        Stopping => &[Running],
        Closed => &[Open, Running],
        OffsetsUnread => &[OffsetsKnown],
        RestoredBackup | BehindBucket => &[NextOffsetUnused, NotSuperseded],
        Diverged => &[NotSuperseded],
        Poisoned => &[DiskWritable],
        JournalLost => &[JournalIntact],
        DirectoryLost => &[DirectoryIntact],
        FilesRemoved => &[FilesAtTheirPaths],
    }
}

fn required_preconditions() -> [(Operation, Vec<Precondition>); Retain as usize + 1] {
    let writing = |facts: &[Precondition]| {
        [&[Open, DiskWritable, FilesAtTheirPaths, DirectoryIntact, JournalIntact], facts].concat()
    };
    [
        (Poll, vec![Open]),
        (Fetch, vec![Running, StoreReachable]),
        (LongRead, vec![Running]),
        (Maintain, writing(&[Running])),
        // Rule 1.
        (Append, writing(&[OffsetsKnown, NextOffsetUnused])),
        (Trim, writing(&[NotSuperseded])),
        (Retain, writing(&[NotSuperseded, ComparedWithBucket, OffsetsKnown])),
        // Rule 2.
        (
            Ready,
            writing(&[Running, OffsetsKnown, NextOffsetUnused, NotSuperseded, ReplicaComplete]),
        ),
        // Rule 3. The search for losses also checks the other copies of each range.
        (ConfirmLoss, vec![Running, FilesAtTheirPaths, ComparedWithBucket]),
        (
            AcceptLoss,
            vec![Running, FilesAtTheirPaths, ComparedWithBucket, NotSuperseded, DiskWritable],
        ),
        // Rule 4. After a lost journal, a backup saves the rest and then reports what is missing.
        (Backup, vec![Open, FilesAtTheirPaths, DirectoryIntact, OffsetsKnown, ReplicaComplete]),
        (
            HandOver,
            writing(&[
                Running,
                StoreReachable,
                OffsetsKnown,
                NotSuperseded,
                ComparedWithBucket,
                ReplicaComplete,
            ]),
        ),
    ]
}

#[test]
fn every_verdict_in_the_table_follows_from_the_preconditions() {
    for (operation, needed) in required_preconditions() {
        for &condition in Condition::ALL {
            let expected = match (condition, operation) {
                _ if !violated_preconditions(condition)
                    .iter()
                    .any(|fact| needed.contains(fact)) =>
                {
                    Verdict::Proceed
                }
                // These concern the node, which outlives one open instance of a partition.
                (Stopping | Closed, Ready | HandOver) => Verdict::Wait(Event::Replaced),
                (Reconciling | Starting, _) if operation != Ready => {
                    Verdict::Wait(Event::BucketRead)
                }
                _ => Verdict::Fail(condition),
            };
            assert_eq!(condition.verdict(operation), expected, "{operation:?} in {condition:?}");
        }
    }
}
