//! The catalog of streams, topics, partitions and consumer groups.

pub use crate::api::catalog::Catalog;
