//! A thread that reopens partitions after I/O errors, with backoff, and names the consumers that
//! block retention.

use std::collections::HashMap;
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
use corelog::stats::{EngineStats, OpenDamage, OpenReport};
use corelog::{Client, PartitionId};
use futures_lite::future::{block_on, poll_once};

use super::journal_loss::{self, JournalLoss};
use crate::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// Partitions that are reopened at a time; each needs a few descriptors.
const REOPENINGS_MAX: usize = 32;
/// A consumer that keeps blocking a topic is named again after this long.
const REMIND_AFTER: Duration = Duration::from_secs(600);

type Reopening = Pin<Box<dyn Future<Output = Result<OpenReport, ReopenError>>>>;

/// Runs until it is dropped.
pub(crate) struct Supervisor {
    _stop: mpsc::Sender<()>,
}

#[derive(Default)]
struct State {
    /// Per partition, when the next attempt is due and the delay before it.
    backoff: HashMap<PartitionId, (Instant, Duration)>,
    /// Polled and never waited for: one that hangs must not hold up the others.
    reopenings: HashMap<PartitionId, Reopening>,
    named: HashMap<(u32, u32, ConsumerKey), Instant>,
}

impl Supervisor {
    pub(crate) fn start(client: Client, shared: Arc<Shared>) -> io::Result<Supervisor> {
        let (stop, stopped) = mpsc::channel();
        thread::Builder::new().name("broker-health".to_owned()).spawn(move || {
            let mut state = State::default();
            while stopped.recv_timeout(state.interval()) == Err(RecvTimeoutError::Timeout) {
                state.collect(&shared);
                if let Ok(stats) = client.stats_blocking() {
                    shared.health.journal_loss.expire(&stats);
                    state.reopen(&client, &stats, &shared.health.journal_loss);
                    state.name_blockers(&client, &shared, &stats);
                    shared.health.expire_refusals(&stats);
                    shared.health.checks.fetch_add(1, Ordering::Relaxed);
                }
            }
        })?;
        Ok(Supervisor { _stop: stop })
    }
}

impl State {
    fn interval(&self) -> Duration {
        if self.reopenings.is_empty() { INTERVAL } else { INTERVAL / 10 }
    }

    /// Drops the reopenings that have ended. The engine logs the outcome of each.
    fn collect(&mut self, shared: &Shared) {
        self.reopenings.retain(|id, reopening| {
            let Some(outcome) = block_on(poll_once(reopening)) else { return true };
            if outcome.is_ok_and(|report| report.damage.contains(&OpenDamage::Journal)) {
                shared.health.journal_loss.record(*id);
                shared.events.partition_read_only(*id, &journal_loss::marker(&shared.data));
            }
            false
        });
    }

    fn reopen(&mut self, client: &Client, stats: &EngineStats, loss: &JournalLoss) {
        let now = Instant::now();
        // Kept for a while after a success: on a full disk the next write fails again.
        self.backoff.retain(|_, (due, _)| now < *due + 2 * BACKOFF_MAX);
        for shard in &stats.shards {
            let poisoned = shard.partitions.iter().filter(|(_, partition)| partition.poisoned);
            let poisoned =
                poisoned.filter(|(id, partition)| !partition.files_missing && !loss.affects(*id));
            let failed = shard.failed.iter().filter(|failure| may_pass(&failure.reason));
            for id in poisoned.map(|(id, _)| *id).chain(failed.map(|failure| failure.partition)) {
                let (due, delay) = self.backoff.entry(id).or_insert((now, INTERVAL / 2));
                if *due <= now && self.reopenings.len() < REOPENINGS_MAX {
                    *delay = (*delay * 2).min(BACKOFF_MAX);
                    *due = now + *delay;
                    self.reopenings
                        .entry(id)
                        .or_insert_with(|| Box::pin(client.reopen_partition(id)));
                }
            }
        }
    }

    fn name_blockers(&mut self, client: &Client, shared: &Shared, stats: &EngineStats) {
        self.named.retain(|_, at| at.elapsed() < REMIND_AFTER);
        for (id, partition) in stats.shards.iter().flat_map(|shard| &shard.partitions) {
            let Some(hold) = partition.retention_hold else { continue };
            self.named.entry((id.stream, id.topic, hold.consumer)).or_insert_with(|| {
                let name = shared.names.of(&client.catalog(), *id, hold.consumer);
                shared.events.consumer_blocks_retention(*id, hold.consumer, name.as_deref());
                Instant::now()
            });
        }
    }
}

/// A missing or misplaced directory needs a restart: an operator may be copying it back.
fn may_pass(reason: &FailureReason) -> bool {
    use storage::OpenError::{Io, Locked};
    match reason {
        FailureReason::Open(error) => matches!(**error, Io(_) | Locked { .. }),
        _ => true,
    }
}
