//! The part of the text report that `--verbose` adds: the setup, and a few lines per phase.

use std::io::{self, Write};

use corelog_cli::units::HumanBytes;
use serde_json::Value;

use super::Report;
use super::summary::{
    BaselineComparison, PhaseSummary, sync_counts_line, unsynced_rate_label_prefix,
};
use crate::latency::Latency;
use crate::raw_io::sweep::KernelFeaturesJson;
use crate::results::{Phase, PhaseMetric};
use crate::size;
use crate::units::{format_number, format_percent, format_quantity, format_time};

impl Report<'_> {
    pub(super) fn print_details(&self, run: &Value, out: &mut dyn Write) -> io::Result<()> {
        let Report { settings, machine, results, .. } = self;
        writeln!(out, "{}", machine.summary_line())?;
        writeln!(
            out,
            "{}, runtime {}{}, rounds {}",
            settings.summary_line(results.mean_batch_bytes),
            settings.runtime,
            settings.journal_heading_suffix(),
            results.completed_rounds,
        )?;
        if let Some(granted) = results.granted_io_features {
            let heading = format!(
                "raw I/O baseline: rings {}, requests {} x {} each, O_DIRECT, new preallocated \
                 files;",
                settings.baseline_shape.rings,
                settings.baseline_shape.depth,
                size::format_block_size(settings.baseline_shape.block as u64),
            );
            KernelFeaturesJson::from(granted).print(&heading, out)?;
        }
        if let Some(files) = results.matched_baseline_file_count {
            let work = "every byte copied before a write and checksummed after a read";
            writeln!(out, "matched baseline: files {files}, {work}")?;
        }
        writeln!(out)?;
        for phase in &results.phases {
            self.print_phase(out, phase, run)?;
        }
        Ok(())
    }

    fn print_phase(&self, out: &mut dyn Write, phase: &Phase, run: &Value) -> io::Result<()> {
        let name = phase.name;
        let summary = PhaseSummary::from_run_json(run, name);
        let Some(engine) = summary.engine else {
            return writeln!(out, "{name:<8} not run");
        };
        let value = |value| format_quantity(value, phase.metric.unit());
        let compared = |share: &BaselineComparison, baseline: &str, method: &str| {
            let interval = share.interval_95.map_or(String::new(), |(low, high)| {
                format!(", 95 % interval {} to {}", format_percent(low), format_percent(high))
            });
            let fraction = format_percent(share.fraction);
            let value = value(share.baseline);
            format!("{fraction} of {baseline} ({method}{value}){interval}")
        };
        let raw = match &summary.raw {
            Some(raw) => compared(raw, "raw", &format!("{}: ", self.describe_baseline(phase))),
            None => "raw I/O baseline not measured".to_owned(),
        };
        let synced = summary.with_sync.as_ref().map(|synced| {
            let raw = compared(synced, "raw with its sync", "");
            format!("{} with the final sync, {raw}", value(synced.engine))
        });
        let burst = unsynced_rate_label_prefix(name);
        let lines = [
            synced,
            summary
                .periodic_sync_baseline_comparison(&run[name])
                .map(|(share, raw)| compared(share, raw, "")),
            sync_counts_line(&run[name]),
            Some(format!("{burst}{}, {raw}", value(engine))),
            summary.matched.as_ref().map(|it| format!("{burst}{}", compared(it, "matched", ""))),
        ];
        for (number, line) in lines.into_iter().flatten().enumerate() {
            writeln!(out, "{:<8} {line}", if number == 0 { name } else { "" })?;
        }
        self.print_latency(out, phase)?;
        print_resource_usage(out, phase)?;
        self.print_bottleneck(out, phase)?;
        print_journal_usage(out, phase)
    }

    fn print_bottleneck(&self, out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
        let operations = match phase.usage().device_operations_per_s() {
            Some(rate) => format!("{} device operations/s", format_number(rate)),
            None => "no device counters".to_owned(),
        };
        writeln!(out, "{:<8} {operations}; {}", "", self.utilisation(phase).describe())
    }

    /// Describes a phase's raw I/O baseline. For synced writes, this includes the sync method.
    fn describe_baseline(&self, phase: &Phase) -> String {
        let (method, synced) = self.results.synced_write_latencies.best();
        if phase.name == "durable" && synced.count() > 0 {
            return format!("{}, {method}", phase.baseline_name);
        }
        phase.baseline_name.to_owned()
    }

    /// Prints the latency percentiles and a description of the measured operation.
    fn print_latency(&self, out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
        let line = |out: &mut dyn Write, latency: &Latency, what: &str| {
            let line = self.percentiles.format_line(latency);
            let count = latency.count();
            // The sample count shows how reliable the percentiles are.
            writeln!(out, "{:<8} {line} per {what} ({count} samples)", "")
        };
        if !phase.is_open_loop() {
            return line(out, &phase.service_time(), phase.operation_description);
        }
        line(
            out,
            &phase.user_visible_latency(),
            &format!("{}, from its intended start", phase.operation_description),
        )?;
        line(out, &phase.service_time(), "operation, from its real start (service time)")
    }
}

/// Prints the phase's resource usage, omitting unknown values.
fn print_resource_usage(out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
    let used = phase.usage();
    let mut parts = Vec::new();
    if let (Some(percent), Some(cpu)) = (used.cpu_percent(), used.cpu_s()) {
        let operations = phase.service_time().count().max(1);
        let cost = match used.cpu_s_per_gb(phase.bytes()) {
            Some(per_gb) if phase.metric == PhaseMetric::MbPerS => {
                format!("{} s/GB", format_number(per_gb))
            }
            _ => format!("{} per operation", format_time(cpu * 1e6 / operations as f64)),
        };
        parts.push(format!("CPU {} % of a core, {cost}", format_number(percent)));
    }
    if !phase.ack_level.is_empty()
        && let Some(times) = used.write_amplification(phase.bytes())
    {
        parts.push(format!("{} device bytes per byte appended", format_number(times)));
    }
    if matches!(phase.name, "poll" | "catch_up")
        && let Some(times) = used.read_amplification(phase.bytes())
    {
        parts.push(format!("{} bytes read per byte served", format_number(times)));
    }
    if let Some(peak) = used.peak_rss_bytes {
        parts.push(format!("peak memory {}", HumanBytes(peak)));
    }
    if parts.is_empty() {
        return Ok(());
    }
    writeln!(out, "{:<8} {}", "", parts.join("; "))
}

fn print_journal_usage(out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
    match phase.journal_usage() {
        None => Ok(()),
        Some(journal) if journal.batches == 0 => writeln!(out, "{:<8} journal not used", ""),
        Some(journal) => writeln!(
            out,
            "{:<8} journal: {} batches, at least {} laps of {} per round; up to {} not yet \
             drained at the end",
            "",
            journal.batches,
            format_number(journal.laps),
            size::format_block_size(journal.capacity_bytes),
            HumanBytes(journal.backlog_bytes),
        ),
    }
}
