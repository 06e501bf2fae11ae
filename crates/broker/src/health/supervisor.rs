//! A thread that logs lost journals and the consumers that block retention, and clears the append
//! failures that are resolved.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use corelog::consumers::ConsumerKey;
use corelog::internal::Condition;
use corelog::internal::format::{ACCEPT_LOSS, JOURNAL_DIR};
use corelog::stats::EngineStats;
use corelog::{Client, PartitionId};

use crate::log::events;
use crate::periodic_thread::PeriodicThread;
use crate::shared_state::SharedState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A consumer that keeps blocking a topic's retention is logged again after this long.
const RETENTION_WARNING_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Default)]
struct SupervisorState {
    retention_warning_time_by_consumer: HashMap<(u32, u32, ConsumerKey), Instant>,
    /// The partitions that were already logged as read-only because their journal is lost.
    logged_read_only_partitions: HashSet<PartitionId>,
}

pub(crate) fn start_supervisor(
    client: Client,
    shared: Arc<SharedState>,
) -> io::Result<PeriodicThread> {
    let mut state = SupervisorState::default();
    PeriodicThread::start("broker-health", CHECK_INTERVAL, move || {
        if let Ok(stats) = client.stats().wait() {
            state.log_lost_journals(&shared, &stats);
            state.log_consumers_blocking_retention(&client, &shared, &stats);
            shared.health.clear_resolved_failures(&stats);
            shared.health.completed_supervisor_passes.fetch_add(1, Ordering::Relaxed);
        }
        CHECK_INTERVAL
    })
}

impl SupervisorState {
    fn log_lost_journals(&mut self, shared: &SharedState, stats: &EngineStats) {
        let all = stats.shards.iter().flat_map(|shard| &shard.partitions);
        let lost = all.filter(|(_, partition)| partition.condition == Condition::JournalLost);
        let logged = std::mem::replace(
            &mut self.logged_read_only_partitions,
            lost.map(|(id, _)| *id).collect(),
        );
        for id in self.logged_read_only_partitions.difference(&logged) {
            events::log_partition_read_only(
                *id,
                &shared.data_dir.join(JOURNAL_DIR).join(ACCEPT_LOSS),
            );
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
                    events::log_consumer_blocks_retention(*id, hold.consumer, name.as_deref());
                    Instant::now()
                });
        }
    }
}
