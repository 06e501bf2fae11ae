//! The broker's counters as metrics. Their names stand in `docs/broker.md`.

use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use corelog::stats::EngineStats;
use corelog::streams::Catalog;

use super::counters::{Count, Counters, ENDS};
use super::text::{Families, Kind, Metric};
use crate::limits::Told;
use crate::process;
use crate::shared::Shared;
use crate::wire::operation::{Operation, Question};
use crate::wire::status::Status;

const ACCEPTED: Metric =
    ("corelog_broker_connections_accepted_total", Kind::Counter, "Connections accepted.");
const REFUSED: Metric = (
    "corelog_broker_connections_refused_total",
    Kind::Counter,
    "Connections refused because the connection limit was reached.",
);
const MOVED: Metric = (
    "corelog_broker_connections_moved_total",
    Kind::Counter,
    "Connections migrated to this shard because it owns the partition they use.",
);
const ENDED: Metric =
    ("corelog_broker_connections_ended_total", Kind::Counter, "Connections closed, by reason.");
const RECEIVED: Metric =
    ("corelog_broker_received_bytes_total", Kind::Counter, "Frame bytes received.");
const SENT: Metric = ("corelog_broker_sent_bytes_total", Kind::Counter, "Frame bytes sent.");
const REQUESTS: Metric =
    ("corelog_broker_requests_total", Kind::Counter, "Requests handled, by command.");
const PASSED_OVER: Metric = (
    "corelog_broker_frames_passed_over_total",
    Kind::Counter,
    "Frames ignored because their header is invalid.",
);
const ERRORS: Metric =
    ("corelog_broker_errors_total", Kind::Counter, "Error responses, by protocol error code.");
const EVICTIONS: Metric =
    ("corelog_broker_evictions_total", Kind::Counter, "Eviction responses sent to clients.");
const LOGINS: Metric = ("corelog_broker_logins_total", Kind::Counter, "Login attempts, by result.");
const MEMORY: Metric = (
    "corelog_broker_memory_bytes",
    Kind::Gauge,
    "Bytes of the frame and reply memory budgets in use.",
);
const WAITS: Metric = (
    "corelog_broker_memory_waits_total",
    Kind::Counter,
    "Times a frame or reply waited for its memory budget.",
);
const CONNECTIONS: Metric = ("corelog_broker_connections", Kind::Gauge, "Open connections.");
const STOPPING: Metric =
    ("corelog_broker_stopping", Kind::Gauge, "1 while the broker is shutting down, otherwise 0.");
const ENGINE_UP: Metric = (
    "corelog_broker_engine_up",
    Kind::Gauge,
    "1 if every shard responded to this scrape; with 0, the engine's series are missing.",
);
const HEALTH_CHECKS: Metric = (
    "corelog_broker_health_checks_total",
    Kind::Counter,
    "Completed rounds of the check that reopens failed partitions.",
);
const TLS_EXPIRY: Metric = (
    "corelog_broker_tls_certificate_expiry_timestamp_seconds",
    Kind::Gauge,
    "When the served TLS certificate or its issuer expires, in seconds since the Unix epoch.",
);
const BUILD: Metric =
    ("corelog_build_info", Kind::Gauge, "Always 1; the label holds the broker version.");

const RESIDENT: Metric =
    ("process_resident_memory_bytes", Kind::Gauge, "Resident memory in bytes.");
const OPEN_FDS: Metric = ("process_open_fds", Kind::Gauge, "Open file descriptors.");
const MAX_FDS: Metric = ("process_max_fds", Kind::Gauge, "Limit on open file descriptors.");

/// Renders the broker's and the process's metrics. Every scrape starts with an empty set, so the
/// series of deleted consumers and partitions disappear.
pub(super) fn render(shared: &Shared, catalog: &Catalog, stats: Option<&EngineStats>) -> String {
    let families = &Families::default();
    stats.into_iter().for_each(|stats| super::consumers::put(families, catalog, stats));
    families.put(ENGINE_UP, &[], stats.is_some().into());
    families.put(HEALTH_CHECKS, &[], shared.health.checks.load(Ordering::Relaxed));
    for (number, shard) in shared.counters.iter().enumerate() {
        put_shard(families, number, shard);
    }
    shared.cluster.iter().for_each(|cluster| super::cluster::put(families, cluster));
    families.put(CONNECTIONS, &[], shared.clients.count() as u64);
    families.put(STOPPING, &[], shared.is_stopping().into());
    if let Some(certificate) = &shared.tls {
        let expiry = certificate.validity().expiry.duration_since(UNIX_EPOCH);
        families.put(TLS_EXPIRY, &[], expiry.unwrap_or_default().as_secs());
    }
    families.put(BUILD, &[("version", env!("CARGO_PKG_VERSION"))], 1);
    let fractional = put_process(families, shared);
    families.render() + &fractional
}

fn put_shard(families: &Families, number: usize, of: &Counters) {
    let label = number.to_string();
    let shard = ("shard", label.as_str());
    let one = |metric: Metric, count: &Count| {
        families.put(metric, &[shard], count.get());
    };
    one(ACCEPTED, &of.accepted);
    one(REFUSED, &of.refused);
    one(MOVED, &of.moved_in);
    one(RECEIVED, &of.received_bytes);
    one(SENT, &of.sent_bytes);
    one(PASSED_OVER, &of.passed_over);
    one(EVICTIONS, &of.evictions);
    let each = |metric: Metric, key: &'static str, word: &str, count: &Count| {
        families.put(metric, &[shard, (key, word)], count.get());
    };
    for ((why, _), count) in ENDS.iter().zip(&of.ended) {
        each(ENDED, "why", why, count);
    }
    for &(operation, name) in Operation::ALL {
        // Those are questions, which follow.
        if operation != Operation::NonReplicated {
            each(REQUESTS, "command", name, &of.operations.0[usize::from(operation as u8)]);
        }
    }
    let names = Question::ALL.iter().map(|(_, name)| *name).chain(["unknown"]);
    for (name, count) in names.zip(&of.questions) {
        each(REQUESTS, "command", name, count);
    }
    for (status, count) in Status::ALL.iter().zip(&of.errors.0) {
        each(ERRORS, "code", &status.0.to_string(), count);
    }
    for (result, count) in ["done", "refused", "busy"].iter().zip(&of.logins) {
        each(LOGINS, "result", result, count);
    }
    for (what, told) in [("frames", &of.frames), ("replies", &of.replies)] {
        let Told { used, waits } = &**told;
        let labels = [shard, ("what", what)];
        families.put(MEMORY, &labels, used.load(Ordering::Relaxed));
        families.put(WAITS, &labels, waits.load(Ordering::Relaxed));
    }
}

/// The standard `process_*` metrics. Returns the two with fractional values as text, because the
/// exporter's counters are integers.
fn put_process(families: &Families, shared: &Shared) -> String {
    let usage = process::usage(shared.began);
    families.put(RESIDENT, &[], usage.resident_bytes);
    families.put(OPEN_FDS, &[], usage.open_files);
    families.put(MAX_FDS, &[], usage.open_files_max);
    format!(
        "# HELP process_cpu_seconds_total Total user and system CPU time in seconds.\n\
         # TYPE process_cpu_seconds_total counter\n\
         process_cpu_seconds_total {}\n\
         # HELP process_start_time_seconds Process start time in seconds since the Unix epoch.\n\
         # TYPE process_start_time_seconds gauge\n\
         process_start_time_seconds {}\n",
        usage.cpu_seconds, usage.start_seconds
    )
}
