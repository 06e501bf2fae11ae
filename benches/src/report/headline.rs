//! What a reader sees first: one row of figures per phase, and a few sentences about them.
//!
//! The text report and the HTML cards both show these, and `compare` uses the same names. They are
//! derived from the JSON of a run, which may come from any release.

use serde_json::Value;

use super::summary::{BaselineComparison, PhaseSummary, main_figure};
use crate::units::{format_percent, format_quantity, format_time};

/// The baseline that syncs as often as the engine is mentioned if its rate differs from that of the
/// table's baseline by more than this fraction.
const NOTABLE_BASELINE_DIFFERENCE: f64 = 0.1;

/// The name of the append phase's figure if its time ends at the last acknowledgement.
pub(crate) const BURST_TITLE: &str = "append, burst";

/// The phases whose operations are appends.
pub(crate) const APPEND_PHASES: [&str; 4] =
    ["append", "durable", "durable_shared", "durable_spread"];

/// Returns the plain name of a phase's main figure.
pub(crate) fn phase_title(phase: &str) -> &str {
    match phase {
        "append" => "append with the final sync",
        "tail" => "tail poll during appends",
        "catch_up" => "cold poll during appends",
        "poll" => "cold poll",
        "verify" => "verify, without the engine",
        "durable" => "single durable append, p50",
        "durable_shared" => "durable, one partition",
        "durable_spread" => "durable, a partition each",
        "open_clean" => "startup after a close",
        "open_killed" => "startup after a kill",
        other => other,
    }
}

/// Whether a phase's share of the raw I/O baseline is meaningful. Tail polls run at the pace of the
/// appends, and their baseline is a write that does not sync.
pub(crate) fn has_meaningful_share(phase: &str) -> bool {
    phase != "tail"
}

/// Whether a phase is a single operation per round, which has no useful percentiles.
pub(crate) fn is_startup(phase: &str) -> bool {
    matches!(phase, "open_clean" | "open_killed")
}

/// The main figures of a phase.
#[derive(Debug)]
pub(super) struct Headline<'a> {
    pub(super) title: &'a str,
    /// The unit of `engine` and of the baseline.
    pub(super) unit: &'a str,
    pub(super) engine: Option<f64>,
    pub(super) raw: Option<BaselineComparison>,
    pub(super) p99_us: Option<f64>,
}

impl<'a> Headline<'a> {
    pub(super) fn of_phase(run: &'a Value, name: &'a str) -> Headline<'a> {
        let PhaseSummary { engine, raw, with_sync, .. } = PhaseSummary::from_run_json(run, name);
        let main = main_figure(&run[name], &run[name]);
        let is_burst = main.is_none() && engine.is_some();
        let has_final_sync = run[name]["burst"].is_object() && !is_burst;
        Headline {
            title: if is_burst { BURST_TITLE } else { phase_title(name) },
            unit: run[name]["figure"]["unit"].as_str().unwrap_or_default(),
            engine: main.or(engine),
            raw: if has_final_sync {
                with_sync
            } else {
                raw.filter(|_| has_meaningful_share(name))
            },
            p99_us: run[name]["latency_us"]["p99"].as_f64().filter(|_| !is_startup(name)),
        }
    }
}

/// Returns sentences on the slowest append and on what limits the phases.
pub(super) fn findings(run: &Value) -> Vec<String> {
    let limits = [
        ("append", "Appends"),
        ("poll", "Cold polls"),
        ("durable_shared", "Durable appends to one partition"),
        ("durable_spread", "Durable appends to a partition each"),
    ];
    let limits = limits.into_iter().filter_map(|(phase, subject)| limit(&run[phase], subject));
    slowest_append(run).into_iter().chain(limits).chain(effect_of_syncs(run)).collect()
}

fn slowest_append(run: &Value) -> Option<String> {
    let maximum = |name| Some((run[name]["latency_us"]["max"].as_f64()?, &run[name]));
    let maxima = APPEND_PHASES.into_iter().filter_map(maximum);
    let (slowest, phase) = maxima.max_by(|a, b| a.0.total_cmp(&b.0))?;
    let start = if phase["loop"] == "open" { " from its scheduled start" } else { "" };
    Some(format!("The slowest append took {}{start}.", format_time(slowest)))
}

fn limit(phase: &Value, subject: &str) -> Option<String> {
    let limit = &phase["limit"];
    // Results up to 0.1.5 check the bandwidth of appends only against a burst.
    let is_fully_measured = limit["iops_share"].is_number()
        && limit["cpu_share"].is_number()
        && (phase["burst"].is_null() || limit["sustained_bandwidth_share"].is_number());
    let predicate = match limit["resource"].as_str()? {
        "iops" => "are limited by the disk's operations per second",
        "bandwidth" => "are limited by the disk's bandwidth",
        "cpu" => "are limited by the CPU",
        _ if phase["loop"] == "open" => "are paced by --rate, and raw I/O is not",
        _ if is_fully_measured => "saturate neither the disk nor a CPU",
        _ => return None,
    };
    Some(format!("{subject} {predicate}."))
}

/// Some disks are slower if they sync as they write. Older results can also show that they are faster.
fn effect_of_syncs(run: &Value) -> Option<String> {
    let summary = PhaseSummary::from_run_json(run, "append");
    let (often, name) = summary.periodic_sync_baseline_comparison(&run["append"])?;
    let difference = often.baseline / summary.with_sync.as_ref()?.baseline - 1.0;
    (difference.abs() > NOTABLE_BASELINE_DIFFERENCE && run["append"]["loop"] != "open").then(|| {
        let share = format_percent(often.fraction);
        let rate = format_quantity(often.baseline, "MB/s");
        format!("Appends reach {share} of {name} ({rate}).")
    })
}
