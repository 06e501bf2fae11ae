//! Derives the table from what each operation needs and what each condition lacks.

use super::Condition::{self, *};
use super::Operation::{self, *};
use super::{Event, Verdict};
use Fact::*;

#[derive(Clone, Copy, PartialEq)]
enum Fact {
    /// The partition is open.
    Open,
    /// It is not about to close.
    Running,
    /// It can reach its evicted segments.
    Store,
    /// The disk accepts writes.
    Disk,
    /// The open files are at their paths.
    Paths,
    /// The directory was not lost.
    Directory,
    /// No batch was lost with a journal.
    Journal,
    /// The consumer offsets are known.
    Offsets,
    /// Nothing suggests that the bucket holds the next offset.
    End,
    /// Nothing suggests that the directory was superseded.
    Current,
    /// The comparison of the files with the bucket is not pending.
    Compared,
    /// No messages have yet to be copied from other replicas.
    Filled,
}

fn lacks(condition: Condition) -> &'static [Fact] {
    match condition {
        Serving => &[],
        NoStore => &[Store],
        Reconciling => &[Compared],
        Starting => &[Compared, End, Current],
        Refilling => &[Filled],
        Stopping => &[Running],
        Closed => &[Open, Running],
        OffsetsUnread => &[Offsets],
        RestoredBackup | BehindBucket => &[End, Current],
        Diverged => &[Current],
        Poisoned => &[Disk],
        JournalLost => &[Journal],
        DirectoryLost => &[Directory],
        FilesRemoved => &[Paths],
    }
}

fn needs() -> [(Operation, Vec<Fact>); Retain as usize + 1] {
    let writing = |facts: &[Fact]| [&[Open, Disk, Paths, Directory, Journal], facts].concat();
    [
        (Poll, vec![Open]),
        (Fetch, vec![Running, Store]),
        (LongRead, vec![Running]),
        (Maintain, writing(&[Running])),
        // Rule 1.
        (Append, writing(&[Offsets, End])),
        (Trim, writing(&[Current])),
        (Retain, writing(&[Current, Compared, Offsets])),
        // Rule 2.
        (Ready, writing(&[Running, Offsets, End, Current, Filled])),
        // Rule 3. The search for losses also checks the other copies of each range.
        (ConfirmLoss, vec![Running, Paths, Compared]),
        (AcceptLoss, vec![Running, Paths, Compared, Current, Disk]),
        // Rule 4. After a lost journal, a backup saves the rest and then reports what is missing.
        (Backup, vec![Open, Paths, Directory, Offsets, Filled]),
        (HandOver, writing(&[Running, Store, Offsets, Current, Compared, Filled])),
    ]
}

#[test]
fn every_cell_follows_from_the_rules() {
    for (operation, needed) in needs() {
        for &condition in Condition::ALL {
            let expected = match (condition, operation) {
                _ if !lacks(condition).iter().any(|fact| needed.contains(fact)) => Verdict::Proceed,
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
