//! The classes of I/O, their shares of the device and their counters.

/// The purpose of a read or write. When requests queue for a device, the classes share it by fixed
/// weights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum IoClass {
    /// Segment writes that an acknowledgement or a flush waits for.
    Awaited,
    /// Reads that a poll waits for.
    Poll,
    /// Writes to the journal.
    Journal,
    /// Writes of manifests, indexes and consumer offsets.
    Metadata,
    /// Segment writes of batches that were already acknowledged.
    Buffered,
    /// Writes that move journaled batches to their segments.
    Drain,
    /// Read-ahead for sequential consumers.
    ReadAhead,
    /// Reads and writes that rebuild a segment or an index.
    Repair,
    /// Reads of segments that are being uploaded to the object store.
    Upload,
    /// Reads of the scrubber.
    Scrub,
}

pub(super) const CLASS_COUNT: usize = 10;

/// Each class with its name and weight, in the order of the variants.
pub(super) const CLASS_NAMES_AND_WEIGHTS: [(IoClass, &str, u64); CLASS_COUNT] = [
    (IoClass::Awaited, "awaited", 8),
    (IoClass::Poll, "poll", 8),
    (IoClass::Journal, "journal", 4),
    (IoClass::Metadata, "metadata", 4),
    (IoClass::Buffered, "buffered", 4),
    // A higher weight than the journal's, so that drains keep up with journal writes.
    (IoClass::Drain, "drain", 6),
    (IoClass::ReadAhead, "read_ahead", 4),
    (IoClass::Repair, "repair", 4),
    // The same weight as buffered writes, so that uploads keep up with them.
    (IoClass::Upload, "upload", 4),
    (IoClass::Scrub, "scrub", 1),
];

impl IoClass {
    /// The label of this class in metrics.
    pub fn name(self) -> &'static str {
        CLASS_NAMES_AND_WEIGHTS[self as usize].1
    }

    pub(super) fn weight(self) -> u64 {
        CLASS_NAMES_AND_WEIGHTS[self as usize].2
    }
}

/// One class's use of a shard's I/O scheduler.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoQueueStats {
    /// Requests passed to the device.
    pub requests: u64,
    /// The total size of those requests, in bytes.
    pub bytes: u64,
    /// The total time that requests waited in the scheduler, in microseconds.
    pub delay_us: u64,
    /// The number of requests that are currently queued. A partition's segment writes count as one.
    pub waiting: usize,
    /// How long the request at the head of the queue has waited, in microseconds.
    pub oldest_us: u64,
}
