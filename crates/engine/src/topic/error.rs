//! Why options are refused. Nothing was created or changed.

use super::PREALLOCATED_BYTES_MAX;

/// An options block, or a [`TopicConfig`](crate::TopicConfig), that is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OptionError {
    /// A key that is not in the catalog.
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
    /// A value of another kind, of unknown text or outside of its limits.
    #[error("{key} = {found} is not allowed: choose {allowed}")]
    Value {
        /// Its key.
        key: &'static str,
        /// What was found.
        found: String,
        /// What is allowed.
        allowed: &'static str,
    },
    /// A topic that may not be as large as one segment of it.
    #[error(
        "max_topic_size = {max_topic_size} is less than segment_size = {segment_size}: the \
         active segment is never deleted"
    )]
    TopicSize {
        /// What was asked for, bytes.
        max_topic_size: u64,
        /// A segment, bytes.
        segment_size: u64,
    },
    /// More would be allocated ahead than is allowed.
    #[error(
        "preallocate_segments with {partitions} partitions of {segment_size} bytes would \
         allocate more than {PREALLOCATED_BYTES_MAX} bytes: choose smaller segments or fewer \
         partitions"
    )]
    Preallocation {
        /// A segment, bytes.
        segment_size: u64,
        /// How many of them: one a partition.
        partitions: u32,
    },
}
