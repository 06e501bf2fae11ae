//! Events that a partition reports to its observer as they happen, independently of any request.

use std::path::Path;

use corelog_io::IoError;

use crate::consumer_key::ConsumerKey;
use crate::error::Fault;
use crate::policy::{HoldingConsumer, RetentionHold};
use crate::repair_source::RepairError;
use crate::tier_error::TierError;

/// An event in a partition.
#[derive(Debug)]
#[non_exhaustive]
pub enum Notice<'a> {
    /// A write or a sync has failed: the partition takes no more appends.
    Poisoned(&'a Fault),
    /// Appends are now refused for lack of disk space.
    StorageFull(&'a IoError),
    /// Disk space is available again.
    SpaceIsBack,
    /// An append was refused because its segment file could not be opened or created, for example
    /// for lack of file descriptors. The next append tries again.
    NoFile(&'a IoError),
    /// The durable mark, where recovery starts after a crash, could not be stored. The stored mark
    /// lags until a retry succeeds.
    MarkLags(&'a IoError),
    /// The consumer offsets could not be read when the partition was opened. The read is retried
    /// every second. Until it succeeds, appends are refused and no segments are deleted.
    OffsetsUnread(&'a IoError),
    /// A retry has read the consumer offsets.
    OffsetsRead {
        /// Whether their file was damaged, in which case consumers start again from the beginning.
        damaged: bool,
    },
    /// A segment was sealed and the next one has begun.
    Sealed {
        /// The first offset of the sealed segment, which is its file name.
        segment: u64,
        /// The length of the sealed segment, in bytes.
        bytes: u64,
        /// The first offset of the next segment.
        next: u64,
    },
    /// A poll continued after offsets that cannot be served.
    GapSkipped {
        /// The requested offset; `None` for a lookup by time.
        from: Option<u64>,
        /// The offset at which it continued.
        resume: u64,
    },
    /// A consumer keeps retention from deleting segments. Repeated every ten minutes.
    RetentionBlocked(RetentionHold),
    /// Appends are refused from now on, because this consumer holds the partition above its limit
    /// and the disk is nearly full.
    AppendsRefused(&'a HoldingConsumer),
    /// Retention deleted messages that a consumer had not read.
    ConsumerOvertaken {
        /// The consumer that is furthest behind.
        consumer: ConsumerKey,
        /// Its stored offset.
        offset: u64,
    },
    /// Batch timestamps are ahead of the wall clock, because they must exceed an earlier batch's
    /// timestamp.
    TimestampsAhead {
        /// The difference, in microseconds.
        by_us: u64,
    },
    /// An upload, a write of the remote manifest, an eviction or a deletion failed. It is retried.
    TierFailed(&'a TierError),
    /// A damaged segment was uploaded as it is.
    UploadedDamaged {
        /// The segment's first offset.
        segment: u64,
    },
    /// The bucket manifest is missing or damaged, and is rebuilt from the partition's local state.
    RemoteManifestReplaced,
    /// The object of a published segment is missing or damaged.
    ObjectDamaged {
        /// The segment's first offset.
        segment: u64,
        /// Whether the segment is evicted, so that there is no local copy.
        is_evicted: bool,
    },
    /// A missing or damaged object was uploaded again.
    ObjectRepaired {
        /// The segment's first offset.
        segment: u64,
    },
    /// A damaged or missing segment was rebuilt from another copy.
    Repaired {
        /// The segment's first offset.
        segment: u64,
        /// The messages that were fetched.
        messages: u64,
        /// Where the damaged file is kept.
        original: Option<&'a Path>,
    },
    /// A damaged or missing segment could not be repaired. The repair is retried.
    RepairFailed {
        /// The segment's first offset.
        segment: u64,
        /// The cause of the failure.
        error: &'a RepairError,
    },
    /// A loss was accepted, here or on another replica.
    LossAccepted {
        /// The first lost offset.
        start: u64,
        /// The offset after the last lost message.
        end: u64,
    },
    /// A scrub has found damage in a local segment.
    ScrubFoundDamage {
        /// The segment's first offset.
        segment: u64,
        /// The first damaged offset.
        start: u64,
        /// The first readable offset after the damage.
        end: u64,
    },
    /// A local file exists for an evicted segment whose object is damaged, but the file cannot
    /// replace that object. The file is kept but not served.
    EvictedFileKept(&'a Path),
    /// A scrub could not check a file or an object.
    ScrubFailed(&'a TierError),
    /// The local files of published segments were removed.
    Evicted {
        /// The first offset that is still stored locally.
        local_start: u64,
        /// The number of evicted segments.
        segments: usize,
    },
    /// Segments were deleted from the start of the log.
    Dropped {
        /// The new first retained offset.
        start: u64,
        /// The number of deleted segments.
        segments: usize,
    },
    /// The file at this path was removed, moved or replaced, so appends are refused.
    FilesRemoved(&'a Path),
    /// The removed file is back at its path.
    FilesReturned,
}

/// Whether an event that may repeat should be reported this time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reporting {
    Due,
    NotDue,
}

/// Receives a partition's events. It is called synchronously on the partition's thread, while none
/// of the partition's state is borrowed. It must not panic, because a partition that panics reports
/// its poisoning during unwinding.
pub trait Observer: 'static {
    /// Handles one event.
    fn notice(&self, notice: &Notice<'_>);
}
