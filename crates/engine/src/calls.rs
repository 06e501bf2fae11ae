//! Requests in flight, and their results.

pub use crate::api::change::Change;
pub use corelog_shard::{Batches, Call, Producer, RecordBatch};
