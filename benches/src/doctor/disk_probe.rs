//! Tests the disk itself with raw synced writes, and by appending a batch through the engine and
//! reading it back.

use std::time::{Duration, Instant};

use corelog::internal::SyncMethod;
use corelog::machine::Runtime;

use crate::content::{BatchId, Content, Outbox};
use crate::engine_adapter::engine::CorelogOpener;
use crate::engine_adapter::{
    Ack, BenchmarkTopic, Engine, EngineError, EngineOpener, EngineRequirements, TopicStorageOptions,
};
use crate::interrupt::Interrupt;
use crate::latency::Latency;
use crate::micro::{self, OneShard};
use crate::outstanding::block_on;
use crate::raw_io::{RawIo, RawIoError, Step};
use crate::run_error::user_message;
use crate::work_dir::WorkDir;

/// The number of raw synced writes per way to sync. The engine test makes up to four times as many
/// durable appends.
const SYNCED_WRITES_PER_METHOD: u32 = 50;
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// The results of testing the disk.
#[derive(Debug, Clone, Default)]
pub(super) struct DiskProbeResults {
    pub(super) raw_io: RawIoResult,
    /// Whether the engine, on its default runtime, could store a durable batch and read it back.
    pub(super) default_runtime_result: Option<Result<(), String>>,
    /// The result of the engine test on the ring runtime.
    pub(super) ring_runtime_result: Option<Result<(), String>>,
    /// The result of the engine test on the glommio runtime.
    pub(super) glommio_runtime_result: Option<Result<(), String>>,
    /// The median latency of a small durable append, in microseconds, for each sync method that is
    /// safe on this file system.
    pub(super) p50_us_by_sync_method: Vec<(SyncMethod, Result<f64, String>)>,
}

/// The result of the raw I/O test, which does not use the engine.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum RawIoResult {
    #[default]
    NotTried,
    /// The file system refused O_DIRECT.
    NoDirectIo(String),
    /// Raw I/O failed for any other reason.
    Failed(String),
    /// Raw I/O works. `synced_write_p50_us` is the median latency of a small synced write in the
    /// fastest way.
    Works { synced_write_p50_us: f64, has_registered_buffers: bool },
}

impl DiskProbeResults {
    /// Tests the disk of `work_dir`. Skips the engine if raw I/O already failed, because it would
    /// only repeat that error.
    pub(super) fn run(work_dir: &WorkDir, interrupt: &Interrupt) -> DiskProbeResults {
        let raw_io = match try_raw_io(work_dir, interrupt) {
            Ok(works) => works,
            Err(error) if error.is_direct_io_unsupported() => {
                RawIoResult::NoDirectIo(error.to_string())
            }
            Err(error) => RawIoResult::Failed(error.to_string()),
        };
        let works = matches!(raw_io, RawIoResult::Works { .. });
        let tried = |number, runtime| {
            let engine = || try_append_and_read_back(work_dir, number, runtime, interrupt);
            works.then(|| engine().map_err(|error| user_message(&*error)))
        };
        let best = Runtime::best_available();
        let timed = |(method, number): (&SyncMethod, u32)| {
            let builder = corelog::Engine::builder(work_dir.round_dir(number))
                .runtime(best)
                .sync_method(*method);
            (
                *method,
                measure_durable_append_p50_us(builder, interrupt)
                    .map_err(|error| user_message(&*error)),
            )
        };
        let safe = SyncMethod::safe_at(work_dir.path());
        let sync_methods = safe.iter().filter(|_| works).zip(2..).map(timed).collect();
        if best == Runtime::Epoll {
            return DiskProbeResults {
                raw_io,
                default_runtime_result: tried(0, best),
                p50_us_by_sync_method: sync_methods,
                ..DiskProbeResults::default()
            };
        }
        let glommio_runtime = tried(0, Runtime::Glommio);
        let ring_runtime = tried(1, Runtime::Ring);
        let engine =
            if best == Runtime::Ring { ring_runtime.clone() } else { glommio_runtime.clone() };
        DiskProbeResults {
            raw_io,
            default_runtime_result: engine,
            ring_runtime_result: ring_runtime,
            glommio_runtime_result: glommio_runtime,
            p50_us_by_sync_method: sync_methods,
        }
    }
}

fn try_raw_io(work_dir: &WorkDir, interrupt: &Interrupt) -> Result<RawIoResult, RawIoError> {
    use crate::raw_io::Shape;
    let failed = |error: crate::work_dir::WorkDirError| RawIoError {
        step: Step::OpenDirect,
        path: work_dir.path().to_owned(),
        source: std::io::Error::other(error.to_string()),
    };
    let raw_io = RawIo::new(work_dir.raw_io_dir().map_err(failed)?, interrupt.clone());
    let synced = raw_io.synced_once(SYNCED_WRITES_PER_METHOD, TIME_LIMIT)?;
    let shape = Shape { block: 1 << 20, depth: 4, rings: 1 };
    let granted = raw_io.write_once(4 << 20, shape)?.granted;
    raw_io.remove_files(1)?;
    let synced_p50_us = synced.best().1.percentile_us(50.0);
    Ok(RawIoResult::Works {
        synced_write_p50_us: synced_p50_us,
        has_registered_buffers: granted.registered_buffers,
    })
}

fn try_append_and_read_back(
    work_dir: &WorkDir,
    number: u32,
    runtime: Runtime,
    interrupt: &Interrupt,
) -> Result<(), EngineError> {
    let content = Content::new(1, 1, 100)?;
    let requirements = EngineRequirements {
        runtime,
        shards: 1,
        main_topic_partitions: 1,
        durable_topic_partitions: 1,
        ack: Ack::Durable,
        topic_storage: TopicStorageOptions::default(),
        journal: None,
        appends_in_flight_max: 1,
        bytes_in_flight_max: content.batch_len_max(),
        poll_bytes_max: 1 << 20,
        allows_crash_recovery: false,
    };
    let engine = CorelogOpener.open(&work_dir.round_dir(number), requirements, interrupt)?;
    let id = BatchId { round: 0, producer: 0, partition: 0, sequence: 0 };
    let batch = Outbox::new(&content).batch(id);
    block_on(interrupt, engine.append(BenchmarkTopic::Durable, 0, batch))??;
    let records =
        block_on(interrupt, engine.poll(BenchmarkTopic::Durable, 0, 0, 1 << 20, Duration::ZERO))??;
    let bytes: usize = records.slices().iter().map(bytes::Bytes::len).sum();
    drop(records);
    engine.close()?;
    match bytes == content.batch_len_max() {
        true => Ok(()),
        false => {
            Err(format!("read back {bytes} bytes, expected {}", content.batch_len_max()).into())
        }
    }
}

fn measure_durable_append_p50_us(
    builder: corelog::EngineBuilder,
    interrupt: &Interrupt,
) -> Result<f64, EngineError> {
    // The sync methods differ in how they overwrite the journal's blocks.
    let engine = OneShard::open_with(builder.journal(true).journal_bytes(4 << 20), interrupt)?;
    engine.topic(0, corelog::TopicConfig::default())?;
    let batch = micro::batches(1, 100)?.remove(0);
    let mut latency = Latency::default();
    let began = Instant::now();
    while latency.count() < 4 * u64::from(SYNCED_WRITES_PER_METHOD) && began.elapsed() < TIME_LIMIT
    {
        let sent = Instant::now();
        interrupt.awaited(engine.client().append(
            micro::partition(0, 0),
            batch.clone(),
            corelog::Ack::Durable,
        ))??;
        latency.record(sent.elapsed());
    }
    engine.close()?;
    Ok(latency.percentile_us(50.0))
}
