//! The definition of every metric: its name, kind, unit, description and source.

use ::metrics::{KeyName, Recorder, Unit};
use corelog_runtime::MemoryUse;
use corelog_shard::ShardStats;
use corelog_storage::{Counts, IoQueueStats, JournalStats, PartitionStats, TierStats};

use crate::api::stats::EngineStats;
use crate::lifecycle::scrub_record::ScrubStatus;
use crate::lifecycle::tier::worker::TierStatus;
use crate::observe::{IoStats, Timed};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A current value that can increase or decrease.
    Gauge,
}

/// A metric whose value is read from statistics of type `S`.
pub(super) struct Metric<S> {
    pub(super) name: &'static str,
    pub(super) kind: MetricKind,
    pub(super) unit: Unit,
    pub(super) description: &'static str,
    /// Reads the value in `unit`, except that a gauge of seconds is read in microseconds.
    pub(super) read_value: fn(&S) -> u64,
}

/// A latency histogram, in seconds.
pub(super) struct LatencyMetric {
    pub(super) name: &'static str,
    pub(super) label: Option<(&'static str, &'static str)>,
    pub(super) operation: Timed,
}

const fn counter<S>(
    name: &'static str,
    unit: Unit,
    value: fn(&S) -> u64,
    description: &'static str,
) -> Metric<S> {
    Metric { name, kind: MetricKind::Counter, unit, description, read_value: value }
}

const fn gauge<S>(
    name: &'static str,
    unit: Unit,
    value: fn(&S) -> u64,
    description: &'static str,
) -> Metric<S> {
    Metric { name, kind: MetricKind::Gauge, unit, description, read_value: value }
}

use Unit::{Bytes, Count, Seconds};

#[rustfmt::skip]
pub(super) const ENGINE_METRICS: &[Metric<EngineStats>] = &[
    counter("corelog_panics_total", Count, |e| e.panics,
        "Tasks that panicked on a shard."),
    gauge("corelog_direct_io", Count, |e| e.direct_io.into(),
        "1 if I/O bypasses the page cache, 0 if the file system rejects O_DIRECT or buffers its writes."),
];

#[rustfmt::skip]
pub(super) const LOG_ACTIVITY_METRICS: &[Metric<Counts>] = &[
    counter("corelog_append_batches_total", Count, |c| c.batches,
        "Batches appended."),
    counter("corelog_append_messages_total", Count, |c| c.messages,
        "Messages appended."),
    counter("corelog_append_bytes_total", Bytes, |c| c.bytes,
        "Bytes of batches appended."),
    counter("corelog_append_errors_total", Count, |c| c.append_errors,
        "Appends that failed in a partition."),
    counter("corelog_append_stalls_total", Count, |c| c.stalls,
        "Times an append waited a millisecond for a buffer."),
    counter("corelog_write_waits_total", Count, |c| c.room_waits,
        "Times a write waited because the shard's in-flight limit was reached."),
    counter("corelog_log_writes_total", Count, |c| c.writes,
        "Writes to segment files."),
    counter("corelog_log_written_bytes_total", Bytes, |c| c.bytes_written,
        "Bytes written to segments, including padding and rewritten blocks."),
    counter("corelog_log_carried_bytes_total", Bytes, |c| c.bytes_carried,
        "Bytes copied a second time because their block was written before it was full, or because \
         their buffer grew while the device was congested."),
    counter("corelog_log_syncs_total", Count, |c| c.syncs,
        "Segment syncs."),
    counter("corelog_segments_sealed_total", Count, |c| c.sealed_segments,
        "Segments sealed."),
    counter("corelog_segments_dropped_total", Count, |c| c.dropped_segments,
        "Segments deleted by retention or on demand."),
    counter("corelog_polls_total", Count, |c| c.polls,
        "Polls started."),
    counter("corelog_poll_messages_total", Count, |c| c.polled_messages,
        "Messages returned by polls."),
    counter("corelog_poll_bytes_total", Bytes, |c| c.polled_bytes,
        "Bytes returned by polls."),
    counter("corelog_poll_errors_total", Count, |c| c.poll_errors,
        "Polls that failed in a partition."),
    counter("corelog_corrupt_reads_total", Count, |c| c.corrupt_reads,
        "Polls that hit corrupt data."),
    counter("corelog_disk_reads_total", Count, |c| c.disk_reads,
        "Disk reads issued for polls."),
    counter("corelog_disk_read_bytes_total", Bytes, |c| c.disk_read_bytes,
        "Bytes read from disk for polls."),
    counter("corelog_faults_total", Count, |c| c.faults,
        "I/O faults that poisoned a partition."),
    counter("corelog_repaired_segments_total", Count, |c| c.repaired_segments,
        "Damaged or missing segments rebuilt from another copy."),
    counter("corelog_repair_errors_total", Count, |c| c.repair_errors,
        "Failed attempts to repair a segment."),
];

#[rustfmt::skip]
pub(super) const SCRUB_METRICS: &[Metric<ScrubStatus>] = &[
    gauge("corelog_scrub_running", Count, |s| s.is_running.into(),
        "1 during a pass of the scrubber."),
    gauge("corelog_scrub_completed_timestamp_seconds", Seconds, |s| s.completed_us,
        "When the last pass ended; 0 if none has."),
    counter("corelog_scrub_bytes_total", Bytes, |s| s.total.bytes,
        "Bytes verified by the scrubber."),
    counter("corelog_scrub_damaged_total", Count, |s| s.total.damaged,
        "Damaged or missing files and objects that the scrubber found."),
    counter("corelog_scrub_unchecked_total", Count, |s| s.total.unchecked,
        "Partitions, files and objects that the scrubber could not check."),
];

#[rustfmt::skip]
pub(super) const SHARD_METRICS: &[Metric<ShardStats>] = &[
    counter("corelog_requests_total", Count, |s| s.requests,
        "Requests of all kinds served by the shard."),
    counter("corelog_mailbox_runs_total", Count, |s| s.runs,
        "Times the mailbox was drained."),
    counter("corelog_mailbox_full_total", Count, |s| s.mailbox_full,
        "Requests rejected because the mailbox was full."),
    counter("corelog_refused_total", Count, |s| s.refused,
        "Appends and polls rejected by the limits on requests or bytes in flight."),
    gauge("corelog_partitions", Count, |s| s.open as u64,
        "Partitions that are open."),
    gauge("corelog_partitions_poisoned", Count, |s| s.poisoned as u64,
        "Open partitions that reject appends after an I/O fault."),
    gauge("corelog_damaged_segments", Count, |s| s.damaged_segments as u64,
        "Local segments with known damage that is neither repaired nor accepted."),
    gauge("corelog_partitions_failed", Count, |s| s.failed.len() as u64,
        "Partitions that failed to open or panicked."),
    gauge("corelog_unsynced_age_seconds", Seconds, |s| s.unsynced_age_us,
        "Age of the oldest batch that a power failure could lose; 0 if there is none."),
    gauge("corelog_mailbox_requests", Count, |s| s.mailbox as u64,
        "Requests in the mailbox."),
    gauge("corelog_appends_in_flight", Count, |s| s.appends_in_flight as u64,
        "Appends not yet acknowledged."),
    gauge("corelog_appends_in_flight_bytes", Bytes, |s| s.append_bytes_in_flight as u64,
        "Bytes of appends not yet acknowledged."),
    gauge("corelog_polls_in_flight", Count, |s| s.polls_in_flight as u64,
        "Polls in flight, including those waiting for messages."),
    gauge("corelog_tasks", Count, |s| s.tasks as u64,
        "Partition tasks running on the shard."),
    gauge("corelog_log_writes_in_flight_bytes", Bytes, |s| s.write_bytes_in_flight as u64,
        "Bytes of log writes in flight."),
    gauge("corelog_cached_bytes", Bytes, |s| s.cached_bytes as u64,
        "Bytes cached for readers."),
    gauge("corelog_open_handles", Count, |s| s.open_handles as u64,
        "Segments open for reading."),
    gauge("corelog_active_handles", Count, |s| s.active_handles as u64,
        "Active segments open for writing."),
];

#[rustfmt::skip]
pub(super) const DEFERRED_PARTITION_METRICS: &[Metric<ShardStats>] = &[
    gauge("corelog_partitions_deferred", Count, |s| s.deferred as u64,
        "Partitions that will be opened on first use or by the background sweep."),
];

/// The source is the number of partitions that wait for one reason.
#[rustfmt::skip]
pub(super) const RETENTION_WAIT_METRICS: &[Metric<usize>] = &[
    gauge("corelog_retention_waiting_partitions", Count, |count| *count as u64,
        "Partitions whose last retention pass had to wait, by reason."),
];

#[rustfmt::skip]
pub(super) const IO_QUEUE_METRICS: &[Metric<IoQueueStats>] = &[
    counter("corelog_io_queue_requests_total", Count, |q| q.requests,
        "Reads and writes that the I/O scheduler passed to the device, by class."),
    counter("corelog_io_queue_bytes_total", Bytes, |q| q.bytes,
        "Bytes that the I/O scheduler passed to the device, by class."),
    counter("corelog_io_queue_delay_microseconds_total", Unit::Microseconds, |q| q.delay_us,
        "Time that requests waited in the I/O scheduler, by class."),
    gauge("corelog_io_queue_waiting", Count, |q| q.waiting as u64,
        "Requests that wait in the I/O scheduler, by class."),
    gauge("corelog_io_queue_delay_seconds", Seconds, |q| q.oldest_us,
        "Time that the next request of the class has waited so far."),
];

#[rustfmt::skip]
pub(super) const JOURNAL_METRICS: &[Metric<JournalStats>] = &[
    gauge("corelog_journal_active", Count, |j| j.is_active.into(),
        "1 if the journal takes batches, 0 if it is not started, has failed or is stalled."),
    gauge("corelog_journal_capacity_bytes", Bytes, |j| j.capacity_bytes,
        "Size of the journal; 0 until it is created."),
    gauge("corelog_journal_used_bytes", Bytes, |j| j.used_bytes,
        "Bytes of the journal that cannot be reused yet."),
    gauge("corelog_journal_backlog_bytes", Bytes, |j| j.backlog_bytes,
        "Bytes of journaled batches that wait in memory to be drained to their segments."),
    gauge("corelog_journal_backlog_partitions", Count, |j| j.backlog_partitions as u64,
        "Partitions with batches to drain."),
    gauge("corelog_journal_drain_lag_seconds", Seconds, |j| j.drain_lag_us,
        "Age of the oldest batch that is not drained."),
    gauge("corelog_journal_waiting_partitions", Count, |j| j.waiting_partitions as u64,
        "Partitions that wait for room in the journal."),
    gauge("corelog_journal_pending_replays", Count, |j| j.replays as u64,
        "Partitions whose journaled batches from an earlier run are not yet in their segments."),
    counter("corelog_journal_batches_total", Count, |j| j.batches,
        "Batches journaled."),
    counter("corelog_journal_writes_total", Count, |j| j.writes,
        "Group writes to the journal."),
    counter("corelog_journal_written_bytes_total", Bytes, |j| j.bytes_written,
        "Bytes written to the journal, including headers and padding."),
    counter("corelog_journal_syncs_total", Count, |j| j.syncs,
        "Journal syncs."),
    counter("corelog_journal_drains_total", Count, |j| j.drains,
        "Drains of a partition's journaled batches to its segment."),
    counter("corelog_journal_waits_total", Count, |j| j.waits,
        "Times a partition waited for room in the journal."),
    counter("corelog_journal_faults_total", Count, |j| j.faults,
        "Journal writes and syncs that failed."),
];

#[rustfmt::skip]
pub(super) const BUCKET_METRICS: &[Metric<TierStatus>] = &[
    gauge("corelog_tier_catalog_current", Count, |t| (t.is_current || t.is_read_only).into(),
        "1 if the bucket has the current catalog, or is only read."),
    gauge("corelog_tier_fenced", Count, |t| t.is_fenced.into(),
        "1 if another data directory owns the bucket."),
    gauge("corelog_tier_catalog_outdated", Count, |t| t.is_outdated.into(),
        "1 if the local catalog lacks changes that the bucket has."),
    gauge("corelog_tier_unconfirmed", Count, |t| t.is_provisional.into(),
        "1 if the data directory may be a copy, and uploads nothing."),
    gauge("corelog_tier_read_only", Count, |t| t.is_read_only.into(),
        "1 if the data directory was restored read-only."),
    gauge("corelog_tier_lost_files", Count, |t| t.lost_files,
        "Files of which only the bucket has a sound copy."),
    gauge("corelog_tier_ended_partitions", Count, |t| t.ended_partitions,
        "Deleted or purged partitions whose objects may remain."),
    counter("corelog_tier_catalog_errors_total", Count, |t| t.errors,
        "Failed attempts to update the bucket's catalog."),
];

#[rustfmt::skip]
pub(super) const TIER_METRICS: &[Metric<TierStats>] = &[
    gauge("corelog_tier_upload_lag_segments", Count, |t| t.lag_segments,
        "Sealed segments that are not published."),
    gauge("corelog_tier_upload_lag_bytes", Bytes, |t| t.lag_bytes,
        "Bytes of sealed segments that are not published."),
    gauge("corelog_tier_upload_lag_seconds", Seconds, |t| t.lag_us,
        "Age of the oldest sealed segment that is not published."),
    gauge("corelog_tier_remote_bytes", Bytes, |t| t.remote_bytes,
        "Bytes of published segments."),
    gauge("corelog_tier_failing_partitions", Count, |t| t.failing_partitions,
        "Partitions whose last upload, eviction or deletion failed."),
    counter("corelog_tier_errors_total", Count, |t| t.errors,
        "Failed uploads, evictions and deletions."),
    counter("corelog_tier_uploaded_segments_total", Count, |t| t.uploaded_segments,
        "Segments uploaded."),
    counter("corelog_tier_uploaded_bytes_total", Bytes, |t| t.uploaded_bytes,
        "Bytes of segments uploaded."),
    counter("corelog_tier_damaged_uploads_total", Count, |t| t.damaged_uploads,
        "Segments that were corrupt when they were uploaded."),
    gauge("corelog_tier_damaged_objects", Count, |t| t.damaged_objects,
        "Published segments whose objects are known to be missing or damaged."),
    counter("corelog_tier_repaired_objects_total", Count, |t| t.repaired_objects,
        "Missing or damaged objects uploaded again."),
    counter("corelog_tier_verified_bytes_total", Bytes, |t| t.verified_bytes,
        "Bytes downloaded to verify objects."),
    counter("corelog_tier_evicted_segments_total", Count, |t| t.evicted_segments,
        "Published segments removed from the disk."),
    counter("corelog_tier_deleted_objects_total", Count, |t| t.deleted_objects,
        "Objects deleted after retention or a failed upload."),
    counter("corelog_tier_fetches_total", Count, |t| t.fetches,
        "Requests to the object store for polls."),
    counter("corelog_tier_fetched_bytes_total", Bytes, |t| t.fetched_bytes,
        "Bytes fetched for polls."),
    counter("corelog_tier_fetch_errors_total", Count, |t| t.fetch_errors,
        "Fetches that failed."),
    counter("corelog_tier_served_bytes_total", Bytes, |t| t.served_bytes,
        "Bytes that polls took from remote segments."),
    gauge("corelog_tier_cache_bytes", Bytes, |t| t.cache_bytes,
        "Bytes in the cache of remote reads."),
    gauge("corelog_tier_cache_limit_bytes", Bytes, |t| t.cache_limit_bytes,
        "Limit on the cache of remote reads."),
    gauge("corelog_tier_waiting_polls", Count, |t| t.waiting_polls,
        "Polls that wait inside the engine for the object store."),
];

#[rustfmt::skip]
pub(super) const MEMORY_METRICS: &[Metric<MemoryUse>] = &[
    counter("corelog_read_waits_total", Count, |m| m.read_waits,
        "Reads that waited for a buffer."),
    counter("corelog_lease_copies_total", Count, |m| m.copied,
        "Times records were copied because no lease was available."),
    gauge("corelog_write_pool_bytes", Bytes, |m| m.write_bytes as u64,
        "Bytes of write buffers in use."),
    gauge("corelog_write_pool_limit_bytes", Bytes, |m| m.write_bytes_max as u64,
        "Limit on write buffer bytes."),
    gauge("corelog_read_pool_bytes", Bytes, |m| m.read_bytes as u64,
        "Bytes of read buffers in use."),
    gauge("corelog_read_pool_limit_bytes", Bytes, |m| m.read_bytes_max as u64,
        "Limit on read buffer bytes."),
    gauge("corelog_leases", Count, |m| m.leases as u64,
        "Outstanding leases on the shard's buffers."),
    gauge("corelog_lease_bytes", Bytes, |m| m.lease_bytes as u64,
        "Bytes of buffers pinned by leases."),
];

#[rustfmt::skip]
pub(super) const FILE_IO_METRICS: &[Metric<IoStats>] = &[
    counter("corelog_slow_io_total", Count, |i| i.slow,
        "File operations that were slow."),
    counter("corelog_io_errors_total", Count, |i| i.errors,
        "File operations that failed."),
    gauge("corelog_io_under_way", Count, |i| i.under_way as u64,
        "File operations in flight."),
    gauge("corelog_hanging_io", Count, |i| i.hanging as u64,
        "File operations that are hanging."),
];

#[rustfmt::skip]
pub(super) const PARTITION_METRICS: &[Metric<PartitionStats>] = &[
    counter("corelog_partition_append_batches_total", Count, |p| p.batches,
        "Batches appended to the partition."),
    counter("corelog_partition_append_messages_total", Count, |p| p.messages,
        "Messages appended to the partition."),
    counter("corelog_partition_append_bytes_total", Bytes, |p| p.bytes,
        "Bytes appended to the partition."),
    counter("corelog_partition_append_errors_total", Count, |p| p.append_errors,
        "Failed appends to the partition."),
    counter("corelog_partition_polls_total", Count, |p| p.polls,
        "Polls of the partition."),
    counter("corelog_partition_poll_messages_total", Count, |p| p.polled_messages,
        "Messages returned by polls of the partition."),
    counter("corelog_partition_poll_bytes_total", Bytes, |p| p.polled_bytes,
        "Bytes returned by polls of the partition."),
    counter("corelog_partition_poll_errors_total", Count, |p| p.poll_errors,
        "Failed polls of the partition."),
    gauge("corelog_partition_start_offset", Count, |p| p.watermarks.start(),
        "First retained offset."),
    gauge("corelog_partition_durable_offset", Count, |p| p.watermarks.durable(),
        "Messages below this offset survive power loss."),
    gauge("corelog_partition_written_offset", Count, |p| p.watermarks.written(),
        "Messages below this offset survive a process crash."),
    gauge("corelog_partition_appended_offset", Count, |p| p.watermarks.appended(),
        "Offset of the next message to be appended."),
    gauge("corelog_partition_segments", Count, |p| p.segments as u64,
        "Segments, including the active one."),
    gauge("corelog_partition_waiting_appends", Count, |p| p.waiting_appends as u64,
        "Appends waiting for an offset."),
    gauge("corelog_partition_poisoned", Count, |p| p.poisoned.into(),
        "1 if the partition rejects appends after an I/O fault."),
];

const APPEND_LATENCY: (&str, &str) = (
    "corelog_append_seconds",
    "Append latency from admission to acknowledgement, by acknowledgement level.",
);
const POLL_LATENCY: (&str, &str) =
    ("corelog_poll_seconds", "Poll latency, by the source of the messages.");
const MAILBOX_LATENCY: (&str, &str) =
    ("corelog_crossing_seconds", "Time that appends and polls spend in the mailbox.");
const IO_LATENCY: (&str, &str) = ("corelog_io_seconds", "File operation latency, by operation.");

const fn latency_metric(
    name: &'static str,
    label: Option<(&'static str, &'static str)>,
    operation: Timed,
) -> LatencyMetric {
    LatencyMetric { name, label, operation }
}

pub(super) const LATENCY_METRICS: &[LatencyMetric] = &[
    latency_metric(APPEND_LATENCY.0, Some(("ack", "appended")), Timed::AppendAppended),
    latency_metric(APPEND_LATENCY.0, Some(("ack", "written")), Timed::AppendWritten),
    latency_metric(APPEND_LATENCY.0, Some(("ack", "durable")), Timed::AppendDurable),
    latency_metric(POLL_LATENCY.0, Some(("source", "memory")), Timed::PollMemory),
    latency_metric(POLL_LATENCY.0, Some(("source", "files")), Timed::PollFiles),
    latency_metric(MAILBOX_LATENCY.0, None, Timed::Crossing),
    latency_metric(IO_LATENCY.0, Some(("op", "read")), Timed::DeviceRead),
    latency_metric(IO_LATENCY.0, Some(("op", "write")), Timed::DeviceWrite),
    latency_metric(IO_LATENCY.0, Some(("op", "sync")), Timed::DeviceSync),
    latency_metric(IO_LATENCY.0, Some(("op", "other")), Timed::FileOperation),
];

/// Registers the unit and the description of every metric with `recorder`.
pub(super) fn register_all_descriptions(recorder: &dyn Recorder) {
    register_descriptions(recorder, ENGINE_METRICS);
    register_descriptions(recorder, LOG_ACTIVITY_METRICS);
    register_descriptions(recorder, SHARD_METRICS);
    register_descriptions(recorder, DEFERRED_PARTITION_METRICS);
    register_descriptions(recorder, RETENTION_WAIT_METRICS);
    register_descriptions(recorder, IO_QUEUE_METRICS);
    register_descriptions(recorder, JOURNAL_METRICS);
    register_descriptions(recorder, BUCKET_METRICS);
    register_descriptions(recorder, TIER_METRICS);
    register_descriptions(recorder, SCRUB_METRICS);
    register_descriptions(recorder, MEMORY_METRICS);
    register_descriptions(recorder, FILE_IO_METRICS);
    register_descriptions(recorder, PARTITION_METRICS);
    for (name, description) in [APPEND_LATENCY, POLL_LATENCY, MAILBOX_LATENCY, IO_LATENCY] {
        recorder.describe_histogram(KeyName::from(name), Some(Seconds), description.into());
    }
}

fn register_descriptions<S>(recorder: &dyn Recorder, metrics: &[Metric<S>]) {
    for Metric { name, kind, unit, description, .. } in metrics {
        let key = KeyName::from(*name);
        let unit = Some(*unit);
        let description = (*description).into();
        match kind {
            MetricKind::Counter => recorder.describe_counter(key, unit, description),
            MetricKind::Gauge => recorder.describe_gauge(key, unit, description),
        }
    }
}
