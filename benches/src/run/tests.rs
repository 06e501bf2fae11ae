//! Tests of complete runs in a real directory, with an in-memory log instead of the engine.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use corelog::machine::Runtime;
use corelog_format::{BATCH_HEADER_LEN, UnverifiedBatch, admit};

use super::*;
use crate::check::MismatchKind;
use crate::content::{BatchId, Sizes};
use crate::engine_adapter::{
    BenchmarkTopic, Engine, EngineError, EngineRequirements, PolledRecords,
};
use crate::raw_io::Shape;
use crate::results::PhaseMetric;
use crate::work_dir::tests::test_dir;

/// The fault that the in-memory engine injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// A bit is flipped at this position in partition 1's second batch.
    FlipBitAtPosition(usize),
    /// Partition 1's second batch is acknowledged but not stored.
    LoseBatch,
    /// Appends to partition 1 are refused.
    RefuseAppends,
    /// The run is interrupted in its second round.
    InterruptRun,
}

/// Maps (data directory, is durable topic, partition) to the stored batches, each with its message
/// count.
type BatchesByDirDurabilityAndPartition = HashMap<(PathBuf, bool, u32), Vec<(u64, Vec<u8>)>>;

/// Opens in-memory engines. Like files, their logs survive a close.
struct InMemoryOpener {
    logs: Arc<Mutex<BatchesByDirDurabilityAndPartition>>,
    fault: Fault,
    interrupt: Interrupt,
    times_opened: AtomicU32,
}

impl InMemoryOpener {
    fn new(fault: Fault, interrupt: &Interrupt) -> InMemoryOpener {
        InMemoryOpener {
            logs: Arc::default(),
            fault,
            interrupt: interrupt.clone(),
            times_opened: AtomicU32::new(0),
        }
    }
}

struct InMemoryEngine {
    logs: Arc<Mutex<BatchesByDirDurabilityAndPartition>>,
    fault: Fault,
    interrupt: Interrupt,
    dir: PathBuf,
}

impl EngineOpener for InMemoryOpener {
    type Engine = InMemoryEngine;

    fn open(
        &self,
        dir: &Path,
        requirements: EngineRequirements,
        _: &Interrupt,
    ) -> Result<InMemoryEngine, EngineError> {
        std::fs::create_dir_all(dir)?;
        assert!(
            requirements.appends_in_flight_max >= 4 && requirements.bytes_in_flight_max >= 4 * 942
        );
        self.times_opened.fetch_add(1, Ordering::Relaxed);
        let logs = Arc::clone(&self.logs);
        let interrupt = self.interrupt.clone();
        Ok(InMemoryEngine { logs, fault: self.fault, interrupt, dir: dir.to_owned() })
    }
}

impl InMemoryEngine {
    fn store(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        batch: &[u8],
    ) -> Result<(), EngineError> {
        let mut logs = self.logs.lock().unwrap();
        let key = (self.dir.clone(), topic == BenchmarkTopic::Durable, partition);
        let log = logs.entry(key).or_default();
        let mut admitted = admit(batch)?;
        let base_offset = log.iter().map(|(messages, _)| messages).sum::<u64>();
        let messages = u64::from(admitted.message_count());
        let header = admitted.stamp(u64::from(partition), base_offset, 1 + base_offset);
        let mut stored = [&header, &batch[BATCH_HEADER_LEN..]].concat();
        let first = UnverifiedBatch::new(batch)?.verify()?.frames().next().expect("admitted");
        let sequence = BatchId::decode(first.id()).expect("one of the run's ids").sequence;
        let is_victim = topic == BenchmarkTopic::Written && partition == 1 && sequence == 1;
        match self.fault {
            Fault::RefuseAppends if partition == 1 => return Err("refused".into()),
            Fault::LoseBatch if is_victim => return Ok(()),
            Fault::FlipBitAtPosition(at) if is_victim => stored[at] ^= 1,
            // Batch 3 is sent after the warm-up, so the interrupted round has some measurements.
            Fault::InterruptRun if self.dir.ends_with("round-1") && sequence == 3 => {
                self.interrupt.raise()
            }
            _ => {}
        }
        log.push((messages, stored));
        Ok(())
    }
}

impl Engine for InMemoryEngine {
    type Records = PolledSlices;

    fn append(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        batch: Bytes,
    ) -> impl Future<Output = Result<(), EngineError>> + Send {
        // As in the real engine, a batch's position in the log is fixed by this call, and the
        // acknowledgement comes later.
        let mut stored = Some(self.store(topic, partition, &batch));
        let mut is_first = true;
        std::future::poll_fn(move |context| {
            if std::mem::take(&mut is_first) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(stored.take().expect("polled after its end"))
        })
    }

    async fn poll(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        offset: u64,
        bytes_max: usize,
        _wait: Duration,
    ) -> Result<PolledSlices, EngineError> {
        let logs = self.logs.lock().unwrap();
        let log = logs.get(&(self.dir.clone(), topic == BenchmarkTopic::Durable, partition));
        let mut bytes = Vec::new();
        let mut next_offset = 0;
        for (messages, batch) in log.into_iter().flatten() {
            let is_full = !bytes.is_empty() && bytes.len() + batch.len() > bytes_max;
            if next_offset >= offset && is_full {
                break;
            }
            if next_offset >= offset {
                bytes.extend_from_slice(batch);
            }
            next_offset += messages;
        }
        let slices = bytes.chunks(999).map(Bytes::copy_from_slice).collect();
        Ok(PolledSlices { slices, next_offset })
    }

    fn sync(&self, _: u32) -> Result<(), EngineError> {
        Ok(())
    }

    fn sync_count(&self) -> Option<u64> {
        // Simulates one sync per stored batch.
        Some(self.logs.lock().unwrap().values().map(|log| log.len() as u64).sum())
    }

    fn close(self) -> Result<(), EngineError> {
        Ok(())
    }
}

struct PolledSlices {
    slices: Vec<Bytes>,
    next_offset: u64,
}

impl PolledRecords for PolledSlices {
    fn slices(&self) -> &[Bytes] {
        &self.slices
    }

    fn next_offset(&self) -> u64 {
        self.next_offset
    }
}

fn small_settings() -> Settings {
    Settings {
        shards: 2,
        runtime: Runtime::default(),
        partitions: 3,
        producers: 2,
        in_flight_per_producer: 2,
        poll_phase_consumers: 2,
        batch_sizes: Sizes::fixed(7, 50),
        total_bytes: 40_000,
        rounds: 2,
        poll_bytes_max: 2000,
        durable_append_samples: 3,
        durable_phase_producers: 1,
        baseline_shape: Shape { block: 4096, depth: 2, rings: 2 },
        ..Settings::for_tests()
    }
}

fn run_with_fault(name: &str, settings: &Settings, fault: Fault) -> Result<RunResults, RunError> {
    let work_dir = test_dir(name);
    let interrupt = Interrupt::default();
    let opener = InMemoryOpener::new(fault, &interrupt);
    let result =
        run(&opener, settings, &work_dir, &interrupt, &LiveCounters::default(), &mut |_| {});
    if let (Ok(results), Fault::None) = (&result, fault) {
        // The engine must be reopened before the polls, and before a catch-up, so that reads do not
        // come from its memory.
        let opened = opener.times_opened.load(Ordering::Relaxed);
        let each = if settings.catch_up_consumers > 0 { 3 } else { 2 };
        assert_eq!(opened, results.completed_rounds * each);
        let left: Vec<_> = work_dir
            .raw_io_dir()
            .unwrap()
            .read_dir()
            .unwrap()
            .map(|e| e.unwrap().file_name())
            .collect();
        assert!(left.iter().all(|name| name.to_string_lossy().starts_with("synced")), "{left:?}");
        assert!(!work_dir.round_dir(0).exists());
    }
    result
}

#[test]
fn every_phase_of_every_round_is_measured() {
    let results = run_with_fault("run-all", &small_settings(), Fault::None).unwrap();
    assert_eq!(results.end_reason, RunEndReason::Complete);
    assert_eq!(results.completed_rounds, 2);
    for phase in &results.phases {
        assert_eq!(phase.rounds.len(), 2, "{}", phase.name);
        for round in &phase.rounds {
            let values = [round.mb_per_s(), round.baseline_metric_value.unwrap()];
            assert!(values.iter().all(|value| value.is_finite() && *value > 0.0), "{values:?}");
        }
    }
    // 20,000 bytes per round are 22 batches of 942 bytes. Each of the 3 producer-partition pairs
    // also sends one warm-up batch.
    assert_eq!(results.mean_batch_bytes, 942);
    let [append, poll, durable] = &results.phases[..] else { panic!("{:?}", results.phases) };
    assert_eq!((append.bytes(), append.messages()), (44 * 942, 44 * 7));
    assert_eq!(append.user_visible_latency().count(), 44);
    assert_eq!((poll.bytes(), poll.messages()), (50 * 942, 50 * 7));
    // The sync counts cover only the phase, excluding its warm-up, and not the engine's whole
    // lifetime.
    let syncs = |phase: &Phase| phase.rounds[1].resource_usage.engine_syncs;
    assert_eq!((syncs(append), syncs(poll), syncs(durable)), (Some(22), Some(0), Some(3)));
    assert_eq!((durable.messages(), durable.user_visible_latency().count()), (6, 6));
    assert_eq!(results.synced_write_latencies.best().1.count(), 6);
}

#[test]
fn the_baseline_syncs_as_often_as_the_engine_did() {
    // The in-memory engine counts one sync per batch. The baseline syncs at most once per block, so
    // make each batch longer than two blocks.
    let large =
        Settings { batch_sizes: Sizes::fixed(10, 1000), total_bytes: 100_000, ..small_settings() };
    let results = run_with_fault("run-equal-syncs", &large, Fault::None).unwrap();
    let equal = crate::results::SameSyncRateBaseline::of(&results.phases[0].rounds).unwrap();
    assert_eq!((equal.engine_syncs, equal.raw_io_syncs), (10, 10));
}

#[test]
fn a_run_with_several_producers_per_partition_passes_verification() {
    let shared = Settings { partitions: 2, producers: 5, ..small_settings() };
    run_with_fault("run-shared", &shared, Fault::None).unwrap();
}

#[test]
fn a_flipped_byte_is_detected_anywhere_in_a_batch() {
    for at in [0, 40, 255, BATCH_HEADER_LEN, BATCH_HEADER_LEN + 49, 941] {
        let error = run_with_fault("run-flip", &small_settings(), Fault::FlipBitAtPosition(at))
            .unwrap_err();
        let RunError::Mismatch(mismatch) = error else { panic!("byte {at}: {error}") };
        assert_eq!((mismatch.partition, mismatch.offset), (1, 7), "byte {at}: {mismatch}");
    }
}

#[test]
fn an_acknowledged_but_lost_batch_is_detected() {
    let error = run_with_fault("run-lose", &small_settings(), Fault::LoseBatch).unwrap_err();
    let RunError::Mismatch(mismatch) = error else { panic!("{error}") };
    assert_eq!(mismatch.partition, 1);
    assert_eq!(
        mismatch.kind,
        MismatchKind::OutOfOrder { producer: 1, expected_sequence: 1, found_sequence: 2 }
    );
}

#[test]
fn a_refused_append_is_reported_as_an_engine_error() {
    let error = run_with_fault("run-refuse", &small_settings(), Fault::RefuseAppends).unwrap_err();
    assert_eq!(error.to_string(), "appending: refused");
}

#[test]
fn an_interrupted_run_keeps_its_measurements() {
    let results = run_with_fault("run-stop", &small_settings(), Fault::InterruptRun).unwrap();
    assert_eq!((results.end_reason, results.completed_rounds), (RunEndReason::Interrupted, 1));
    let [append, poll, durable] = &results.phases[..] else { panic!("{:?}", results.phases) };
    assert_eq!((append.rounds.len(), poll.rounds.len(), durable.rounds.len()), (2, 1, 1));
    // The last round was interrupted, so it has fewer appends, but its measurements are valid.
    let whole = &append.rounds[0];
    let interrupted = &append.rounds[1];
    assert!(
        interrupted.stats.service_time.count() > 0
            && interrupted.stats.service_time.count() < whole.stats.service_time.count()
    );
    assert!(interrupted.mb_per_s() > 0.0);
}

#[test]
fn a_time_limit_ends_a_run_between_rounds() {
    let short = Settings { time_limit: Some(Duration::ZERO), ..small_settings() };
    let results = run_with_fault("run-time", &short, Fault::None).unwrap();
    assert_eq!((results.end_reason, results.completed_rounds), (RunEndReason::TimeLimit, 1));
}

#[test]
fn a_run_is_complete_without_the_optional_rounds_that_do_not_fit() {
    let limit = Some(Duration::ZERO);
    let mut short = Settings { time_limit: limit, optional_rounds: 1, ..small_settings() };
    let results = run_with_fault("run-optional", &short, Fault::None).unwrap();
    assert_eq!((results.end_reason, results.completed_rounds), (RunEndReason::Complete, 1));
    short.remove_omitted_rounds(results.completed_rounds);
    assert_eq!((short.rounds, short.total_bytes), (1, 20_000));
}

#[test]
fn the_pace_of_earlier_rounds_decides_how_many_fit_into_the_time_limit() {
    let seconds = Duration::from_secs;
    let settings = Settings { rounds: 6, time_limit: Some(seconds(55)), ..small_settings() };
    let rounds = [(0, 0), (1, 2), (1, 10), (4, 48), (1, 90)]
        .map(|(completed, spent)| rounds_within_time_limit(&settings, completed, seconds(spent)));
    assert_eq!(rounds, [6, 6, 5, 4, 1]);
}

#[test]
fn a_run_without_the_durable_step_measures_no_durable_appends_or_synced_writes() {
    let fewer = Settings { steps: vec![RoundStep::Append, RoundStep::Poll], ..small_settings() };
    let results = run_with_fault("run-written", &fewer, Fault::None).unwrap();
    assert!(results.phase("durable").is_none());
    assert_eq!(results.synced_write_latencies.best().1.count(), 0);
}

#[test]
fn tail_and_catch_up_consumers_are_measured_and_detect_damage() {
    let mixed = Settings { tail_consumers: 2, catch_up_consumers: 3, ..small_settings() };
    let results = run_with_fault("run-mixed", &mixed, Fault::None).unwrap();
    let phase = |name| results.phase(name).unwrap();
    for name in ["append", "tail", "catch_up", "poll"] {
        let baselines = phase(name).rounds.iter().filter_map(|round| round.baseline_metric_value);
        assert_eq!(baselines.count(), 2, "{name}");
    }
    assert!(phase("append").rounds.iter().all(|round| round.final_sync_time.is_some()));
    // Every batch that the append phase measured was also measured on delivery to a consumer.
    assert_eq!(phase("tail").bytes(), phase("append").bytes());
    assert_eq!(phase("tail").user_visible_latency().count(), 44);
    // The catch-up consumers read a backlog of 25 batches per round. A poll returns two batches, so
    // the last poll of each of the three partitions may include one newer batch. The poll phase
    // then reads everything.
    let caught_up = phase("catch_up").bytes();
    assert!(caught_up > 0 && caught_up <= (50 + 2 * 3) * 942, "{caught_up}");
    assert_eq!(phase("poll").bytes(), 100 * 942);
    for fault in [Fault::FlipBitAtPosition(300), Fault::LoseBatch] {
        let error = run_with_fault("run-mixed-bad", &mixed, fault).unwrap_err();
        assert!(matches!(error, RunError::Mismatch(_)), "{error}");
    }
}

#[test]
fn a_run_with_random_sizes_and_shuffled_partitions_passes_verification() {
    let randomised = Settings {
        shuffle_partitions: true,
        batch_sizes: Sizes { messages: 1..9, payload: 0..90 },
        ..small_settings()
    };
    let results = run_with_fault("run-drawn", &randomised, Fault::None).unwrap();
    let append = results.phase("append").unwrap();
    let poll = results.phase("poll").unwrap();
    // In both rounds, each of the six producer-partition pairs sends one extra batch as a warm-up.
    assert_eq!(
        append.user_visible_latency().count() + 12,
        expected_batch_count(&randomised, &results)
    );
    assert!(poll.messages() > append.messages());
}

/// Returns the number of batches that the run should have appended, including the warm-up.
fn expected_batch_count(settings: &Settings, results: &RunResults) -> u64 {
    let content = Content::of(settings.seed, &settings.batch_sizes).unwrap();
    let round_bytes = settings.total_bytes.div_ceil(u64::from(settings.rounds));
    let timed = round_bytes.div_ceil(content.batch_len_mean());
    let lanes = u64::from(settings.producers) * u64::from(settings.partitions);
    u64::from(results.completed_rounds) * (timed + lanes)
}

#[test]
fn multi_producer_durable_phases_are_measured_in_operations_per_second() {
    let fsync = Settings {
        steps: vec![RoundStep::DurableSharedPartition, RoundStep::DurableSeparatePartitions],
        durable_phase_producers: 3,
        durable_phase_time: Some(Duration::from_millis(100)),
        rounds: 1,
        ..small_settings()
    };
    let work_dir = test_dir("run-fsync");
    let interrupt = Interrupt::default();
    let opener = InMemoryOpener::new(Fault::None, &interrupt);
    let results =
        run(&opener, &fsync, &work_dir, &interrupt, &LiveCounters::default(), &mut |_| {}).unwrap();
    for phase in &results.phases {
        assert!(phase.engine_value().unwrap() > 0.0 && phase.baseline_median().unwrap() > 0.0);
        assert_eq!(phase.metric, PhaseMetric::OperationsPerS);
    }
    assert_eq!(results.phases.len(), 2);
}
