//! The writer process that is killed. It opens the engine, appends, reads and may shut down, and
//! prints every step to the ledger.

use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use corelog::{Ack, Client, Engine, PartitionId};
use corelog_io::sim::Rng;
use serde::{Deserialize, Serialize};

use crate::batch_generator::{BatchGenerator, BatchKey};
use crate::changes::{SimulatedOperator, read_snapshot};
use crate::checker::{open_after_crash, small_engine_builder};
use crate::damage_events;
use crate::ledger::Event;
use crate::setup::{JournalStats, Setup};

use super::{
    PRODUCER_STREAM_ID, generator_for_seed, partitions_with_fsync_flag, producer, reader,
    topic_ids_and_configs,
};
use crate::topics::create_topic;

/// The producers idle after submitting about this many bytes, which keeps directories small.
const PRODUCER_BYTES_PER_RUN: u64 = 6 << 20;
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// One run of the process under test, which gets this as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterRun {
    /// The data directory.
    pub(super) data: PathBuf,
    /// Seed of the content.
    pub(super) seed: u64,
    /// Number of the run in this directory.
    pub(super) run_number: u32,
    /// Partitions of each topic.
    pub(super) partitions: u32,
    /// How the engine is opened.
    pub(super) setup: Setup,
    /// The campaign uses journals, even if this run does not.
    pub(super) journal: bool,
    /// Producers of each kind.
    pub(super) producers: u32,
    /// Close after this many acknowledgements.
    pub(super) close_after: Option<u64>,
    /// Open the engine and do nothing more.
    pub(super) only_open: bool,
}

/// The state shared by the producers, the reader and the operator of one run.
pub(super) struct Workload {
    pub(super) generator: BatchGenerator,
    pub(super) run_number: u32,
    pub(super) partitions: Vec<PartitionId>,
    submitted_bytes: AtomicU64,
    ack_count: AtomicU64,
    should_stop: AtomicBool,
}

impl WriterRun {
    /// Runs the writer until it is killed or has shut down. The ledger goes to standard output.
    pub fn run(&self) {
        if let Err(what) = self.open_and_run() {
            Event::Violation(what).print();
        }
    }

    fn open_and_run(&self) -> Result<(), String> {
        if self.journal {
            damage_events::install_subscriber();
        }
        Event::EngineOpening.print();
        let builder = self.setup.apply(small_engine_builder(&self.data, self.setup.shards));
        let engine = open_after_crash(&builder);
        let engine = engine.map_err(|error| format!("cannot open the engine: {error}"))?;
        let client = engine.client();
        if self.journal {
            Event::JournalStatsDelta(JournalStats::at_startup(&engine)).print();
        }
        if self.only_open {
            Event::EngineOpened.print();
            wait_to_be_killed();
        }
        for (topic, config) in topic_ids_and_configs(self.partitions) {
            create_topic(&client, PRODUCER_STREAM_ID, topic, config)
                .map_err(|error| format!("topic {topic}: {error}"))?;
        }
        let ids: Vec<_> =
            partitions_with_fsync_flag(self.partitions).into_iter().map(|(id, _)| id).collect();
        for &partition in &ids {
            let marks = client.watermarks(partition).wait();
            let marks = marks.map_err(|error| format!("{partition}: {error}"))?;
            Event::Recovered { partition, end_offset: marks.appended() }.print();
        }
        let generator = generator_for_seed(self.seed, self.journal);
        Event::SnapshotReadAfterStartup(read_snapshot(&client, generator)?).print();
        if let Some(event) = damage_events::take_first_report() {
            return Err(format!("corruption after a kill: {event}"));
        }
        Event::EngineOpened.print();
        let workload = Arc::new(Workload {
            generator,
            run_number: self.run_number,
            partitions: ids,
            submitted_bytes: AtomicU64::new(0),
            ack_count: AtomicU64::new(0),
            should_stop: AtomicBool::new(false),
        });
        self.run_workload(engine, &workload);
        Ok(())
    }

    /// Starts the producers, the reader and the operator. Then shuts down, or waits to be killed.
    fn run_workload(&self, engine: Engine, workload: &Arc<Workload>) {
        let mut threads = Vec::new();
        let mut spawn = |work: fn(u32, &Client, &Workload), number| {
            let client = engine.client();
            let workload = Arc::clone(workload);
            threads.push(thread::spawn(move || work(number, &client, &workload)));
        };
        for number in (0..self.producers).map(|nth| nth * 3) {
            spawn(producer::run_blocking, number);
            spawn(producer::run_pipelined, number + 1);
            producer::start_on_shard(number + 2, &engine, Arc::clone(workload));
        }
        spawn(|_, client, workload| reader::run_reader(client, workload), 0);
        spawn(run_operator, self.run_number);
        if self.setup.journal_bytes.is_some() {
            spawn(
                |_, client, it| JournalStats::report_periodically(client, || it.is_stopping()),
                0,
            );
        }
        let Some(acks) = self.close_after else { wait_to_be_killed() };
        while workload.ack_count.load(Ordering::Relaxed) < acks && workload.has_byte_budget_left() {
            thread::sleep(SHUTDOWN_CHECK_INTERVAL);
        }
        // The workload continues during the shutdown. Each request must succeed or fail, and never
        // hang.
        Event::EngineClosing.print();
        match engine.close_blocking() {
            Ok(()) => Event::EngineClosed.print(),
            Err(error) => Event::Violation(format!("cannot close the engine: {error}")).print(),
        }
        workload.should_stop.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().expect("worker threads do not panic");
        }
    }
}

fn run_operator(run_number: u32, client: &Client, workload: &Workload) {
    let operator = SimulatedOperator::new(client, workload.generator, run_number);
    if let Err(what) = operator.run(|| workload.is_stopping()) {
        Event::Violation(what).print();
    }
}

/// Sleeps until the process is killed. Exits if the parent process is gone.
fn wait_to_be_killed() -> ! {
    let parent = parent_id();
    while parent_id() == parent {
        thread::sleep(Duration::from_millis(100));
    }
    std::process::exit(1)
}

impl Workload {
    pub(super) fn is_stopping(&self) -> bool {
        self.should_stop.load(Ordering::Relaxed)
    }

    /// Returns the generator of one thread or task in this run.
    pub(super) fn rng(&self, id: u64) -> Rng {
        Rng::from_words(&[self.generator.seed(), u64::from(self.run_number), id])
    }

    pub(super) fn has_byte_budget_left(&self) -> bool {
        self.submitted_bytes.load(Ordering::Relaxed) < PRODUCER_BYTES_PER_RUN
    }

    pub(super) fn count_ack(&self) {
        self.ack_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Picks a partition and level for a producer's `nth` batch, records the submission in the
    /// ledger, and returns the append's arguments. Returns `None` if the run is stopping or has
    /// used up its byte budget.
    pub(super) fn generate_and_record_append(
        &self,
        random: &mut Rng,
        producer: u32,
        nth: u32,
    ) -> Option<AppendRequest> {
        if self.is_stopping() || !self.has_byte_budget_left() {
            return None;
        }
        let partition = random.pick(&self.partitions);
        let level = random.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
        let key = BatchKey::new(producer, self.run_number, nth);
        let batch = self.generator.batch(partition, key);
        self.submitted_bytes.fetch_add(batch.len() as u64, Ordering::Relaxed);
        Event::AppendSubmitted { partition, key, level }.print();
        Some(AppendRequest { partition, key, level, batch })
    }
}

/// The arguments of an append, and its batch's key.
pub(super) struct AppendRequest {
    pub(super) partition: PartitionId,
    pub(super) key: BatchKey,
    pub(super) level: Ack,
    pub(super) batch: bytes::Bytes,
}
