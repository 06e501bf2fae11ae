//! Statistics for operators and benchmarks: the counters of a partition, and the totals of a shard,
//! which include its closed partitions.

use std::cell::Cell;
use std::rc::Rc;

use crate::condition::{Condition, ConditionSet, Operation, Verdict};
use crate::policy::RetentionHold;
use crate::watermarks::Watermarks;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Cumulative counters, which never decrease.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        /// The mutable counters from which a [`Counts`] snapshot is read.
        #[derive(Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Cell<u64>,)*
        }

        impl Counters {
            pub(crate) fn read(&self) -> Counts {
                Counts { $($name: self.$name.get(),)* }
            }
        }

        /// A partition's counters since it was opened, and its current state and queue lengths.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct PartitionStats {
            /// The watermarks of the log.
            pub watermarks: Watermarks,
            /// Segments, the active one included.
            pub segments: usize,
            /// Retained messages that polls can see, which is the lag of a consumer without a stored offset.
            pub readable_messages: u64,
            $($(#[$doc])* pub $name: u64,)*
            /// Writes in flight now.
            pub writes_in_flight: usize,
            /// Appends that have no offset yet, because they wait for disk space, a buffer or the
            /// seal of a segment.
            pub waiting_appends: usize,
            /// The most severe condition that holds. Use [`Self::verdict`] to learn what is allowed.
            pub condition: Condition,
            pub(crate) conditions: ConditionSet,
            /// While a replica is [refilling](Condition::Refilling), the messages left to check or copy.
            pub missing_messages: u64,
            /// The partition takes no more appends.
            pub poisoned: bool,
            /// The partition's directory is missing or empty, so it only serves what the bucket holds.
            pub files_missing: bool,
            /// The last attempt to allocate space for an append failed.
            pub storage_full: bool,
            /// The consumer that kept the last retention pass from deleting segments.
            pub retention_hold: Option<RetentionHold>,
        }

        impl PartitionStats {
            /// Creates the statistics of an idle partition with these counts.
            pub(crate) fn new(watermarks: Watermarks, conditions: ConditionSet, counts: Counts) -> Self {
                PartitionStats {
                    watermarks,
                    segments: 0,
                    readable_messages: 0,
                    $($name: counts.$name,)*
                    writes_in_flight: 0,
                    waiting_appends: 0,
                    condition: conditions.most_severe(),
                    conditions,
                    missing_messages: 0,
                    poisoned: conditions.most_severe_fault_condition().is_some(),
                    files_missing: conditions.contains(Condition::DirectoryLost),
                    storage_full: false,
                    retention_hold: None,
                }
            }

            /// The strictest verdict on `operation` among all conditions that hold.
            pub fn verdict(&self, operation: Operation) -> Verdict {
                self.conditions.strictest_verdict(operation)
            }

            /// Returns only the cumulative counters.
            pub fn counts(&self) -> Counts {
                Counts { $($name: self.$name,)* }
            }
        }
    };
}

counts! {
    /// Batches appended.
    batches,
    /// Messages appended.
    messages,
    /// Bytes appended.
    bytes,
    /// Appends that failed, including those in flight during a fault.
    append_errors,
    /// Times an append had to wait for a buffer or a timestamp. A waiting append is retried every
    /// millisecond, and each retry counts.
    stalls,
    /// Times a write had to wait for the I/O scheduler, which limits the writes in flight.
    room_waits,
    /// Segment writes submitted to the device.
    writes,
    /// The bytes of segment writes, including padding and rewritten tail blocks. The write
    /// amplification is this divided by `bytes`.
    bytes_written,
    /// Bytes that were copied a second time, either because their block was written before it was
    /// full, or because their buffer was replaced by a larger one while the device was congested.
    bytes_carried,
    /// Syncs of segment files that were started.
    syncs,
    /// Segments sealed.
    sealed_segments,
    /// Segments deleted by age, by size or on request.
    dropped_segments,
    /// Polls begun.
    polls,
    /// Messages returned by polls.
    polled_messages,
    /// Bytes returned by polls, batch headers included.
    polled_bytes,
    /// Polls that failed.
    poll_errors,
    /// Polls that met damage, or a bad read that a second read corrected.
    corrupt_reads,
    /// Reads from the disk for polls.
    disk_reads,
    /// Bytes read from the disk for polls.
    disk_read_bytes,
    /// Faults after which a partition took no more appends.
    faults,
    /// Damaged or missing segments that were rebuilt from another copy.
    repaired_segments,
    /// Failed attempts to rebuild a segment.
    repair_errors,
}

/// The counters of one partition, together with its shard's totals, which outlive the partition.
#[derive(Clone, Default)]
pub(crate) struct PartitionCounters {
    partition: Rc<Counters>,
    shard: Rc<Counters>,
}

impl PartitionCounters {
    /// Creates zeroed counters for a new partition, which also add to the totals in `shard`.
    pub(crate) fn with_shard_totals(shard: &Rc<Counters>) -> Self {
        PartitionCounters { partition: Rc::default(), shard: Rc::clone(shard) }
    }

    /// Adds `count` to the selected counter of both the partition and the shard.
    pub(crate) fn add(&self, which: impl Fn(&Counters) -> &Cell<u64>, count: u64) {
        for counter in [which(&self.partition), which(&self.shard)] {
            counter.set(counter.get() + count);
        }
    }

    /// Returns a snapshot of the partition's own counters.
    pub(crate) fn partition_snapshot(&self) -> Counts {
        self.partition.read()
    }
}
