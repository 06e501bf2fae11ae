//! The writer process that is killed. It opens the engine, appends, reads and may shut down, and
//! prints every step to the ledger.

use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use corelog::{Ack, Engine, PartitionId};
use corelog_io::sim::Rng;

use crate::batch_generator::{BatchGenerator, BatchKey};
use crate::changes::{SimulatedOperator, read_snapshot};
use crate::checker::{open_after_crash, small_engine_builder};
use crate::damage_events;
use crate::ledger::Event;
use crate::runtime;
use crate::setup::{JournalStats, Setup};

use super::{
    PRODUCER_STREAM_ID, generator_for_seed, partitions_with_fsync_flag, producer, reader,
    topic_ids_and_configs,
};
use crate::topics::create_topic;

/// The producers idle after submitting about this many bytes, which keeps directories small.
const PRODUCER_BYTES_PER_RUN: u64 = 6 << 20;
/// The number of bytes that the operator may append in one run, in addition to the producers'
/// bytes.
const OPERATOR_BYTES_PER_RUN: u64 = 4 << 20;
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// One run of the process under test.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct WriterRun {
    /// The data directory.
    #[arg(long)]
    pub data: PathBuf,
    /// Seed of the content.
    #[arg(long)]
    pub seed: u64,
    /// Number of the life in this directory.
    #[arg(long)]
    pub life: u32,
    /// Partitions of each topic.
    #[arg(long)]
    pub partitions: u32,
    /// How the engine is opened.
    #[command(flatten)]
    pub setup: Setup,
    /// The campaign uses journals, even if this life does not.
    #[arg(long)]
    pub journal: bool,
    /// Producers of each kind.
    #[arg(long)]
    pub producers: u32,
    /// Close after so many answers.
    #[arg(long)]
    pub close_after: Option<u64>,
    /// Open the engine and do nothing more.
    #[arg(long)]
    pub only_open: bool,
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
    /// Returns the command-line arguments that make a child process perform this run.
    pub(super) fn to_args(&self) -> Vec<String> {
        let WriterRun { data, seed, life, partitions, producers, close_after, only_open, .. } =
            self;
        let mut args = vec![
            format!("--data={}", data.display()),
            format!("--seed={seed}"),
            format!("--life={life}"),
            format!("--partitions={partitions}"),
            format!("--producers={producers}"),
            runtime::command_line_flag(),
        ];
        args.extend(self.setup.to_args());
        args.extend(self.journal.then(|| "--journal".to_owned()));
        args.extend(close_after.map(|acks| format!("--close-after={acks}")));
        args.extend(only_open.then(|| "--only-open".to_owned()));
        args
    }

    /// Runs the writer until it is killed or has shut down. The ledger goes to standard output.
    pub fn run(&self) {
        if self.journal {
            damage_events::install_subscriber();
        }
        Event::EngineOpening.print();
        let builder = self.setup.apply(small_engine_builder(&self.data, self.setup.shards));
        let engine = match open_after_crash(&builder) {
            Ok(engine) => engine,
            Err(error) => {
                return Event::Violation(format!("cannot open the engine: {error}")).print();
            }
        };
        if self.journal {
            Event::JournalStatsDelta(JournalStats::at_startup(&engine)).print();
        }
        if self.only_open {
            Event::EngineOpened.print();
            wait_to_be_killed();
        }
        for (topic, config) in topic_ids_and_configs(self.partitions) {
            if let Err(error) = create_topic(&engine.client(), PRODUCER_STREAM_ID, topic, config) {
                return Event::Violation(format!("topic {topic}: {error}")).print();
            }
        }
        let ids: Vec<_> =
            partitions_with_fsync_flag(self.partitions).into_iter().map(|(id, _)| id).collect();
        for &partition in &ids {
            match engine.client().watermarks(partition).wait() {
                Ok(marks) => Event::Recovered { partition, end_offset: marks.appended() }.print(),
                Err(error) => return Event::Violation(format!("{partition}: {error}")).print(),
            }
        }
        let generator = generator_for_seed(self.seed, self.journal);
        match read_snapshot(&engine.client(), generator) {
            Ok(found) => Event::SnapshotReadAfterStartup(found).print(),
            Err(what) => return Event::Violation(what).print(),
        }
        if let Some(event) = damage_events::take_first_report() {
            return Event::Violation(format!("corruption after a kill: {event}")).print();
        }
        Event::EngineOpened.print();
        let workload = Arc::new(Workload {
            generator,
            run_number: self.life,
            partitions: ids,
            submitted_bytes: AtomicU64::new(0),
            ack_count: AtomicU64::new(0),
            should_stop: AtomicBool::new(false),
        });
        self.run_workload(engine, &workload);
    }

    /// Starts the producers, the reader and the operator. Then shuts down, or waits to be killed.
    fn run_workload(&self, engine: Engine, workload: &Arc<Workload>) {
        let mut threads = Vec::new();
        for nth in 0..self.producers {
            let number = nth * 3;
            let client = engine.client();
            let shared = Arc::clone(workload);
            threads.push(thread::spawn(move || producer::run_blocking(number, &client, &shared)));
            let client = engine.client();
            let shared = Arc::clone(workload);
            threads
                .push(thread::spawn(move || producer::run_pipelined(number + 1, &client, &shared)));
            producer::start_on_shard(number + 2, &engine, Arc::clone(workload));
        }
        let client = engine.client();
        let shared = Arc::clone(workload);
        threads.push(thread::spawn(move || reader::run_reader(&client, &shared)));
        let client = engine.client();
        let shared = Arc::clone(workload);
        threads.push(thread::spawn(move || {
            let operator = SimulatedOperator::new(
                &client,
                shared.generator,
                shared.run_number,
                OPERATOR_BYTES_PER_RUN,
            );
            if let Err(what) = operator.run(|| shared.is_stopping()) {
                Event::Violation(what).print();
            }
        }));
        if self.setup.journal_bytes.is_some() {
            let client = engine.client();
            let shared = Arc::clone(workload);
            threads.push(thread::spawn(move || {
                JournalStats::report_periodically(&client, || shared.is_stopping())
            }));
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
        workload.stop();
        for thread in threads {
            thread.join().expect("worker threads do not panic");
        }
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

    pub(super) fn stop(&self) {
        self.should_stop.store(true, Ordering::Relaxed);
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
        Some(AppendRequest { partition, key, ack_level: level, batch })
    }
}

/// The arguments of an append, and its batch's key.
pub(super) struct AppendRequest {
    pub(super) partition: PartitionId,
    pub(super) key: BatchKey,
    pub(super) ack_level: Ack,
    pub(super) batch: bytes::Bytes,
}
