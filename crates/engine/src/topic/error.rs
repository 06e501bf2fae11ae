//! The errors for invalid topic options. After such an error, nothing was created or changed.

use super::PREALLOCATED_BYTES_PER_TOPIC_MAX;

/// Why an options block or a [`TopicConfig`](crate::TopicConfig) is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OptionError {
    /// The key is not a topic option.
    #[error("unknown topic option {key:?}; `describe_options` lists the supported ones")]
    Unknown {
        /// The key.
        key: String,
    },
    /// An option that cannot be changed after the topic is created.
    #[error("{key} is fixed when a topic is created; keep its value, or create another topic")]
    Fixed {
        /// The key.
        key: &'static str,
    },
    /// An existing topic has another value, which a request to open it does not change.
    #[error(
        "the existing topic has another value of {key}; leave it unset, or change it with {remedy}"
    )]
    Differs {
        /// The field of [`TopicConfig`](crate::TopicConfig).
        key: &'static str,
        /// The method that changes it.
        remedy: &'static str,
    },
    /// The value has the wrong type, cannot be parsed or is out of range.
    #[error("{key} = {found} is not allowed: choose {allowed}")]
    Value {
        /// The option's key.
        key: &'static str,
        /// The rejected value.
        found: String,
        /// The allowed values.
        allowed: &'static str,
    },
    /// The topic's size limit is smaller than one segment.
    #[error(
        "max_topic_size = {max_topic_size} is less than segment_size = {segment_size}: the \
         active segment is never deleted; raise the limit, or create a topic with a smaller \
         segment_size, such as 1048576 (the minimum) or 67108864"
    )]
    TopicSize {
        /// The requested limit in bytes.
        max_topic_size: u64,
        /// The segment size in bytes.
        segment_size: u64,
    },
    /// The topic could not stay near its size limit, because each partition needs a segment.
    #[error(
        "a size limit of {limit} bytes is too low for {partitions} partitions, each of which needs \
         a segment: choose at least {least} bytes"
    )]
    LimitTooLow {
        /// The requested limit in bytes.
        limit: u64,
        /// The number of partitions that share it.
        partitions: u32,
        /// The lowest possible limit in bytes.
        least: u64,
    },
    /// The topic would preallocate more space than allowed.
    #[error(
        "preallocate_segments with {partitions} partitions of {segment_size} bytes would \
         allocate more than {PREALLOCATED_BYTES_PER_TOPIC_MAX} bytes: choose smaller segments or fewer \
         partitions"
    )]
    Preallocation {
        /// The segment size in bytes.
        segment_size: u64,
        /// The number of partitions, each of which preallocates one segment.
        partitions: u32,
    },
}
