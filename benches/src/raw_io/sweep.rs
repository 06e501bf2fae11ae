//! The `ceiling` command: measures the raw I/O baseline by block size and queue depth, in
//! interleaved rounds.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use super::blocking_io_pool::uses_blocking_threads;
use super::{Granted, Many, RawIo, RawIoError, Shape, Step, Synced};
use crate::args::RawIoBaselineArgs;
use crate::latency::Latency;
use crate::machine::Machine;
use crate::report::{SCHEMA_VERSION, build_info_json, end_reason_name, percentiles_json};
use crate::run::RunEndReason;
use crate::size;
use crate::stats::{mb_per_s, median};
use crate::units::{format_number, format_time};

/// The maximum number of requests per ring in one measurement. This many give a stable result, so a
/// measurement with small blocks may stop before it has transferred the requested total.
const REQUESTS_PER_RING_MAX: u64 = 16_384;

/// The time limit for the one-at-a-time synced writes of a round.
const SYNCED_WRITES_TIME_LIMIT: Duration = Duration::from_secs(2);

/// The results of a sweep over all block sizes and queue depths.
#[derive(Debug)]
pub(crate) struct SweepResults {
    pub(crate) sequential_results: Vec<SequentialResults>,
    pub(crate) synced_write_latencies: Synced,
    concurrent_write_results: Vec<ConcurrentWriteResults>,
    /// The io_uring and memory features that the kernel granted. `None` if no measurement
    /// completed.
    pub(crate) kernel_features: Option<Granted>,
    /// The number of completed rounds.
    completed_rounds: u32,
    pub(crate) end_reason: RunEndReason,
}

/// The results of concurrent synced writes for one block size, queue depth and sync method.
#[derive(Debug, Clone)]
struct ConcurrentWriteResults {
    workload: Many,
    writes_per_s: Vec<f64>,
    latency: Latency,
}

/// The sequential throughput of each round for one block size and queue depth.
#[derive(Debug, Clone)]
pub(crate) struct SequentialResults {
    shape: Shape,
    bytes_per_measurement: u64,
    write_mb_per_s: Vec<f64>,
    read_mb_per_s: Vec<f64>,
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
    on_round: &mut dyn FnMut(u32),
) -> Result<SweepResults, RawIoError> {
    let cell = |shape| SequentialResults {
        shape,
        bytes_per_measurement: measurement_bytes(shape, args.total.0),
        write_mb_per_s: Vec::new(),
        read_mb_per_s: Vec::new(),
    };
    let sequential_cells: Vec<SequentialResults> =
        args.block_and_depth_combinations().into_iter().map(cell).collect();
    let concurrent = |concurrent| ConcurrentWriteResults {
        workload: concurrent,
        writes_per_s: Vec::new(),
        latency: Latency::default(),
    };
    let is_safe = |concurrent: &Many| raw_io.sync_methods().contains(&concurrent.method);
    let concurrent: Vec<ConcurrentWriteResults> =
        args.synced_write_workloads().into_iter().filter(is_safe).map(concurrent).collect();
    let mut sweep = SweepResults {
        sequential_results: sequential_cells,
        synced_write_latencies: Synced::default(),
        concurrent_write_results: concurrent,
        kernel_features: None,
        completed_rounds: 0,
        end_reason: RunEndReason::Complete,
    };
    for round in 0..args.rounds {
        on_round(round);
        match sweep.measure_round(raw_io, args) {
            Ok(()) => sweep.completed_rounds += 1,
            // Keep the results measured before the interrupt.
            Err(error) if error.step == Step::Interrupted => {
                sweep.end_reason = RunEndReason::Interrupted;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(sweep)
}

impl SweepResults {
    /// Measures every combination of block size, depth and method once.
    fn measure_round(
        &mut self,
        raw_io: &RawIo,
        args: &RawIoBaselineArgs,
    ) -> Result<(), RawIoError> {
        for cell in &mut self.sequential_results {
            let wrote = raw_io.write_once(cell.bytes_per_measurement, cell.shape)?;
            let read = raw_io.read_once(cell.bytes_per_measurement, cell.shape)?;
            raw_io.remove_files(cell.shape.rings)?;
            cell.write_mb_per_s.push(mb_per_s(wrote.bytes, wrote.elapsed));
            cell.read_mb_per_s.push(mb_per_s(read.bytes, read.elapsed));
            self.kernel_features = Some(wrote.granted);
        }
        if args.synced_samples > 0 {
            self.synced_write_latencies
                .merge(&raw_io.synced_once(args.synced_samples, SYNCED_WRITES_TIME_LIMIT)?);
        }
        for cell in &mut self.concurrent_write_results {
            let measured = raw_io.synced_many(cell.workload, args.synced_time.0)?;
            cell.writes_per_s.push(measured.per_s);
            cell.latency.merge(&measured.latency);
        }
        Ok(())
    }

    /// Whether nothing at all was measured.
    pub(crate) fn is_empty(&self) -> bool {
        self.kernel_features.is_none()
    }

    /// Prints the results as text tables.
    pub(crate) fn print(&self, machine: &Machine, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", machine.summary_line())?;
        writeln!(
            out,
            "raw {}, O_DIRECT, new preallocated files, one block per request; {}; medians \
             of {} rounds{}",
            if uses_blocking_threads() { "I/O" } else { "io_uring" },
            self.kernel_features
                .map_or_else(|| "nothing measured".to_owned(), describe_kernel_features),
            self.completed_rounds,
            if self.end_reason == RunEndReason::Interrupted { " (interrupted)" } else { "" },
        )?;
        self.kernel_features.map_or(Ok(()), |granted| write_fio_huge_page_hint(out, granted))?;
        writeln!(out, "\n{:>9} {:>6} {:>14} {:>14}", "block", "depth", "write MB/s", "read MB/s")?;
        for cell in self.sequential_results.iter().filter(|cell| !cell.read_mb_per_s.is_empty()) {
            writeln!(
                out,
                "{:>9} {:>6} {:>14} {:>14}",
                size::format_block_size(cell.shape.block as u64),
                cell.shape.depth,
                format_number(median(&cell.write_mb_per_s).unwrap_or(0.0)),
                format_number(median(&cell.read_mb_per_s).unwrap_or(0.0)),
            )?;
        }
        if self.synced_write_latencies.measured().next().is_some() {
            writeln!(out, "\n4 KiB synced overwrites, one at a time")?;
            for (name, latency) in self.synced_write_latencies.measured() {
                writeln!(
                    out,
                    "{name:>25}  p50 {}  p99 {}  max {}  ({} samples)",
                    format_time(latency.percentile_us(50.0)),
                    format_time(latency.percentile_us(99.0)),
                    format_time(latency.max_us()),
                    latency.count(),
                )?;
            }
        }
        self.print_concurrent_writes(out)
    }

    fn print_concurrent_writes(&self, out: &mut dyn Write) -> io::Result<()> {
        let measured =
            || self.concurrent_write_results.iter().filter(|cell| !cell.writes_per_s.is_empty());
        if measured().next().is_none() {
            return Ok(());
        }
        writeln!(out, "\nconcurrent synced overwrites of one file")?;
        writeln!(
            out,
            "{:>9} {:>6} {:>16} {:>10} {:>10} {:>10} {:>10}",
            "block", "depth", "method", "writes/s", "MB/s", "p50", "p99"
        )?;
        for ConcurrentWriteResults { workload, writes_per_s, latency } in measured() {
            let writes_per_s = median(writes_per_s).unwrap_or(0.0);
            writeln!(
                out,
                "{:>9} {:>6} {:>16} {:>10} {:>10} {:>10} {:>10}",
                size::format_block_size(workload.block as u64),
                workload.depth,
                workload.method.name(),
                format_number(writes_per_s),
                format_number(writes_per_s * workload.block as f64 / 1e6),
                format_time(latency.percentile_us(50.0)),
                format_time(latency.percentile_us(99.0)),
            )?;
        }
        Ok(())
    }

    pub(crate) fn to_json(&self, machine: &Machine) -> Value {
        let cell = |cell: &SequentialResults| {
            json!({
                "block_bytes": cell.shape.block,
                "depth": cell.shape.depth,
                "rings": cell.shape.rings,
                "bytes": cell.bytes_per_measurement,
                "write_mb_per_s": median(&cell.write_mb_per_s),
                "read_mb_per_s": median(&cell.read_mb_per_s),
                "rounds": {
                    "write_mb_per_s": cell.write_mb_per_s,
                    "read_mb_per_s": cell.read_mb_per_s,
                },
            })
        };
        let many = |cell: &ConcurrentWriteResults| {
            json!({
                "block_bytes": cell.workload.block,
                "depth": cell.workload.depth,
                "method": cell.workload.method.name(),
                "writes_per_s": median(&cell.writes_per_s),
                "latency_us": percentiles_json(&cell.latency),
                "rounds": { "writes_per_s": cell.writes_per_s },
            })
        };
        let (method, best) = self.synced_write_latencies.best();
        let measured = best.count() > 0;
        json!({
            "schema": SCHEMA_VERSION,
            "program": build_info_json(),
            "machine": machine.to_json(),
            "ended": end_reason_name(self.end_reason),
            "rounds": self.completed_rounds,
            "granted": self.kernel_features.map(kernel_features_json),
            "sweep": self.sequential_results.iter().map(cell).collect::<Vec<_>>(),
            "synced_sweep": self.concurrent_write_results.iter().map(many).collect::<Vec<_>>(),
            "sync_write_p50_us": measured.then(|| best.percentile_us(50.0)),
            "sync_write_p99_us": measured.then(|| best.percentile_us(99.0)),
            "sync_write_method": measured.then(|| method.to_string()),
        })
    }
}

/// Explains why fio may report lower results: some devices are much slower if a request consists of
/// many small pages.
pub(crate) fn write_fio_huge_page_hint(out: &mut dyn Write, granted: Granted) -> io::Result<()> {
    if granted.pages == super::Pages::Small {
        return Ok(());
    }
    writeln!(
        out,
        "to compare with fio, give it --iomem=mmaphuge: its default 4 KiB pages can be several times slower"
    )
}

/// Describes the io_uring and memory features that the kernel granted.
pub(crate) fn describe_kernel_features(granted: Granted) -> String {
    let Granted { deferred_taskrun, registered_buffers, pages } = granted;
    if uses_blocking_threads() {
        return format!("blocking threads instead of io_uring, buffers on {} pages", pages.name());
    }
    format!(
        "buffers {} on {} pages, task work {}",
        if registered_buffers { "registered" } else { "not registered (memlock limit)" },
        pages.name(),
        if deferred_taskrun { "deferred" } else { "not deferred" },
    )
}

/// Returns the io_uring and memory features that the kernel granted, as JSON.
pub(crate) fn kernel_features_json(granted: Granted) -> Value {
    let mut json = json!({
        "deferred_taskrun": granted.deferred_taskrun,
        "registered_buffers": granted.registered_buffers,
        "buffer_pages": granted.pages.name(),
    });
    if uses_blocking_threads() {
        json["fallback"] = "threads".into();
    }
    json
}
