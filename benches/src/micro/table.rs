//! Result tables in Markdown and JSON, with one row per measured case and medians over the rounds.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::Cpu;
use crate::stats::{median, median_interval, widen_to_include};
use crate::units::{format_number, format_quantity, format_time};

/// The unit of a row's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// 10^6 bytes per second.
    MbPerS,
    /// Operations per second.
    PerS,
    /// Microseconds.
    Us,
    /// Milliseconds.
    Ms,
    /// 2^20 bytes.
    Mib,
    /// A plain number.
    Number,
}

/// How the engine's value is compared with the baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ratio {
    /// As a percentage of the baseline.
    Percent,
    /// As a multiple of the baseline.
    Times,
    /// No ratio: the baseline is shown only for information.
    None,
}

/// The measurements of one round for one row.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// The engine's value.
    pub engine: f64,
    /// The value that the engine is compared with, measured in the same round: the raw I/O
    /// baseline, or another reference named with [`Row::beside`].
    pub beside: Option<f64>,
    /// The CPU usage of the engine's phase.
    pub cpu: Option<Cpu>,
}

/// One measured case and its samples.
#[derive(Debug, Clone)]
pub struct Row {
    name: String,
    unit: Unit,
    ratio_format: Ratio,
    /// The name of the baseline, or empty if there is none.
    baseline_name: &'static str,
    /// The performance that the design aims for, such as "90 %", or empty if there is no target.
    performance_target: &'static str,
    samples: Vec<Sample>,
}

/// A titled table of results.
#[derive(Debug, Clone)]
pub struct Table {
    title: String,
    rows: Vec<Row>,
    /// The notes that are printed below the table.
    notes: Vec<String>,
}

impl Table {
    /// Creates an empty table.
    pub fn new(title: impl Into<String>) -> Table {
        Table { title: title.into(), rows: Vec::new(), notes: Vec::new() }
    }

    /// Returns the row named `what`. If it does not exist yet, it is created and configured by
    /// `new`.
    pub fn row(&mut self, what: &str, new: impl FnOnce(Row) -> Row) -> &mut Row {
        let at = self.rows.iter().position(|row| row.name == what).unwrap_or_else(|| {
            self.rows.push(new(Row {
                name: what.to_owned(),
                unit: Unit::Number,
                ratio_format: Ratio::Percent,
                baseline_name: "",
                performance_target: "",
                samples: Vec::new(),
            }));
            self.rows.len() - 1
        });
        &mut self.rows[at]
    }

    /// Adds a line below the table.
    pub fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    /// Prints the table as Markdown.
    pub(super) fn print(&self, allocator: &str, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "\n**{}** ({allocator})\n", self.title)?;
        writeln!(
            out,
            "| case | engine | baseline | ratio (95 % interval) | target | shard CPU idle | \
             process CPU |"
        )?;
        writeln!(out, "| --- | --- | --- | --- | --- | --- | --- |")?;
        for row in &self.rows {
            row.print(out)?;
        }
        if !self.notes.is_empty() {
            writeln!(out)?;
        }
        for note in &self.notes {
            writeln!(out, "- {note}")?;
        }
        Ok(())
    }

    /// Returns the table as JSON, including all samples.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "title": self.title,
            "rows": self.rows.iter().map(Row::to_json).collect::<Vec<_>>(),
            "notes": self.notes,
        })
    }
}

impl Row {
    /// Sets the unit of the row's values.
    #[must_use]
    pub fn unit(self, unit: Unit) -> Row {
        Row { unit, ..self }
    }

    /// Sets the name of the row's baseline, and how the engine is compared with it.
    #[must_use]
    pub fn beside(self, beside: &'static str, ratio: Ratio) -> Row {
        Row { baseline_name: beside, ratio_format: ratio, ..self }
    }

    /// Sets the design target, which is shown in the "target" column.
    #[must_use]
    pub fn reach(self, reach: &'static str) -> Row {
        Row { performance_target: reach, ..self }
    }

    /// Adds the sample of one round.
    pub fn add(&mut self, sample: Sample) {
        self.samples.push(sample);
    }

    fn values_per_round(&self, value_of: impl Fn(&Sample) -> Option<f64>) -> Vec<f64> {
        self.samples.iter().filter_map(value_of).collect()
    }

    /// Returns the ratio of engine to baseline for each round.
    fn engine_to_baseline_ratios(&self) -> Vec<f64> {
        if self.ratio_format == Ratio::None {
            return Vec::new();
        }
        self.values_per_round(|sample| Some(sample.engine / sample.beside?))
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let engine = self.format_median(&self.values_per_round(|sample| Some(sample.engine)));
        let beside = match self.format_median(&self.values_per_round(|sample| sample.beside)) {
            text if text.is_empty() => String::new(),
            text => format!("{text} ({})", self.baseline_name),
        };
        let share = |value_of: &dyn Fn(Cpu) -> f64| {
            let values = self.values_per_round(|sample| sample.cpu.map(value_of));
            median(&values).map_or(String::new(), |value| format!("{:.0} %", value * 100.0))
        };
        let shard_idle = share(&|cpu| (1.0 - cpu.shard).max(0.0));
        let process = share(&|cpu| cpu.process);
        writeln!(
            out,
            "| {} | {engine} | {beside} | {} | {} | {shard_idle} | {process} |",
            self.name,
            self.format_ratio(),
            self.performance_target
        )
    }

    fn format_median(&self, values: &[f64]) -> String {
        let Some(estimate) = median(values) else { return String::new() };
        match self.unit {
            Unit::MbPerS => format!("{} MB/s", format_number(estimate)),
            Unit::PerS => format!("{} /s", format_number(estimate)),
            Unit::Us => format_time(estimate),
            Unit::Ms => format_quantity(estimate, "ms"),
            Unit::Mib => format!("{} MiB", format_number(estimate)),
            Unit::Number => format!("{estimate:.2}"),
        }
    }

    /// Returns the engine's median divided by the baseline's median, which is the ratio that the
    /// table shows.
    fn ratio_of_medians(&self) -> Option<f64> {
        let engine = median(&self.values_per_round(|sample| Some(sample.engine)))?;
        let beside = median(&self.values_per_round(|sample| sample.beside))?;
        (self.ratio_format != Ratio::None).then_some(engine / beside)
    }

    fn format_ratio(&self) -> String {
        let ratios = self.engine_to_baseline_ratios();
        let Some(estimate) = self.ratio_of_medians() else { return String::new() };
        let format_value = |ratio: f64| match self.ratio_format {
            Ratio::Percent => format!("{:.0}", ratio * 100.0),
            _ => format!("{ratio:.2}"),
        };
        let sign = match self.ratio_format {
            Ratio::Percent => "%",
            _ => "x",
        };
        match median_interval(&ratios).map(|interval| widen_to_include(interval, estimate)) {
            None => format!("{} {sign}", format_value(estimate)),
            Some((low, high)) => {
                format!(
                    "{} {sign} ({} to {})",
                    format_value(estimate),
                    format_value(low),
                    format_value(high)
                )
            }
        }
    }

    fn to_json(&self) -> Value {
        let ratios = self.engine_to_baseline_ratios();
        json!({
            "what": self.name,
            "unit": match self.unit {
                Unit::MbPerS => "MB/s",
                Unit::PerS => "1/s",
                Unit::Us => "us",
                Unit::Ms => "ms",
                Unit::Mib => "MiB",
                Unit::Number => "1",
            },
            "engine": median(&self.values_per_round(|sample| Some(sample.engine))),
            "beside": median(&self.values_per_round(|sample| sample.beside)),
            "beside_what": self.baseline_name,
            "ratio_of_medians": self.ratio_of_medians(),
            "ratio": median(&ratios),
            "ratio_interval": median_interval(&ratios).map(|(low, high)| [low, high]),
            "reach": self.performance_target,
            "shard_cpu": median(&self.values_per_round(|sample| sample.cpu.map(|cpu| cpu.shard))),
            "process_cpu": median(&self.values_per_round(|sample| sample.cpu.map(|cpu| cpu.process))),
            "rounds": {
                "engine": self.values_per_round(|sample| Some(sample.engine)),
                "beside": self.values_per_round(|sample| sample.beside),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_table() -> Table {
        let mut table = Table::new("append");
        for round in 1..=6 {
            let sample = Sample {
                engine: 1000.0 + f64::from(round),
                beside: Some(2.0 * (1000.0 + f64::from(round))),
                cpu: Some(Cpu { shard: 0.25, process: 1.5 }),
            };
            let new =
                |row: Row| row.unit(Unit::MbPerS).beside("ring", Ratio::Percent).reach("90 %");
            table.row("one", new).add(sample);
        }
        table
            .row("other", |row| row.unit(Unit::Us))
            .add(Sample { engine: 9.5, ..Sample::default() });
        table
    }

    #[test]
    fn a_printed_row_shows_the_medians_of_its_rounds() {
        let mut text = Vec::new();
        sample_table().print("no allocator", &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let row =
            "| one | 1,004 MB/s | 2,007 MB/s (ring) | 50 % (50 to 50) | 90 % | 75 % | 150 % |";
        assert!(text.contains(row), "{text}");
        assert!(text.contains("| other | 9.50 us |  |  |  |  |  |"), "{text}");
    }

    #[test]
    fn the_json_table_contains_the_samples_of_every_round() {
        let json = sample_table().to_json();
        assert_eq!(json["rows"][0]["rounds"]["engine"].as_array().unwrap().len(), 6);
        assert_eq!(json["rows"][0]["ratio"], 0.5);
        assert_eq!(json["rows"][0]["ratio_of_medians"], 0.5);
        assert!(json["rows"][1]["ratio"].is_null());
    }
}
