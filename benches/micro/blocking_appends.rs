//! Measures blocking appends through `Engine::open`, with no option set, against one thread that
//! overwrites the blocks of a plain file with O_DIRECT and O_DSYNC.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use corelog::{Engine, Topic};
use corelog_bench::latency::Latency;
use corelog_bench::micro::{self, Failed, Options, Ratio, Row, Run, Sample, Table, Unit};

const BLOCK_BYTES: usize = 4096;
const FILE_BLOCKS: usize = 2048;

struct Shape {
    threads: usize,
    topics: usize,
    bytes: usize,
    rate_goal: &'static str,
    p99_goal: &'static str,
}

const SHAPES: [Shape; 6] = [
    Shape { threads: 1, topics: 1, bytes: 200, rate_goal: "0.8 x", p99_goal: "2 x" },
    Shape { threads: 1, topics: 1, bytes: 12_000, rate_goal: "0.75 x", p99_goal: "2 x" },
    Shape { threads: 1, topics: 300, bytes: 200, rate_goal: "0.75 x", p99_goal: "2 x" },
    Shape { threads: 24, topics: 1, bytes: 700, rate_goal: "8 x", p99_goal: "5 x" },
    Shape { threads: 24, topics: 24, bytes: 700, rate_goal: "8 x", p99_goal: "5 x" },
    Shape { threads: 24, topics: 600, bytes: 700, rate_goal: "7 x", p99_goal: "5 x" },
];

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("blocking", env!("CARGO_TARGET_TMPDIR"), measure)
}

/// The requests of one timed phase.
struct Phase {
    latency: Latency,
    per_s: f64,
}

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let time = run.pick(Duration::from_secs(4), Duration::from_millis(20));
    let mut table = Table::new("blocking durable appends: threads, topics, bytes");
    for round in run.rounds() {
        for shape in &SHAPES[..run.pick(SHAPES.len(), 1)] {
            let (file, engine) = run.pair(
                round,
                || overwrite_file(&run.fresh_dir(1)?, time / 4),
                || append(&run.fresh_dir(0)?, shape, time),
            )?;
            let mut add = |what: &str, unit, goal, value: &dyn Fn(&Phase) -> f64| {
                let label = format!("{}, {}, {}: {what}", shape.threads, shape.topics, shape.bytes);
                let new = |row: Row| row.unit(unit).beside("plain file", Ratio::Times).reach(goal);
                let sample =
                    Sample { engine: value(&engine), beside: Some(value(&file)), cpu: None };
                table.row(&label, new).add(sample);
            };
            add("rate", Unit::PerS, shape.rate_goal, &|phase| phase.per_s);
            add("p99", Unit::Us, shape.p99_goal, &|phase| phase.latency.percentile_us(99.0));
            add("p99.9", Unit::Us, "", &|phase| phase.latency.percentile_us(99.9));
        }
    }
    Ok(vec![table])
}

fn overwrite_file(dir: &Path, time: Duration) -> Result<Phase, Failed> {
    std::fs::create_dir_all(dir)?;
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC);
    let file = options.open(dir.join("plain"))?;
    let memory = vec![7_u8; (FILE_BLOCKS + 1) * BLOCK_BYTES];
    let blocks = &memory[memory.as_ptr().align_offset(BLOCK_BYTES)..][..FILE_BLOCKS * BLOCK_BYTES];
    file.write_all_at(blocks, 0)?;
    file.sync_all()?;
    time_threads(1, time, |_, count| {
        let position = count % FILE_BLOCKS * BLOCK_BYTES;
        Ok(file.write_all_at(&blocks[..BLOCK_BYTES], position as u64)?)
    })
}

/// Each thread appends to the topics in turn, starting with a topic of its own.
fn append(dir: &Path, shape: &Shape, time: Duration) -> Result<Phase, Failed> {
    let engine = Engine::open(dir)?;
    let topics = (0..shape.topics).map(|number| engine.topic("bench", &format!("t{number}")));
    let topics = topics.collect::<Result<Vec<Topic>, _>>()?;
    let payload = vec![7_u8; shape.bytes];
    let phase = time_threads(shape.threads, time, |thread, count| {
        topics[(thread + count * shape.threads) % topics.len()].append(&payload).wait()?;
        Ok(())
    })?;
    engine.close_blocking()?;
    Ok(phase)
}

/// Calls `request` on each thread for `time`, with the thread's number and its count of requests.
fn time_threads(
    threads: usize,
    time: Duration,
    request: impl Fn(usize, usize) -> Result<(), Failed> + Sync,
) -> Result<Phase, Failed> {
    let began = Instant::now();
    let work = |thread| -> Result<Latency, Failed> {
        let mut latency = Latency::default();
        let mut since = Instant::now();
        while since - began < time {
            request(thread, latency.count() as usize)?;
            let now = Instant::now();
            latency.record(now - since);
            since = now;
        }
        Ok(latency)
    };
    let mut latency = Latency::default();
    thread::scope(|scope| {
        let spawned: Vec<_> =
            (0..threads).map(|thread| scope.spawn(move || work(thread))).collect();
        spawned.into_iter().try_for_each(|thread| {
            thread.join().expect("a producer does not panic").map(|its| latency.merge(&its))
        })
    })?;
    Ok(Phase { per_s: latency.count() as f64 / began.elapsed().as_secs_f64(), latency })
}
