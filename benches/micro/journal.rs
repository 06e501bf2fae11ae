//! Measures the shared journal against its goals: small batches over many partitions, loads that
//! bypass it, the first request after SIGKILL, and 100,000 partitions. The process is limited to
//! 4,096 open files.
//!
//! A lap is one pass through the circular journal, from start to end. A load that uses the journal
//! runs without a pause for five laps, since a pause lets drains catch up. Its baseline runs for a
//! fixed time before and after it. Loads that bypass the journal alternate with their baseline in
//! short pairs.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use corelog::internal::JournalStats;
use corelog::{Ack, Client, EngineBuilder, Poll, TopicConfig};
use corelog_bench::micro::{
    self, Failed, HasOptions, JournalUse, Many, OneShard, Options, Ratio, Row, Run, STEADY_LAPS,
    Sample, Table, Unit, child, mib, ms, partition, process,
};

const OPEN_FILES_MAX: u64 = 4096;
/// The number of concurrent producers in the measurements of durable appends.
const PRODUCERS: u32 = 64;
/// The number of 1 KB batches that each partition is filled with.
const BATCHES_PER_PARTITION: u32 = 10;
/// The number of partitions in the measurement of 1 MB batches. With this many partitions the
/// journal is in use, so the batches bypass it only because of their size.
const PARTITIONS_FOR_LARGE_BATCHES: u32 = 16;
/// Disk space that a partition takes beyond its batches.
const PARTITION_DISK_OVERHEAD_BYTES: u64 = 128 << 10;
/// A load that still mostly bypasses the journal after this time fails, because it would never fill
/// the journal often enough to finish.
const JOURNAL_UNUSED_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for the background recovery.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The label of the baseline that most rows are compared with.
const NO_JOURNAL_LABEL: &str = "without the journal";

#[derive(Debug, Clone, Parser)]
struct Args {
    #[command(flatten)]
    common: Options,

    /// Run only these rows [default: all]
    #[arg(long, value_name = "ROW", value_delimiter = ',')]
    rows: Vec<MeasurementGroup>,

    /// Size of each shard's journal [default: the engine's]
    #[arg(long, value_name = "SIZE", value_parser = micro::journal_bytes)]
    journal_bytes: Option<usize>,

    /// Partitions of scattered and restart; scale has as many and ten times as many
    #[arg(long, value_name = "N", default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(10..=100_000))]
    partitions: u32,

    /// Shards of scattered, restart and scale; the other rows have one [default: the engine's]
    #[arg(long, value_name = "N")]
    shards: Option<usize>,

    /// Run as the measured process: open this directory and perform --step
    #[arg(long, hide = true)]
    open: Option<PathBuf>,

    /// What the measured process does
    #[arg(long, hide = true, value_enum, default_value_t = ChildProcessStep::Prepare)]
    step: ChildProcessStep,

    /// Batches that each partition is known to have
    #[arg(long, hide = true, default_value_t = BATCHES_PER_PARTITION)]
    batches: u32,
}

/// A group of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MeasurementGroup {
    /// Durable 100 B appends from 64 producers over 64 and 1,000 partitions, against one partition
    Durable,
    /// 1 KB batches, one to each partition in turn
    Scattered,
    /// 1 MB batches
    Large,
    /// One durable producer
    Lone,
    /// From open to the first request served after SIGKILL, against a clean open
    Restart,
    /// Time and memory to create, write and reopen the partitions
    Scale,
}

/// The work of one measured child process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ChildProcessStep {
    /// Without the journal: creates and fills the partitions.
    Prepare,
    /// Without the journal: opens them and polls.
    Clean,
    /// Appends until the journal is nearly full, and is killed.
    Kill,
    /// Opens them lazily, polls, and waits until the journals are replayed.
    Recover,
    /// Creates and fills the partitions.
    Write,
    /// Opens all of them and polls.
    Reopen,
}

impl HasOptions for Args {
    fn options(&self) -> &Options {
        &self.common
    }

    fn options_mut(&mut self) -> &mut Options {
        &mut self.common
    }
}

impl Args {
    fn engine_builder(&self, dir: &Path, has_journal: bool) -> EngineBuilder {
        let mut builder = micro::engine(dir).journal(has_journal);
        if let Some(bytes) = self.journal_bytes {
            builder = builder.journal_bytes(bytes);
        }
        if let Some(shards) = self.shards {
            builder = builder.shards(shards);
        }
        builder
    }
}

pub(crate) fn main() -> ExitCode {
    if let Ok(args @ Args { open: Some(dir), .. }) = &Args::try_parse() {
        let label = format!("{:?} with {} partitions", args.step, args.partitions);
        return child::be_measured(&args.common, label, || child_main(args, dir));
    }
    let has_failed = Cell::new(false);
    let code = micro::main("journal", env!("CARGO_TARGET_TMPDIR"), |run, args: &Args| {
        measure(run, args, &has_failed)
    });
    if has_failed.get() { ExitCode::FAILURE } else { code }
}

/// Measures the selected rows. A row that fails is reported but does not end the run, which takes
/// minutes.
fn measure(run: &Run<'_>, args: &Args, has_failed: &Cell<bool>) -> Result<Vec<Table>, Failed> {
    process::limit_descriptors(OPEN_FILES_MAX)?;
    let args = Args {
        journal_bytes: args.journal_bytes.or(run.pick(None, Some(256 << 10))),
        partitions: run.pick(args.partitions, 32),
        shards: run.pick(args.shards, Some(1)),
        ..args.clone()
    };
    let size = args.journal_bytes.map(|bytes| format!("{} MiB", mib(bytes as u64)));
    let size = size.unwrap_or_else(|| "the default size".to_owned());
    let mut table = Table::new(format!("journals of {size}, at most {OPEN_FILES_MAX} open files"));
    let is_wanted = |case: &&MeasurementGroup| args.rows.is_empty() || args.rows.contains(case);
    for round in run.rounds() {
        for case in MeasurementGroup::value_variants().iter().filter(is_wanted) {
            let mut bench = JournalBench { run, args: &args, round, table: &mut table };
            let measured = match case {
                MeasurementGroup::Durable => bench
                    .measure_durable_appends(64)
                    .and_then(|()| bench.measure_durable_appends(run.pick(1000, 20))),
                MeasurementGroup::Scattered => bench.measure_round_robin_appends(),
                MeasurementGroup::Large => bench.measure_large_batches(),
                MeasurementGroup::Lone => bench.measure_single_producer(),
                MeasurementGroup::Restart => bench.measure_restart(),
                MeasurementGroup::Scale => bench.measure_partition_scaling(),
            };
            run.interrupt.check()?;
            if let Err(error) = measured {
                let note = format!("{case:?} failed in round {}: {error}", round + 1);
                eprintln!("{note}");
                table.note(note);
                has_failed.set(true);
            }
        }
    }
    Ok(vec![table])
}

/// The context of one round of measurements.
struct JournalBench<'a> {
    run: &'a Run<'a>,
    args: &'a Args,
    round: u32,
    table: &'a mut Table,
}

/// When a load stops: after a fixed time, or after the journal has wrapped around `STEADY_LAPS`
/// times.
#[derive(Clone, Copy)]
enum StopAfter {
    Time(Duration),
    JournalWraparounds,
}

/// The measurements of one load.
struct LoadResult {
    batches: u64,
    elapsed: Duration,
    /// The journal's activity. `None` if the load ran for a fixed time.
    journal_usage: Option<JournalUse>,
}

impl LoadResult {
    fn batches_per_s(&self) -> f64 {
        self.batches as f64 / self.elapsed.as_secs_f64()
    }
}

impl JournalBench<'_> {
    fn measure_durable_appends(&mut self, partitions: u32) -> Result<(), Failed> {
        let one =
            || Ok(self.produce(true, PRODUCERS, 1, self.stop_after_millis(2000))?.batches_per_s());
        let (one, spread) = measure_between_two_baselines(one, || {
            self.produce(true, PRODUCERS, partitions, StopAfter::JournalWraparounds)
        })?;
        let label = format!("durable 100 B, {PRODUCERS} producers, {partitions} partitions");
        let new =
            |row: Row| row.unit(Unit::PerS).beside("1 partition", Ratio::Percent).reach("80 %");
        self.add_sample(&label, new, spread.batches_per_s(), one);
        self.add_journal_usage_note(&label, &spread);
        Ok(())
    }

    fn measure_single_producer(&mut self) -> Result<(), Failed> {
        self.measure_load_that_bypasses_journal(
            "durable 100 B, 1 producer",
            Unit::PerS,
            |bench, has_journal| {
                Ok(bench.produce(has_journal, 1, 1, bench.stop_after_millis(500))?.batches_per_s())
            },
        )
    }

    /// Opens a new engine and runs producers on its shard. Each keeps one durable append in flight,
    /// and cycles through the partitions.
    fn produce(
        &self,
        has_journal: bool,
        producers: u32,
        partitions: u32,
        until: StopAfter,
    ) -> Result<LoadResult, Failed> {
        let engine = self.open_one_shard(has_journal, partitions, true)?;
        let batch = micro::batches(1, 100)?.remove(0);
        let slice = Duration::from_millis(self.run.pick(100, 10));
        let load = || -> Result<u64, Failed> {
            let batch = batch.clone();
            let end = Instant::now() + slice;
            let counts = engine.on_shard_each(producers, move |shard, producer| {
                let batch = batch.clone();
                async move {
                    let mut count = 0;
                    while count == 0 || Instant::now() < end {
                        let to = partition(0, (count * producers + producer) % partitions);
                        shard.append(to, batch.clone(), Ack::Durable).await?;
                        count += 1;
                    }
                    Ok(u64::from(count))
                }
            })?;
            Ok(counts.iter().sum())
        };
        load()?;
        let sustained = self.repeat_load(engine.client(), until, load)?;
        engine.close()?;
        Ok(sustained)
    }

    fn measure_large_batches(&mut self) -> Result<(), Failed> {
        let batch = micro::batches(1000, 1000)?.remove(0);
        let count = self.run.pick(32, 1) * PARTITIONS_FOR_LARGE_BATCHES;
        let label = format!("1 MB batches, {PARTITIONS_FOR_LARGE_BATCHES} partitions in turn");
        self.measure_load_that_bypasses_journal(&label, Unit::MbPerS, |bench, has_journal| {
            let engine = bench.open_one_shard(has_journal, PARTITIONS_FOR_LARGE_BATCHES, false)?;
            let many = Many {
                client: engine.client(),
                topic: 0,
                partitions: PARTITIONS_FOR_LARGE_BATCHES,
            };
            many.append(0..count / 8, 1, &batch)?;
            let per_s = many.append(0..count, 1, &batch)?;
            engine.close()?;
            Ok(mb_per_s(per_s, &batch))
        })
    }

    /// Measures 1 KB batches that go round-robin to many partitions. The measurement and its
    /// baseline share one directory, which is reopened with and without the journal.
    fn measure_round_robin_appends(&mut self) -> Result<(), Failed> {
        let dir = self.run.fresh_dir(0)?;
        let partitions = self.args.partitions;
        let batch = micro::batches(1, 1000)?.remove(0);
        let side = |has_journal, until| -> Result<LoadResult, Failed> {
            let is_new = !dir.exists();
            let engine = self.args.engine_builder(&dir, has_journal).open()?;
            let many = Many { client: &engine.client(), topic: 0, partitions };
            if is_new {
                many.create(&TopicConfig::default())?;
            }
            many.append(0..partitions, 1, &batch)?;
            self.run.work_dir.settle()?;
            let count = partitions * BATCHES_PER_PARTITION;
            let load = || many.append(0..count, 1, &batch).map(|_| u64::from(count));
            let sustained = self.repeat_load(many.client, until, load)?;
            engine.close_blocking()?;
            Ok(sustained)
        };
        let without = || Ok(side(false, self.stop_after_millis(2000))?.batches_per_s());
        let (without, with) =
            measure_between_two_baselines(without, || side(true, StopAfter::JournalWraparounds))?;
        let label = format!("1 KB batches, {partitions} partitions in turn");
        let new =
            |row: Row| row.unit(Unit::MbPerS).beside(NO_JOURNAL_LABEL, Ratio::Times).reach("5 x");
        self.add_sample(
            &label,
            new,
            mb_per_s(with.batches_per_s(), &batch),
            mb_per_s(without, &batch),
        );
        self.add_journal_usage_note(&label, &with);
        Ok(())
    }

    fn measure_restart(&mut self) -> Result<(), Failed> {
        let dir = self.run.fresh_dir(0)?;
        let partitions = self.args.partitions;
        let observe = |step, batches| self.run_child(&dir, step, partitions, batches);
        observe(ChildProcessStep::Prepare, BATCHES_PER_PARTITION)?;
        let clean = || {
            value_reported_by_child(
                &observe(ChildProcessStep::Clean, BATCHES_PER_PARTITION)?,
                "served",
            )
        };
        let (clean, (killed, recovered)) = measure_between_two_baselines(clean, || {
            let killed = observe(ChildProcessStep::Kill, BATCHES_PER_PARTITION)?;
            let recovered = observe(
                ChildProcessStep::Recover,
                value_reported_by_child(&killed, "batches")? as u32,
            )?;
            // An open with the journal disabled removes the journal files. Do one here, so that the
            // following baseline measurement does not include that work.
            observe(ChildProcessStep::Clean, BATCHES_PER_PARTITION)?;
            Ok((killed, recovered))
        })?;
        for (name, label, goal) in
            [("served", "first request served", "1 x"), ("recovered", "journals replayed", "")]
        {
            let baseline = "clean open without the journal";
            let new = |row: Row| row.unit(Unit::Ms).beside(baseline, Ratio::Times).reach(goal);
            let label = format!("{partitions} partitions after SIGKILL: {label}");
            self.add_sample(&label, new, value_reported_by_child(&recovered, name)?, clean);
        }
        let fill = value_reported_by_child(&killed, "fill")? * 100.0;
        let backlog = value_reported_by_child(&killed, "backlog")?;
        self.table.note(format!(
            "round {}, at SIGKILL: journals {fill:.0} % full, {backlog:.0} MiB not yet drained",
            self.round + 1
        ));
        Ok(())
    }

    fn measure_partition_scaling(&mut self) -> Result<(), Failed> {
        let few = self.run.pick(self.args.partitions, 10);
        let all = 10 * few;
        self.run.fresh_dir(0)?;
        self.run
            .work_dir
            .need_space(u64::from(all) * PARTITION_DISK_OVERHEAD_BYTES, Some("--partitions"))?;
        let side = |partitions| -> Result<child::Told, Failed> {
            let dir = self.run.fresh_dir(0)?;
            let mut reported =
                self.run_child(&dir, ChildProcessStep::Write, partitions, BATCHES_PER_PARTITION)?;
            reported.extend(self.run_child(
                &dir,
                ChildProcessStep::Reopen,
                partitions,
                BATCHES_PER_PARTITION,
            )?);
            let times = ["create", "write", "close", "served"]
                .map(|name| value_reported_by_child(&reported, name));
            reported.push(("total".to_owned(), times.into_iter().sum::<Result<f64, _>>()?));
            Ok(reported)
        };
        let (of_few, of_all) = self.run.pair(self.round, || side(few), || side(all))?;
        for (name, unit, label, goal) in [
            ("create", Unit::Ms, "created", ""),
            ("write", Unit::Ms, "ten 1 KB batches written to each", ""),
            ("close", Unit::Ms, "closed", ""),
            ("served", Unit::Ms, "all reopened", ""),
            ("total", Unit::Ms, "all of these", "10 x"),
            ("peak_written", Unit::Mib, "peak resident memory until closed", "1,024 MiB"),
            ("peak_reopened", Unit::Mib, "peak resident memory when reopened", "1,024 MiB"),
        ] {
            let ratio = if unit == Unit::Ms { Ratio::Times } else { Ratio::None };
            let new = |row: Row| row.unit(unit).beside("a tenth as many", ratio).reach(goal);
            let label = format!("{all} partitions: {label}");
            self.add_sample(
                &label,
                new,
                value_reported_by_child(&of_all, name)?,
                value_reported_by_child(&of_few, name)?,
            );
        }
        Ok(())
    }

    /// Measures a load that the journal must not slow down. Each pair of runs, with and without the
    /// journal, is a sample, so a single round yields a confidence interval.
    fn measure_load_that_bypasses_journal(
        &mut self,
        label: &str,
        unit: Unit,
        side: impl Fn(&Self, bool) -> Result<f64, Failed>,
    ) -> Result<(), Failed> {
        for pair in 0..self.run.pick(8, 1) {
            self.run.interrupt.check()?;
            let (without, with) = self.run.pair(pair, || side(self, false), || side(self, true))?;
            let new =
                |row: Row| row.unit(unit).beside(NO_JOURNAL_LABEL, Ratio::Percent).reach("97 %");
            self.add_sample(label, new, with, without);
        }
        Ok(())
    }

    /// Opens a new single-shard engine, and creates its partitions and their directories.
    fn open_one_shard(
        &self,
        has_journal: bool,
        partitions: u32,
        enforce_fsync: bool,
    ) -> Result<OneShard, Failed> {
        let builder = self.args.engine_builder(&self.run.fresh_dir(0)?, has_journal);
        let engine = OneShard::open_with(builder, &self.run.interrupt)?;
        let many = Many { client: engine.client(), topic: 0, partitions };
        many.create(&TopicConfig { enforce_fsync, ..TopicConfig::default() })?;
        many.flush(0..partitions)?;
        self.run.work_dir.settle()?;
        Ok(engine)
    }

    /// Repeats `load`, which returns the number of batches that it appended.
    fn repeat_load(
        &self,
        client: &Client,
        until: StopAfter,
        load: impl Fn() -> Result<u64, Failed>,
    ) -> Result<LoadResult, Failed> {
        let laps = matches!(until, StopAfter::JournalWraparounds)
            .then(|| JournalUsageMeter::start(client))
            .transpose()?;
        let start = Instant::now();
        let mut batches = 0;
        loop {
            self.run.interrupt.check()?;
            batches += load()?;
            let elapsed = start.elapsed();
            let journal = laps.as_ref().map(|laps| laps.usage_since_start(batches)).transpose()?;
            let is_over = match until {
                StopAfter::Time(time) => elapsed >= time,
                StopAfter::JournalWraparounds => {
                    journal.is_some_and(|journal| journal.laps >= STEADY_LAPS)
                }
            };
            if is_over {
                return Ok(LoadResult { batches, elapsed, journal_usage: journal });
            }
        }
    }

    fn stop_after_millis(&self, millis: u64) -> StopAfter {
        StopAfter::Time(Duration::from_millis(self.run.pick(millis, 10)))
    }

    /// Runs one measured child process on `dir`, and returns the values that it reported.
    fn run_child(
        &self,
        dir: &Path,
        step: ChildProcessStep,
        partitions: u32,
        batches: u32,
    ) -> Result<child::Told, Failed> {
        self.run.interrupt.check()?;
        self.run.work_dir.settle()?;
        let step = step.to_possible_value().expect("no step is hidden");
        let mut program = child::program(self.run.options)?;
        program.arg("--open").arg(dir).arg("--step").arg(step.get_name());
        program.args([format!("--partitions={partitions}"), format!("--batches={batches}")]);
        program.args(self.args.journal_bytes.map(|bytes| format!("--journal-bytes={bytes}")));
        program.args(self.args.shards.map(|shards| format!("--shards={shards}")));
        child::observe(program)
    }

    /// Adds a sample, and prints it at once because the table is printed only at the end.
    fn add_sample(
        &mut self,
        label: &str,
        new: impl FnOnce(Row) -> Row,
        engine: f64,
        baseline: f64,
    ) {
        eprintln!("{label}: {engine:.0} against {baseline:.0}");
        self.table.row(label, new).add(Sample { engine, beside: Some(baseline), cpu: None });
    }

    fn add_journal_usage_note(&mut self, label: &str, sustained: &LoadResult) {
        let LoadResult { batches, elapsed, journal_usage: Some(journal) } = sustained else {
            return;
        };
        self.table.note(format!(
            "round {}, {label}: {:.1} laps of {:.0} MiB in {elapsed:.1?}, {} of {batches} batches \
             journaled, {} drains, {} waits for room",
            self.round + 1,
            journal.laps,
            mib(journal.capacity_bytes),
            journal.batches,
            journal.drains,
            journal.waits,
        ));
    }
}

/// Runs `baseline` before and after `measured`. Returns the mean of the two baselines, and the
/// result of `measured`.
fn measure_between_two_baselines<T>(
    baseline: impl Fn() -> Result<f64, Failed>,
    measured: impl FnOnce() -> Result<T, Failed>,
) -> Result<(f64, T), Failed> {
    let before = baseline()?;
    let result = measured()?;
    Ok((before.midpoint(baseline()?), result))
}

fn mb_per_s(batches_per_s: f64, batch: &Bytes) -> f64 {
    batches_per_s * batch.len() as f64 / 1e6
}

fn value_reported_by_child(reported: &child::Told, name: &str) -> Result<f64, Failed> {
    Ok(child::find(reported, name)
        .ok_or_else(|| format!("the measured process reported no {name}"))?)
}

/// Counts the journals' activity from a starting point.
struct JournalUsageMeter<'a> {
    client: &'a Client,
    started_at: Instant,
    usage_at_start: JournalUse,
}

impl<'a> JournalUsageMeter<'a> {
    fn start(client: &'a Client) -> Result<JournalUsageMeter<'a>, Failed> {
        Ok(JournalUsageMeter {
            client,
            started_at: Instant::now(),
            usage_at_start: Self::total_usage(client)?,
        })
    }

    fn total_usage(client: &Client) -> Result<JournalUse, Failed> {
        let failure = "the journal did not start; free disk space or lower --journal-bytes";
        Ok(JournalUse::of(&journal_stats(client)?).ok_or(failure)?)
    }

    /// Returns the journals' activity since the start. `batches` is the number appended in that
    /// time. Fails if, after `JOURNAL_UNUSED_TIMEOUT`, fewer than a tenth of them were journaled.
    fn usage_since_start(&self, batches: u64) -> Result<JournalUse, Failed> {
        let journal = Self::total_usage(self.client)?.since(self.usage_at_start);
        if self.started_at.elapsed() > JOURNAL_UNUSED_TIMEOUT && journal.batches < batches / 10 {
            let journaled = journal.batches;
            return Err(format!(
                "only {journaled} of {batches} batches were journaled; raise --partitions or lower \
                 --shards"
            )
            .into());
        }
        Ok(journal)
    }
}

fn journal_stats(client: &Client) -> Result<Vec<JournalStats>, Failed> {
    Ok(client.totals().wait()?.shards.iter().filter_map(|shard| shard.journal).collect())
}

/// The entry point of the measured child process.
fn child_main(args: &Args, dir: &Path) -> Result<(), Failed> {
    let step = args.step;
    let partitions = args.partitions;
    process::limit_descriptors(OPEN_FILES_MAX)?;
    let batch = micro::batches(1, 1000)?.remove(0);
    let builder = args
        .engine_builder(dir, !matches!(step, ChildProcessStep::Prepare | ChildProcessStep::Clean));
    let start = Instant::now();
    let engine = builder.open_lazily(step == ChildProcessStep::Recover).open()?;
    let many = Many { client: &engine.client(), topic: 0, partitions };
    match step {
        ChildProcessStep::Prepare | ChildProcessStep::Write => {
            many.create(&TopicConfig::default())?;
            child::say("create", ms(start.elapsed()));
            let start = Instant::now();
            many.append(0..partitions * BATCHES_PER_PARTITION, BATCHES_PER_PARTITION, &batch)?;
            child::say("write", ms(start.elapsed()));
            let start = Instant::now();
            engine.close_blocking()?;
            child::say("close", ms(start.elapsed()));
            child::say("peak_written", mib(process::peak_resident_bytes()?));
            return Ok(());
        }
        ChildProcessStep::Kill => return fill_journals(many, &batch),
        ChildProcessStep::Clean | ChildProcessStep::Recover | ChildProcessStep::Reopen => {}
    }
    let last = partition(0, partitions - 1);
    let offset = u64::from(args.batches) - 1;
    let records = many.client.poll(last, Poll::offset(offset).max_bytes(batch.len())).wait()?;
    child::say("served", ms(start.elapsed()));
    if records.next_offset() <= offset {
        return Err(format!("{last} lacks the acknowledged message at offset {offset}").into());
    }
    drop(records);
    while step == ChildProcessStep::Recover
        && !journal_stats(many.client)?.iter().all(|journal| journal.is_active)
    {
        if start.elapsed() > RECOVERY_TIMEOUT {
            return Err(format!("the journals were not replayed in {RECOVERY_TIMEOUT:?}").into());
        }
        thread::sleep(Duration::from_millis(5));
    }
    child::say("recovered", ms(start.elapsed()));
    if let Some((id, Err(why))) = engine.opened().not_clean.iter().find(|(_, one)| one.is_err()) {
        return Err(format!("{id} did not open: {why}").into());
    }
    engine.close_blocking()?;
    child::say("peak_reopened", mib(process::peak_resident_bytes()?));
    Ok(())
}

/// Appends to the partitions in turn until the journals are nearly full, and waits to be killed.
fn fill_journals(many: Many<'_>, batch: &Bytes) -> Result<(), Failed> {
    let laps = JournalUsageMeter::start(many.client)?;
    let mut turns = 0;
    loop {
        many.send(0..many.partitions, 1, batch, Ack::Written)?;
        turns += 1;
        let journal = laps.usage_since_start(u64::from(turns) * u64::from(many.partitions))?;
        let used: u64 = journal_stats(many.client)?.iter().map(|journal| journal.used_bytes).sum();
        let fill = used as f64 / journal.capacity_bytes as f64;
        // Stop when the journals are 90 % full. Drains may keep them from getting that full, so the
        // threshold drops by 15 percentage points with each wraparound after the first.
        if fill >= 0.9 - 0.15 * (journal.laps - 1.0).max(0.0) {
            child::say("batches", f64::from(BATCHES_PER_PARTITION + turns));
            child::say("fill", fill);
            child::say("backlog", mib(journal.backlog_bytes));
            return child::await_kill();
        }
    }
}
