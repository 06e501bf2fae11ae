//! The JSON report. Its schema is derived from these types, whose comments become its descriptions.

use std::collections::BTreeMap;
use std::slice;
use std::time::UNIX_EPOCH;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::percentile_curve::{PercentilesJson, percentile_and_latency_us_points};
use super::schema::SchemaVersion;
use super::settings_json::{Loop, SettingsJson};
use super::utilisation::Utilisation;
use super::{RUN_SCHEMA_VERSION, Report};
use crate::latency::Latency;
use crate::machine::Machine;
use crate::raw_io::BASELINE_METHOD;
use crate::raw_io::sweep::KernelFeaturesJson;
use crate::results::{
    IntervalTotals, Pacing, Phase, PhaseRound, SameSyncRateBaseline, THROUGHPUT_SAMPLE_INTERVAL,
    median_over,
};
use crate::run::RunEndReason;
use crate::usage::ResourceUsage;

#[derive(Serialize, JsonSchema)]
pub(super) struct RunJson {
    #[serde(flatten)]
    metadata: MetadataJson,
    /// The workload's phases. Each that ran is a key of this document.
    phases: Vec<&'static str>,
    append: Option<PhaseJson>,
    poll: Option<PhaseJson>,
    durable: Option<PhaseJson>,
    #[serde(flatten)]
    other_phases: BTreeMap<&'static str, PhaseJson>,
    ceiling: BaselineJson,
    /// A phase's main figure divided by its `ceiling`. For a rate, this is the printed share of raw
    /// I/O. For a time, it is the inverse, and lower is better.
    ratio: ByPhase<f64>,
    /// From the ratios of the rounds, of which it needs six.
    ratio_interval_95: ByPhase<(f64, f64)>,
}

/// The keys that a run shares with each element of a series.
#[derive(Serialize, JsonSchema)]
pub(crate) struct MetadataJson {
    schema: SchemaVersion<RUN_SCHEMA_VERSION>,
    program: ProgramJson,
    machine: Machine,
    settings: SettingsJson,
    started_unix_s: f64,
    ended: RunEndReason,
    /// Notes on the results.
    notes: Vec<String>,
    /// Warnings about the reliability of the results.
    doubts: Vec<String>,
}

/// The program that wrote the result.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ProgramJson {
    name: &'static str,
    version: &'static str,
    commit: Option<&'static str>,
    optimised: bool,
    /// Shares of raw I/O are comparable only if this is equal.
    baseline_method: u32,
}

impl Default for ProgramJson {
    fn default() -> ProgramJson {
        ProgramJson {
            name: "corelog-bench",
            version: env!("CARGO_PKG_VERSION"),
            commit: corelog_cli::COMMIT,
            optimised: !cfg!(debug_assertions),
            baseline_method: BASELINE_METHOD,
        }
    }
}

/// Scripts rely on the first three keys, so they are present even if the workload lacks the phases.
#[derive(Serialize, JsonSchema)]
struct ByPhase<T> {
    append: Option<T>,
    poll: Option<T>,
    durable_p50: Option<T>,
    #[serde(flatten)]
    others: BTreeMap<&'static str, Option<T>>,
}

impl<T> ByPhase<T> {
    fn of(phases: &[Phase], value_of: fn(&Phase) -> Option<T>) -> ByPhase<T> {
        let mut others = BTreeMap::from_iter(phases.iter().map(|it| (it.name, value_of(it))));
        let [append, poll, durable_p50] = MAIN_PHASES.map(|name| others.remove(name).flatten());
        ByPhase { append, poll, durable_p50, others }
    }
}

const MAIN_PHASES: [&str; 3] = ["append", "poll", "durable"];

/// The raw I/O baseline.
#[derive(Serialize, JsonSchema)]
struct BaselineJson {
    /// Including the final sync.
    write_mb_per_s: Option<f64>,
    read_mb_per_s: Option<f64>,
    sync_write_p50_us: Option<f64>,
    sync_write_latency_us: Option<PercentilesJson>,
    sync_write_percentiles_us: Option<Vec<(f64, f64)>>,
    sync_write_method: Option<String>,
    block_bytes: usize,
    depth: usize,
    rings: usize,
    /// Files of the matched baseline.
    matched_files: Option<usize>,
    /// Scattered 4 KiB reads per second.
    read_iops: Option<f64>,
    write_iops: Option<f64>,
    granted: Option<KernelFeaturesJson>,
}

#[derive(Serialize, JsonSchema)]
struct PhaseJson {
    /// A description of one operation.
    operation: &'static str,
    /// The acknowledgement level. Null for reads.
    answered_when: Option<&'static str>,
    r#loop: Loop,
    outstanding: Option<usize>,
    scheduled_operations_per_s: Option<f64>,
    figure: MainFigureJson,
    #[serde(flatten)]
    measured: MeasuredJson,
    /// From the actual start of each operation. Null in a closed loop, where `latency_us` is that.
    service_latency_us: Option<PercentilesJson>,
    /// Pairs of percent and microseconds, up to the maximum at 100.
    percentiles_us: Vec<(f64, f64)>,
    limit: Utilisation,
    usage: UsageJson,
    rounds: Vec<RoundJson>,
}

/// Describes the figure that is compared with `ceiling`.
#[derive(Serialize, JsonSchema)]
struct MainFigureJson {
    /// "MB/s" for `mb_per_s`, "/s" for `operations_per_s`, and "us" or "ms" for `latency_us.p50`.
    unit: &'static str,
    lower_is_better: bool,
    ceiling_is: &'static str,
}

/// What both a phase and each of its rounds have. A phase's rates are the medians of its rounds.
#[derive(Serialize, JsonSchema)]
struct MeasuredJson {
    /// MB is 10^6 bytes. Like the other two rates, this includes any final sync.
    mb_per_s: Option<f64>,
    messages_per_s: Option<f64>,
    operations_per_s: Option<f64>,
    /// The raw I/O baseline, in the unit of the main figure.
    ceiling: Option<f64>,
    burst: Option<BurstJson>,
    /// The baseline that also copies and checksums. It has no final sync.
    matched_mb_per_s: Option<f64>,
    equal_syncs: Option<SameSyncRateBaseline>,
    bytes: u64,
    messages: u64,
    operations: u64,
    /// Without the final sync.
    elapsed_s: f64,
    final_sync_s: Option<f64>,
    latency_us: PercentilesJson,
}

/// MB/s of appends and of their baseline, each without its final sync.
#[derive(Serialize, JsonSchema)]
struct BurstJson {
    mb_per_s: f64,
    ceiling: Option<f64>,
}

#[derive(Serialize, JsonSchema)]
struct UsageJson {
    #[serde(flatten)]
    counters: ResourceUsage,
    cpu_percent: Option<f64>,
    cpu_s_per_gb: Option<f64>,
    /// Reads and writes.
    device_operations_per_s: Option<f64>,
    device_bytes_per_appended_byte: Option<f64>,
}

#[derive(Serialize, JsonSchema)]
struct RoundJson {
    /// Since the run began.
    begun_s: f64,
    #[serde(flatten)]
    measured: MeasuredJson,
    cpu_percent: Option<f64>,
    cpu_s_per_gb: Option<f64>,
    series: SeriesJson,
}

/// The work completed in each interval, with one array per column, because an hour has 36,000
/// rows. The last interval ends with the phase.
#[derive(Serialize, JsonSchema)]
struct SeriesJson {
    interval_s: f64,
    last_interval_s: Option<f64>,
    bytes: Vec<u64>,
    messages: Vec<u64>,
    operations: Vec<u64>,
}

impl Report<'_> {
    pub(crate) fn metadata_json(&self) -> MetadataJson {
        MetadataJson {
            schema: SchemaVersion,
            program: ProgramJson::default(),
            machine: self.machine.clone(),
            settings: SettingsJson::new(self.settings, self.results.mean_batch_bytes),
            started_unix_s: self
                .started_at
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs_f64(),
            ended: self.results.end_reason,
            notes: self.results.notes.clone(),
            doubts: self.validity_warnings(),
        }
    }

    /// Returns the complete JSON report, from which the text and the page are rendered too.
    pub(crate) fn to_json(&self) -> Value {
        let phases = &self.results.phases;
        let measured = phases.iter().filter(|phase| !phase.rounds.is_empty());
        let mut other_phases =
            BTreeMap::from_iter(measured.map(|it| (it.name, self.phase_json(it))));
        let [append, poll, durable] = MAIN_PHASES.map(|name| other_phases.remove(name));
        let run = RunJson {
            metadata: self.metadata_json(),
            phases: phases.iter().map(|phase| phase.name).collect(),
            append,
            poll,
            durable,
            other_phases,
            ceiling: self.baseline_json(),
            ratio: ByPhase::of(phases, Phase::ratio_to_baseline),
            ratio_interval_95: ByPhase::of(phases, Phase::baseline_ratio_confidence_interval),
        };
        serde_json::to_value(run).expect("every key is a string")
    }

    fn baseline_json(&self) -> BaselineJson {
        let Report { settings, results, .. } = self;
        let baseline_median = |name| self.phase(name).and_then(Phase::baseline_median);
        let synced = Some(results.synced_write_latencies.best()).filter(|it| it.1.count() > 0);
        BaselineJson {
            write_mb_per_s: baseline_median("append"),
            read_mb_per_s: baseline_median("poll"),
            sync_write_p50_us: baseline_median("durable"),
            sync_write_latency_us: synced.map(|(_, latency)| latency.clone().into()),
            sync_write_percentiles_us: synced.map(|it| percentile_and_latency_us_points(it.1)),
            sync_write_method: synced.map(|(method, _)| method.to_string()),
            block_bytes: settings.baseline_shape.block,
            depth: settings.baseline_shape.depth,
            rings: settings.baseline_shape.rings,
            matched_files: results.matched_baseline_file_count,
            read_iops: results.device_iops.map(|iops| iops.reads_per_s),
            write_iops: results.device_iops.map(|iops| iops.writes_per_s),
            granted: results.granted_io_features.map(Into::into),
        }
    }

    fn phase_json(&self, phase: &Phase) -> PhaseJson {
        let answered_when = Some(phase.ack_level).filter(|level| !level.is_empty());
        let (r#loop, outstanding, scheduled_operations_per_s) = match phase.pacing {
            Pacing::ClosedLoop { outstanding } => (Loop::Closed, Some(outstanding), None),
            Pacing::OpenLoop { operations_per_s } => (Loop::Open, None, Some(operations_per_s)),
        };
        let used = phase.usage();
        PhaseJson {
            operation: phase.operation_description,
            answered_when,
            r#loop,
            outstanding,
            scheduled_operations_per_s,
            figure: MainFigureJson {
                unit: phase.metric.unit(),
                lower_is_better: phase.metric.lower_is_better(),
                ceiling_is: phase.baseline_name,
            },
            measured: measured_json(&phase.rounds),
            service_latency_us: phase.is_open_loop().then(|| phase.service_time().into()),
            percentiles_us: percentile_and_latency_us_points(&phase.user_visible_latency()),
            limit: self.utilisation(phase),
            usage: UsageJson {
                cpu_percent: used.cpu_percent(),
                cpu_s_per_gb: used.cpu_s_per_gb(phase.bytes()),
                device_operations_per_s: used.device_operations_per_s(),
                device_bytes_per_appended_byte: answered_when
                    .and(used.write_amplification(phase.bytes())),
                counters: used,
            },
            rounds: phase.rounds.iter().map(round_json).collect(),
        }
    }
}

fn measured_json(rounds: &[PhaseRound]) -> MeasuredJson {
    let stats = || rounds.iter().map(|round| &round.stats);
    let burst = |mb_per_s| BurstJson {
        mb_per_s,
        ceiling: median_over(rounds, |it| it.burst_baseline_mb_per_s),
    };
    MeasuredJson {
        mb_per_s: median_over(rounds, |it| Some(it.mb_per_s())),
        messages_per_s: median_over(rounds, |it| Some(it.stats.messages as f64 / it.seconds())),
        operations_per_s: median_over(rounds, |it| Some(it.operations_per_s())),
        ceiling: median_over(rounds, |it| it.baseline_metric_value),
        burst: median_over(rounds, PhaseRound::burst_mb_per_s).map(burst),
        matched_mb_per_s: median_over(rounds, |it| it.workload_matched_baseline_mb_per_s),
        equal_syncs: SameSyncRateBaseline::of(rounds),
        bytes: stats().map(|it| it.bytes).sum(),
        messages: stats().map(|it| it.messages).sum(),
        operations: stats().map(|it| it.service_time.count()).sum(),
        elapsed_s: stats().map(|it| it.elapsed().as_secs_f64()).sum(),
        final_sync_s: rounds.iter().map(|it| Some(it.final_sync_time?.as_secs_f64())).sum(),
        latency_us: Latency::from_iter(rounds.iter().map(PhaseRound::user_visible_latency)).into(),
    }
}

fn round_json(round: &PhaseRound) -> RoundJson {
    let slots = Vec::from_iter(round.stats.throughput_series.intervals(round.stats.elapsed()));
    let column = |of: fn(IntervalTotals) -> u64| slots.iter().map(|slot| of(slot.2)).collect();
    RoundJson {
        begun_s: round.start_time_in_run.as_secs_f64(),
        measured: measured_json(slice::from_ref(round)),
        cpu_percent: round.resource_usage.cpu_percent(),
        cpu_s_per_gb: round.resource_usage.cpu_s_per_gb(round.stats.bytes),
        series: SeriesJson {
            interval_s: THROUGHPUT_SAMPLE_INTERVAL.as_secs_f64(),
            last_interval_s: slots.last().map(|(_, len, _)| len.as_secs_f64()),
            bytes: column(|slot| slot.bytes),
            messages: column(|slot| slot.messages),
            operations: column(|slot| slot.operations),
        },
    }
}
