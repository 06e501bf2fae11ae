//! The report for people: a few lines per phase.

use std::io::{self, Write};

use serde_json::Value;

use super::Report;
use super::summary::{Share, Summary, burst_prefix, syncs_line};
use crate::account::Used;
use crate::ceiling::sweep::{describe, write_fio_hint};
use crate::latency::Latency;
use crate::results::{Figure, Phase};
use crate::run::Ended;
use crate::size;
use crate::units::{figure, percent, quantity, time};

impl Report<'_> {
    /// The report for people.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let Report { settings, machine, outcome, .. } = self;
        writeln!(out, "{}", machine.line())?;
        writeln!(
            out,
            "{}, runtime {}{}, rounds {}{}",
            settings.line(outcome.batch_bytes),
            settings.runtime,
            settings.journal_words(),
            outcome.rounds,
            ended_words(outcome.ended),
        )?;
        if let Some(granted) = outcome.granted {
            writeln!(
                out,
                "raw I/O baseline: rings {}, requests {} x {} each, O_DIRECT, new preallocated \
                 files; {}",
                settings.shape.rings,
                settings.shape.depth,
                size::human_block(settings.shape.block as u64),
                describe(granted),
            )?;
            write_fio_hint(out, granted)?;
        }
        if let Some(files) = outcome.matched_files {
            let work = "every byte copied before a write and checksummed after a read";
            writeln!(out, "matched baseline: files {files}, {work}")?;
        }
        writeln!(out)?;
        let json = self.to_json();
        for phase in &outcome.phases {
            self.print_phase(out, phase, &json)?;
        }
        for note in outcome.notes.iter().chain(&self.doubts()) {
            writeln!(out, "\n{note}")?;
        }
        Ok(())
    }

    fn print_phase(&self, out: &mut dyn Write, phase: &Phase, run: &Value) -> io::Result<()> {
        let name = phase.name;
        let summary = Summary::of(run, name);
        let Some(engine) = summary.engine else {
            return writeln!(out, "{name:<8} not run");
        };
        let value = |value| quantity(value, phase.figure.unit());
        let compared = |share: &Share, baseline: &str, method: &str| {
            let interval = share.interval_95.map_or(String::new(), |(low, high)| {
                format!(", 95 % interval {} to {}", percent(low), percent(high))
            });
            let (fraction, value) = (percent(share.fraction), value(share.baseline));
            format!("{fraction} of {baseline} ({method}{value}){interval}")
        };
        let raw = match &summary.raw {
            Some(raw) => compared(raw, "raw", &format!("{}: ", self.ceiling_words(phase))),
            None => "raw I/O baseline not measured".to_owned(),
        };
        let synced = summary.with_sync.as_ref().map(|synced| {
            let raw = compared(synced, "raw with its sync", "");
            format!("{} with the final sync, {raw}", value(synced.engine))
        });
        let burst = burst_prefix(name);
        let lines = [
            synced,
            summary.of_syncing(&run[name]).map(|(share, raw)| compared(share, raw, "")),
            syncs_line(&run[name]),
            Some(format!("{burst}{}, {raw}", value(engine))),
            summary.matched.as_ref().map(|it| format!("{burst}{}", compared(it, "matched", ""))),
        ];
        for (number, line) in lines.into_iter().flatten().enumerate() {
            writeln!(out, "{:<8} {line}", if number == 0 { name } else { "" })?;
        }
        self.print_latency(out, phase)?;
        print_usage(out, phase)?;
        self.print_limit(out, phase)?;
        print_journal(out, phase)
    }

    fn print_limit(&self, out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
        let used = Used::merged(phase.rounds.iter().map(|round| &round.used));
        let operations = match used.and_then(|used| used.device_operations_per_s()) {
            Some(rate) => format!("{} device operations/s", figure(rate)),
            None => "no device counters".to_owned(),
        };
        writeln!(out, "{:<8} {operations}; {}", "", self.utilisation(phase).words())
    }
}

impl Report<'_> {
    /// What a phase is held against; for the synced write, by which method.
    fn ceiling_words(&self, phase: &Phase) -> String {
        let (method, synced) = self.outcome.synced.best();
        if phase.name == "durable" && synced.count() > 0 {
            return format!("{}, {}", phase.ceiling, method.name());
        }
        phase.ceiling.to_owned()
    }

    /// How long operations took, and what an answer meant.
    fn print_latency(&self, out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
        let line = |out: &mut dyn Write, latency: &Latency, what: &str| {
            let (line, count) = (self.percentiles.line(latency), latency.count());
            // The count is how much a percentile is worth.
            writeln!(out, "{:<8} {line} per {what} ({count} samples)", "")
        };
        let Some(response) = phase.response() else {
            return line(out, &phase.service(), phase.operation);
        };
        line(out, &response, &format!("{}, from its intended start", phase.operation))?;
        line(out, &phase.service(), "operation, from its real start (service time)")
    }
}

/// What the phase cost, as far as it is known.
fn print_usage(out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
    let Some(used) = Used::merged(phase.rounds.iter().map(|round| &round.used)) else {
        return Ok(());
    };
    let mut words = Vec::new();
    if let (Some(percent), Some(cpu)) = (used.cpu_percent(), used.cpu()) {
        let operations = phase.service().count().max(1);
        let cost = match used.cpu_s_per_gb(phase.bytes()) {
            Some(per_gb) if phase.figure == Figure::MbPerS => format!("{} s/GB", figure(per_gb)),
            _ => format!("{} per operation", time(cpu.as_secs_f64() * 1e6 / operations as f64)),
        };
        words.push(format!("CPU {} % of a core, {cost}", figure(percent)));
    }
    if !phase.answered_when.is_empty()
        && let Some(times) = used.write_amplification(phase.bytes())
    {
        words.push(format!("{} device bytes per byte appended", figure(times)));
    }
    if matches!(phase.name, "poll" | "catch_up")
        && let Some(times) = used.read_amplification(phase.bytes())
    {
        words.push(format!("{} bytes read per byte served", figure(times)));
    }
    if let Some(peak) = used.peak_rss_bytes {
        words.push(format!("peak memory {}", size::human(peak)));
    }
    if words.is_empty() {
        return Ok(());
    }
    writeln!(out, "{:<8} {}", "", words.join("; "))
}

fn print_journal(out: &mut dyn Write, phase: &Phase) -> io::Result<()> {
    match phase.journal() {
        None => Ok(()),
        Some(journal) if journal.batches == 0 => writeln!(out, "{:<8} journal not used", ""),
        Some(journal) => writeln!(
            out,
            "{:<8} journal: {} batches, at least {} laps of {} per round; up to {} not yet \
             drained at the end",
            "",
            journal.batches,
            figure(journal.laps),
            size::human_block(journal.capacity_bytes),
            size::human(journal.backlog_bytes),
        ),
    }
}

fn ended_words(ended: Ended) -> &'static str {
    match ended {
        Ended::Complete => "",
        Ended::TimeLimit => " (time limit reached; set --rounds or --total to override it)",
        Ended::Interrupted => " (interrupted)",
    }
}
