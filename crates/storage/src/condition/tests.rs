//! Derives the table of verdicts from the preconditions that each operation requires and each
//! condition violates.

use super::Condition::{self, *};
use super::Operation::{self, *};
use super::{Event, Verdict};
use Precondition::*;

#[derive(Clone, Copy, PartialEq)]
enum Precondition {
    /// The partition is open.
    Open,
    /// The partition is not about to close.
    NotStopping,
    /// The partition can reach its evicted segments.
    ObjectStoreReachable,
    /// The disk accepts writes.
    DiskWritable,
    /// The open files are at their paths.
    FilesNotMovedOrRemoved,
    /// The directory was not lost.
    DirectoryIntact,
    /// No batch was lost with a journal.
    JournalIntact,
    /// The consumer offsets are known.
    ConsumerOffsetsKnown,
    /// There is no sign that the bucket already holds the next offset.
    BucketNotAheadOfLocalLog,
    /// There is no sign that a newer copy has superseded the directory.
    DirectoryNotOutdated,
    /// The comparison of the files with the bucket is not pending.
    LocalLogReconciledWithBucket,
    /// No messages remain to be copied from other replicas.
    ReplicaComplete,
}

fn violated_preconditions(condition: Condition) -> &'static [Precondition] {
    match condition {
        Serving => &[],
        NoStore => &[ObjectStoreReachable],
        Reconciling => &[LocalLogReconciledWithBucket],
        Starting => &[LocalLogReconciledWithBucket, BucketNotAheadOfLocalLog, DirectoryNotOutdated],
        Refilling => &[ReplicaComplete],
        Stopping => &[NotStopping],
        Closed => &[Open, NotStopping],
        OffsetsUnread => &[ConsumerOffsetsKnown],
        RestoredBackup | Fenced | BehindBucket => &[BucketNotAheadOfLocalLog, DirectoryNotOutdated],
        Diverged => &[DirectoryNotOutdated],
        Poisoned => &[DiskWritable],
        JournalLost => &[JournalIntact],
        DirectoryLost => &[DirectoryIntact],
        FilesRemoved => &[FilesNotMovedOrRemoved],
    }
}

fn required_preconditions() -> [(Operation, Vec<Precondition>); Retain as usize + 1] {
    let writing = |preconditions: &[Precondition]| {
        [
            &[Open, DiskWritable, FilesNotMovedOrRemoved, DirectoryIntact, JournalIntact],
            preconditions,
        ]
        .concat()
    };
    [
        (Poll, vec![Open]),
        (Fetch, vec![NotStopping, ObjectStoreReachable]),
        (LongRead, vec![NotStopping]),
        (Maintain, writing(&[NotStopping])),
        // Rule 1: delete data, or assign offsets, only if the partition's state is known to be up
        // to date.
        (Append, writing(&[ConsumerOffsetsKnown, BucketNotAheadOfLocalLog])),
        (Trim, writing(&[DirectoryNotOutdated])),
        (
            Retain,
            writing(&[DirectoryNotOutdated, LocalLogReconciledWithBucket, ConsumerOffsetsKnown]),
        ),
        // Rule 2: a log that may be incomplete or diverged is not ready.
        (
            Ready,
            writing(&[
                NotStopping,
                ConsumerOffsetsKnown,
                BucketNotAheadOfLocalLog,
                DirectoryNotOutdated,
                ReplicaComplete,
            ]),
        ),
        // Rule 3: accept no loss while another copy may exist. In addition to these preconditions,
        // the code that lists lost ranges looks for each range in the other copies.
        (ConfirmLoss, vec![NotStopping, FilesNotMovedOrRemoved, LocalLogReconciledWithBucket]),
        (
            AcceptLoss,
            vec![
                NotStopping,
                FilesNotMovedOrRemoved,
                LocalLogReconciledWithBucket,
                DirectoryNotOutdated,
                DiskWritable,
            ],
        ),
        // Rule 4: a backup or a hand-over includes every message, or fails. A backup does not
        // require `JournalIntact`: it saves the remaining messages and then reports which are
        // missing.
        (
            Backup,
            vec![
                Open,
                FilesNotMovedOrRemoved,
                DirectoryIntact,
                ConsumerOffsetsKnown,
                ReplicaComplete,
            ],
        ),
        (
            HandOver,
            writing(&[
                NotStopping,
                ObjectStoreReachable,
                ConsumerOffsetsKnown,
                DirectoryNotOutdated,
                LocalLogReconciledWithBucket,
                ReplicaComplete,
            ]),
        ),
    ]
}

#[test]
fn a_condition_blocks_exactly_the_operations_whose_preconditions_it_violates() {
    for (operation, needed) in required_preconditions() {
        for &condition in Condition::ALL {
            let expected = match (condition, operation) {
                _ if !violated_preconditions(condition)
                    .iter()
                    .any(|precondition| needed.contains(precondition)) =>
                {
                    Verdict::Proceed
                }
                // These operations concern the whole node, so they wait until the closing partition
                // is removed or reopened.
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
