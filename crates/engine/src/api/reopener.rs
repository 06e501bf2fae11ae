//! A thread that reopens partitions after I/O errors, with backoff. It sleeps while none has failed.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_shard::{FailureReason, PartitionId};
use corelog_storage::{OpenReport, Remedy};
use futures_lite::future::{block_on, poll_once};

use crate::api::client::Client;
use crate::api::dropped_failures::DroppedFailures;
use crate::api::error::ReopenError;
use crate::api::stats::EngineStats;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// The limit on concurrent reopens, each of which needs a few descriptors.
const CONCURRENT_REOPENS_MAX: usize = 32;

type ReopenFuture = Pin<Box<dyn Future<Output = Result<OpenReport, ReopenError>>>>;

#[derive(Default)]
struct Reopener {
    /// For each partition, the time of the next attempt and the current backoff delay.
    backoff: HashMap<PartitionId, (Instant, Duration)>,
    /// They are polled without blocking, so that a hung one does not delay the others.
    in_flight: HashMap<PartitionId, ReopenFuture>,
    dropped_failures: Arc<DroppedFailures>,
}

/// A partition that a reopen may put back into service.
struct Failed {
    id: PartitionId,
    may_have_unwritten_appends: bool,
}

/// Starts the thread, which ends after `Faults::stop`.
pub(crate) fn start(
    client: Client,
    dropped_failures: Arc<DroppedFailures>,
) -> io::Result<JoinHandle<()>> {
    let run = move || {
        let mut reopener = Reopener { dropped_failures, ..Reopener::default() };
        while client.control.faults.wait_for_fault() {
            reopener.run_until_healthy(&client);
        }
    };
    let thread = thread::Builder::new().name("corelog-reopen".to_owned());
    thread.spawn(run).map_err(corelog_io::explain_spawn_error)
}

impl Reopener {
    fn run_until_healthy(&mut self, client: &Client) {
        loop {
            let pause =
                if self.in_flight.is_empty() { CHECK_INTERVAL } else { CHECK_INTERVAL / 10 };
            let Some(has_freed_space) = client.control.faults.sleep(pause) else { return };
            if has_freed_space {
                self.backoff.values_mut().for_each(|(due, _)| *due = Instant::now().min(*due));
            }
            // The shards log the outcome of each attempt.
            self.in_flight.retain(|_, reopening| block_on(poll_once(reopening)).is_none());
            let Ok(stats) = client.stats().wait() else { continue };
            let failed = failed_partitions(&stats);
            if failed.is_empty() && self.in_flight.is_empty() {
                return;
            }
            self.begin_due_attempts(client, failed);
        }
    }

    fn begin_due_attempts(&mut self, client: &Client, failed: Vec<Failed>) {
        let now = Instant::now();
        // Keep the backoff for a while after a success, because on a full disk the next write fails
        // again.
        self.backoff.retain(|_, (due, _)| now < *due + 2 * BACKOFF_MAX);
        for Failed { id, may_have_unwritten_appends } in failed {
            let (due, delay) = self.backoff.entry(id).or_insert((now, CHECK_INTERVAL / 2));
            if *due <= now && self.in_flight.len() < CONCURRENT_REOPENS_MAX {
                *delay = (*delay * 2).min(BACKOFF_MAX);
                *due = now + *delay;
                self.in_flight.entry(id).or_insert_with(|| {
                    // Until the reopen, every flush fails by itself.
                    if may_have_unwritten_appends {
                        self.dropped_failures.record_unwritten_appends(id);
                    }
                    Box::pin(client.reopen_as(id, true))
                });
            }
        }
    }
}

fn failed_partitions(stats: &EngineStats) -> Vec<Failed> {
    let open = stats.shards.iter().flat_map(|shard| &shard.partitions);
    let poisoned = open.filter(|(_, it)| it.poisoned && it.condition.remedy() == Remedy::Reopen);
    let unopened = stats.shards.iter().flat_map(|shard| &shard.failed);
    let unopened = unopened.filter(|failure| failure.reason.is_transient());
    let poisoned = poisoned.map(|(id, it)| Failed {
        id: *id,
        may_have_unwritten_appends: it.watermarks.written() < it.watermarks.appended(),
    });
    let unopened = unopened.map(|it| Failed {
        id: it.partition,
        may_have_unwritten_appends: matches!(it.reason, FailureReason::Panicked(_)),
    });
    poisoned.chain(unopened).collect()
}
