//! Reads a phase's figures from the JSON of a run, for the text, the HTML report and `compare`.

use corelog_cli::units::HumanBytes;
use serde_json::Value;

use crate::stats::{fraction_of_baseline_speed, widen_to_include};

/// Returns the key of a phase in `ratio` and `ratio_interval_95`.
pub(crate) fn ratio_key(phase: &str) -> &str {
    if phase == "durable" { "durable_p50" } else { phase }
}

/// Returns the main figure in `measured`, which is `phase` itself, one of its rounds or a burst.
pub(crate) fn main_figure(phase: &Value, measured: &Value) -> Option<f64> {
    match phase["figure"]["unit"].as_str() {
        Some("us") => measured["latency_us"]["p50"].as_f64(),
        Some("ms") => Some(measured["latency_us"]["p50"].as_f64()? / 1e3),
        Some("/s") => measured["operations_per_s"].as_f64(),
        _ => measured["mb_per_s"].as_f64(),
    }
}

/// Returns the main figure in `measured` divided by its raw I/O baseline.
pub(crate) fn ratio_to_baseline(phase: &Value, measured: &Value) -> Option<f64> {
    Some(main_figure(phase, measured)? / measured["ceiling"].as_f64()?)
}

/// A phase's result, compared with each baseline that was measured.
#[derive(Debug)]
pub(super) struct PhaseSummary {
    /// The engine's result, in the unit given by the phase's JSON key `figure.unit`. If the phase
    /// measures latency, this is the p50 of all samples. For appends, it is the burst.
    pub(super) engine: Option<f64>,
    pub(super) raw: Option<BaselineComparison>,
    pub(super) matched: Option<BaselineComparison>,
    pub(super) with_sync: Option<BaselineComparison>,
    equal_syncs: Option<BaselineComparison>,
}

/// The engine's result compared with one baseline.
#[derive(Debug)]
pub(super) struct BaselineComparison {
    pub(super) engine: f64,
    pub(super) baseline: f64,
    /// The fraction of the baseline's speed that the engine reached. It is computed from `engine`
    /// and `baseline` rather than from per-round ratios, so that the three printed numbers agree.
    /// Higher is better.
    pub(super) fraction: f64,
    pub(super) interval_95: Option<(f64, f64)>,
}

impl PhaseSummary {
    /// Summarises the phase `name` in the JSON of a run.
    pub(super) fn from_run_json(run: &Value, name: &str) -> PhaseSummary {
        let phase = &run[name];
        let is_time = phase["figure"]["lower_is_better"] == true;
        let compare = |measured: &Value, baseline: &Value, ratios: &Value| {
            let engine = main_figure(phase, measured)?;
            let baseline = baseline.as_f64()?;
            let fraction = fraction_of_baseline_speed(engine, baseline, is_time);
            let bound =
                |at: usize| Some(fraction_of_baseline_speed(ratios[at].as_f64()?, 1.0, is_time));
            let bounds = bound(0).zip(bound(1));
            let interval_95 = bounds.map(|(a, b)| widen_to_include((a.min(b), a.max(b)), fraction));
            fraction.is_finite().then_some(BaselineComparison {
                engine,
                baseline,
                fraction,
                interval_95,
            })
        };
        let main = compare(phase, &phase["ceiling"], &run["ratio_interval_95"][ratio_key(name)]);
        let (unsynced, raw, with_sync) = match &phase["burst"] {
            Value::Null => (phase, main, None),
            burst => (burst, compare(burst, &burst["ceiling"], &Value::Null), main),
        };
        PhaseSummary {
            engine: main_figure(phase, unsynced),
            raw,
            matched: compare(unsynced, &phase["matched_mb_per_s"], &Value::Null),
            with_sync,
            equal_syncs: compare(phase, &phase["equal_syncs"]["ceiling_mb_per_s"], &Value::Null),
        }
    }

    /// Returns the comparison with the baseline that syncs periodically, and its label, if that
    /// baseline ran in `phase`.
    pub(super) fn periodic_sync_baseline_comparison(
        &self,
        phase: &Value,
    ) -> Option<(&BaselineComparison, &'static str)> {
        let raw = &phase["equal_syncs"];
        let name = match raw["capped"] == true {
            true => "raw that syncs once per --ceiling-block",
            false => "raw that syncs as often",
        };
        (raw["ceiling_syncs"].as_u64()? > 0).then_some((self.equal_syncs.as_ref()?, name))
    }
}

/// Returns a line that states how often the engine and the baseline synced, given the JSON of a
/// phase.
pub(super) fn sync_counts_line(phase: &Value) -> Option<String> {
    let count = |key: &str| phase["equal_syncs"][key].as_u64();
    let side = |syncs, bytes| Some(format!("{} in {}", count(syncs)?, HumanBytes(count(bytes)?)));
    let engine = side("engine_syncs", "engine_bytes").unwrap_or("on every write".to_owned());
    let raw = side("ceiling_syncs", "ceiling_bytes")?;
    Some(format!("earlier syncs: engine {engine}, raw {raw}"))
}

/// Returns the label prefix for a phase's rate. An append rate without the final sync is labelled
/// as a burst rate.
pub(super) fn unsynced_rate_label_prefix(phase: &str) -> &'static str {
    if phase == "append" { "burst: " } else { "" }
}
