//! Measures durable appends of small batches against raw synced writes: with one producer,
//! with 64 on one partition, and with 64 that each have their own partition.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::{Ack, Limits, PartitionId, ShardContext, TopicConfig};
use corelog_bench::latency::Latency;
use corelog_bench::micro::{
    self, Cpu, Failed, OneShard, Options, Ratio, Row, Run, Sample, Table, Unit, partition,
};
use corelog_bench::raw_io::{Layout, Many, RawIoError};

/// The payload size of the single message in each batch.
const PAYLOAD_BYTES: usize = 100;
/// The number of producers in the measurements of concurrent appends.
const PRODUCERS: u32 = 64;

/// How long an idle shard busy-polls for work before it sleeps, in `measure_spinning_shard`.
const SHARD_BUSY_POLL_TIME: Duration = Duration::from_micros(100);

/// A single producer uses partition 0 of this topic, and concurrent producers share partition 1.
const SHARED_TOPIC: u32 = 0;
const PARTITION_PER_PRODUCER_TOPIC: u32 = 1;

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("durable", env!("CARGO_TARGET_TMPDIR"), measure)
}

/// The duration of a warm-up phase, and of every phase in a quick run.
const PHASE_TIME_MIN: Duration = Duration::from_millis(20);

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let engine = OneShard::open(&run.fresh_dir(0)?, Limits::default(), &run.interrupt)?;
    for (topic, partitions) in [(SHARED_TOPIC, 2), (PARTITION_PER_PRODUCER_TOPIC, PRODUCERS)] {
        engine.topic(topic, TopicConfig { partitions, ..TopicConfig::default() })?;
    }
    let batch = micro::batches(1, PAYLOAD_BYTES)?.remove(0);
    let warm_up = DurableBench { run, engine: &engine, batch, phase_time: PHASE_TIME_MIN };
    // The first appends open files and write the first blocks.
    for topic in [SHARED_TOPIC, PARTITION_PER_PRODUCER_TOPIC] {
        warm_up.produce_on_shard(topic, 1)?;
        warm_up.produce_on_shard(topic, PRODUCERS)?;
    }
    let bench = DurableBench {
        phase_time: run.pick(Duration::from_millis(500), PHASE_TIME_MIN),
        ..warm_up
    };
    let mut table = Table::new("durable append, one 100-byte message a batch");
    for round in run.rounds() {
        let single = bench.measure_one_producer(round, &mut table)?;
        bench.measure_spinning_shard(round, &mut table)?;
        bench.measure_many_producers(round, &single, &mut table)?;
    }
    engine.close()?;
    Ok(vec![table])
}

struct DurableBench<'a> {
    run: &'a Run<'a>,
    engine: &'a OneShard,
    batch: Bytes,
    phase_time: Duration,
}

/// The measurements of one timed phase of durable appends.
struct PhaseResult {
    latency: Latency,
    appends_per_s: f64,
    cpu: Cpu,
}

impl DurableBench<'_> {
    /// Compares one producer, on the shard and on another thread, with one raw synced write at a
    /// time.
    fn measure_one_producer(&self, round: u32, table: &mut Table) -> Result<PhaseResult, Failed> {
        let ring = || Ok(self.run.raw_io.synced_once(u32::MAX, self.phase_time)?);
        let (synced, single) =
            self.run.pair(round, ring, || self.produce_on_shard(SHARED_TOPIC, 1))?;
        let (_, best) = synced.best();
        let new = |row: Row| row.unit(Unit::Us).beside("best raw synced write", Ratio::Times);
        let mut add = |label, percent: f64, goal, phase: &PhaseResult, best: &Latency| {
            table.row(label, |row| new(row).reach(goal)).add(Sample {
                engine: phase.latency.percentile_us(percent),
                beside: Some(best.percentile_us(percent)),
                cpu: Some(phase.cpu),
            });
        };
        add("1 producer on the shard, p50", 50.0, "1.35 x", &single, best);
        add("1 producer on the shard, p99", 99.0, "", &single, best);
        let (synced, client) =
            self.run.pair(round, ring, || self.produce_on_this_thread(SHARED_TOPIC))?;
        let (_, best) = synced.best();
        add("1 producer on another thread, p50", 50.0, "", &client, best);
        Ok(single)
    }

    /// Measures one producer on a shard that busy-polls, in a separate engine.
    fn measure_spinning_shard(&self, round: u32, table: &mut Table) -> Result<(), Failed> {
        let dir = self.run.fresh_dir(1)?;
        let interrupt = &self.run.interrupt;
        let engine =
            OneShard::open_spinning(&dir, Limits::default(), SHARD_BUSY_POLL_TIME, interrupt)?;
        engine.topic(SHARED_TOPIC, TopicConfig::default())?;
        let warm_up = DurableBench {
            engine: &engine,
            batch: self.batch.clone(),
            phase_time: PHASE_TIME_MIN,
            ..*self
        };
        warm_up.produce_on_shard(SHARED_TOPIC, 1)?;
        let bench = DurableBench { phase_time: self.phase_time, ..warm_up };
        let ring = || Ok(self.run.raw_io.synced_once(u32::MAX, self.phase_time)?);
        let (synced, single) =
            self.run.pair(round, ring, || bench.produce_on_shard(SHARED_TOPIC, 1))?;
        let (_, best) = synced.best();
        let new = |row: Row| row.unit(Unit::Us).beside("best raw synced write", Ratio::Times);
        table.row("1 producer on the shard, which spins for 100 us, p50", new).add(Sample {
            engine: single.latency.percentile_us(50.0),
            beside: Some(best.percentile_us(50.0)),
            cpu: Some(single.cpu),
        });
        engine.close()
    }

    /// Compares 64 producers on one partition with a single producer, and 64 producers on 64
    /// partitions with 64 raw synced writes in flight.
    fn measure_many_producers(
        &self,
        round: u32,
        single: &PhaseResult,
        table: &mut Table,
    ) -> Result<(), Failed> {
        self.run.work_dir.settle()?;
        let concurrent = self.produce_on_shard(SHARED_TOPIC, PRODUCERS)?;
        let new = |row: Row| row.unit(Unit::PerS).beside("1 producer", Ratio::Times).reach("20 x");
        table.row("64 producers on the shard, 1 partition", new).add(Sample {
            engine: concurrent.appends_per_s,
            beside: Some(single.appends_per_s),
            cpu: Some(concurrent.cpu),
        });
        let many = |layout| {
            let method = self.run.raw_io.sync_methods()[0];
            let depth = PRODUCERS as usize;
            let many = Many { layout, method, block: 4096, depth };
            Ok::<_, RawIoError>(self.run.raw_io.synced_many(many, self.phase_time)?.per_s)
        };
        let (best, spread) = self.run.pair(
            round,
            || Ok(many(Layout::Files)?.max(many(Layout::Regions)?)),
            || self.produce_on_shard(PARTITION_PER_PRODUCER_TOPIC, PRODUCERS),
        )?;
        let beside = "ring, 64 synced writes in flight, the better of one file and 64";
        let new = |row: Row| row.unit(Unit::PerS).beside(beside, Ratio::Percent).reach("60 %");
        table.row("64 producers on the shard, 64 partitions", new).add(Sample {
            engine: spread.appends_per_s,
            beside: Some(best),
            cpu: Some(spread.cpu),
        });
        Ok(())
    }

    /// Runs producers on the shard, each with one append in flight. On
    /// `PARTITION_PER_PRODUCER_TOPIC` each has its own partition.
    fn produce_on_shard(&self, topic: u32, producers: u32) -> Result<PhaseResult, Failed> {
        let first =
            partition(topic, u32::from(topic != PARTITION_PER_PRODUCER_TOPIC && producers > 1));
        self.measure_phase(|window| {
            let batch = self.batch.clone();
            self.engine.on_shard_each(producers, move |shard, number| {
                let to = if topic == PARTITION_PER_PRODUCER_TOPIC {
                    partition(topic, number)
                } else {
                    first
                };
                measure_durable_appends(shard, to, batch.clone(), window)
            })
        })
    }

    /// Runs one producer on the calling thread.
    fn produce_on_this_thread(&self, topic: u32) -> Result<PhaseResult, Failed> {
        let to = partition(topic, 0);
        self.measure_phase(|window| {
            let mut latencies = Latency::default();
            while let Some(since) = window.now_unless_ended() {
                let call = self.engine.client().append(to, self.batch.clone(), Ack::Durable);
                self.run.interrupt.awaited(call)??;
                window.record_latency_if_within(since, &mut latencies);
            }
            Ok(vec![latencies])
        })
    }

    /// Runs `producers` for one measurement window.
    fn measure_phase(
        &self,
        producers: impl FnOnce(MeasurementWindow) -> Result<Vec<Latency>, Failed>,
    ) -> Result<PhaseResult, Failed> {
        let (latencies, cpu) =
            self.engine.metered(|| producers(MeasurementWindow::starting_soon(self.phase_time)))?;
        let latency = Latency::from_iter(&latencies);
        Ok(PhaseResult {
            appends_per_s: latency.count() as f64 / self.phase_time.as_secs_f64(),
            latency,
            cpu,
        })
    }
}

/// The period in which appends are counted. It starts after all producers have started, and ends
/// before any of them stops.
#[derive(Clone, Copy)]
struct MeasurementWindow {
    start: Instant,
    end: Instant,
}

impl MeasurementWindow {
    fn starting_soon(time: Duration) -> MeasurementWindow {
        let start = Instant::now() + Duration::from_millis(10);
        MeasurementWindow { start, end: start + time }
    }

    /// Returns the start time of the next append, or `None` once the window has ended.
    fn now_unless_ended(&self) -> Option<Instant> {
        let now = Instant::now();
        (now < self.end).then_some(now)
    }

    /// Records the latency of an append that began at `since`, if it completed within the window.
    fn record_latency_if_within(&self, since: Instant, latencies: &mut Latency) {
        let now = Instant::now();
        if (self.start..self.end).contains(&now) {
            latencies.record(now - since);
        }
    }
}

/// Makes one durable append after another on the shard, until the window ends.
async fn measure_durable_appends(
    shard: ShardContext,
    to: PartitionId,
    batch: Bytes,
    window: MeasurementWindow,
) -> Result<Latency, Failed> {
    let mut latencies = Latency::default();
    while let Some(since) = window.now_unless_ended() {
        shard.append(to, batch.clone(), Ack::Durable).await?;
        window.record_latency_if_within(since, &mut latencies);
    }
    Ok(latencies)
}
