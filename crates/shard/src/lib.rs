//! Runs many partitions on one core and routes requests between cores.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! Each layer imports only those below it:
//!
//! | layer | responsibility |
//! | --- | --- |
//! | `api/` | validates a request on the calling thread and charges it to the limits |
//! | `worker/` | owns the partitions on the shard's thread and serves requests |
//! | `transport/` | carries requests to the owning shard and responses back |
//! | files in `src/` | errors, limits, partition placement, timing, panic containment |
//!
//! [`Shards::new`] returns a handle to all shards and one [`ShardEndpoint`] (the receiving endpoint) per
//! shard. Move each `ShardEndpoint` to its shard's thread and turn it into a [`Shard`], which runs until it
//! is closed. A [`Client`] appends and polls from any thread, a [`ShardContext`] from a shard's own
//! thread.
//!
//! One shard on the simulated platform, used from the same thread:
//!
//! ```
//! use corelog_format::{BatchBuilder, Message};
//! use corelog_io::{Platform, Spawn, sim};
//! use corelog_shard::{ClientLimits, CopyOut, PartitionId, Shard, ShardLimits, Shards};
//! use corelog_storage::{Ack, From, LogConfig, Location, PollQuery, SharedLimits};
//!
//! sim::run(1, |platform| async move {
//!     let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
//!     for endpoint in endpoints {
//!         let shard = Shard::new(endpoint, platform.clone(), CopyOut, SharedLimits::default());
//!         platform.spawn().spawn(shard.run());
//!     }
//!     let partition = PartitionId::new(0, 0, 0);
//!     let (root, dir) = ("/".into(), "/0".into());
//!     let place = Location { root, dir, partition_id: 0, incarnation: 1 };
//!     shards.open(partition, place, LogConfig::default()).await.unwrap();
//!
//!     let mut batch = BatchBuilder::new();
//!     batch.push(Message::new(b"hello").id(1)).unwrap();
//!     let client = shards.client(&ClientLimits::default());
//!     let bytes = batch.finish().unwrap().into();
//!     let appended = client.append(partition, bytes, Ack::Durable).await.unwrap();
//!     assert_eq!(appended.base_offset, 0);
//!
//!     let query = PollQuery::new(From::First, 10, 1 << 20);
//!     let records = client.poll(partition, query).await.unwrap();
//!     assert_eq!(records.iter().next().unwrap().unwrap().payload(), b"hello");
//!     shards.close_all(0).await.unwrap();
//! });
//! ```
//!
//! A shard never blocks. This crate is independent of the runtime: it uses the disk, the clock and
//! tasks through the traits of `corelog-io`, which have real and simulated implementations. The
//! [`Lend`] trait determines how a shard's buffers are passed to other threads.
#![forbid(unsafe_code)]

mod api;
mod error;
mod limits;
mod panics;
mod placement;
mod thread;
mod timing;
mod transport;
mod worker;

pub use api::client::{AppendCall, Client, FlushCall, PollCall, WatermarksCall};
pub use api::context::ShardContext;
pub use api::prepared::{Attempt, PreparedAppend};
pub use api::producer::Producer;
pub use api::waitable::Waitable;
pub use error::{
    AppendError, ControlError, FailureReason, OffsetError, PartitionFailure, PollError, Unavailable,
};
pub use limits::{ClientLimits, ShardLimits};
pub use placement::PartitionId;
pub use thread::ShardThread;
pub use timing::{Observer, ShardNotice, Ticks, Took};
pub use transport::control_types::{
    CloseReport, ConsumerLag, Deferred, Scope, ShardStats, WorkCallback,
};
pub use transport::current::poll_own_mailbox;
pub use transport::polling::{Expected, Scheduler};
pub use transport::records::{Batches, CopyOut, Lend, Messages, Record, RecordBatch, Records};
pub use transport::reply::Call;
pub use transport::request::TopicSettings;
pub use transport::router::{ShardEndpoint, Shards};
#[doc(hidden)]
pub use transport::watchdog::Watchdog;
pub use worker::shard::Shard;
