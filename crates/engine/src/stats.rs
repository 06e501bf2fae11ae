//! The statistics of an engine and its partitions, and the damage that recovery reports.

pub use crate::api::stats::EngineStats;
pub use corelog_storage::{OpenDamage, PartitionStats};
