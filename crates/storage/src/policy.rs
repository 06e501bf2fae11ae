//! Settings of a partition that can change while it is open.

use std::fmt;
use std::sync::Arc;

use crate::consumer_key::ConsumerKey;

/// What a poll does at offsets that cannot be served. Every skipped range is reported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnGap {
    /// Fail with the offset at which reading can resume.
    Fail,
    /// Continue after offsets whose loss was accepted; fail at any other damage.
    #[default]
    SkipRepaired,
    /// Continue after any corrupt, unreadable or missing batch.
    Skip,
}

/// Settings of a partition that can change while it is open. They survive [`Partition::reopen`](crate::Partition::reopen).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// [`Partition::retain`](crate::Partition::retain) seals the active segment once its first batch has expired.
    pub roll_by_age: bool,
    /// A limit on the total bytes of sealed segments. It is enforced at every seal, so that fast
    /// appends cannot exceed it between retention passes. The newest sealed segment is always kept,
    /// because readers near the end of the log may still be reading it.
    pub sealed_bytes: Option<u64>,
    /// Retention also deletes messages that consumers have not read.
    pub ignore_consumers: bool,
    /// A consumer offset is durable before it is acknowledged, whichever `Ack` was requested.
    pub durable_offsets: bool,
    /// What a poll does at offsets that cannot be served.
    pub on_gap: OnGap,
    /// Replaces [`LogConfig::segment_bytes`](crate::LogConfig::segment_bytes), also for the active
    /// segment. It may be below the minimum there, and is limited to the maximum.
    pub segment_bytes: Option<u64>,
    /// Segments begin at this size, and grow with the data that the log retains, up to the segment
    /// size. With `None`, all have the segment size.
    pub first_segment_bytes: Option<u64>,
    /// A newer catalog lists the partition's topic, so its retention waits after
    /// [`Restrictions::set_catalog_outdated`](crate::Restrictions::set_catalog_outdated).
    pub is_listed_in_newer_catalog: bool,
}

/// A consumer that keeps retention from deleting segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetentionHold {
    /// The consumer or group.
    pub consumer: ConsumerKey,
    /// The last offset that it has committed for good, if any.
    pub offset: Option<u64>,
    /// Bytes of the segments that would be deleted otherwise.
    pub bytes: u64,
}

/// The consumer whose hold on retention makes a partition refuse appends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldingConsumer {
    /// The consumer or group.
    pub consumer: ConsumerKey,
    /// Its name, if that is known.
    pub name: Option<Arc<str>>,
}

impl fmt::Display for HoldingConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name:?} ({})", self.consumer),
            None => self.consumer.fmt(f),
        }
    }
}
