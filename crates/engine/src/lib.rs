//! A storage engine for message brokers. Each partition is an append-only log, owned by one shard
//! (a thread per core). Files bypass the page cache, and batches have the same byte layout in the
//! producer, on disk and in the consumer.
//!
//! ```
//! # let parent = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tmp");
//! # std::fs::create_dir_all(parent)?;
//! # let temporary = tempfile::tempdir_in(parent)?;
//! # let dir = temporary.path().join("log");
//! let engine = corelog::Engine::open(dir)?;
//! let orders = engine.topic("shop", "orders")?; // created on first use
//! orders.append(b"hello").wait()?; // durable
//! for record in orders.read(..) {
//!     assert_eq!(record?.payload(), b"hello");
//! }
//! # Ok::<(), corelog::Error>(())
//! ```
//!
//! # Handles
//!
//! Most programs need only an [`Engine`] and the handles that it returns. Keep the engine alive while
//! you use them, because dropping it closes it. A request returns a [`Pending`] result: call `.wait()` in
//! a thread, or `.await` it on any async runtime.
//!
//! | task | API |
//! | --- | --- |
//! | get or create a topic | [`Engine::topic`], [`Engine::topic_with`] |
//! | only look up, only create, or list topics | [`Engine::get_topic`], [`Engine::create_topic`], [`Engine::topics`] |
//! | append, durably by default | [`Topic::append`], [`Topic::append_all`], [`Topic::with_ack`] |
//! | store each batch once | [`Topic::append_at`] |
//! | read one message; read backwards | [`Topic::get`]; [`Reader::rev`] |
//! | read by offset, by time or from the end | [`Topic::read`], [`Topic::read_since`], [`Topic::read_last`] |
//! | wait for new messages; read in async code | [`Reader::follow`], [`Reader::follow_for`]; [`Reader::into_stream`] |
//! | continue where a consumer stopped | [`Topic::consumer`], [`Consumer::read`], [`Consumer::commit`] |
//! | use several partitions | [`Topic::partition`], [`Topic::partition_for`] |
//! | remove a suffix; restart empty at a higher offset | [`Topic::truncate`]; [`Topic::restart_at`] |
//! | back up; observe | [`Engine::backup`]; [`Engine::stats`] |
//!
//! # Retention
//!
//! By default, a topic keeps its messages forever. [`Topic::trim`] deletes exactly the messages below an
//! offset, durably, whether or not they were processed. [`Topic::set_max_bytes`] and
//! [`Topic::set_max_age`] delete the oldest segment files in the background.
//!
//! **A consumer holds retention from its creation**: the two limits delete nothing that a
//! [`Consumer`] has yet to commit, until it is [deleted](Consumer::delete).
//!
//! # The lower layer
//!
//! Handles are a thin layer over [`Client`], which brokers and replication use directly. It takes encoded
//! batches and [`PartitionId`]s, and fails with `Busy` at a limit. The rest of this page applies to it.
//!
//! | caller | API |
//! | --- | --- |
//! | a thread that may block | `.wait()` on the results of [`Client`] |
//! | a task on any async runtime | the methods of [`Client`] that return futures |
//! | code on a shard, such as a broker's connections | [`ShardContext`], from [`Engine::run_on_shard`] |
//! | a producer that waits for capacity and keeps its order | [`calls::Producer`], from [`Client::producer`] |
//! | a writer that must store each batch once | [`Client::append_if`] |
//! | a consumer that follows a partition | [`Client::tail`], as a `Stream` or an iterator |
//! | a replication layer | [`replication::Log`], from [`Client::log`] |
//! | an operator's backup job | [`Client::backup`] |
//! | a log that outgrows its disk | [`EngineBuilder::tier`] and [`tier::restore`] |
//!
//! The most common types are at the crate root, and the manual's others are in modules by subject.
//! [`internal`] has what only Corelog's own broker, cluster and benchmark need, and may change in any
//! release. A program depends only on this crate, and on `corelog-tier` for a bucket.
//!
//! # Acknowledgement levels
//!
//! | level | the batch is | survives |
//! | --- | --- | --- |
//! | [`Ack::Appended`] | in the shard's memory, with its offset assigned | no crash; it is written within `flush_after`, if the device keeps up |
//! | [`Ack::Written`] | written to the device, but not synced | a process crash |
//! | [`Ack::Durable`] | written and synced | power loss |
//!
//! Polls see a batch once it has the level that its append requested, and so have all before it.
//! A topic with `enforce_fsync` raises every append to `Durable`. At the other levels, a batch
//! becomes durable within about 5 s: see [`EngineBuilder::sync_interval`].
//!
//! # The path of a batch
//!
//! | step | where | what happens | errors |
//! | --- | --- | --- | --- |
//! | submit | the caller's thread or shard | the bytes are referenced, not copied | `Refused` |
//! | validate | the same thread | one pass checks layout, counts, reserved bytes, user headers and checksums; [`Client::append_messages`] does not hash its messages again | `Refused`, with field and byte; nothing is stored |
//! | route | the same thread | the partition determines the owning shard | |
//! | enqueue | the shard's mailbox | the only cross-thread hand-off, by reference | `Busy` if it is full; a shard never blocks |
//! | stamp | the owning shard | sets partition, offset and timestamp, and updates the batch checksum | `UnknownPartition`, `StorageFull`, `Poisoned`, `Closed` |
//! | buffer | storage | the only copy, into the aligned tail buffer | none; the append waits if the buffer pool is exhausted |
//! | write | the disk | concurrent O_DIRECT writes and group commit | `Poisoned`, with the first I/O error |
//! | acknowledge | storage | the `written` and `durable` watermarks advance and waiting appends complete | |
//! | poll | the owning shard | reads from the tail buffer or the disk, verifies, and applies the size limit | `Corrupt`, with segment and position |
//! | reply | the caller | records reference the shard's buffers until they are dropped | |
//!
//! # Many partitions
//!
//! The small batches of all partitions of a shard share one synced write to its
//! [journal](EngineBuilder::journal). They wait in memory, where polls find them, and are copied to
//! their segments later. [`EngineBuilder::open_lazily`] opens partitions on first use.
//!
//! # Offsets and groups
//!
//! [`Client::catalog`] looks up streams, topics, partitions and consumer groups by id or name. A
//! consumer or group records its progress by storing an offset in the partition
//! ([`Client::store_offset`], [`Poll::auto_commit`]); reading alone does not advance it.
//! [`Poll::next`] resumes after the stored offset, and [`Poll::max_wait`] enables long polling.
//! Iterating over [`Records`] yields each message as a [`Record`], without copying it.
//!
//! [`internal::Groups`] assigns the partitions of a topic to the members of a consumer group, and
//! fences their polls and stores ([`Client::poll_as`], [`Client::store_offset_as`]).
//!
//! # Cancellation
//!
//! A request is queued, in order, when the call is made, not when its future is first polled.
//! Dropping the future discards the result. It does not cancel the request, and it leaks nothing:
//!
//! | dropped future | effect |
//! | --- | --- |
//! | `append` | the batch is stored completely and in order, or not at all |
//! | `send` | the batch is not stored: unlike the others, it is queued when this future completes |
//! | `flush` | the flush continues |
//! | `poll` | the records are released; with [`Poll::auto_commit`] their offset may still be stored |
//! | `poll_as` | as `poll`; the group treats the poll as finished immediately |
//! | [`internal::Tail::next`] | none; the next call returns the message |
//! | `store_offset`, `delete_offset`, `delete_segments`, `delete_before`, `trim_to` | may or may not take effect |
//! | a change through [`replication::Log`] | may or may not take effect |
//! | `backup` | the backup continues |
//! | `watermarks`, `offset`, `figures`, `stats`, `totals` | none |
//! | a change through [`streams::Catalog`] | applied completely or not at all |
//! | `reopen_partition` | continues; a partition that failed to open may stay closed |
//! | [`Engine::run_on_shard`] | the task keeps running |
//! | [`Engine::close`] | the engine still closes |
//!
//! # Limits and backpressure
//!
//! Every resource is bounded. Reaching a limit never loses data that was already accepted.
//!
//! | exhausted resource | behaviour |
//! | --- | --- |
//! | requests or bytes in flight, or a mailbox ([`Limits`]) | the call fails immediately with `Busy` and has no effect; `send` and handles wait |
//! | buffers | appends and polls wait; records beyond the lease limit are copied |
//! | a journal ([`EngineBuilder::journal_bytes`]) | small appends wait until older batches are in their segments |
//! | a segment ([`TopicConfig::segment_bytes`]) | it is sealed and a new one starts; nothing is overwritten |
//! | a topic ([`TopicConfig::max_topic_size`], [`TopicConfig::message_expiry`]) | the oldest sealed segments are deleted, never past a stored consumer offset, and the first offset advances |
//! | disk space | `StorageFull` before an offset is assigned; appends succeed again when space is freed |
//! | consumer offsets or group memberships | an error that names the limit |
//!
//! # Errors and observability
//!
//! [`error`] has one enum per operation, and each converts into [`Error`]. [`stats`] has counters
//! and latencies, and the `metrics` feature publishes them to exporters. Operational events go to
//! `tracing` and are listed in `docs/operations.md`; this crate installs no subscriber.
//!
//! Types that may gain fields or variants are `non_exhaustive`. Construct [`Limits`] and
//! [`TopicConfig`] with `..Default::default()`.
#![forbid(unsafe_code)]

// First, because the documentation lists the methods of `Engine` in the order of these modules.
mod handles;

mod api;
pub mod backup;
pub mod calls;
mod catalog;
pub mod consumers;
mod data_dir;
pub mod error;
pub mod format;
mod groups;
pub mod internal;
mod jobs;
mod lifecycle;
mod limits;
pub mod machine;
#[cfg(feature = "metrics")]
pub mod metrics;
mod observe;
pub mod repair;
pub mod replication;
pub mod stats;
pub mod streams;
pub mod tier;
mod topic;

pub use api::builder::EngineBuilder;
pub use api::client::Client;
pub use api::engine::Engine;
pub use api::poll::Poll;
pub use api::shard_context::ShardContext;
pub use corelog_runtime::Pinning;
pub use error::catch_all::{Error, Result};
pub use handles::{Consumer, Pending, Reader, ReaderStream, Topic};
pub use limits::Limits;
pub use topic::TopicConfig;

pub use bytes::Bytes;
pub use corelog_format::{AsMessage, BatchBuilder, HeaderValue, Message};
pub use corelog_shard::{PartitionId, Record, Records};
pub use corelog_storage::{Ack, Appended, Position};
