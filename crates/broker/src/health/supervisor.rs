//! A thread that reopens partitions after I/O errors, with backoff, and logs the consumers that
//! block retention.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use corelog::consumers::ConsumerKey;
use corelog::error::{FailureReason, ReopenError, storage};
use corelog::format::{ACCEPT_LOSS, JOURNAL_DIR};
use corelog::stats::{Condition, EngineStats, OpenReport, Remedy};
use corelog::{Client, PartitionId};
use futures_lite::future::{block_on, poll_once};

use crate::shared_state::SharedState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// The limit on concurrent reopens, each of which needs a few descriptors.
const CONCURRENT_REOPENS_MAX: usize = 32;
/// A consumer that keeps blocking a topic's retention is logged again after this long.
const RETENTION_WARNING_INTERVAL: Duration = Duration::from_secs(600);

type ReopenFuture = Pin<Box<dyn Future<Output = Result<OpenReport, ReopenError>>>>;

/// The handle of the supervisor thread, which runs until this is dropped.
pub(crate) struct Supervisor {
    _stop: mpsc::Sender<()>,
}

#[derive(Default)]
struct SupervisorState {
    /// For each partition, the time of the next reopen attempt and the current backoff delay.
    reopen_backoff: HashMap<PartitionId, (Instant, Duration)>,
    /// The reopens in flight. They are polled without blocking, so that a hung one does not delay
    /// the others.
    reopens_in_flight: HashMap<PartitionId, ReopenFuture>,
    retention_warning_time_by_consumer: HashMap<(u32, u32, ConsumerKey), Instant>,
    /// The partitions that were already logged as read-only because their journal is lost.
    logged_read_only_partitions: HashSet<PartitionId>,
}

impl Supervisor {
    pub(crate) fn start(client: Client, shared: Arc<SharedState>) -> io::Result<Supervisor> {
        let (stop, stopped) = mpsc::channel();
        thread::Builder::new().name("broker-health".to_owned()).spawn(move || {
            let mut state = SupervisorState::default();
            while stopped.recv_timeout(state.check_interval()) == Err(RecvTimeoutError::Timeout) {
                // The engine logs the outcome of each reopening.
                state
                    .reopens_in_flight
                    .retain(|_, reopening| block_on(poll_once(reopening)).is_none());
                if let Ok(stats) = client.stats_blocking() {
                    state.log_lost_journals(&shared, &stats);
                    state.reopen_failed_partitions(&client, &stats);
                    state.log_consumers_blocking_retention(&client, &shared, &stats);
                    shared.health.clear_resolved_failures(&stats);
                    shared.health.completed_supervisor_passes.fetch_add(1, Ordering::Relaxed);
                }
            }
        })?;
        Ok(Supervisor { _stop: stop })
    }
}

impl SupervisorState {
    fn check_interval(&self) -> Duration {
        if self.reopens_in_flight.is_empty() { CHECK_INTERVAL } else { CHECK_INTERVAL / 10 }
    }

    fn log_lost_journals(&mut self, shared: &SharedState, stats: &EngineStats) {
        let all = stats.shards.iter().flat_map(|shard| &shard.partitions);
        let lost = all.filter(|(_, partition)| partition.condition == Condition::JournalLost);
        let logged = std::mem::replace(
            &mut self.logged_read_only_partitions,
            lost.map(|(id, _)| *id).collect(),
        );
        for id in self.logged_read_only_partitions.difference(&logged) {
            shared
                .events
                .log_partition_read_only(*id, &shared.data_dir.join(JOURNAL_DIR).join(ACCEPT_LOSS));
        }
    }

    fn reopen_failed_partitions(&mut self, client: &Client, stats: &EngineStats) {
        let now = Instant::now();
        // Keep the backoff for a while after a success, because on a full disk the next write fails
        // again.
        self.reopen_backoff.retain(|_, (due, _)| now < *due + 2 * BACKOFF_MAX);
        for shard in &stats.shards {
            let poisoned = shard.partitions.iter().filter(|(_, partition)| partition.poisoned);
            let poisoned = poisoned.filter(|(_, it)| it.condition.remedy() == Remedy::Reopen);
            let failed = shard.failed.iter().filter(|failure| is_transient(&failure.reason));
            for id in poisoned.map(|(id, _)| *id).chain(failed.map(|failure| failure.partition)) {
                let (due, delay) =
                    self.reopen_backoff.entry(id).or_insert((now, CHECK_INTERVAL / 2));
                if *due <= now && self.reopens_in_flight.len() < CONCURRENT_REOPENS_MAX {
                    *delay = (*delay * 2).min(BACKOFF_MAX);
                    *due = now + *delay;
                    self.reopens_in_flight
                        .entry(id)
                        .or_insert_with(|| Box::pin(client.reopen_partition(id)));
                }
            }
        }
    }

    fn log_consumers_blocking_retention(
        &mut self,
        client: &Client,
        shared: &SharedState,
        stats: &EngineStats,
    ) {
        self.retention_warning_time_by_consumer
            .retain(|_, at| at.elapsed() < RETENTION_WARNING_INTERVAL);
        for (id, partition) in stats.shards.iter().flat_map(|shard| &shard.partitions) {
            let Some(hold) = partition.retention_hold else { continue };
            self.retention_warning_time_by_consumer
                .entry((id.stream, id.topic, hold.consumer))
                .or_insert_with(|| {
                    let name = shared.consumer_names.lookup(&client.catalog(), *id, hold.consumer);
                    shared.events.log_consumer_blocks_retention(
                        *id,
                        hold.consumer,
                        name.as_deref(),
                    );
                    Instant::now()
                });
        }
    }
}

/// Whether reopening the partition may fix the failure. A partition with a missing or misplaced
/// directory is left until the next restart, because an operator may be in the middle of copying
/// its files back.
fn is_transient(reason: &FailureReason) -> bool {
    use storage::OpenError::{Io, Locked};
    match reason {
        FailureReason::Open(error) => matches!(**error, Io(_) | Locked { .. }),
        _ => true,
    }
}
