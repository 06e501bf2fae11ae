//! The text report: a table with one row per phase, a few lines about it, and any warnings.

use std::io::{self, Write};

use corelog_cli::units::HumanBytes;
use serde_json::Value;

use super::headline::{Headline, findings};
use super::{Detail, Report};
use crate::run::RunEndReason;
use crate::table::format_table;
use crate::units::{format_percent, format_short_quantity, format_time};

impl Report<'_> {
    pub(crate) fn print(&self, detail: Detail, out: &mut dyn Write) -> io::Result<()> {
        let run = self.to_json();
        self.print_table(&run, out)?;
        print_paragraph(&findings(&run), out)?;
        match detail {
            Detail::Brief => print_paragraph(&self.setup_lines(&run), out)?,
            Detail::Full => {
                writeln!(out)?;
                self.print_details(&run, out)?;
            }
        }
        print_paragraph(&self.notes_and_warnings(), out)
    }

    fn print_table(&self, run: &Value, out: &mut dyn Write) -> io::Result<()> {
        let rows = self.results.phases.iter().map(|phase| {
            let Headline { title, unit, engine, raw, p99_us } = Headline::of_phase(run, phase.name);
            [
                title.to_owned(),
                engine.map_or("not run".to_owned(), |it| format_short_quantity(it, unit)),
                raw.as_ref().map(|it| format_short_quantity(it.baseline, unit)).unwrap_or_default(),
                raw.map(|raw| format_percent(raw.fraction)).unwrap_or_default(),
                p99_us.map(format_time).unwrap_or_default(),
            ]
        });
        writeln!(out, "{}", format_table(["", "Corelog", "raw I/O", "of raw", "p99"], 0, rows))
    }

    /// Returns what a reader must know to interpret the table.
    fn setup_lines(&self, run: &Value) -> Vec<String> {
        let Report { settings, machine, results, .. } = self;
        let counts = results.phases.iter().map(|phase| phase.rounds.len());
        let rounds = describe_rounds(counts.max().unwrap_or(0));
        let load = self.phase("append").and_then(|phase| phase.rounds.first()).map(|round| {
            let bytes = HumanBytes(round.stats.bytes);
            let batch = HumanBytes(results.mean_batch_bytes);
            format!(" of {bytes} in batches of {batch}")
        });
        let disk =
            machine.file_system.as_ref().map(|it| format!(", on {} ({})", it.fs_type, it.source));
        let journal = if settings.journal.is_some() { ", with the journal" } else { "" };
        let has_no_uring = run["ceiling"]["granted"]["fallback"].is_string();
        let lines = [
            Some(format!(
                "{rounds}{}{journal}{}.",
                load.unwrap_or_default(),
                disk.unwrap_or_default()
            )),
            has_no_uring.then(|| "Raw I/O uses blocking threads instead of io_uring.".to_owned()),
            machine.file_system_note().map(|_| {
                "This ext4 has no journal, which makes metadata updates cheap for both sides."
                    .to_owned()
            }),
            Some(
                "Add --verbose for the setup, more percentiles, CPU use and other baselines."
                    .to_owned(),
            ),
        ];
        lines.into_iter().flatten().collect()
    }

    fn notes_and_warnings(&self) -> Vec<String> {
        let early_end = match self.results.end_reason {
            RunEndReason::Complete => None,
            RunEndReason::TimeLimit => Some(
                "The run reached its time limit, so it has fewer rounds than planned. Set --total \
                 and --rounds to choose its length.",
            ),
            RunEndReason::Interrupted => {
                Some("The run was interrupted, so its results are partial.")
            }
        };
        let notes = self.results.notes.iter().map(|note| format!("note: {note}"));
        let warnings = early_end.map(str::to_owned).into_iter().chain(self.validity_warnings());
        notes.chain(warnings.map(|warning| format!("warning: {warning}"))).collect()
    }
}

/// Prints the lines after an empty one, unless there are none.
fn print_paragraph(lines: &[String], out: &mut dyn Write) -> io::Result<()> {
    if lines.is_empty() { Ok(()) } else { writeln!(out, "\n{}", lines.join("\n")) }
}

pub(crate) fn describe_rounds(count: usize) -> String {
    if count <= 1 { "One round".to_owned() } else { format!("Medians of {count} rounds") }
}
