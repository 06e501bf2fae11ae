//! The report as a self-contained HTML page, with inline styles and charts, and no scripts or
//! network access.
//!
//! The page is rendered from the JSON of a run, either by `run --html` or, from a file, by
//! `report`. The JSON is therefore untrusted input, and all its strings are escaped.

mod charts;
mod markup;
pub(crate) mod multi_run_page;
mod plot;
mod series_charts;
mod summary_cards;

use std::fmt::Write;

use serde_json::Value;

use super::warnings::is_interrupted;
use charts::{PhaseView, measured_phases};
use markup::{
    escape, format_number, key_value_table, number_at_json_pointer, quantity_html,
    string_at_json_pointer,
};

const STYLE: &str = include_str!("style.css");

/// The text of the page's final section, which explains the methodology.
const METHODOLOGY_HTML: &str = "\
<p>Each engine phase alternates with the same I/O on a raw io_uring (the raw I/O baseline; \
blocking threads where io_uring is unavailable) on the same disk, so changes in disk speed affect both. \
If several raw ways give the same guarantee, the fastest counts. The percentage of raw speed is the engine&#39;s \
median divided by the baseline&#39;s. For a latency it is the \
raw time divided by the engine&#39;s. Its 95 % confidence interval comes from the ratios of \
the rounds, and needs 6 of them.</p>
<p>The main figure of append includes the final sync, as does its baseline. A burst rate ends at \
the last acknowledgement, when data may only have reached a write cache. If the engine also synced \
earlier, its burst is not comparable to that of raw I/O, and the raw baseline is repeated with as \
many syncs per byte.</p>
<p>The matched baseline adds the work that no log can avoid: it uses several files, copies every \
byte that it writes and checksums every byte that it reads. A resource is named as the limit if \
the phase used at least 80 % of it.</p>
<p>Where a phase&#39;s main figure is a time, that figure is its p50. \
All percentiles, and the latency chart, come from one histogram of all samples. In a closed \
loop each operation waits for an earlier one to complete, so latencies are service times. In an \
open loop they are measured from the scheduled start.</p>
<p>Resource usage covers the whole process, including producers and consumers. Device counters \
include other processes. System call counts exclude operations submitted through io_uring.</p>
";

/// Renders the complete page from the JSON of a run.
pub(crate) fn render_page(run: &Value) -> String {
    let run = &without_redundant_values(run);
    let phases = measured_phases(run);
    let mut body =
        page_header(&title(run), run) + &summary_cards::render_summary_cards(run, &phases);
    if is_interrupted(run) {
        body += &warning_paragraph("The run was interrupted, so its results are partial.");
    }
    body.extend(super::warnings::warnings_of_run(run).map(warning_paragraph));
    body += &summary_cards::render_detail_cards(run, &phases);
    let mut section = |title: &str, content: Option<String>| {
        if let Some(content) = content {
            let _ = writeln!(body, "<section><h2>{title}</h2>\n{content}</section>");
        }
    };
    section("Throughput over time", charts::throughput_chart(&phases));
    section(
        "Percentage of the raw I/O baseline per round",
        charts::baseline_percent_per_round_chart(&phases),
    );
    section("Latency", charts::latency_chart(run, &phases));
    section("CPU", charts::cpu_chart(&phases));
    section("Figures", (!phases.is_empty()).then(|| render_phase_table(&phases, &METRIC_ROWS)));
    section(
        "Resource usage",
        (!phases.is_empty()).then(|| render_phase_table(&phases, &RESOURCE_USAGE_ROWS)),
    );
    section("Settings", Some(key_value_table(&run["settings"], "not set")));
    section("Raw I/O baseline", Some(key_value_table(&run["ceiling"], "not measured")));
    section("Machine", Some(key_value_table(&run["machine"], "unknown")));
    section("Methodology", Some(METHODOLOGY_HTML.to_owned()));
    html_document(&title(run), &body)
}

/// Returns a copy of the run's JSON without values that the page would show twice. The baseline's
/// median synced-write latency is stored under two keys.
fn without_redundant_values(run: &Value) -> Value {
    let mut shown = run.clone();
    if let Some(Value::Object(synced)) = shown.pointer_mut("/ceiling/sync_write_latency_us") {
        synced.retain(|key, _| key != "p50");
    }
    shown
}

fn warning_paragraph(sentence: &str) -> String {
    format!("<p class=\"doubt\">{}</p>\n", escape(sentence))
}

fn html_document(title: &str, body: &str) -> String {
    let title = escape(title);
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta \
         name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n\
         <body>\n{body}</body>\n</html>\n"
    )
}

fn title(run: &Value) -> String {
    let machine = &run["machine"];
    let or = |path: &str, unknown: &'static str| match string_at_json_pointer(machine, path) {
        "" => unknown.to_owned(),
        known => known.to_owned(),
    };
    format!(
        "Corelog on {} ({})",
        or("/file_system", "an unknown file system"),
        or("/mount_source", "an unknown device")
    )
}

fn page_header(title: &str, run: &Value) -> String {
    let mut header = format!("<header><h1>{}</h1>\n", escape(title));
    let known = |words: String| (!words.trim().is_empty()).then_some(words);
    let machine = &run["machine"];
    let cpus =
        number_at_json_pointer(machine, "/cpus").map(|cpus| format!("{} x ", format_number(cpus)));
    let commit =
        known(format!(" {}", string_at_json_pointer(run, "/program/commit"))).unwrap_or_default();
    let parts = [
        number_at_json_pointer(run, "/started_unix_s").map(format_date),
        known(format!(
            "{}{}",
            cpus.unwrap_or_default(),
            string_at_json_pointer(machine, "/cpu_model")
        )),
        known(string_at_json_pointer(machine, "/kernel").to_owned())
            .map(|kernel| format!("Linux {kernel}")),
        known(string_at_json_pointer(machine, "/file_system_note").to_owned()),
        known(format!("corelog-bench {}{commit}", string_at_json_pointer(run, "/program/version"))),
        (run["settings"]["journal"] == true).then(|| "journal".to_owned()),
        is_interrupted(run).then(|| "interrupted".to_owned()),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let _ = writeln!(header, "<p class=\"sub\">{}</p></header>", escape(&parts.join(" \u{b7} ")));
    header
}

/// Formats a Unix time like `2026-11-30 10:48 UTC`.
fn format_date(unix_s: f64) -> String {
    let since_epoch = jiff::SignedDuration::from_secs(unix_s.clamp(0.0, 253_402_300_799.0) as i64);
    let epoch = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0);
    epoch.saturating_add(since_epoch).strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// A row of a table with one column per phase: its label, and the JSON pointer to its value.
type RowLabelAndJsonPointer = (&'static str, &'static str);

const METRIC_ROWS: [RowLabelAndJsonPointer; 15] = [
    ("MB/s, median round", "/mb_per_s"),
    ("MB/s of the burst, median round", "/burst/mb_per_s"),
    ("messages per second, median round", "/messages_per_s"),
    ("operations per second, median round", "/operations_per_s"),
    ("operations, all rounds", "/operations"),
    ("MB transferred, all rounds", "/bytes"),
    ("seconds measured, all rounds", "/elapsed_s"),
    ("p50", "/latency_us/p50"),
    ("p90", "/latency_us/p90"),
    ("p99", "/latency_us/p99"),
    ("p99.9", "/latency_us/p999"),
    ("max", "/latency_us/max"),
    ("service time p50", "/service_latency_us/p50"),
    ("service time p99", "/service_latency_us/p99"),
    ("MB/s of the matched baseline", "/matched_mb_per_s"),
];

const RESOURCE_USAGE_ROWS: [RowLabelAndJsonPointer; 25] = [
    ("device operations per second", "/usage/device_operations_per_s"),
    ("IOPS used, %", "/limit/iops_share"),
    ("bandwidth used, %", "/limit/bandwidth_share"),
    ("CPU used, %", "/limit/cpu_share"),
    ("CPU, % of a core", "/usage/cpu_percent"),
    ("CPU, seconds per GB", "/usage/cpu_s_per_gb"),
    ("context switches, voluntary", "/usage/context_switches_voluntary"),
    ("context switches, involuntary", "/usage/context_switches_involuntary"),
    ("page faults, minor", "/usage/page_faults_minor"),
    ("page faults, major", "/usage/page_faults_major"),
    ("read system calls (without io_uring)", "/usage/read_syscalls_without_io_uring"),
    ("write system calls (without io_uring)", "/usage/write_syscalls_without_io_uring"),
    ("process writes, MB", "/usage/process_written_bytes"),
    ("device writes, MB", "/usage/device_written_bytes"),
    ("device reads, MB", "/usage/device_read_bytes"),
    ("device read requests", "/usage/device_reads"),
    ("device write requests", "/usage/device_writes"),
    ("device flushes", "/usage/device_flushes"),
    ("device bytes per byte appended", "/usage/device_bytes_per_appended_byte"),
    ("journaled batches", "/usage/journal/batches"),
    ("journal writes, MB", "/usage/journal/written_bytes"),
    ("journal laps, fewest in a round", "/usage/journal/laps"),
    ("not yet drained at the end, MB", "/usage/journal/backlog_bytes"),
    ("peak memory, MB", "/usage/peak_rss_bytes"),
    ("page cache growth, MB", "/usage/page_cache_growth_bytes"),
];

/// Returns the factor that converts a JSON value to the table's unit: bytes to MB, and fractions to
/// percent.
fn unit_conversion_factor(path: &str) -> f64 {
    if path.ends_with("bytes") {
        1e-6
    } else if path.ends_with("share") {
        100.0
    } else {
        1.0
    }
}

fn render_phase_table(phases: &[PhaseView<'_>], rows: &[RowLabelAndJsonPointer]) -> String {
    let mut table =
        String::from("<div class=\"wide\"><table class=\"figures\"><thead><tr><th></th>");
    for phase in phases {
        let _ = write!(table, "<th>{}</th>", escape(phase.name));
    }
    table.push_str("</tr></thead><tbody>");
    // Omit rows for which no phase has a value.
    let is_known = |row: &&RowLabelAndJsonPointer| {
        phases.iter().any(|phase| number_at_json_pointer(phase.json, row.1).is_some())
    };
    for (label, path) in rows.iter().filter(is_known) {
        let _ = write!(table, "<tr><th>{label}</th>");
        for phase in phases {
            let cell = match number_at_json_pointer(phase.json, path) {
                value if path.contains("latency_us") => quantity_html(value, "us"),
                value => format_number(
                    value.map_or(f64::NAN, |value| value * unit_conversion_factor(path)),
                ),
            };
            let _ = write!(table, "<td>{cell}</td>");
        }
        table.push_str("</tr>");
    }
    table + "</tbody></table></div>\n"
}

#[cfg(test)]
mod tests;
