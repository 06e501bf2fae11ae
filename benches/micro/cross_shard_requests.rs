//! Measures the round trip of a cross-shard request, with both shards idle and with both busy
//! appending to their own partitions.
//!
//! The request is for watermarks, which the owning shard returns from memory, so only the round
//! trip is measured. Two shards run on two CPUs, and this thread only waits.

use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::{Ack, PartitionId, ShardContext, TopicConfig};
use corelog_bench::latency::Latency;
use corelog_bench::micro::{self, Failed, Options, Row, Run, Sample, Table, Unit, partition};

/// The number of producers on each busy shard. Each has one append in flight.
const PRODUCERS_PER_SHARD: usize = 8;

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("hop", env!("CARGO_TARGET_TMPDIR"), measure)
}

/// What the shards do while the cross-shard requests are measured.
#[derive(Clone, Copy)]
struct Scenario {
    label: &'static str,
    latency_goal: &'static str,
    /// The acknowledgement level of each shard's background appends, or `None` for idle shards.
    background_append_ack: Option<Ack>,
    shard_spin_time: Duration,
}

const SCENARIOS: [Scenario; 4] = [
    Scenario {
        label: "both asleep",
        latency_goal: "",
        background_append_ack: None,
        shard_spin_time: Duration::ZERO,
    },
    Scenario {
        label: "both asleep, spinning for 200 us before",
        latency_goal: "",
        background_append_ack: None,
        shard_spin_time: Duration::from_micros(200),
    },
    Scenario {
        label: "both busy, appends answered when written",
        latency_goal: "20 us; 10 us",
        background_append_ack: Some(Ack::Written),
        shard_spin_time: Duration::ZERO,
    },
    Scenario {
        label: "both busy, appends answered at once",
        latency_goal: "20 us; 10 us",
        background_append_ack: Some(Ack::Appended),
        shard_spin_time: Duration::ZERO,
    },
];

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let mut table = Table::new("a request to another shard and its answer");
    for _ in run.rounds() {
        for scenario in SCENARIOS {
            let RoundTripStats {
                p50_us: p50,
                p99_us: p99,
                background_appends_per_s: appends_per_s,
            } = measure_scenario(run, scenario)?;
            let new = |row: Row| row.unit(Unit::Us).reach(scenario.latency_goal);
            let sample = |engine| Sample { engine, beside: None, cpu: None };
            table.row(&format!("{}, p50", scenario.label), new).add(sample(p50));
            let new = |row: Row| row.unit(Unit::Us);
            table.row(&format!("{}, p99", scenario.label), new).add(sample(p99));
            if scenario.background_append_ack.is_some() {
                let new = |row: Row| row.unit(Unit::PerS);
                let label = format!("{}: appends of both beside it", scenario.label);
                table.row(&label, new).add(sample(appends_per_s));
            }
        }
    }
    Ok(vec![table])
}

struct RoundTripStats {
    p50_us: f64,
    p99_us: f64,
    background_appends_per_s: f64,
}

/// Sends requests from shard 0 to shard 1 for a fixed time, in a new engine.
fn measure_scenario(run: &Run<'_>, scenario: Scenario) -> Result<RoundTripStats, Failed> {
    let engine =
        micro::engine(&run.fresh_dir(0)?).shards(2).spin(scenario.shard_spin_time).open()?;
    let catalog = engine.client().catalog();
    catalog.create_stream("bench").wait()?;
    // Partitions are assigned to shards round-robin, so each shard gets the same number.
    let config =
        TopicConfig { partitions: 2 * PRODUCERS_PER_SHARD as u32, ..TopicConfig::default() };
    catalog.create_topic(0, "busy", config).wait()?;
    let stop = Arc::new(AtomicBool::new(false));
    let appends = Arc::new(AtomicU64::new(0));
    if let Some(ack) = scenario.background_append_ack {
        let batch = micro::batches(1, 1000)?.remove(0);
        for shard in 0..2 {
            let stop = Arc::clone(&stop);
            let appends = Arc::clone(&appends);
            let batch = batch.clone();
            let begun = engine.run_on_shard(shard, move |shard| async move {
                start_producers(&shard, ack, &batch, &stop, &appends);
            });
            run.interrupt.awaited(begun)??;
        }
    }
    let time = run.pick(Duration::from_millis(1000), Duration::from_millis(20));
    let requests = engine.run_on_shard(0, move |shard| time_round_trips(shard, time));
    let latency = run.interrupt.awaited(requests)??;
    stop.store(true, Ordering::Relaxed);
    let (latency, took) = latency?;
    engine.close_blocking()?;
    let appends = appends.load(Ordering::Relaxed) as f64 / took.as_secs_f64();
    Ok(RoundTripStats {
        p50_us: latency.percentile_us(50.0),
        p99_us: latency.percentile_us(99.0),
        background_appends_per_s: appends,
    })
}

/// Returns the partitions that `shard` owns if `own` is true, and the other partitions otherwise.
fn owned_or_unowned_partitions(
    shard: &ShardContext,
    own: bool,
) -> impl Iterator<Item = PartitionId> {
    let all = (0..2 * PRODUCERS_PER_SHARD as u32).map(|number| partition(0, number));
    all.filter(move |id| shard.owns(*id) == own)
}

/// Starts this shard's producers, each on a partition of its own.
fn start_producers(
    shard: &ShardContext,
    ack: Ack,
    batch: &Bytes,
    stop: &Arc<AtomicBool>,
    appends: &Arc<AtomicU64>,
) {
    for to in owned_or_unowned_partitions(shard, true) {
        let producer = shard.clone();
        let batch = batch.clone();
        let stop = Arc::clone(stop);
        let appends = Arc::clone(appends);
        shard.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                if producer.append(to, batch.clone(), ack).await.is_err() {
                    return;
                }
                appends.fetch_add(1, Ordering::Relaxed);
                producer.yield_now().await;
            }
        });
    }
}

/// Sends one cross-shard request after another for `time`. Returns their latencies and the elapsed
/// time.
async fn time_round_trips(
    shard: ShardContext,
    time: Duration,
) -> Result<(Latency, Duration), Failed> {
    let others = Rc::new(owned_or_unowned_partitions(&shard, false).collect::<Vec<_>>());
    let mut latency = Latency::default();
    // Warm up, and give the producers time to start.
    for to in others.iter().cycle().take(200) {
        shard.watermarks(*to).await?;
    }
    let start = Instant::now();
    for to in others.iter().cycle() {
        let begun = Instant::now();
        shard.watermarks(*to).await?;
        latency.record(begun.elapsed());
        if start.elapsed() >= time {
            break;
        }
        shard.yield_now().await;
    }
    Ok((latency, start.elapsed()))
}
