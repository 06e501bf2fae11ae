//! Exports the broker's counters as metrics. `docs/broker.md` lists their names.

use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use corelog::stats::EngineStats;
use corelog::streams::Catalog;

use super::counters::{CLOSE_REASONS, ShardCounters, SingleWriterCounter};
use super::metric_families::{MetricDescriptor, MetricFamilies};
use crate::limits::BudgetStats;
use crate::process_stats;
use crate::shared_state::SharedState;
use crate::wire::operation::{Operation, Query};
use crate::wire::status::Status;

const CONNECTIONS_ACCEPTED: MetricDescriptor =
    ("corelog_broker_connections_accepted_total", "Connections accepted.");
const CONNECTIONS_REFUSED: MetricDescriptor = (
    "corelog_broker_connections_refused_total",
    "Connections refused because the connection limit was reached.",
);
const CONNECTIONS_MIGRATED: MetricDescriptor = (
    "corelog_broker_connections_moved_total",
    "Connections migrated to this shard because it owns the partition they use.",
);
const CONNECTIONS_CLOSED: MetricDescriptor =
    ("corelog_broker_connections_ended_total", "Connections closed, by reason.");
const RECEIVED_BYTES: MetricDescriptor =
    ("corelog_broker_received_bytes_total", "Frame bytes received.");
const SENT_BYTES: MetricDescriptor = ("corelog_broker_sent_bytes_total", "Frame bytes sent.");
const REQUESTS: MetricDescriptor =
    ("corelog_broker_requests_total", "Requests handled, by command.");
const IGNORED_FRAMES: MetricDescriptor =
    ("corelog_broker_frames_passed_over_total", "Frames ignored because their header is invalid.");
const ERRORS: MetricDescriptor =
    ("corelog_broker_errors_total", "Error responses, by protocol error code.");
const SESSION_EVICTIONS: MetricDescriptor =
    ("corelog_broker_evictions_total", "Eviction responses sent to clients.");
const LOGINS: MetricDescriptor = ("corelog_broker_logins_total", "Login attempts, by result.");
const MEMORY: MetricDescriptor =
    ("corelog_broker_memory_bytes", "Bytes of the frame and reply memory budgets in use.");
const MEMORY_WAITS: MetricDescriptor =
    ("corelog_broker_memory_waits_total", "Times a frame or reply waited for its memory budget.");
const CONNECTIONS: MetricDescriptor = ("corelog_broker_connections", "Open connections.");
const STOPPING: MetricDescriptor =
    ("corelog_broker_stopping", "1 while the broker is shutting down, otherwise 0.");
const ENGINE_UP: MetricDescriptor = (
    "corelog_broker_engine_up",
    "1 if every shard responded to this scrape; with 0, the engine's series are missing.",
);
const HEALTH_CHECKS: MetricDescriptor = (
    "corelog_broker_health_checks_total",
    "Completed rounds of the periodic check of the partitions.",
);
const TLS_EXPIRY: MetricDescriptor = (
    "corelog_broker_tls_certificate_expiry_timestamp_seconds",
    "When the served TLS certificate or its issuer expires, in seconds since the Unix epoch.",
);
const BUILD: MetricDescriptor =
    ("corelog_build_info", "Always 1; the label holds the broker version.");

const RESIDENT: MetricDescriptor = ("process_resident_memory_bytes", "Resident memory in bytes.");
const OPEN_FDS: MetricDescriptor = ("process_open_fds", "Open file descriptors.");
const MAX_FDS: MetricDescriptor = ("process_max_fds", "Limit on open file descriptors.");

/// Renders the broker's and the process's metrics. Every scrape starts with an empty set, so the
/// series of deleted consumers and partitions disappear.
pub(super) fn render_broker_and_process_metrics(
    shared: &SharedState,
    catalog: &Catalog,
    stats: Option<&EngineStats>,
) -> String {
    let families = &MetricFamilies::default();
    stats.into_iter().for_each(|stats| super::consumers::set_lag_metrics(families, catalog, stats));
    families.set(ENGINE_UP, &[], stats.is_some().into());
    families.set(
        HEALTH_CHECKS,
        &[],
        shared.health.completed_supervisor_passes.load(Ordering::Relaxed),
    );
    for (number, shard) in shared.counters.iter().enumerate() {
        set_shard_metrics(families, number, shard);
    }
    shared
        .cluster
        .iter()
        .for_each(|cluster| super::cluster::set_cluster_metrics(families, cluster));
    families.set(CONNECTIONS, &[], shared.clients.connection_count() as u64);
    families.set(STOPPING, &[], shared.is_stopping().into());
    if let Some(certificate) = &shared.tls {
        let expiry = certificate.validity().expiry.duration_since(UNIX_EPOCH);
        families.set(TLS_EXPIRY, &[], expiry.unwrap_or_default().as_secs());
    }
    families.set(BUILD, &[("version", env!("CARGO_PKG_VERSION"))], 1);
    let fractional = set_process_metrics_and_render_fractional(families, shared);
    families.render() + &fractional
}

fn set_shard_metrics(families: &MetricFamilies, number: usize, counters: &ShardCounters) {
    let label = number.to_string();
    let shard = ("shard", label.as_str());
    let one = |metric: MetricDescriptor, count: &SingleWriterCounter| {
        families.set(metric, &[shard], count.get());
    };
    one(CONNECTIONS_ACCEPTED, &counters.connections_accepted);
    one(CONNECTIONS_REFUSED, &counters.connections_refused);
    one(CONNECTIONS_MIGRATED, &counters.connections_migrated_in);
    one(RECEIVED_BYTES, &counters.received_bytes);
    one(SENT_BYTES, &counters.sent_bytes);
    one(IGNORED_FRAMES, &counters.frames_with_invalid_header);
    one(SESSION_EVICTIONS, &counters.session_evictions);
    let each =
        |metric: MetricDescriptor, key: &'static str, word: &str, count: &SingleWriterCounter| {
            families.set(metric, &[shard, (key, word)], count.get());
        };
    for ((why, _), count) in CLOSE_REASONS.iter().zip(&counters.connections_closed_by_reason) {
        each(CONNECTIONS_CLOSED, "why", why, count);
    }
    for &(operation, name) in Operation::ALL {
        // Queries all share the operation `NonReplicated`, and are reported separately below.
        if operation != Operation::NonReplicated {
            each(
                REQUESTS,
                "command",
                name,
                &counters.requests_by_operation.0[usize::from(operation as u8)],
            );
        }
    }
    let names = Query::ALL.iter().map(|(_, name)| *name).chain(["unknown"]);
    for (name, count) in names.zip(&counters.queries_by_kind) {
        each(REQUESTS, "command", name, count);
    }
    for (status, count) in Status::ALL.iter().zip(&counters.errors_by_status.0) {
        each(ERRORS, "code", &status.0.to_string(), count);
    }
    for (result, count) in ["done", "refused", "busy"].iter().zip(&counters.logins_by_result) {
        each(LOGINS, "result", result, count);
    }
    for (what, budget_stats) in
        [("frames", &counters.frame_budget), ("replies", &counters.reply_budget)]
    {
        let BudgetStats { used_bytes: used, wait_count: waits } = &**budget_stats;
        let labels = [shard, ("what", what)];
        families.set(MEMORY, &labels, used.load(Ordering::Relaxed));
        families.set(MEMORY_WAITS, &labels, waits.load(Ordering::Relaxed));
    }
}

/// Sets the standard `process_*` metrics. The two that have fractional values are returned as text
/// instead, because the exporter's counters are integers.
fn set_process_metrics_and_render_fractional(
    families: &MetricFamilies,
    shared: &SharedState,
) -> String {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    families.set(RESIDENT, &[], process_stats::resident_bytes() as u64);
    families.set(OPEN_FDS, &[], process_stats::open_files());
    families.set(MAX_FDS, &[], limit.current.unwrap_or(u64::MAX));
    format!(
        "# HELP process_cpu_seconds_total Total user and system CPU time in seconds.\n\
         # TYPE process_cpu_seconds_total counter\n\
         process_cpu_seconds_total {}\n\
         # HELP process_start_time_seconds Process start time in seconds since the Unix epoch.\n\
         # TYPE process_start_time_seconds gauge\n\
         process_start_time_seconds {}\n",
        process_stats::cpu_seconds(),
        process_stats::since_epoch(shared.started_at).as_secs_f64()
    )
}
