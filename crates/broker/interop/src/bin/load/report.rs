//! Medians of the rounds, as a table and as JSON.

use serde_json::{Value, json};

use crate::measurement::Measurement;
use crate::workload::Workload;

/// The results of one workload: for each server, one measurement per round.
pub struct WorkloadResults {
    name: &'static str,
    messages_per_request: u32,
    pub broker: Vec<Measurement>,
    pub echo_server: Vec<Measurement>,
    pub no_op_server: Vec<Measurement>,
    pub broker_over_tls: Vec<Measurement>,
    pub other_broker: Vec<Measurement>,
}

impl WorkloadResults {
    pub fn new(workload: &Workload) -> WorkloadResults {
        let (broker, echo, no_op, tls, other) = Default::default();
        WorkloadResults {
            name: workload.name,
            messages_per_request: workload.messages_per_request,
            broker,
            echo_server: echo,
            no_op_server: no_op,
            broker_over_tls: tls,
            other_broker: other,
        }
    }
}

/// Computes a metric from the measurement of a round.
type Metric = fn(&Measurement) -> f64;

/// The metrics, with their JSON names.
const METRICS: [(&str, Metric); 11] = [
    ("mb_per_s", |outcome| outcome.payload_bytes as f64 / 1e6 / outcome.elapsed_seconds),
    ("requests_per_s", |outcome| outcome.requests as f64 / outcome.elapsed_seconds),
    ("p50_us", |outcome| outcome.latencies_us.value_at_quantile(0.5) as f64),
    ("p99_us", |outcome| outcome.latencies_us.value_at_quantile(0.99) as f64),
    ("p999_us", |outcome| outcome.latencies_us.value_at_quantile(0.999) as f64),
    ("max_us", |outcome| outcome.latencies_us.max() as f64),
    ("server_cpu_s_per_gb", |outcome| {
        1e9 * outcome.server_cpu_seconds / outcome.payload_bytes as f64
    }),
    ("client_cpu_s_per_gb", |outcome| {
        1e9 * outcome.client_cpu_seconds / outcome.payload_bytes as f64
    }),
    ("read_amplification", |outcome| outcome.read_amplification),
    ("rss_mb", |outcome| outcome.server_memory.resident_bytes as f64 / 1e6),
    ("rss_max_mb", |outcome| outcome.server_memory.peak_resident_bytes as f64 / 1e6),
];

/// Returns the median of the metric `name`, or 0 if nothing was measured.
fn median_of_metric(outcomes: &[Measurement], name: &str) -> f64 {
    let metric = METRICS.iter().find(|(known, _)| *known == name).expect("a known metric").1;
    let mut values: Vec<f64> = outcomes.iter().map(metric).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// Prints the table.
pub fn print_results_table(rows: &[WorkloadResults]) {
    println!(
        "| shape | MB/s | messages/s | p50 us | p99 us | p99.9 us | CPU s/GB | clients' | \
         read per byte | RSS MB (most) | idle server: MB/s, p99, CPU s/GB, clients' | echo: the same |"
    );
    println!("|{}", " --- |".repeat(12));
    for row in rows {
        let of = |name| median_of_metric(&row.broker, name);
        let baseline_cell = |outcomes: &[Measurement]| {
            if outcomes.is_empty() {
                return "not measured".to_owned();
            }
            format!(
                "{:.0} ({:.0} %), {:.0}, {:.2}, {:.2}",
                median_of_metric(outcomes, "mb_per_s"),
                100.0 * of("mb_per_s") / median_of_metric(outcomes, "mb_per_s"),
                median_of_metric(outcomes, "p99_us"),
                median_of_metric(outcomes, "server_cpu_s_per_gb"),
                median_of_metric(outcomes, "client_cpu_s_per_gb"),
            )
        };
        println!(
            "| {} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.2} | {:.2} | {:.2} | \
             {:.0} ({:.0}) | {} | {} |",
            row.name,
            of("mb_per_s"),
            of("requests_per_s") * f64::from(row.messages_per_request),
            of("p50_us"),
            of("p99_us"),
            of("p999_us"),
            of("server_cpu_s_per_gb"),
            of("client_cpu_s_per_gb"),
            of("read_amplification"),
            of("rss_mb"),
            of("rss_max_mb"),
            baseline_cell(&row.no_op_server),
            baseline_cell(&row.echo_server),
        );
    }
}

/// Prints a table of two series: their medians, and the first as a percentage of the second.
pub fn print_comparison(
    rows: &[WorkloadResults],
    [first, second]: [&str; 2],
    series: fn(&WorkloadResults) -> [&[Measurement]; 2],
) {
    println!(
        "\n| shape: {first} / {second} | MB/s | p50 us | p99 us | CPU s/GB | clients' | RSS MB |"
    );
    println!("|{}", " --- |".repeat(7));
    for row in rows {
        let cell = |(name, digits): (&str, usize)| {
            let [first, second] = series(row).map(|outcomes| median_of_metric(outcomes, name));
            format!("{first:.digits$} / {second:.digits$} ({:.0} %)", 100.0 * first / second)
        };
        let metrics = [
            ("mb_per_s", 1),
            ("p50_us", 0),
            ("p99_us", 0),
            ("server_cpu_s_per_gb", 2),
            ("client_cpu_s_per_gb", 2),
            ("rss_mb", 0),
        ];
        println!("| {} | {} |", row.name, metrics.map(cell).join(" | "));
    }
}

/// Formats the metrics of every round as JSON.
pub fn format_json(rows: &[WorkloadResults]) -> String {
    let round = |outcome: &Measurement| -> Value {
        let metric = |(name, metric): &(&str, Metric)| (name.to_string(), json!(metric(outcome)));
        METRICS.iter().map(metric).collect::<serde_json::Map<String, Value>>().into()
    };
    let rounds = |outcomes: &[Measurement]| outcomes.iter().map(round).collect::<Vec<Value>>();
    let row = |row: &WorkloadResults| {
        json!({
            "shape": row.name,
            "messages_per_request": row.messages_per_request,
            "broker": rounds(&row.broker),
            "idle_server": rounds(&row.no_op_server),
            "echo": rounds(&row.echo_server),
            "tls": rounds(&row.broker_over_tls),
            "other_broker": rounds(&row.other_broker),
        })
    };
    let shapes: Vec<Value> = rows.iter().map(row).collect();
    json!({ "schema": 1, "payload_bytes": crate::workload::PAYLOAD_BYTES, "shapes": shapes })
        .to_string()
}
