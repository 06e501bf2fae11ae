//! What a partition has to tell at once, whether or not anybody asks it for something.

use std::path::Path;

use corelog_io::IoError;

use crate::consumer_key::ConsumerKey;
use crate::error::Fault;
use crate::policy::RetentionHold;
use crate::repair_source::RepairError;
use crate::tier_error::TierError;

/// News of a partition.
#[derive(Debug)]
#[non_exhaustive]
pub enum Notice<'a> {
    /// A write or a sync has failed: the partition takes no more appends.
    Poisoned(&'a Fault),
    /// Appends are refused for want of space, from now on.
    StorageFull(&'a IoError),
    /// There is space again.
    SpaceIsBack,
    /// An append is refused since the file that it needs could not be opened or made: for want of
    /// descriptors, for instance. The next one tries again.
    NoFile(&'a IoError),
    /// The durable mark, which an opening after a crash begins at, could not be stored. It lags; that
    /// is tried again.
    MarkLags(&'a IoError),
    /// What consumers have stored could not be read at the opening: appends are refused, and nothing
    /// is dropped, until it is. That is tried again each second.
    OffsetsUnread(&'a IoError),
    /// It was read at last.
    OffsetsRead {
        /// It was damaged: consumers begin again.
        damaged: bool,
    },
    /// A segment was sealed and the next one has begun.
    Sealed {
        /// First offset of the sealed one, which is its file name.
        segment: u64,
        /// Its bytes.
        bytes: u64,
        /// First offset of the next one.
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
    /// Retention deleted messages that a consumer had not read.
    ConsumerOvertaken {
        /// The consumer that is furthest behind.
        consumer: ConsumerKey,
        /// Its stored offset.
        offset: u64,
    },
    /// Batches are stamped ahead of the wall clock, because an earlier batch was.
    TimestampsAhead {
        /// The difference, in microseconds.
        by_us: u64,
    },
    /// An upload, a write of the remote manifest, an eviction or a deletion failed. It is retried.
    TierFailed(&'a TierError),
    /// A damaged segment was uploaded as it is.
    UploadedDamaged {
        /// Its first offset.
        segment: u64,
    },
    /// The bucket's manifest is missing or damaged, and is replaced from local knowledge.
    RemoteManifestReplaced,
    /// The object of a published segment is missing or damaged.
    ObjectDamaged {
        /// The segment's first offset.
        segment: u64,
        /// The disk has no copy.
        is_evicted: bool,
    },
    /// A missing or damaged object was uploaded again.
    ObjectRepaired {
        /// The segment's first offset.
        segment: u64,
    },
    /// A damaged or missing segment was rebuilt from another copy.
    Repaired {
        /// Its first offset.
        segment: u64,
        /// The messages that were fetched.
        messages: u64,
        /// Where the damaged file is kept.
        original: Option<&'a Path>,
    },
    /// A damaged or missing segment was not repaired. That is retried.
    RepairFailed {
        /// Its first offset.
        segment: u64,
        /// Why.
        error: &'a RepairError,
    },
    /// A loss was accepted, here or on another replica.
    LossAccepted {
        /// The first lost offset.
        start: u64,
        /// The offset after the last one.
        end: u64,
    },
    /// A scrub has found damage in a local segment.
    ScrubFoundDamage {
        /// Its first offset.
        segment: u64,
        /// The first damaged offset.
        start: u64,
        /// The next readable one.
        end: u64,
    },
    /// The file of an evicted segment is kept but not served. Its object is damaged, and the file cannot replace it.
    EvictedFileKept(&'a Path),
    /// A scrub could not check a file or an object.
    ScrubFailed(&'a TierError),
    /// The local files of published segments were removed.
    Evicted {
        /// The first offset with local files now.
        local_start: u64,
        /// How many.
        segments: usize,
    },
    /// Segments were dropped at the front of the log.
    Dropped {
        /// First retained offset now.
        start: u64,
        /// How many.
        segments: usize,
    },
    /// The file at this path was removed, moved or replaced, so appends are refused.
    FilesRemoved(&'a Path),
    /// It is at its path again.
    FilesReturned,
}

/// Who is told. On the partition's thread, which waits meanwhile; nothing of the partition is held.
/// It must not panic: a partition that panics tells of its poisoning from inside of that.
pub trait Observer: 'static {
    /// Something has happened.
    fn notice(&self, notice: &Notice<'_>);
}
