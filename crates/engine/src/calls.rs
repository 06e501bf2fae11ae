//! The requests of a [`Client`](crate::Client) that are in flight.

pub use corelog_shard::{Call, Producer};
