//! The medians of the rounds, as Markdown for people and JSON for scripts.

use std::fmt::Write;

use serde_json::{Value, json};

use crate::logs::LogKind;
use crate::workload::{Workload, WorkloadClass};

/// The JSON keys of the metrics whose medians are shown.
const METRIC_KEYS: [&str; 8] = [
    "mb_per_s",
    "mb_per_s_until_durable",
    "p50_us",
    "p99_us",
    "disk_bytes_a_payload_byte",
    "device_bytes_a_payload_byte",
    "cpu_s_per_gb",
    "peak_memory_bytes",
];

/// The results of all rounds for one log implementation in one workload class.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) log: LogKind,
    round_results: Vec<Value>,
    /// `None` if the system calls could not be counted.
    pub(crate) syscalls_per_batch: Option<f64>,
}

impl Row {
    pub(crate) fn new(log: LogKind) -> Row {
        Row { log, round_results: Vec::new(), syscalls_per_batch: None }
    }

    /// Adds the JSON that a child printed.
    pub(crate) fn add_round(&mut self, round: Value) {
        self.round_results.push(round);
    }

    /// Returns the median of a metric, or `None` if no round has it.
    fn median(&self, key: &str) -> Option<f64> {
        median(self.round_results.iter().filter_map(|round| round[key].as_f64()).collect())
    }

    /// Returns the payload bytes that each round read back and verified. `None` if a round verified
    /// nothing, or if the rounds disagree.
    fn verified_payload_bytes(&self) -> Option<u64> {
        let mut all = self.round_results.iter().map(|round| round["compared_bytes"].as_u64());
        let first = all.next()??;
        all.all(|one| one == Some(first)).then_some(first)
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut row = json!({ "log": self.log.name(), "compared_bytes": self.verified_payload_bytes(),
                              "calls_a_batch": self.syscalls_per_batch });
        for key in METRIC_KEYS {
            row[key] = json!(self.median(key));
        }
        row["rounds"] = json!(self.round_results);
        row
    }
}

/// Renders the results of one workload class as a Markdown table, preceded by a description of its
/// workload.
pub(crate) fn render_markdown(class: WorkloadClass, workload: Workload, rows: &[Row]) -> String {
    let mut table = format!(
        "\n### {}\n\n{} batches of {} x {} B from each of {} producers.\n\n",
        class.title(),
        workload.batches_per_producer,
        workload.records_per_batch,
        workload.record_bytes,
        workload.producers,
    );
    table.push_str(
        "| log | MB/s with the final sync | burst MB/s | p50 us | p99 us | on disk \
         | to the device | CPU s/GB | calls a batch | peak memory | read back |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    for row in rows {
        let cell = |key: &str| format_number(row.median(key));
        let memory = row.median("peak_memory_bytes").map(|bytes| bytes / 1e6);
        let equal = row.verified_payload_bytes() == Some(workload.payload_bytes());
        let _ = writeln!(
            table,
            "| {} | {} | {} | {} | {} | {} | {} | {} | {} | {} MB | {} |",
            row.log.name(),
            cell(METRIC_KEYS[1]),
            cell(METRIC_KEYS[0]),
            cell(METRIC_KEYS[2]),
            cell(METRIC_KEYS[3]),
            cell(METRIC_KEYS[4]),
            cell(METRIC_KEYS[5]),
            cell(METRIC_KEYS[6]),
            format_number(row.syscalls_per_batch),
            format_number(memory),
            if equal { "equal" } else { "NOT equal" },
        );
    }
    if let Some(bytes) = workload.journal_bytes {
        let laps = rows.iter().filter_map(|row| row.median("journal_laps")).reduce(f64::min);
        let _ = writeln!(
            table,
            "\n{} partitions or Raft groups. Laps of Corelog's journal of {} MiB: {}.",
            workload.record_sequence_count,
            bytes >> 20,
            format_number(laps),
        );
    }
    table
}

/// Formats a value with at least three digits and with thousands separators, or as `-` if it is
/// missing.
fn format_number(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value < 10.0 => format!("{value:.2}"),
        Some(value) if value < 100.0 => format!("{value:.1}"),
        Some(value) => {
            let digits = format!("{value:.0}");
            let mut grouped = String::new();
            for (at, digit) in digits.chars().enumerate() {
                if at > 0 && (digits.len() - at).is_multiple_of(3) {
                    grouped.push(',');
                }
                grouped.push(digit);
            }
            grouped
        }
    }
}

pub(crate) fn median(mut all: Vec<f64>) -> Option<f64> {
    all.sort_by(f64::total_cmp);
    let middle = all.len() / 2;
    match all.len() {
        0 => None,
        len if len % 2 == 1 => Some(all[middle]),
        _ => Some(f64::midpoint(all[middle - 1], all[middle])),
    }
}
