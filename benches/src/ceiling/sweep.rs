//! The `ceiling` command: the disk alone, by block size and depth, rounds interleaved.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use super::threads::is_fallback;
use super::{Ceiling, CeilingError, Granted, Many, Shape, Step, Synced};
use crate::args::CeilingArgs;
use crate::latency::Latency;
use crate::machine::Machine;
use crate::report::{SCHEMA_VERSION, end_reason_name, percentiles, program_json};
use crate::run::RunEndReason;
use crate::size;
use crate::stats::{mb_per_s, median};
use crate::units::{format_number, time};

/// Requests of one measurement at most: small blocks need fewer bytes for a steady figure.
const REQUESTS_MAX: u64 = 16_384;

/// Longest that the synced writes of a round go on.
const SYNCED_WRITES_TIME_LIMIT: Duration = Duration::from_secs(2);

/// All figures of a sweep.
#[derive(Debug)]
pub(crate) struct Sweep {
    pub(crate) sequential_cells: Vec<SequentialCell>,
    pub(crate) synced: Synced,
    concurrent_cells: Vec<ConcurrentWriteCell>,
    /// None when not one measurement was whole.
    pub(crate) granted: Option<Granted>,
    /// Rounds that are whole.
    rounds: u32,
    pub(crate) ended: RunEndReason,
}

/// Synced writes of one size at one depth by one method.
#[derive(Debug, Clone)]
struct ConcurrentWriteCell {
    workload: Many,
    writes_per_s: Vec<f64>,
    latency: Latency,
}

/// One block size at one depth.
#[derive(Debug, Clone)]
pub(crate) struct SequentialCell {
    shape: Shape,
    bytes: u64,
    write_mb_per_s: Vec<f64>,
    read_mb_per_s: Vec<f64>,
}

/// Bytes that one measurement of this shape moves.
pub(crate) fn measurement_bytes(shape: Shape, total: u64) -> u64 {
    total.min(REQUESTS_MAX * shape.block as u64 * shape.rings as u64)
}

/// The most that a sweep has on disk at once.
pub(crate) fn space_needed(args: &CeilingArgs) -> u64 {
    let block_max = args.blocks.iter().map(|block| block.bytes as u64).max().unwrap_or(0);
    // Rounded up to a whole block on each ring, and the file of the synced writes.
    // They stay from round to round; those of one size and depth share a file.
    let synced: u64 = args.synced_cases().iter().map(|many| many.bytes()).sum();
    let sequential = args.total.0.saturating_add(block_max * u64::from(args.rings));
    sequential.saturating_add(synced).saturating_add(16 << 20)
}

/// Measures every cell once a round, so that a device that drifts drifts for all of them. `note` is
/// called as each round begins, with its number from 0.
pub(crate) fn measure(
    ceiling: &Ceiling,
    args: &CeilingArgs,
    on_round: &mut dyn FnMut(u32),
) -> Result<Sweep, CeilingError> {
    let cell = |shape| SequentialCell {
        shape,
        bytes: measurement_bytes(shape, args.total.0),
        write_mb_per_s: Vec::new(),
        read_mb_per_s: Vec::new(),
    };
    let sequential_cells: Vec<SequentialCell> = args.shapes().into_iter().map(cell).collect();
    let workload = |workload| ConcurrentWriteCell {
        workload,
        writes_per_s: Vec::new(),
        latency: Latency::default(),
    };
    let is_safe = |workload: &Many| ceiling.sync_methods().contains(&workload.method);
    let workload: Vec<ConcurrentWriteCell> =
        args.synced_cases().into_iter().filter(is_safe).map(workload).collect();
    let mut sweep = Sweep {
        sequential_cells,
        synced: Synced::default(),
        concurrent_cells: workload,
        granted: None,
        rounds: 0,
        ended: RunEndReason::Complete,
    };
    for round in 0..args.rounds {
        on_round(round);
        match sweep.measure_round(ceiling, args) {
            Ok(()) => sweep.rounds += 1,
            // What was measured until then counts.
            Err(error) if error.step == Step::Interrupted => {
                sweep.ended = RunEndReason::Interrupted;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(sweep)
}

impl Sweep {
    /// Measures every cell once.
    fn measure_round(&mut self, ceiling: &Ceiling, args: &CeilingArgs) -> Result<(), CeilingError> {
        for cell in &mut self.sequential_cells {
            let wrote = ceiling.write_once(cell.bytes, cell.shape)?;
            let read = ceiling.read_once(cell.bytes, cell.shape)?;
            ceiling.remove_files(cell.shape.rings)?;
            cell.write_mb_per_s.push(mb_per_s(wrote.bytes, wrote.elapsed));
            cell.read_mb_per_s.push(mb_per_s(read.bytes, read.elapsed));
            self.granted = Some(wrote.granted);
        }
        if args.synced_samples > 0 {
            self.synced.merge(&ceiling.synced_once(args.synced_samples, SYNCED_WRITES_TIME_LIMIT)?);
        }
        for cell in &mut self.concurrent_cells {
            let measured = ceiling.synced_many(cell.workload, args.synced_time.0)?;
            cell.writes_per_s.push(measured.per_s);
            cell.latency.merge(&measured.latency);
        }
        Ok(())
    }

    /// Whether nothing at all was measured.
    pub(crate) fn is_empty(&self) -> bool {
        self.granted.is_none()
    }

    /// The table for people.
    pub(crate) fn print(&self, machine: &Machine, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", machine.summary_line())?;
        writeln!(
            out,
            "raw {}, O_DIRECT, new preallocated files, one block per request; {}; medians \
             of {} rounds{}",
            if is_fallback() { "I/O" } else { "io_uring" },
            self.granted.map_or_else(|| "nothing measured".to_owned(), describe_granted),
            self.rounds,
            if self.ended == RunEndReason::Interrupted { " (interrupted)" } else { "" },
        )?;
        self.granted.map_or(Ok(()), |granted| write_fio_hint(out, granted))?;
        writeln!(out, "\n{:>9} {:>6} {:>14} {:>14}", "block", "depth", "write MB/s", "read MB/s")?;
        for cell in self.sequential_cells.iter().filter(|cell| !cell.read_mb_per_s.is_empty()) {
            writeln!(
                out,
                "{:>9} {:>6} {:>14} {:>14}",
                size::format_block_size(cell.shape.block as u64),
                cell.shape.depth,
                format_number(median(&cell.write_mb_per_s).unwrap_or(0.0)),
                format_number(median(&cell.read_mb_per_s).unwrap_or(0.0)),
            )?;
        }
        if self.synced.linked.count() > 0 {
            writeln!(out, "\n4 KiB synced overwrites, one at a time")?;
            let all = [("RWF_DSYNC", &self.synced.dsync), ("write+fdatasync", &self.synced.linked)];
            for (name, latency) in all.into_iter().filter(|(_, latency)| latency.count() > 0) {
                writeln!(
                    out,
                    "{name:>16}  p50 {}  p99 {}  max {}  ({} samples)",
                    time(latency.percentile_us(50.0)),
                    time(latency.percentile_us(99.0)),
                    time(latency.max_us()),
                    latency.count(),
                )?;
            }
        }
        self.print_concurrent_writes(out)
    }

    fn print_concurrent_writes(&self, out: &mut dyn Write) -> io::Result<()> {
        let measured = || self.concurrent_cells.iter().filter(|cell| !cell.writes_per_s.is_empty());
        if measured().next().is_none() {
            return Ok(());
        }
        writeln!(out, "\nconcurrent synced overwrites of one file")?;
        writeln!(
            out,
            "{:>9} {:>6} {:>16} {:>10} {:>10} {:>10} {:>10}",
            "block", "depth", "method", "writes/s", "MB/s", "p50", "p99"
        )?;
        for ConcurrentWriteCell { workload, writes_per_s, latency } in measured() {
            let writes_per_s = median(writes_per_s).unwrap_or(0.0);
            writeln!(
                out,
                "{:>9} {:>6} {:>16} {:>10} {:>10} {:>10} {:>10}",
                size::format_block_size(workload.block as u64),
                workload.depth,
                workload.method.name(),
                format_number(writes_per_s),
                format_number(writes_per_s * workload.block as f64 / 1e6),
                time(latency.percentile_us(50.0)),
                time(latency.percentile_us(99.0)),
            )?;
        }
        Ok(())
    }

    /// The same as JSON.
    pub(crate) fn to_json(&self, machine: &Machine) -> Value {
        let cell = |cell: &SequentialCell| {
            json!({
                "block_bytes": cell.shape.block,
                "depth": cell.shape.depth,
                "rings": cell.shape.rings,
                "bytes": cell.bytes,
                "write_mb_per_s": median(&cell.write_mb_per_s),
                "read_mb_per_s": median(&cell.read_mb_per_s),
                "rounds": {
                    "write_mb_per_s": cell.write_mb_per_s,
                    "read_mb_per_s": cell.read_mb_per_s,
                },
            })
        };
        let many = |cell: &ConcurrentWriteCell| {
            json!({
                "block_bytes": cell.workload.block,
                "depth": cell.workload.depth,
                "method": cell.workload.method.name(),
                "writes_per_s": median(&cell.writes_per_s),
                "latency_us": percentiles(&cell.latency),
                "rounds": { "writes_per_s": cell.writes_per_s },
            })
        };
        let (method, best) = self.synced.best();
        let measured = best.count() > 0;
        json!({
            "schema": SCHEMA_VERSION,
            "program": program_json(),
            "machine": machine.to_json(),
            "ended": end_reason_name(self.ended),
            "rounds": self.rounds,
            "granted": self.granted.map(granted_json),
            "sweep": self.sequential_cells.iter().map(cell).collect::<Vec<_>>(),
            "synced_sweep": self.concurrent_cells.iter().map(many).collect::<Vec<_>>(),
            "sync_write_p50_us": measured.then(|| best.percentile_us(50.0)),
            "sync_write_p99_us": measured.then(|| best.percentile_us(99.0)),
            "sync_write_method": measured.then(|| method.name()),
        })
    }
}

/// Says why fio's figures can be lower: some devices take much longer for a request in many small pages.
pub(crate) fn write_fio_hint(out: &mut dyn Write, granted: Granted) -> io::Result<()> {
    if granted.pages == super::Pages::Small {
        return Ok(());
    }
    writeln!(
        out,
        "to compare with fio, give it --iomem=mmaphuge: its default 4 KiB pages can be several times slower"
    )
}

/// What the kernel granted, for people.
pub(crate) fn describe_granted(granted: Granted) -> String {
    let Granted { deferred_taskrun, registered_buffers, pages } = granted;
    if is_fallback() {
        return format!("blocking threads instead of io_uring, buffers on {} pages", pages.name());
    }
    format!(
        "buffers {} on {} pages, task work {}",
        if registered_buffers { "registered" } else { "not registered (memlock limit)" },
        pages.name(),
        if deferred_taskrun { "deferred" } else { "not deferred" },
    )
}

/// What the kernel granted, as JSON.
pub(crate) fn granted_json(granted: Granted) -> Value {
    let mut json = json!({
        "deferred_taskrun": granted.deferred_taskrun,
        "registered_buffers": granted.registered_buffers,
        "buffer_pages": granted.pages.name(),
    });
    if is_fallback() {
        json["fallback"] = "threads".into();
    }
    json
}
