//! Streams, topics, partitions and consumer groups, and the options of a topic.

pub use crate::api::catalog::{Catalog, Ident};
pub use crate::api::router::Router;
pub use crate::catalog::{GroupInfo, Identity, Resolved, StreamInfo, TopicInfo};
pub use crate::lifecycle::rebuild::{AdoptedTopic, Rebuilt, rebuild_catalog};
pub use crate::topic::{
    OptionDescription, OptionKeys, OptionScope, TopicOptions, describe_options,
};
pub use corelog_format::Compression;
