//! The child process of the crash test. It appends and reports acknowledgements until it is killed.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::thread;

use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};

use crate::content::{BatchId, Content, Sizes};
use crate::engine_adapter::engine::CorelogOpener;
use crate::engine_adapter::{
    Ack, BenchmarkTopic, EngineOpener, EngineRequirements, JournalOptions, TopicStorageOptions,
};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::RoundContext;
use crate::phases::plan::{AppendPlan, SentBatchCounts};
use crate::phases::produce::{self, ProducerWorkload, StartBarrier};
use crate::run_error::RunError;

/// The length of the record that the child writes for each acknowledgement: producer, partition and
/// sequence number.
pub(super) const ACK_RECORD_LEN: usize = 2 + 4 + 4;

/// What the child process does, which it reads from standard input.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChildTask {
    pub(super) seed: u64,
    pub(super) round: u32,
    pub(super) batches: u64,
    pub(super) shards: u16,
    pub(super) in_flight: u16,
    pub(super) batch_sizes: Sizes,
    pub(super) ack: Ack,
    pub(super) runtime: String,
    pub(super) journal: Option<JournalOptions>,
    /// The batches that are already stored, for every partition and producer.
    pub(super) sent: SentBatchCounts,
}

/// Appends to `data_dir` as its task specifies, reports each acknowledgement on standard output,
/// and then waits to be killed.
pub(crate) fn append_until_killed(data_dir: &Path) -> Result<(), Box<dyn Error>> {
    // Die with the parent, so that no orphan is left running.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let mut task: ChildTask = serde_json::from_reader(io::stdin().lock())?;
    let content = Content::of(task.seed, &task.batch_sizes)?;
    let producers = task.sent.producer_count();
    let partitions = task.sent.partition_count();
    let in_flight = usize::from(producers) * usize::from(task.in_flight);
    let requirements = EngineRequirements {
        runtime: task.runtime.parse()?,
        shards: task.shards,
        main_topic_partitions: partitions,
        durable_topic_partitions: 1,
        ack: task.ack,
        // The topics already exist, so these options have no effect.
        topic_storage: TopicStorageOptions::default(),
        journal: task.journal,
        appends_in_flight_max: in_flight,
        bytes_in_flight_max: in_flight.saturating_mul(content.batch_len_max()),
        poll_bytes_max: 1 << 20,
        allows_crash_recovery: false,
    };
    let interrupt = Interrupt::default();
    let engine = CorelogOpener
        .open(data_dir, requirements, &interrupt)
        .map_err(|source| RunError::open_failed(data_dir, source))?;
    let plan = AppendPlan::shuffled(producers, partitions, task.batches, task.seed);
    let report_ack = |id: BatchId| {
        let mut record = [0; ACK_RECORD_LEN];
        record[..2].copy_from_slice(&id.producer.to_le_bytes());
        record[2..6].copy_from_slice(&id.partition.to_le_bytes());
        record[6..].copy_from_slice(&id.sequence.to_le_bytes());
        let mut out = io::stdout().lock();
        // Ignore errors: if the pipe is closed, the parent no longer needs acknowledgements.
        let _ = out.write_all(&record).and_then(|()| out.flush());
    };
    let load = ProducerWorkload {
        topic: BenchmarkTopic::Written,
        first_partition: 0,
        plan: &plan,
        in_flight_max_per_producer: usize::from(task.in_flight),
        schedule: None,
        duration: None,
        on_measurement_start: None,
        on_ack: Some(&report_ack),
    };
    let live = LiveCounters::default();
    let context = RoundContext {
        content: &content,
        round: task.round,
        poll_bytes_max: 1,
        interrupt: &interrupt,
        live_counters: &live,
    };
    produce::run_producers(
        &engine,
        context,
        load,
        &StartBarrier::new(&load),
        None,
        &mut task.sent,
    )?;
    loop {
        thread::park();
    }
}
