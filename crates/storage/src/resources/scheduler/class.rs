//! The classes of I/O, their shares of the device and their counters.

/// What a read or write is for. Classes that wait for the device share it by fixed weights.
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
    /// Segment writes of journaled batches.
    Drain,
    /// Reads ahead of sequential consumers.
    ReadAhead,
    /// Reads and writes that rebuild a segment or an index.
    Repair,
    /// Reads for the object store.
    Upload,
    /// Reads of the scrubber.
    Scrub,
}

pub(super) const CLASS_COUNT: usize = 10;

/// In the order of the variants: the class, its name and its weight.
pub(super) const CLASS_TABLE: [(IoClass, &str, u64); CLASS_COUNT] = [
    (IoClass::Awaited, "awaited", 8),
    (IoClass::Poll, "poll", 8),
    (IoClass::Journal, "journal", 4),
    (IoClass::Metadata, "metadata", 4),
    (IoClass::Buffered, "buffered", 4),
    // More than the journal, so that drains keep up with it.
    (IoClass::Drain, "drain", 6),
    (IoClass::ReadAhead, "read_ahead", 4),
    (IoClass::Repair, "repair", 4),
    // As much as buffered writes, so that uploads keep up with them.
    (IoClass::Upload, "upload", 4),
    (IoClass::Scrub, "scrub", 1),
];

impl IoClass {
    /// Its label in metrics.
    pub fn name(self) -> &'static str {
        CLASS_TABLE[self as usize].1
    }

    pub(super) fn weight(self) -> u64 {
        CLASS_TABLE[self as usize].2
    }
}

/// One class's use of a shard's I/O scheduler.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoQueueStats {
    /// Requests passed to the device.
    pub requests: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The total time that they waited in the scheduler, in microseconds.
    pub delay_us: u64,
    /// Requests that wait now. A partition's segment writes count as one.
    pub waiting: usize,
    /// How long the first of them has waited, in microseconds.
    pub oldest_us: u64,
}
