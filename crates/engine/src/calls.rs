//! Requests in flight, and their results.

pub use crate::api::pending_change::Change;
pub use crate::api::tail::{BlockingTail, Tail};
pub use corelog_shard::{
    AppendCall, Batches, Call, FlushCall, Messages, PollCall, Producer, RecordBatch, Waitable,
    WatermarksCall,
};
pub use corelog_storage::{From as PollStart, PollQuery};
pub use futures_core::{FusedStream, Stream};
