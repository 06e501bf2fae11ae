//! The JSON report. `benches/METHOD.md` explains its keys, and `benches/schema/run-1.json` is
//! its JSON Schema.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Map, Value, json};

use super::percentile_curve::{percentile_and_latency_us_points, percentiles_json};
use super::{Report, SCHEMA_VERSION, with_phase_summaries};
use crate::raw_io::BASELINE_METHOD;
use crate::raw_io::sweep::kernel_features_json;
use crate::results::{Pacing, Phase, PhaseRound, THROUGHPUT_SAMPLE_INTERVAL, ThroughputSeries};
use crate::run::RunEndReason;
use crate::stats::{mb_per_s, median};
use crate::usage::ResourceUsage;

impl Report<'_> {
    /// Returns the JSON keys that describe the run's machine, settings and warnings.
    pub(crate) fn metadata_json(&self) -> Map<String, Value> {
        let Report { settings, machine, results, started_at: started, .. } = self;
        let mut json = Map::new();
        let mut put = |key: &str, value: Value| json.insert(key.to_owned(), value);
        put("schema", json!(SCHEMA_VERSION));
        put("program", build_info_json());
        put("machine", machine.to_json());
        put("settings", settings.to_json(results.mean_batch_bytes));
        let since = started.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        put("started_unix_s", json!(since.as_secs_f64()));
        put("ended", json!(end_reason_name(results.end_reason)));
        put("notes", json!(results.notes));
        put("doubts", json!(self.validity_warnings()));
        json
    }

    /// Returns the complete JSON report.
    pub(crate) fn to_json(&self) -> Value {
        let results = self.results;
        let mut json = self.metadata_json();
        let mut put = |key: &str, value: Value| json.insert(key.to_owned(), value);
        let names: Vec<_> = results.phases.iter().map(|phase| phase.name).collect();
        put("phases", json!(names));
        // Scripts rely on these three keys, so they are present even if the workload lacks the
        // phases.
        for name in ["append", "poll", "durable"] {
            put(name, Value::Null);
        }
        for phase in results.phases.iter().filter(|phase| !phase.rounds.is_empty()) {
            let mut json = phase_json(phase);
            json["limit"] = self.utilisation(phase).to_json();
            put(phase.name, json);
        }
        put("ceiling", self.baseline_json());
        put("ratio", self.per_phase_json(|phase| json!(phase.median_ratio_to_baseline())));
        put(
            "ratio_interval_95",
            self.per_phase_json(|phase| {
                confidence_interval_json(phase.baseline_ratio_confidence_interval())
            }),
        );
        with_phase_summaries(Value::Object(json))
    }

    /// Returns a JSON object that maps each phase's name to `value_of(phase)`. The key of the
    /// durable phase is `durable_p50`.
    fn per_phase_json(&self, value_of: impl Fn(&Phase) -> Value) -> Value {
        let mut values = Map::new();
        for name in ["append", "poll", "durable"] {
            values.insert(baseline_ratio_json_key(name), Value::Null);
        }
        for phase in &self.results.phases {
            values.insert(baseline_ratio_json_key(phase.name), value_of(phase));
        }
        Value::Object(values)
    }

    fn baseline_json(&self) -> Value {
        let settings = self.settings;
        let results = self.results;
        let baseline_median = |name| self.phase(name).and_then(Phase::baseline_median);
        let (method, synced) = results.synced_write_latencies.best();
        let has_synced = synced.count() > 0;
        json!({
            "write_mb_per_s": baseline_median("append"),
            "read_mb_per_s": baseline_median("poll"),
            "sync_write_p50_us": baseline_median("durable"),
            "sync_write_latency_us": has_synced.then(|| percentiles_json(synced)),
            "sync_write_percentiles_us": has_synced.then(|| percentile_and_latency_us_points(synced)),
            "sync_write_method": has_synced.then(|| method.to_string()),
            "sync_writes": has_synced.then(|| synced.count()),
            "block_bytes": settings.baseline_shape.block,
            "depth": settings.baseline_shape.depth,
            "rings": settings.baseline_shape.rings,
            "matched_files": results.matched_baseline_file_count,
            "read_iops": results.device_iops.map(|iops| iops.reads_per_s),
            "write_iops": results.device_iops.map(|iops| iops.writes_per_s),
            "granted": results.granted_io_features.map(kernel_features_json),
        })
    }
}

/// Returns the program's name, version, commit and build profile as JSON.
pub(crate) fn build_info_json() -> Value {
    json!({
        "name": "corelog-bench",
        "version": env!("CARGO_PKG_VERSION"),
        "commit": corelog_cli::COMMIT,
        "optimised": !cfg!(debug_assertions),
        "baseline_method": BASELINE_METHOD,
    })
}

pub(super) fn baseline_ratio_json_key(phase: &str) -> String {
    if phase == "durable" { "durable_p50".to_owned() } else { phase.to_owned() }
}

/// Returns the median of `value_of` over the phase's rounds.
fn median_over_rounds(phase: &Phase, value_of: impl Fn(&PhaseRound) -> f64) -> Option<f64> {
    median(&phase.rounds.iter().map(value_of).collect::<Vec<_>>())
}

fn phase_json(phase: &Phase) -> Value {
    let service = phase.service_time();
    let latency = phase.user_visible_latency();
    let is_append = !phase.ack_level.is_empty();
    let bytes = phase.bytes();
    let used = ResourceUsage::merged(phase.rounds.iter().map(|round| &round.resource_usage));
    let (outstanding, scheduled) = match phase.pacing {
        Pacing::ClosedLoop { outstanding } => (Some(outstanding), None),
        Pacing::OpenLoop { operations_per_s } => (None, Some(operations_per_s)),
    };
    json!({
        "operation": phase.operation_description,
        "answered_when": is_append.then_some(phase.ack_level),
        // Always true: the engine cannot open without direct I/O, and it is reopened before the
        // read phases.
        "direct_io": true,
        "loop": phase.pacing.name(),
        "outstanding": outstanding,
        "scheduled_operations_per_s": scheduled,
        "mb_per_s": median_over_rounds(phase, mb_per_s_of),
        "messages_per_s": median_over_rounds(phase, messages_per_s_of),
        "operations_per_s": median_over_rounds(phase, operations_per_s_of),
        "bytes": bytes,
        "messages": phase.messages(),
        "operations": service.count(),
        "elapsed_s": phase.elapsed().as_secs_f64(),
        "latency_us": percentiles_json(&latency),
        "service_latency_us": percentiles_json(&service),
        "response_latency_us": phase.response_time().map(|response| percentiles_json(&response)),
        "percentiles_us": percentile_and_latency_us_points(&latency),
        "figure": {
            "unit": phase.metric.unit(),
            "lower_is_better": phase.metric.lower_is_better(),
            "engine": phase.engine_median(),
            "ceiling": phase.baseline_median(),
            "ceiling_is": phase.baseline_name,
        },
        "matched": phase.compare_with_workload_matched_baseline(),
        "with_sync": phase.throughput_with_final_sync(),
        "equal_syncs": same_sync_rate_baseline_json(phase),
        "usage": used.map(|used| used.to_json(bytes, is_append.then_some(bytes))),
        "rounds": phase.rounds.iter().map(round_json).collect::<Vec<_>>(),
    })
}

fn same_sync_rate_baseline_json(phase: &Phase) -> Option<Value> {
    let mut json = json!(phase.same_sync_rate_baseline()?);
    json["ratio_interval_95"] =
        confidence_interval_json(phase.same_sync_rate_ratio_confidence_interval());
    Some(json)
}

fn round_json(round: &PhaseRound) -> Value {
    let latency = round.response_time.as_ref().unwrap_or(&round.service_time);
    json!({
        "begun_s": round.start_time_in_run.as_secs_f64(),
        "elapsed_s": round.elapsed.as_secs_f64(),
        "bytes": round.bytes,
        "messages": round.messages,
        "mb_per_s": mb_per_s_of(round),
        "messages_per_s": messages_per_s_of(round),
        "operations_per_s": operations_per_s_of(round),
        "latency_us": percentiles_json(latency),
        "cpu_percent": round.resource_usage.cpu_percent(),
        "cpu_s_per_gb": round.resource_usage.cpu_s_per_gb(round.bytes),
        "engine": round.engine_metric_value,
        "ceiling": round.baseline_metric_value,
        "matched": round.workload_matched_baseline_mb_per_s,
        "with_sync_mb_per_s": round.synced_engine_and_baseline_mb_per_s.map(|(engine, _)| engine),
        "ceiling_with_sync_mb_per_s": round.synced_engine_and_baseline_mb_per_s.map(|(_, raw)| raw),
        "ceiling_equal_syncs_mb_per_s": round.same_sync_rate_baseline.map(|raw| raw.raw_io_mb_per_s),
        "series": throughput_series_json(&round.throughput_series, round.elapsed),
    })
}

fn mb_per_s_of(round: &PhaseRound) -> f64 {
    mb_per_s(round.bytes, round.elapsed)
}

fn messages_per_s_of(round: &PhaseRound) -> f64 {
    round.messages as f64 / round.elapsed.as_secs_f64()
}

fn operations_per_s_of(round: &PhaseRound) -> f64 {
    round.service_time.count() as f64 / round.elapsed.as_secs_f64()
}

/// Returns the time series as one array per column, which keeps it compact: an hour has 36,000
/// rows.
fn throughput_series_json(series: &ThroughputSeries, elapsed: Duration) -> Value {
    let slots: Vec<_> = series.intervals(elapsed).collect();
    let column = |of: fn(&crate::results::IntervalTotals) -> u64| -> Vec<u64> {
        slots.iter().map(|(_, _, slot)| of(slot)).collect()
    };
    json!({
        "interval_s": THROUGHPUT_SAMPLE_INTERVAL.as_secs_f64(),
        "last_interval_s": slots.last().map(|(_, len, _)| len.as_secs_f64()),
        "bytes": column(|slot| slot.bytes),
        "messages": column(|slot| slot.messages),
        "operations": column(|slot| slot.operations),
    })
}

fn confidence_interval_json(interval: Option<(f64, f64)>) -> Value {
    interval.map_or(Value::Null, |(low, high)| json!([low, high]))
}

/// Returns the value of the JSON key `ended`.
pub(crate) fn end_reason_name(reason: RunEndReason) -> &'static str {
    match reason {
        RunEndReason::Complete => "complete",
        RunEndReason::TimeLimit => "time_limit",
        RunEndReason::Interrupted => "interrupted",
    }
}
