//! Opens deferred partitions, which are those that were not opened at startup or at their creation.
//! Each is opened on the catalog's thread, either on first use or by a background sweep.
//!
//! A shard holds the requests for a deferred partition and calls a wake-up callback. A helper
//! thread then queues a catalog job, so that opening a partition never races with deleting it.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_shard::{Deferred, PartitionId, Shards, WorkCallback};

use super::partition_opener::{call_retrying_while_busy, retry_while_busy};
use super::reconcile::EnginePhase;
use crate::catalog::{CatalogJobQueue, CatalogQueueError, CatalogWriter};

/// The number of partitions that are opened together in the background. The first request for an
/// unopened partition may have to wait until one such batch is open.
const PARTITIONS_PER_BACKGROUND_OPEN: usize = 128;
/// The delay before retrying a job that the catalog rejected or that did not complete.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The maximum delay before the catalog records newly created directories.
const CATALOG_UPDATE_DELAY_MAX: Duration = Duration::from_secs(1);

pub(super) struct DeferredPartitionOpener {
    shards: Shards,
    wakeup_sender: SyncSender<()>,
    state: Mutex<DeferredOpenerState>,
}

struct DeferredOpenerState {
    unopened_partitions: HashMap<PartitionId, BackgroundOpenPriority>,
    /// The partitions to open in the background. Queue 0 is served first, and holds those with
    /// batches in a journal of the previous run. Queue 1 holds the other partitions with data.
    background_queues_by_priority: [VecDeque<PartitionId>; 2],
    /// When a partition was first opened after the catalog last recorded the newly created
    /// directories.
    catalog_update_pending_since: Option<Instant>,
    wakeup_receiver: Option<Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

/// When the background sweep opens a deferred partition that receives no request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BackgroundOpenPriority {
    High,
    Low,
    /// The partition has no directory, so only a request opens it.
    OnRequestOnly,
}

impl DeferredPartitionOpener {
    pub(super) fn new(shards: Shards) -> Self {
        let (wakeup, wakeup_receiver) = mpsc::sync_channel(1);
        let state = DeferredOpenerState {
            unopened_partitions: Default::default(),
            background_queues_by_priority: Default::default(),
            catalog_update_pending_since: None,
            wakeup_receiver: Some(wakeup_receiver),
            thread: None,
        };
        DeferredPartitionOpener { shards, wakeup_sender: wakeup, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, DeferredOpenerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a callback that wakes the helper thread.
    pub(super) fn wakeup_callback(&self) -> WorkCallback {
        let wakeup = self.wakeup_sender.clone();
        Arc::new(move || wakeup.try_send(()).unwrap_or_default())
    }

    pub(super) fn defer(&self, partitions: &[(PartitionId, BackgroundOpenPriority)]) {
        let mut by_shard = vec![Vec::new(); self.shards.count()];
        let mut state = self.state();
        for &(partition, sweep) in partitions {
            state.unopened_partitions.insert(partition, sweep);
            if sweep != BackgroundOpenPriority::OnRequestOnly {
                state.background_queues_by_priority
                    [usize::from(sweep == BackgroundOpenPriority::Low)]
                .push_back(partition);
            }
            let deferred =
                Deferred { partition, is_empty: sweep == BackgroundOpenPriority::OnRequestOnly };
            by_shard[self.shards.owner(partition)].push(deferred);
        }
        drop(state);
        let wakeup = self.wakeup_callback();
        for (shard, partitions) in by_shard.iter().enumerate().filter(|(_, all)| !all.is_empty()) {
            // Ignore the error: requests to a stopped shard fail anyway.
            let _ = call_retrying_while_busy(|| {
                self.shards.defer(shard, partitions.clone(), wakeup.clone())
            });
        }
    }

    /// Forgets a closed partition. Its shard need not be notified: closing the partition has
    /// already removed it from the shard's deferred partitions.
    pub(super) fn forget_closed_partition(&self, id: PartitionId) {
        self.state().unopened_partitions.remove(&id);
    }

    /// Removes and returns the partitions to open next: those with waiting requests, or else the
    /// next few from the background queues. For a closing engine, returns all partitions that have
    /// waiting requests or journaled batches to replay.
    pub(super) fn take_partitions_to_open(
        &self,
        phase: EnginePhase,
    ) -> Vec<(PartitionId, BackgroundOpenPriority)> {
        if self.state().unopened_partitions.is_empty() {
            self.state().background_queues_by_priority = Default::default();
            return Vec::new();
        }
        let wanted =
            |shard| call_retrying_while_busy(|| self.shards.wanted(shard)).unwrap_or_default();
        let mut due: Vec<_> = (0..self.shards.count()).flat_map(wanted).collect();
        let DeferredOpenerState {
            unopened_partitions: deferred,
            background_queues_by_priority: sweep_queues,
            ..
        } = &mut *self.state();
        if phase == EnginePhase::Closing {
            due.extend(sweep_queues[0].drain(..));
        } else if let (true, Some(sweep)) =
            (due.is_empty(), sweep_queues.iter_mut().find(|s| !s.is_empty()))
        {
            due.extend(sweep.drain(..PARTITIONS_PER_BACKGROUND_OPEN.min(sweep.len())));
        }
        due.iter().filter_map(|id| deferred.remove_entry(id)).collect()
    }

    /// Returns the time until the catalog should record the opened partitions, or `None` if there
    /// is nothing to record. Recording is batched, because each commit delays the first requests of
    /// other partitions.
    pub(super) fn schedule_catalog_update(&self, has_opened: bool) -> Option<Duration> {
        let unrecorded = &mut self.state().catalog_update_pending_since;
        *unrecorded = unrecorded.or_else(|| has_opened.then(Instant::now));
        let left = CATALOG_UPDATE_DELAY_MAX.saturating_sub(unrecorded.as_ref()?.elapsed());
        unrecorded.take_if(|_| left.is_zero());
        Some(left)
    }

    pub(super) fn release_waiting_requests(&self, id: PartitionId) {
        retry_while_busy(|| self.shards.admit(id));
    }

    /// Whether any partition with batches in a journal of the previous run is still queued to be
    /// opened.
    pub(super) fn has_pending_journal_replays(&self) -> bool {
        !self.state().background_queues_by_priority[0].is_empty()
    }

    pub(super) fn has_pending_background_opens(&self) -> bool {
        self.state().background_queues_by_priority.iter().any(|sweep| !sweep.is_empty())
    }

    /// Starts the helper thread. It runs `job` on the catalog's thread after each wake-up, and when
    /// the delay that `job` last returned has elapsed.
    pub(super) fn start(
        &self,
        jobs: CatalogJobQueue,
        job: impl Fn(&CatalogWriter) -> Option<Duration> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let Some(wakeup_receiver) = self.state().wakeup_receiver.take() else { return Ok(()) };
        let job = Arc::new(job);
        let run = move || {
            loop {
                let (done, next) = oneshot::channel();
                let job = Arc::clone(&job);
                let pause =
                    match jobs.submit(move |writer| done.send(job(writer)).unwrap_or_default()) {
                        Ok(()) => next.recv().unwrap_or(Some(RETRY_DELAY)),
                        Err(CatalogQueueError::Busy) => Some(RETRY_DELAY),
                        Err(CatalogQueueError::Closed) => return,
                    };
                let _ = wakeup_receiver.recv_timeout(pause.unwrap_or(Duration::MAX));
            }
        };
        let thread = thread::Builder::new().name("corelog-opener".to_owned()).spawn(run)?;
        self.state().thread = Some(thread);
        Ok(())
    }

    /// Stops the helper thread. Call it after the catalog has been closed.
    pub(super) fn stop(&self) {
        let _ = self.wakeup_sender.try_send(());
        let thread = self.state().thread.take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}
