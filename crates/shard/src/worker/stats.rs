//! Collects a shard's statistics.

use std::cmp::Reverse;
use std::rc::Rc;

use corelog_format::ConsumerKind;
use corelog_io::Platform;
use corelog_storage::Journal;

use crate::error::{ControlError, PartitionFailure};
use crate::transport::control_types::{ConsumerLag, ShardStats};
use crate::transport::records::Lend;
use crate::transport::reply::ReplySender;
use crate::transport::request::StatsDetail;
use crate::worker::shard::{DiskBytesOf, ShardState};

/// The number of partitions to process before yielding to other tasks.
const PARTITIONS_PER_YIELD: usize = 64;

/// The maximum number of consumer lags that a shard reports.
const REPORTED_CONSUMER_LAGS_MAX: usize = 1024;

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Responds with the shard's counters and, if requested, those of each partition. Partitions
    /// are processed in chunks, so that even ten thousand do not delay other requests.
    pub(crate) fn serve_stats(
        self: &Rc<Self>,
        detail: StatsDetail,
        reply: ReplySender<ShardStats, ControlError>,
    ) {
        if detail == StatsDetail::Totals {
            let failed = self.partitions.borrow().failures();
            return reply.send(Ok(self.shard_wide_stats(failed)));
        }
        let state = Rc::clone(self);
        self.spawn(async move {
            let ids = state.partitions.borrow().ids();
            state.yield_now().await;
            let mut all = Vec::with_capacity(ids.len());
            let mut consumers = Vec::new();
            let mut groups = Vec::new();
            let mut failed = Vec::new();
            for chunk in ids.chunks(PARTITIONS_PER_YIELD) {
                {
                    let partitions = state.partitions.borrow();
                    // Collect failures and statistics without yielding in between, so that a
                    // partition cannot be missing from both lists.
                    failed.extend(chunk.iter().filter_map(|id| partitions.failure(*id)));
                    let known =
                        chunk.iter().filter_map(|id| Some((*id, partitions.get_if_open(*id)?)));
                    for (id, partition) in known {
                        all.push((id, partition.stats()));
                        let start = partition.visible_watermarks().start();
                        let end = partition.readable_end();
                        for (consumer, offset) in partition.consumer_offsets() {
                            let messages = end.saturating_sub(start.max(offset + 1));
                            let lag = ConsumerLag { partition: id, consumer, messages };
                            consumers.push(lag);
                            if consumer.kind == ConsumerKind::ConsumerGroup {
                                groups.push(lag);
                            }
                        }
                    }
                    if consumers.len() > REPORTED_CONSUMER_LAGS_MAX {
                        consumers.select_nth_unstable_by_key(REPORTED_CONSUMER_LAGS_MAX, |lag| {
                            Reverse(lag.messages)
                        });
                        consumers.truncate(REPORTED_CONSUMER_LAGS_MAX);
                    }
                }
                state.yield_now().await;
            }
            let totals = state.shard_wide_stats(failed);
            let tasks = totals.tasks - 1;
            reply.send(Ok(ShardStats { partitions: all, consumers, groups, tasks, ..totals }));
        });
    }

    fn shard_wide_stats(&self, failed: Vec<PartitionFailure>) -> ShardStats {
        let handle = &self.endpoint.handle;
        let shared = &self.shared_storage;
        let appends = handle.append_replies.budget().in_flight();
        ShardStats {
            shard: self.shard_index(),
            counts: shared.counts(),
            open: shared.open_partitions(),
            poisoned: self.partitions.borrow().poisoned_count(),
            damaged_segments: shared.damaged_segments(),
            retention_waits: self.retention_rules.waits.get(),
            partitions: Vec::new(),
            consumers: Vec::new(),
            groups: Vec::new(),
            failed,
            requests: self.request_count.get(),
            runs: self.mailbox_drain_count.get(),
            mailbox: handle.mailbox_len(),
            appends_in_flight: appends.requests,
            append_bytes_in_flight: appends.bytes,
            polls_in_flight: handle.poll_replies.budget().in_flight().requests
                + handle.long_poll_replies.budget().in_flight().requests,
            refused: handle.append_replies.budget().refused_requests()
                + handle.poll_replies.budget().refused_requests()
                + handle.long_poll_replies.budget().refused_requests(),
            mailbox_full: handle.mailbox_full_count(),
            tasks: self.tasks.running(),
            write_bytes_in_flight: shared.bytes_in_flight(),
            unsynced_age_us: shared.unsynced_age_us(),
            io_queues: shared.io_queues(),
            cached_bytes: shared.cached_bytes(),
            open_handles: shared.open_handles(),
            active_handles: shared.active_handles(),
            deferred: self.unopened_partitions.len(),
            journal: self.journal.get().map(Journal::stats).filter(|stats| !stats.is_on_standby),
            tier: shared.tier_stats(),
        }
    }
}
