//! The `ceiling` command: measures the raw I/O baseline by block size and queue depth, in
//! interleaved rounds.

use std::io::{self, Write};
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use super::blocking_io_pool::uses_blocking_threads;
use super::{Granted, Many, Pages, RawIo, RawIoError, Shape, Step, Synced};
use crate::args::RawIoBaselineArgs;
use crate::latency::Latency;
use crate::machine::Machine;
use crate::report::ProgramJson;
use crate::report::schema::SchemaVersion;
use crate::report::text::describe_rounds;
use crate::run::RunEndReason;
use crate::size;
use crate::stats::{mb_per_s, median};
use crate::table::format_table;
use crate::units::{format_number, format_time};

/// The maximum number of requests per ring in one measurement. This many give a stable result, so a
/// measurement with small blocks may stop before it has transferred the requested total.
const REQUESTS_PER_RING_MAX: u64 = 16_384;

/// The time limit for the one-at-a-time synced writes of a round.
const SYNCED_WRITES_TIME_LIMIT: Duration = Duration::from_secs(2);

/// The results of a sweep over all block sizes and queue depths. Rates are medians of the rounds.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct SweepResults {
    schema: SchemaVersion<1>,
    program: ProgramJson,
    machine: Machine,
    pub(crate) ended: RunEndReason,
    /// Warnings that the results may be unreliable.
    doubts: Vec<String>,
    /// Completed rounds.
    rounds: u32,
    /// Null if no measurement completed.
    #[serde(rename = "granted")]
    kernel_features: Option<KernelFeaturesJson>,
    /// Sequential writes and reads by block size and depth.
    #[serde(rename = "sweep")]
    sequential: Vec<SequentialResults>,
    /// Synced writes, many in flight on one file.
    #[serde(rename = "synced_sweep")]
    concurrent: Vec<ConcurrentWriteResults>,
    #[serde(skip)]
    synced_write_latencies: Synced,
    /// 4 KiB, one at a time, in the fastest way.
    sync_write_p50_us: Option<f64>,
    sync_write_p99_us: Option<f64>,
    sync_write_method: Option<String>,
}

/// The sequential throughput for one block size and queue depth.
#[derive(Debug, Default, Serialize, JsonSchema)]
struct SequentialResults {
    block_bytes: usize,
    depth: usize,
    rings: usize,
    /// Per measurement.
    bytes: u64,
    write_mb_per_s: Option<f64>,
    read_mb_per_s: Option<f64>,
    rounds: SequentialRounds,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
struct SequentialRounds {
    write_mb_per_s: Vec<f64>,
    read_mb_per_s: Vec<f64>,
}

/// The results of concurrent synced writes for one block size, queue depth and sync method.
#[derive(Debug, Default, Serialize, JsonSchema)]
struct ConcurrentWriteResults {
    block_bytes: usize,
    depth: usize,
    #[schemars(extend("enum" = ["RWF_DSYNC", "write+fdatasync"]))]
    method: &'static str,
    writes_per_s: Option<f64>,
    latency_us: Latency,
    rounds: ConcurrentWriteRounds,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
struct ConcurrentWriteRounds {
    writes_per_s: Vec<f64>,
}

/// Returns the number of bytes that one measurement with this `shape` transfers.
pub(crate) fn measurement_bytes(shape: Shape, total: u64) -> u64 {
    total.min(REQUESTS_PER_RING_MAX * shape.block as u64 * shape.rings as u64)
}

/// Returns the peak disk space that a sweep uses.
pub(crate) fn disk_bytes_needed(args: &RawIoBaselineArgs) -> u64 {
    let block_max = args.blocks.iter().map(|block| block.bytes as u64).max().unwrap_or(0);
    // The sequential files are rounded up to a whole block per ring. The files of the synced writes
    // are kept between rounds, and the sync methods share one file per block size and depth.
    let synced: u64 =
        args.synced_write_workloads().iter().map(|many| many.total_file_bytes()).sum();
    let sequential = args.total.0.saturating_add(block_max * u64::from(args.rings));
    sequential.saturating_add(synced).saturating_add(16 << 20)
}

/// Measures every combination once per round, so that drift in the device's speed affects all of
/// them equally. Calls `on_round` with the zero-based number of each round as it begins.
pub(crate) fn measure(
    raw_io: &RawIo,
    args: &RawIoBaselineArgs,
    machine: Machine,
    on_round: &mut dyn FnMut(u32),
) -> Result<SweepResults, RawIoError> {
    let shapes = args.block_and_depth_combinations();
    let mut workloads = args.synced_write_workloads();
    workloads.retain(|workload| raw_io.sync_methods().contains(&workload.method));
    let sequential = shapes.iter().map(|shape| SequentialResults {
        block_bytes: shape.block,
        depth: shape.depth,
        rings: shape.rings,
        bytes: measurement_bytes(*shape, args.total.0),
        ..SequentialResults::default()
    });
    let concurrent = workloads.iter().map(|workload| ConcurrentWriteResults {
        block_bytes: workload.block,
        depth: workload.depth,
        method: workload.method.name(),
        ..ConcurrentWriteResults::default()
    });
    let mut sweep = SweepResults {
        doubts: machine.warnings(),
        machine,
        sequential: sequential.collect(),
        concurrent: concurrent.collect(),
        ..SweepResults::default()
    };
    for round in 0..args.rounds {
        on_round(round);
        match sweep.measure_round(raw_io, args, &workloads) {
            Ok(()) => sweep.rounds += 1,
            // Keep the results measured before the interrupt.
            Err(error) if error.step == Step::Interrupted => {
                sweep.ended = RunEndReason::Interrupted;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(sweep)
}

/// Adds a round's value, and returns the median of all rounds.
fn add_round(rounds: &mut Vec<f64>, value: f64) -> Option<f64> {
    rounds.push(value);
    median(rounds)
}

impl SweepResults {
    /// Measures every combination of block size, depth and method once.
    fn measure_round(
        &mut self,
        raw_io: &RawIo,
        args: &RawIoBaselineArgs,
        workloads: &[Many],
    ) -> Result<(), RawIoError> {
        for cell in &mut self.sequential {
            let shape = Shape { block: cell.block_bytes, depth: cell.depth, rings: cell.rings };
            let wrote = raw_io.write_once(cell.bytes, shape)?;
            let read = raw_io.read_once(cell.bytes, shape)?;
            raw_io.remove_files(shape.rings)?;
            let SequentialRounds { write_mb_per_s, read_mb_per_s } = &mut cell.rounds;
            cell.write_mb_per_s = add_round(write_mb_per_s, mb_per_s(wrote.bytes, wrote.elapsed));
            cell.read_mb_per_s = add_round(read_mb_per_s, mb_per_s(read.bytes, read.elapsed));
            self.kernel_features = Some(wrote.granted.into());
        }
        if args.synced_samples > 0 {
            let synced = raw_io.synced_once(args.synced_samples, SYNCED_WRITES_TIME_LIMIT)?;
            self.synced_write_latencies.merge(&synced);
            let (method, best) = self.synced_write_latencies.best();
            self.sync_write_p50_us = Some(best.percentile_us(50.0));
            self.sync_write_p99_us = Some(best.percentile_us(99.0));
            self.sync_write_method = Some(method.to_string());
        }
        for (cell, workload) in self.concurrent.iter_mut().zip(workloads) {
            let measured = raw_io.synced_many(*workload, args.synced_time.0)?;
            cell.writes_per_s = add_round(&mut cell.rounds.writes_per_s, measured.per_s);
            cell.latency_us.merge(&measured.latency);
        }
        Ok(())
    }

    /// Whether nothing at all was measured.
    pub(crate) fn is_empty(&self) -> bool {
        self.kernel_features.is_none()
    }

    /// Prints the tables, and then the setup and the warnings.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let size = |bytes: usize| size::format_block_size(bytes as u64);
        let time = |latency: &Latency, percent| format_time(latency.percentile_us(percent));
        let sequential = self.sequential.iter().filter_map(|cell| {
            let [write, read] = [cell.write_mb_per_s?, cell.read_mb_per_s?].map(format_number);
            Some([size(cell.block_bytes), cell.depth.to_string(), write, read])
        });
        let serial = self.synced_write_latencies.measured().map(|(way, latency)| {
            let [p50, p99, max] = [50.0, 99.0, 100.0].map(|percent| time(latency, percent));
            [way.to_string(), p50, p99, max, latency.count().to_string()]
        });
        let concurrent = self.concurrent.iter().filter_map(|cell| {
            let writes_per_s = cell.writes_per_s?;
            Some([
                cell.method.to_owned(),
                size(cell.block_bytes),
                cell.depth.to_string(),
                format_number(writes_per_s),
                format_number(writes_per_s * cell.block_bytes as f64 / 1e6),
                time(&cell.latency_us, 50.0),
                time(&cell.latency_us, 99.0),
            ])
        });
        let tables = [
            format_table(["sequential", "depth", "write MB/s", "read MB/s"], 0, sequential),
            format_table(
                ["4 KiB synced, one at a time", "p50", "p99", "max", "samples"],
                0,
                serial,
            ),
            format_table(
                ["synced, one file", "block", "depth", "writes/s", "MB/s", "p50", "p99"],
                0,
                concurrent,
            ),
        ];
        for table in tables.iter().filter(|table| table.lines().count() > 1) {
            writeln!(out, "{table}\n")?;
        }
        let rounds = describe_rounds(self.rounds as usize);
        writeln!(out, "{rounds}, with O_DIRECT on new preallocated files.")?;
        writeln!(out, "{}", self.machine.summary_line())?;
        if let Some(features) = &self.kernel_features {
            features.print("raw I/O baseline:", out)?;
        }
        self.doubts.iter().try_for_each(|doubt| writeln!(out, "warning: {doubt}"))
    }
}

/// The io_uring and memory features that the kernel granted.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct KernelFeaturesJson {
    deferred_taskrun: bool,
    registered_buffers: bool,
    buffer_pages: &'static str,
    /// "threads" if io_uring is unavailable, and otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    fallback: Option<&'static str>,
}

impl From<Granted> for KernelFeaturesJson {
    fn from(
        Granted { deferred_taskrun, registered_buffers, pages }: Granted,
    ) -> KernelFeaturesJson {
        let fallback = uses_blocking_threads().then_some("threads");
        KernelFeaturesJson {
            deferred_taskrun,
            registered_buffers,
            buffer_pages: pages.name(),
            fallback,
        }
    }
}

impl KernelFeaturesJson {
    /// Describes the features after `heading`, and explains why fio may report lower results: some
    /// devices are much slower if a request consists of many small pages.
    pub(crate) fn print(&self, heading: &str, out: &mut dyn Write) -> io::Result<()> {
        let pages = self.buffer_pages;
        let buffers =
            if self.registered_buffers { "registered" } else { "not registered (memlock limit)" };
        let task_work = if self.deferred_taskrun { "deferred" } else { "not deferred" };
        match self.fallback {
            Some(_) => writeln!(
                out,
                "{heading} blocking threads instead of io_uring, buffers on {pages} pages"
            )?,
            None => writeln!(
                out,
                "{heading} buffers {buffers} on {pages} pages, task work {task_work}"
            )?,
        }
        if pages == Pages::Small.name() {
            return Ok(());
        }
        let why = "its default 4 KiB pages can be several times slower";
        writeln!(out, "to compare with fio, give it --iomem=mmaphuge: {why}")
    }
}
