//! The main metrics of a phase, shared by the text, HTML and JSON reports and by `compare`.
//!
//! They are derived from keys that every release writes, so they are also available for older
//! results.

use corelog_cli::units::HumanBytes;
use serde::Serialize;
use serde_json::Value;

use super::json::baseline_ratio_json_key;
use crate::stats::{fraction_of_baseline_speed, widen_to_include};

/// A phase's result, compared with each baseline that was measured.
#[derive(Debug, Serialize)]
pub(super) struct PhaseSummary {
    /// The engine's result, in the unit given by the phase's JSON key `figure.unit`. If the phase
    /// measures latency, this is the p50 of all samples.
    pub(super) engine: Option<f64>,
    pub(super) raw: Option<BaselineComparison>,
    pub(super) matched: Option<BaselineComparison>,
    pub(super) with_sync: Option<BaselineComparison>,
    equal_syncs: Option<BaselineComparison>,
}

/// The engine's result compared with one baseline.
#[derive(Debug, Serialize)]
pub(super) struct BaselineComparison {
    pub(super) engine: f64,
    pub(super) baseline: f64,
    /// The fraction of the baseline's speed that the engine reached. It is computed from `engine`
    /// and `baseline` rather than from per-round ratios, so that the three printed numbers agree.
    /// Higher is better.
    #[serde(rename = "share")]
    pub(super) fraction: f64,
    pub(super) interval_95: Option<(f64, f64)>,
}

impl PhaseSummary {
    /// Summarises the phase `name` in the JSON of a run.
    pub(super) fn from_run_json(run: &Value, name: &str) -> PhaseSummary {
        let phase = &run[name];
        let figure = &phase["figure"];
        let matched = &phase["matched"];
        let synced = &phase["with_sync"];
        let p50_us = phase["latency_us"]["p50"].as_f64();
        let (engine, is_time) = match figure["unit"].as_str() {
            Some("us") => (p50_us, true),
            Some("ms") => (p50_us.map(|us| us / 1e3), true),
            _ => (figure["engine"].as_f64(), false),
        };
        let compare = |engine: Option<f64>, baseline: &Value, ratios: &Value| {
            let engine = engine?;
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
        PhaseSummary {
            engine,
            raw: compare(
                engine,
                &figure["ceiling"],
                &run["ratio_interval_95"][baseline_ratio_json_key(name)],
            ),
            matched: compare(engine, &matched["mb_per_s"], &matched["ratio_interval_95"]),
            with_sync: compare(
                synced["mb_per_s"].as_f64(),
                &synced["ceiling_mb_per_s"],
                &synced["ratio_interval_95"],
            ),
            equal_syncs: compare(
                synced["mb_per_s"].as_f64(),
                &phase["equal_syncs"]["ceiling_mb_per_s"],
                &phase["equal_syncs"]["ratio_interval_95"],
            ),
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

/// Returns the label prefix for a phase's rate. The append rate excludes the final sync, so it is
/// labelled as a burst rate.
pub(super) fn unsynced_rate_label_prefix(phase: &str) -> &'static str {
    if phase == "append" { "burst: " } else { "" }
}

/// Sets the `summary` key of every measured phase in the JSON of a run.
pub(crate) fn with_phase_summaries(mut run: Value) -> Value {
    let names = run["phases"].as_array().cloned().unwrap_or_default();
    for name in names.iter().filter_map(Value::as_str) {
        if run[name].is_object() {
            run[name]["summary"] = serde_json::json!(PhaseSummary::from_run_json(&run, name));
        }
    }
    run
}
