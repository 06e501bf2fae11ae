//! The list of topic options, with their keys, value types and defaults. Streams and users have no
//! options.

use corelog_format::{Compression, HeaderKind, HeaderValue};
use corelog_storage::SEGMENT_BYTES_MAX;

/// The sentinel for "never" in `message_expiry` and for "unlimited" in `max_topic_size`.
pub(crate) const NO_LIMIT: u64 = u64::MAX;

pub(super) const DURABILITY_REPLICATED: &str = "replicated";
pub(super) const DURABILITY_PERSISTED: &str = "persisted";

/// Selects the option keys under which a topic's durability is reported, which differ between Iggy
/// versions. As input, the keys of both versions are always accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OptionKeys {
    /// `enforce_fsync`, as in Iggy 0.11.0-edge.4.
    EnforceFsync,
    /// `durability` and `consumer_offset_durability`, as in Iggy 0.11.0.
    Durability,
    /// The keys of both Iggy versions, for a client that may expect either.
    Both,
}

impl OptionKeys {
    /// Like [`describe_options`], but lists the durability keys that `self` selects.
    pub fn describe(self, scope: OptionScope) -> Vec<OptionDescription> {
        match scope {
            OptionScope::Stream | OptionScope::User => Vec::new(),
            OptionScope::Topic => self.options().map(describe).collect(),
        }
    }

    pub(super) fn options(self) -> impl Iterator<Item = TopicOption> {
        TopicOption::ALL.into_iter().filter(move |option| match option {
            TopicOption::EnforceFsync => self != OptionKeys::Durability,
            TopicOption::Durability | TopicOption::ConsumerOffsetDurability => {
                self != OptionKeys::EnforceFsync
            }
            _ => true,
        })
    }
}

/// A supported topic option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicOption {
    CompressionAlgorithm,
    MessageExpiry,
    MaxTopicSize,
    SegmentSize,
    EnforceFsync,
    Durability,
    ConsumerOffsetDurability,
    MessagesRequiredToSave,
    SizeOfMessagesRequiredToSave,
    PreallocateSegments,
}

impl TopicOption {
    /// All options, in the order in which `describe_options` lists them.
    pub(crate) const ALL: [TopicOption; 10] = [
        TopicOption::CompressionAlgorithm,
        TopicOption::MessageExpiry,
        TopicOption::MaxTopicSize,
        TopicOption::SegmentSize,
        TopicOption::EnforceFsync,
        TopicOption::Durability,
        TopicOption::ConsumerOffsetDurability,
        TopicOption::MessagesRequiredToSave,
        TopicOption::SizeOfMessagesRequiredToSave,
        TopicOption::PreallocateSegments,
    ];

    /// Returns the option with this key. The comparison is case-sensitive.
    pub(crate) fn from_key(key: &str) -> Option<TopicOption> {
        Self::ALL.into_iter().find(|option| option.key() == key)
    }

    pub(crate) const fn key(self) -> &'static str {
        match self {
            TopicOption::CompressionAlgorithm => "compression_algorithm",
            TopicOption::MessageExpiry => "message_expiry",
            TopicOption::MaxTopicSize => "max_topic_size",
            TopicOption::SegmentSize => "segment_size",
            TopicOption::EnforceFsync => "enforce_fsync",
            TopicOption::Durability => "durability",
            TopicOption::ConsumerOffsetDurability => "consumer_offset_durability",
            TopicOption::MessagesRequiredToSave => "messages_required_to_save",
            TopicOption::SizeOfMessagesRequiredToSave => "size_of_messages_required_to_save",
            TopicOption::PreallocateSegments => "preallocate_segments",
        }
    }

    /// Whether an update may change this option. The other options determine how files are written,
    /// and are fixed at creation.
    pub(crate) const fn is_updatable(self) -> bool {
        matches!(
            self,
            TopicOption::CompressionAlgorithm
                | TopicOption::MessageExpiry
                | TopicOption::MaxTopicSize
        )
    }

    /// Returns the default value, in the option's canonical type.
    pub(crate) const fn default_value(self) -> HeaderValue<'static> {
        match self {
            TopicOption::CompressionAlgorithm => HeaderValue::String(Compression::None.name()),
            TopicOption::MessageExpiry | TopicOption::MaxTopicSize => HeaderValue::Uint64(NO_LIMIT),
            TopicOption::SegmentSize => HeaderValue::Uint64(SEGMENT_BYTES_MAX),
            TopicOption::EnforceFsync | TopicOption::PreallocateSegments => {
                HeaderValue::Bool(false)
            }
            TopicOption::Durability | TopicOption::ConsumerOffsetDurability => {
                HeaderValue::String(DURABILITY_REPLICATED)
            }
            TopicOption::MessagesRequiredToSave => HeaderValue::Uint32(1024),
            TopicOption::SizeOfMessagesRequiredToSave => HeaderValue::Uint64(1 << 20),
        }
    }

    /// Returns a description of the allowed values, for error messages.
    pub(crate) const fn allowed_values_description(self) -> &'static str {
        match self {
            TopicOption::CompressionAlgorithm => "\"none\" or \"gzip\"",
            TopicOption::MessageExpiry => {
                "microseconds, or a duration such as \"7 days\" of at most 4294967295 seconds, or \
                 \"never_expire\""
            }
            TopicOption::MaxTopicSize => {
                "bytes, or a size such as \"10 GiB\", or \"unlimited\"; not less than segment_size"
            }
            TopicOption::SegmentSize => {
                "a multiple of 512 from 1048576 to 1073741824 bytes, or a size such as \"128 MiB\""
            }
            TopicOption::EnforceFsync | TopicOption::PreallocateSegments => "true or false",
            TopicOption::Durability | TopicOption::ConsumerOffsetDurability => {
                "\"replicated\" or \"persisted\""
            }
            TopicOption::MessagesRequiredToSave => "a number from 1 to 16777216",
            TopicOption::SizeOfMessagesRequiredToSave => {
                "at most 1073741824 bytes, or a size such as \"1 MiB\""
            }
        }
    }

    const fn description(self) -> &'static str {
        match self {
            TopicOption::CompressionAlgorithm => {
                "Compression declared by producers: none or gzip. Stored and reported, but not \
                 applied"
            }
            TopicOption::MessageExpiry => {
                "Messages older than this are deleted, whole segments at a time: microseconds or a \
                 duration (7 days)"
            }
            TopicOption::MaxTopicSize => {
                "The oldest segments are deleted above this size: bytes or a size (10 GiB), at \
                 least segment_size"
            }
            TopicOption::SegmentSize => {
                "Size at which a segment is sealed: a multiple of 512 from 1 MiB to 1 GiB"
            }
            TopicOption::EnforceFsync => "Acknowledge an append only after it is durable",
            TopicOption::Durability => {
                "When a send is acknowledged: replicated (in memory) or persisted (durable)"
            }
            TopicOption::ConsumerOffsetDurability => {
                "replicated or persisted: with either, the broker acknowledges an offset when it \
                 is durable"
            }
            TopicOption::MessagesRequiredToSave => {
                "Number of buffered messages that triggers a write: 1 to 16777216"
            }
            TopicOption::SizeOfMessagesRequiredToSave => {
                "Number of buffered bytes that triggers a write: up to 1 GiB"
            }
            TopicOption::PreallocateSegments => {
                "Allocate each segment in full when it is created; segment_size times the \
                 partition count is at most 64 GiB"
            }
        }
    }
}

/// The kind of item whose options are described.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OptionScope {
    /// Options of topics.
    Topic,
    /// Options of streams: there are none today.
    Stream,
    /// Options of users: there are none today.
    User,
}

/// The description of one option.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct OptionDescription {
    /// The key in an options block.
    pub key: &'static str,
    /// The type in which the value is stored and reported.
    pub kind: HeaderKind,
    /// The default value.
    pub default: HeaderValue<'static>,
    /// A human-readable description of its effect and allowed values.
    pub description: &'static str,
    /// True if an update of a topic may change it.
    pub updatable: bool,
}

/// Returns the options of `scope`, in the order in which the Iggy server lists them.
pub fn describe_options(scope: OptionScope) -> Vec<OptionDescription> {
    OptionKeys::EnforceFsync.describe(scope)
}

fn describe(option: TopicOption) -> OptionDescription {
    let default = option.default_value();
    OptionDescription {
        key: option.key(),
        kind: default.kind().expect("defaults are of kinds that have a name"),
        default,
        description: option.description(),
        updatable: option.is_updatable(),
    }
}
