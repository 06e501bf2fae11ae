//! The engine interface that workloads drive. `engine` implements it on the public Corelog API.

pub(crate) mod engine;

use std::error::Error;
use std::future::Future;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use corelog::machine::Runtime;
use serde::{Deserialize, Serialize};

use crate::interrupt::Interrupt;
use crate::usage::JournalUse;

/// Any error of the engine. It is only printed, never matched on.
pub(crate) type EngineError = Box<dyn Error + Send + Sync>;

/// The two topics of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BenchmarkTopic {
    /// The main topic. Its appends are acknowledged at the level that `--ack` selects.
    Written,
    /// The topic whose appends are acknowledged when durable.
    Durable,
}

/// The configuration and capacity that a run needs from the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EngineRequirements {
    pub(crate) runtime: Runtime,
    pub(crate) shards: u16,
    /// The number of partitions of [`BenchmarkTopic::Written`].
    pub(crate) main_topic_partitions: u32,
    /// The number of partitions of [`BenchmarkTopic::Durable`].
    pub(crate) durable_topic_partitions: u32,
    /// When appends to [`BenchmarkTopic::Written`] are acknowledged.
    pub(crate) ack: Ack,
    /// The storage options of [`BenchmarkTopic::Written`].
    pub(crate) topic_storage: TopicStorageOptions,
    /// The journal's options, or `None` to run without a journal.
    pub(crate) journal: Option<JournalOptions>,
    /// The maximum number of outstanding appends of all producers. The engine's limits must allow
    /// this many, or the benchmark would measure the limits.
    pub(crate) appends_in_flight_max: usize,
    /// The maximum total size of the outstanding appends.
    pub(crate) bytes_in_flight_max: usize,
    /// The maximum size of a poll's reply.
    pub(crate) poll_bytes_max: usize,
    /// Whether the previous process may have been killed. If so, it is not an error if a partition
    /// needs recovery.
    pub(crate) allows_crash_recovery: bool,
}

/// The stage at which an append is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub(crate) enum Ack {
    /// Buffered in memory, with its offset assigned
    Appended,
    /// The kernel has completed the write to the device
    Written,
    /// Synced to stable storage
    Durable,
}

impl Ack {
    /// Returns the name that all reports use.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Ack::Appended => "appended",
            Ack::Written => "written",
            Ack::Durable => "durable",
        }
    }
}

/// The storage options of a topic. A field that is `None` selects the engine's default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TopicStorageOptions {
    pub(crate) segment_bytes: Option<u64>,
    /// The topic size in bytes above which the oldest sealed segments are deleted.
    pub(crate) max_topic_size: Option<u64>,
    /// The age beyond which sealed segments are deleted.
    pub(crate) message_expiry: Option<Duration>,
}

impl TopicStorageOptions {
    /// Whether old segments are deleted, by size or by age.
    pub(crate) fn has_retention(&self) -> bool {
        self.max_topic_size.is_some() || self.message_expiry.is_some()
    }
}

/// The options of each shard's journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalOptions {
    /// The journal's size. None selects the engine's default.
    pub(crate) capacity_bytes: Option<usize>,
}

/// Opens an engine in which the partitions of both topics exist.
pub(crate) trait EngineOpener: Sync {
    type Engine: Engine;

    /// Opens the data directory `dir`, creating it and the topics if it is absent. Fails if the
    /// directory was not closed cleanly, unless `allows_crash_recovery` is set. Fails with
    /// `Interrupted` if the user interrupts the run.
    fn open(
        &self,
        dir: &Path,
        requirements: EngineRequirements,
        interrupt: &Interrupt,
    ) -> Result<Self::Engine, EngineError>;
}

/// An open engine. Futures may be awaited on any thread.
pub(crate) trait Engine: Sync {
    /// A reply to a poll.
    type Records: PolledRecords;

    /// Appends a batch. Its order within the partition is fixed by this call, not when the future
    /// is first polled. The future completes when the batch is acknowledged at the topic's level.
    /// Like `poll`, the call blocks while the engine is busy.
    fn append(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        batch: Bytes,
    ) -> impl Future<Output = Result<(), EngineError>> + Send;

    /// Reads at most `bytes_max` bytes starting at `offset`, but at least one message if any is
    /// available. If none is, waits up to `wait` for new messages.
    fn poll(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        offset: u64,
        bytes_max: usize,
        wait: Duration,
    ) -> impl Future<Output = Result<Self::Records, EngineError>> + Send;

    /// Makes the first `partitions` partitions of [`BenchmarkTopic::Written`] durable.
    fn sync(&self, partitions: u32) -> Result<(), EngineError>;

    /// Returns the number of segment and journal syncs that were started since the engine was
    /// opened, or None if it is unknown.
    fn sync_count(&self) -> Option<u64>;

    /// Returns the journal statistics since the engine was opened, or None without a journal.
    fn journal_usage(&self) -> Option<JournalUse> {
        None
    }

    /// Shuts the engine down cleanly and closes all its files.
    fn close(self) -> Result<(), EngineError>;
}

/// A poll's reply: consecutive batches, split into slices at arbitrary positions. Empty if there
/// was nothing to read.
pub(crate) trait PolledRecords: Send {
    /// Returns the slices in order.
    fn slices(&self) -> &[Bytes];

    /// Returns the offset to poll next, which follows the last returned message.
    fn next_offset(&self) -> u64;
}
