//! The harness of the benchmarks in `benches/micro`: options, rounds, a single-shard engine and
//! result tables.
//!
//! A benchmark is a function that fills a [`Table`], in rounds that alternate between the engine
//! and the raw I/O baseline:
//!
//! ```sh
//! cargo bench -p corelog-bench --bench micro -- durable --rounds 15
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `options` | the flags common to all benchmarks |
//! | `one_shard` | the engine under measurement, and work that runs on its shard |
//! | `many_partitions` | a topic with many partitions, appended to round-robin |
//! | `cpu` | the CPU usage of the shard's thread and of the whole process |
//! | `allocator` | the global allocator, which counts allocations and can disable huge pages |
//! | `child` | an engine in a child process that reports its measurements |
//! | `process` | the process's memory and file descriptors |
//! | `allocation_site` | attribution of allocations to crates |
//! | `table` | medians with intervals, as Markdown and as JSON |
//!
//! With `--quick`, and in every build with debug assertions, a benchmark runs once on little data
//! and its results are meaningless. `cargo test` runs the benchmarks this way.

mod allocation_site;
mod allocator;
pub mod child;
mod cpu;
mod many_partitions;
mod one_shard;
mod options;
pub mod process;
mod table;

use std::error::Error;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::BuildError;
use serde_json::json;

use crate::content::{BatchId, Content, Outbox};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::machine::Machine;
use crate::output_file;
use crate::progress::Progress;
use crate::raw_io::RawIo;
use crate::work_dir::{WorkDir, WorkDirError};

pub use crate::size::journal_bytes;
pub use crate::usage::{JournalUse, STEADY_LAPS};
pub use allocation_site::{Blamed, blame};
pub use allocator::{BenchAlloc, counted, traced};
pub use cpu::Cpu;
pub use many_partitions::Many;
pub use one_shard::{OneShard, engine, partition};
pub use options::{HasOptions, Options};
pub use table::{Ratio, Row, Sample, Table, Unit};

/// A benchmark's error. It is only printed, never matched on.
pub type Failed = Box<dyn Error + Send + Sync>;

/// The context that is passed to a benchmark.
pub struct Run<'a> {
    /// The flags that all benchmarks have.
    pub options: &'a Options,
    /// The working directory.
    pub work_dir: WorkDir,
    /// The raw I/O baseline, which uses the same working directory.
    pub raw_io: RawIo,
    /// Raised by Ctrl-C.
    pub interrupt: Interrupt,
    benchmark_name: &'static str,
}

/// The `main` of a benchmark: parses the flags, calls `bench` and prints its tables. `target` is
/// the build's temporary directory, `env!("CARGO_TARGET_TMPDIR")`, which is on a real disk.
pub fn main<O: HasOptions>(
    name: &'static str,
    target: &str,
    bench: impl FnOnce(&Run<'_>, &O) -> Result<Vec<Table>, Failed>,
) -> ExitCode {
    let options = O::read();
    let default = Path::new(target).join(format!("micro-{name}"));
    let done = run_and_report_benchmark(name, &default, &options, bench);
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Applies `--system-alloc` and `--runtime`.
fn apply_global_options(options: &Options) {
    if options.system_alloc {
        allocator::use_system_allocator_only();
    }
    one_shard::set_runtime(options.runtime);
}

fn run_and_report_benchmark<O: HasOptions>(
    name: &'static str,
    default_dir: &Path,
    all_options: &O,
    bench: impl FnOnce(&Run<'_>, &O) -> Result<Vec<Table>, Failed>,
) -> Result<(), Failed> {
    let options = all_options.options();
    apply_global_options(options);
    let dir = Some(options.dir.as_deref().unwrap_or(default_dir));
    output_file::check_output_paths(options.json.as_deref().as_slice(), &[], dir)?;
    let interrupt = Interrupt::on_signals()?;
    let work_dir = WorkDir::take(dir, false)?;
    work_dir.earlier_run_notices().iter().for_each(|notice| eprintln!("{name}: {notice}"));
    let machine = Machine::detect(work_dir.path());
    let raw_io = RawIo::new(work_dir.raw_io_dir()?, interrupt.clone());
    let run = Run { options, work_dir, raw_io, interrupt, benchmark_name: name };
    let tables = bench(&run, all_options)?;
    print_report(&mut io::stdout().lock(), &run, &machine, &tables)?;
    if let Some(path) = &options.json {
        let json = json!({
            "schema": 1,
            "bench": name,
            "rounds": options.rounds(),
            "quick": options.quick,
            "allocator": options.allocator(),
            "runtime": options.runtime.name(),
            "machine": machine,
            "tables": tables.iter().map(Table::to_json).collect::<Vec<_>>(),
        });
        output_file::write(path, |out| writeln!(out, "{json:#}"))?;
    }
    Ok(())
}

fn print_report(
    out: &mut dyn Write,
    run: &Run<'_>,
    machine: &Machine,
    tables: &[Table],
) -> io::Result<()> {
    let rounds = run.options.rounds();
    let runtime = run.options.runtime;
    writeln!(
        out,
        "<!-- {}; on {runtime}; {rounds} rounds; {} -->",
        run.benchmark_name,
        machine.summary_line()
    )?;
    if run.options.quick {
        writeln!(out, "\nSmoke test only: these figures are not meaningful.")?;
    }
    for table in tables {
        table.print(run.options.allocator(), out)?;
    }
    Ok(())
}

impl Run<'_> {
    /// Iterates over the round numbers, and reports each round on stderr as it begins.
    pub fn rounds(&self) -> impl Iterator<Item = u32> + use<> {
        let rounds = self.options.rounds();
        let progress = Progress::start("bench", false, &LiveCounters::default());
        (0..rounds).inspect(move |round| progress.show(*round, rounds, "rounds done", ""))
    }

    /// Returns `quick` in a `--quick` run, and `usual` otherwise.
    pub fn pick<T>(&self, usual: T, quick: T) -> T {
        if self.options.quick { quick } else { usual }
    }

    /// Runs the raw I/O baseline's phase and the engine's back to back, in an order that varies by
    /// round.
    pub fn pair<C, E>(
        &self,
        round: u32,
        raw_io: impl FnOnce() -> Result<C, Failed>,
        engine: impl FnOnce() -> Result<E, Failed>,
    ) -> Result<(C, E), Failed> {
        crate::raw_io::paired_runs::run_baseline_and_engine(&self.work_dir, round, raw_io, engine)
    }

    /// Returns the path of data directory `number`, after removing any previous contents.
    pub fn fresh_dir(&self, number: u32) -> Result<PathBuf, WorkDirError> {
        let path = self.work_dir.round_dir(number);
        if path.exists() {
            self.work_dir.remove_round(number)?;
        }
        Ok(path)
    }
}

/// Converts a duration to milliseconds, for [`Unit::Ms`].
pub fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Converts a size in bytes to MiB, for [`Unit::Mib`].
pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Returns several distinct batches of `messages` messages with `payload` random bytes each, ready
/// to append.
pub fn batches(messages: u32, payload: usize) -> Result<Vec<Bytes>, BuildError> {
    const DISTINCT_BATCHES: u32 = 4;
    let content = Content::new(1, messages, payload)?;
    let mut outbox = Outbox::new(&content);
    let id = |sequence| BatchId { round: 0, producer: 0, partition: 0, sequence };
    Ok((0..DISTINCT_BATCHES).map(|sequence| outbox.batch(id(sequence))).collect())
}
