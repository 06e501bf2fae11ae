//! Measures 10,000 partitions in a process that is limited to 4,096 open files: creating them,
//! opening them after a clean close and after SIGKILL, keeping them idle, and appending to them
//! compared with 8 partitions.
//!
//! Each engine runs in its own process, with the default shards and limits.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use corelog::{Client, TopicConfig};
use corelog_bench::micro::{
    self, Failed, HasOptions, Many, Options, Ratio, Row, Run, Sample, Table, Unit, child, mib, ms,
    process,
};
use corelog_bench::raw_io::Shape;

/// The open file limit of the measured process.
const OPEN_FILES_MAX: u64 = 4096;
/// The number of partitions in the small topic that the large topic is compared with.
const SMALL_TOPIC_PARTITIONS: u32 = 8;
/// The number of batches, each with one 1 KB message, that a partition is filled with.
const BATCHES_PER_PARTITION: u32 = 10;
/// The number of 1 KB messages in a large batch.
const LARGE_BATCH_MESSAGES: u32 = 100;
/// The number of 1 KB messages in a standard batch, as in the default benchmark workload.
const STANDARD_BATCH_MESSAGES: u32 = 1000;
/// The maximum number of standard batches per measurement. Each goes to a different partition,
/// starting with the partition whose files were closed longest ago.
const STANDARD_BATCHES_MAX: u32 = 2000;
/// The number of files that the raw I/O baseline writes to. It fits the usual limit of 1,024
/// descriptors.
const RAW_IO_BASELINE_FILES: usize = 800;

#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    common: Options,

    /// Number of partitions
    #[arg(long, value_name = "N", default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    partitions: u32,

    /// Run only these rows of the comparison between all partitions and 8 [default: all]
    #[arg(long, value_name = "ROW", value_delimiter = ',',
          value_parser = ["append", "ten", "scattered", "large", "standard"])]
    rows: Vec<String>,

    /// Skip the kill and recovery measurements
    #[arg(long)]
    no_kill: bool,

    /// Run as the measured process: open this directory and perform --step
    #[arg(long, hide = true)]
    open: Option<PathBuf>,

    /// What the measured process does
    #[arg(long, hide = true, value_enum, default_value_t = ChildProcessStep::Create)]
    step: ChildProcessStep,
}

/// The work of one measured child process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ChildProcessStep {
    /// Creates the partitions and appends to all of them; closes.
    Create,
    /// Opens them, idles, appends; closes.
    Append,
    /// Opens them and appends ten batches to each; is killed when all are acknowledged as written.
    Kill,
    /// Opens them after that, idles; closes.
    Recover,
}

impl HasOptions for Args {
    fn options(&self) -> &Options {
        &self.common
    }

    fn options_mut(&mut self) -> &mut Options {
        &mut self.common
    }
}

pub(crate) fn main() -> ExitCode {
    let args = Args::try_parse();
    if let Ok(args @ Args { open: Some(_), .. }) = &args {
        let label = format!("{} partitions, {:?}", args.partitions, args.open);
        return child::be_measured(&args.common, label, || child_main(args));
    }
    micro::main("partitions", env!("CARGO_TARGET_TMPDIR"), measure)
}

fn measure(run: &Run<'_>, args: &Args) -> Result<Vec<Table>, Failed> {
    let partitions = run.pick(args.partitions, 40);
    let mut table = Table::new(format!(
        "{partitions} partitions of {BATCHES_PER_PARTITION} batches of 1 KB, at most {OPEN_FILES_MAX} open files"
    ));
    for _ in run.rounds() {
        let dir = run.fresh_dir(0)?;
        let steps = [
            ChildProcessStep::Create,
            ChildProcessStep::Append,
            ChildProcessStep::Kill,
            ChildProcessStep::Recover,
        ];
        for step in &steps[..if args.no_kill { 2 } else { 4 }] {
            run.work_dir.settle()?;
            let mut reported = run_child(run, args, &dir, *step, partitions)?;
            if let Some(&(_, few)) = reported.iter().find(|(name, _)| name == "ten_of_few") {
                reported
                    .extend([("raw".into(), raw_writes_per_s(run)?), ("raw_of_few".into(), few)]);
            }
            add_child_result_rows(&mut table, &reported);
        }
        run.work_dir.remove_round(0)?;
    }
    Ok(vec![table])
}

/// Measures raw writes per second to many files, with one io_uring per CPU. This is the upper bound
/// when every batch needs its own write.
fn raw_writes_per_s(run: &Run<'_>) -> Result<f64, Failed> {
    let rings = thread::available_parallelism()?.get();
    run.work_dir.settle()?;
    let files = run.pick(RAW_IO_BASELINE_FILES, 8).div_ceil(rings);
    Ok(run.raw_io.scattered(files, Shape { block: 12 << 10, depth: 128, rings })?)
}

/// Adds the values that a child process reported to their table rows. A value that was also
/// measured on the topic with `SMALL_TOPIC_PARTITIONS` partitions gets that measurement as its
/// baseline.
fn add_child_result_rows(table: &mut Table, reported: &child::Told) {
    let find = |name: &str| child::find(reported, name);
    for (name, unit, label, goal) in RESULT_ROW_SPECS {
        let Some(engine) = find(name) else { continue };
        let beside = find(&format!("{name}_of_few"));
        let new = |row: Row| {
            let row = row.unit(unit).reach(goal);
            if beside.is_some() { row.beside("8 partitions", Ratio::Percent) } else { row }
        };
        table.row(label, new).add(Sample { engine, beside, cpu: None });
    }
}

/// For each row: the key that the measured process reports, the unit, the label and the goal.
const RESULT_ROW_SPECS: [(&str, Unit, &str, &str); 18] = [
    ("create", Unit::Ms, "created, by requests of 1,000", ""),
    ("create_longest", Unit::Ms, "the longest of those requests", ""),
    ("close", Unit::Ms, "closed, appended to a moment ago", ""),
    ("open_clean", Unit::Ms, "opened after a clean close", "5,000 ms; 2,000 ms"),
    ("open_killed", Unit::Ms, "opened after SIGKILL", "5,000 ms; 2,000 ms"),
    ("resident_clean", Unit::Mib, "idle: resident memory", "512 MiB; 256 MiB"),
    ("resident_killed", Unit::Mib, "idle after a recovery: resident memory", "512 MiB; 256 MiB"),
    ("resident_used", Unit::Mib, "behind all appends: resident memory", ""),
    ("empty", Unit::Mib, "no partition at all: resident memory", ""),
    ("descriptors", Unit::Number, "idle: open files", "4,096"),
    ("idle_cpu", Unit::Number, "idle: CPU, % of one core", ""),
    ("first", Unit::PerS, "first batches of 1 KB, ten in a row to a partition", ""),
    ("append", Unit::PerS, "batches of 1 KB, ten in a row to a partition", "60 %; 80 %"),
    ("ten", Unit::PerS, "batches of 10 x 1 KB, one to each partition in turn", "60 %; 80 %"),
    ("raw", Unit::PerS, "no engine: a write of 12 KiB for each such batch, files open", ""),
    ("scattered", Unit::PerS, "batches of 1 KB, one to each partition in turn", "60 %; 80 %"),
    ("large", Unit::PerS, "batches of 100 x 1 KB, one to each partition in turn", "60 %; 80 %"),
    (
        "standard",
        Unit::PerS,
        "batches of 1,000 x 1 KB, one to each partition in turn",
        "60 %; 80 %",
    ),
];

/// The entry point of the measured child process.
fn child_main(args: &Args) -> Result<(), Failed> {
    let step = args.step;
    let partitions = args.partitions;
    let dir = args.open.as_deref().ok_or("no directory was given")?;
    process::limit_descriptors(OPEN_FILES_MAX)?;
    let start = Instant::now();
    let engine = micro::engine(dir).open()?;
    let opened = start.elapsed();
    let batch = micro::batches(1, 1000)?.remove(0);
    match step {
        ChildProcessStep::Create => {
            measure_idle_cpu_fraction()?;
            child::say("empty", mib(process::resident_bytes()?));
            create_topics(&engine.client(), partitions)?;
            let client = engine.client();
            let count = partitions * BATCHES_PER_PARTITION;
            measure_append_rate(&client, SMALL_TOPIC_PARTITIONS, 0..count, 1, &batch)?;
            child::say(
                "first",
                measure_append_rate(&client, partitions, 0..count, BATCHES_PER_PARTITION, &batch)?,
            );
        }
        ChildProcessStep::Kill => {
            measure_append_rate(
                &engine.client(),
                partitions,
                0..partitions * BATCHES_PER_PARTITION,
                BATCHES_PER_PARTITION,
                &batch,
            )?;
            return child::await_kill();
        }
        ChildProcessStep::Append | ChildProcessStep::Recover => {
            let after = if step == ChildProcessStep::Append { "clean" } else { "killed" };
            let served = engine.opened().partitions;
            if served != (partitions + SMALL_TOPIC_PARTITIONS) as usize {
                let not = &engine.opened().not_clean;
                let why = not.iter().find(|(_, result)| result.is_err());
                return Err(format!(
                    "{served} of {partitions} + {SMALL_TOPIC_PARTITIONS} opened: {why:?}"
                )
                .into());
            }
            child::say(&format!("open_{after}"), ms(opened));
            let busy = measure_idle_cpu_fraction()?;
            child::say(&format!("resident_{after}"), mib(process::resident_bytes()?));
            if step == ChildProcessStep::Append {
                child::say("idle_cpu", busy * 100.0);
                child::say("descriptors", process::open_descriptors()? as f64);
                compare_append_rates(&engine.client(), partitions, &args.rows)?;
                child::say("resident_used", mib(process::resident_bytes()?));
            }
        }
    }
    let start = Instant::now();
    engine.close_blocking()?;
    if step == ChildProcessStep::Create {
        child::say("close", ms(start.elapsed()));
    }
    Ok(())
}

/// Sleeps, and returns the fraction of a core that the process used in the second half of the
/// sleep.
fn measure_idle_cpu_fraction() -> Result<f64, Failed> {
    let half = Duration::from_millis(if cfg!(debug_assertions) { 50 } else { 1500 });
    thread::sleep(half);
    let before = process::cpu_time();
    thread::sleep(half);
    Ok((process::cpu_time() - before).as_secs_f64() / half.as_secs_f64())
}

/// Creates topic 0 with `partitions` partitions, 1,000 per request, and topic 1 with
/// `SMALL_TOPIC_PARTITIONS`.
fn create_topics(client: &Client, partitions: u32) -> Result<(), Failed> {
    let start = Instant::now();
    let longest = Many { client, topic: 0, partitions }.create(&TopicConfig::default())?;
    child::say("create", ms(start.elapsed()));
    child::say("create_longest", ms(longest));
    Many { client, topic: 1, partitions: SMALL_TOPIC_PARTITIONS }.create(&TopicConfig::default())?;
    Ok(())
}

/// Reports the append rates of the large and the small topic for several batch sizes and access
/// patterns. Each pair is measured in both orders. If `rows` is not empty, only those rows are
/// measured.
fn compare_append_rates(client: &Client, partitions: u32, rows: &[String]) -> Result<(), Failed> {
    let small = partitions * BATCHES_PER_PARTITION;
    let cases = [
        ("append", 1, BATCHES_PER_PARTITION, small),
        ("ten", BATCHES_PER_PARTITION, 1, 2 * partitions),
        ("scattered", 1, 1, small),
        ("large", LARGE_BATCH_MESSAGES, 1, partitions),
        ("standard", STANDARD_BATCH_MESSAGES, 1, partitions.min(STANDARD_BATCHES_MAX)),
    ];
    // The first append after startup allocates a partition's segment. Keep that out of the
    // measurements.
    let first = micro::batches(1, 1000)?.remove(0);
    for partition_count in [partitions, SMALL_TOPIC_PARTITIONS] {
        measure_append_rate(client, partition_count, 0..partition_count, 1, &first)?;
    }
    let is_wanted = |name: &str| rows.is_empty() || rows.iter().any(|row| row == name);
    for (name, messages, consecutive, count) in cases.into_iter().filter(|case| is_wanted(case.0)) {
        let batch = micro::batches(messages, 1000)?.remove(0);
        let mut rates = [0.0, 0.0];
        for pair in 0..2 {
            // If one pass does not reach every partition, the second pass continues where the first
            // one stopped.
            let batch_numbers = pair as u32 * count..(pair as u32 + 1) * count;
            for side in [pair, 1 - pair] {
                let partition_count = if side == 0 { partitions } else { SMALL_TOPIC_PARTITIONS };
                rates[side] += measure_append_rate(
                    client,
                    partition_count,
                    batch_numbers.clone(),
                    consecutive,
                    &batch,
                )? / 2.0;
            }
        }
        child::say(name, rates[0]);
        child::say(&format!("{name}_of_few"), rates[1]);
    }
    Ok(())
}

/// Appends the batches `numbers` round-robin to `partition_count` partitions, with `consecutive`
/// batches in a row to each, and waits until all are written. Returns batches per second.
fn measure_append_rate(
    client: &Client,
    partition_count: u32,
    numbers: Range<u32>,
    consecutive: u32,
    batch: &Bytes,
) -> Result<f64, Failed> {
    Many {
        client,
        topic: u32::from(partition_count == SMALL_TOPIC_PARTITIONS),
        partitions: partition_count,
    }
    .append(numbers, consecutive, batch)
}

/// Runs one measured process on `dir`, and returns the values that it reported.
fn run_child(
    run: &Run<'_>,
    args: &Args,
    dir: &Path,
    step: ChildProcessStep,
    partitions: u32,
) -> Result<child::Told, Failed> {
    let value = step.to_possible_value().expect("no step is hidden");
    let mut program = child::program(run.options)?;
    program.arg("--open").arg(dir).arg("--step").arg(value.get_name());
    program.arg("--partitions").arg(partitions.to_string());
    if !args.rows.is_empty() {
        program.arg("--rows").arg(args.rows.join(","));
    }
    let reported = child::observe(program)?;
    if reported.is_empty() && step != ChildProcessStep::Kill {
        return Err("the measured process printed no result".into());
    }
    Ok(reported)
}
