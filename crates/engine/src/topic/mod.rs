//! The configuration of topics: option keys, their values, and their validation.

mod error;
mod option;
mod options;
mod update;
mod value;

use std::fmt;
use std::time::Duration;

use corelog_format::{BATCH_BYTES_MAX, Compression};
use corelog_storage::{ConfigError, LogConfig, Retention};

pub use error::OptionError;
pub(crate) use option::NO_LIMIT;
pub use option::{OptionDescription, OptionKeys, OptionScope, describe_options};
pub(crate) use options::LegacyRetention;
pub use options::TopicOptions;
pub use update::TopicUpdate;

/// The exclusive upper bound of stream ids.
pub(crate) const STREAMS_MAX: u32 = 1 << 20;
/// The exclusive upper bound of topic ids within a stream.
pub(crate) const TOPICS_PER_STREAM_MAX: u32 = 1 << 12;
/// The maximum number of partitions in one topic.
pub(crate) const PARTITIONS_PER_TOPIC_MAX: u32 = 1_000_000;
/// The maximum number of bytes that all partitions of a topic may preallocate together.
pub(crate) const PREALLOCATED_BYTES_PER_TOPIC_MAX: u64 = 64 << 30;
/// The maximum number of partitions that one request may create.
pub(crate) const PARTITIONS_PER_REQUEST_MAX: u32 = 1_000;

/// The settings of a new topic. Every value is stored in the catalog, so new defaults in a later
/// release do not affect existing topics.
///
/// [`Catalog::create_topic`](crate::streams::Catalog::create_topic) rejects a value outside its
/// range with `PartitionsPerRequest`, `Option` or `Config`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicConfig {
    /// The initial number of partitions, 0..=1,000. More can be added later. Default 1.
    pub partitions: u32,
    /// The compression that producers declare. It is stored and reported; the engine compresses
    /// nothing. Default none.
    pub compression_algorithm: Compression,
    /// A segment is sealed when its first batch is older than this, and deleted when its last one
    /// is. At least 1 us, whole microseconds. Default `None`: never.
    pub message_expiry: Option<Duration>,
    /// The size limit in bytes, divided equally among the partitions. While a partition's sealed
    /// segments exceed its share, the oldest is deleted; the newest sealed segment is kept. At
    /// least `segment_bytes`; if that is at its default, a lower limit selects smaller segments, and
    /// must be at least 1 MiB per partition. Default `None`: no limit.
    pub max_topic_size: Option<u64>,
    /// A segment that has reached this many bytes is sealed before the next batch. A multiple of
    /// 512 in 1 MiB..=1 GiB. Default 1 GiB, with which segments begin at 16 MiB and grow up to that
    /// size with the data that the log retains, unless `preallocate_segments` is set.
    pub segment_bytes: u64,
    /// Raises every append to `Ack::Durable`, whichever level it requests. Default false.
    pub enforce_fsync: bool,
    /// Start a write at the latest when this many messages are buffered. 1..=16,777,216. Default
    /// 1,024.
    pub messages_required_to_save: u32,
    /// Start a write at the latest when this many bytes are buffered. 1..=1 GiB. Default 1 MiB.
    pub size_of_messages_required_to_save: u64,
    /// Reserve a whole segment's space when it is created. `partitions` times `segment_bytes` must
    /// then be at most 64 GiB. Default false.
    pub preallocate_segments: bool,
    /// Start a write at the latest when data has been buffered this long. 1 us..=60 s, whole
    /// microseconds. Default 5 ms. A device that is short of IOPS can stretch it up to sixtyfold, but not
    /// beyond 300 ms.
    pub flush_after: Duration,
    /// The bytes of log per index entry: the first batch at or after each multiple is indexed. 4
    /// KiB..=1 GiB. Reading one message reads about this much, and each entry takes 24 bytes of
    /// memory. Default 16 KiB.
    pub index_step: u64,
    /// Check both checksums of every batch that is read from the disk. Default true; false checks
    /// only the layout.
    pub verify_reads: bool,
}

impl Default for TopicConfig {
    fn default() -> Self {
        TopicConfig::new(1, &LogConfig::default())
    }
}

impl TopicConfig {
    pub(crate) fn new(partitions: u32, log: &LogConfig) -> TopicConfig {
        TopicConfig {
            partitions,
            compression_algorithm: Compression::None,
            message_expiry: None,
            max_topic_size: None,
            segment_bytes: log.segment_bytes,
            enforce_fsync: log.enforce_fsync,
            messages_required_to_save: log.messages_required_to_save,
            size_of_messages_required_to_save: log.size_of_messages_required_to_save,
            preallocate_segments: log.preallocate_segments,
            flush_after: log.flush_after,
            index_step: log.index_step,
            verify_reads: log.verify_reads,
        }
    }

    /// Returns each partition's retention limits. The size limit is the partition's share of the
    /// topic's size, but at least one segment plus the largest possible batch.
    pub(crate) fn partition_retention(&self) -> Retention {
        let least = self.segment_bytes + BATCH_BYTES_MAX;
        let part = |bytes: u64| (bytes / u64::from(self.partitions.max(1))).max(least);
        Retention { expiry: self.message_expiry, sealed_bytes: self.max_topic_size.map(part) }
    }

    pub(crate) fn log_config(&self) -> LogConfig {
        LogConfig {
            segment_bytes: self.segment_bytes,
            enforce_fsync: self.enforce_fsync,
            messages_required_to_save: self.messages_required_to_save,
            size_of_messages_required_to_save: self.size_of_messages_required_to_save,
            preallocate_segments: self.preallocate_segments,
            flush_after: self.flush_after,
            index_step: self.index_step,
            verify_reads: self.verify_reads,
        }
    }
}

/// The reason why a topic's configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum InvalidTopic {
    /// A topic option is invalid.
    Option(OptionError),
    /// A setting of the partitions' logs is invalid.
    LogConfig(ConfigError),
}

impl TopicConfig {
    /// Checks that all values are within their limits. Call it before changing anything.
    pub(crate) fn validate(&self) -> Result<(), InvalidTopic> {
        self.log_config().validate().map_err(InvalidTopic::LogConfig)?;
        validate_expiry(self.message_expiry).map_err(InvalidTopic::Option)?;
        self.check_cross_option_constraints().map_err(InvalidTopic::Option)
    }
}

fn validate_expiry(expiry: Option<Duration>) -> Result<(), OptionError> {
    let Some(expiry) = expiry else { return Ok(()) };
    let us = expiry.as_micros();
    let whole = Duration::from_micros(us as u64) == expiry;
    if us == 0 || us >= u128::from(NO_LIMIT) || !whole {
        let key = "message_expiry";
        let found = format!("{expiry:?}");
        let allowed = "whole microseconds from 1 to 18446744073709551614";
        return Err(OptionError::Value { key, found, allowed });
    }
    Ok(())
}

impl fmt::Display for InvalidTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidTopic::Option(error) => error.fmt(f),
            InvalidTopic::LogConfig(error) => error.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests;
