//! Descriptions of streams, topics and consumer groups, as lookups return them.

use std::sync::Arc;

use crate::topic::TopicOptions;

/// A stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamInfo {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: Arc<str>,
    /// When it was created, microseconds since the Unix epoch.
    pub created_us: u64,
    /// How many topics it has.
    pub topics: u32,
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicInfo {
    /// Its stream's id.
    pub stream: u32,
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: Arc<str>,
    /// When it was created, microseconds since the Unix epoch.
    pub created_us: u64,
    /// The creation time of each partition, indexed by partition number, in microseconds since the
    /// Unix epoch.
    pub partitions: Vec<u64>,
    /// Its effective options, and which of them were set explicitly.
    pub options: Arc<TopicOptions>,
}

/// A consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// Its stream's id.
    pub stream: u32,
    /// Its topic's id.
    pub topic: u32,
    /// Its id, which is never reused within its topic.
    pub id: u32,
    /// Its name.
    pub name: Arc<str>,
    /// When it was created, microseconds since the Unix epoch.
    pub created_us: u64,
}

/// The identity of a stream or topic, which distinguishes it from every other that had or will have
/// its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// Its id.
    pub id: u32,
    /// When it was created, microseconds since the Unix epoch. Renaming and purging keep it.
    pub created_us: u64,
}

/// The stream and topic that a path resolved to at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resolved {
    /// The stream.
    pub stream: Identity,
    /// The topic, if the path has one.
    pub topic: Option<Identity>,
}
