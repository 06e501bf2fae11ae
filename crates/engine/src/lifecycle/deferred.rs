//! Partitions that are opened on first use or by a background sweep, on the catalog's thread.
//!
//! A shard keeps their requests and rings a bell. A small thread hears it and queues a job, so that an
//! opening never races with a deletion.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_shard::{Bell, Deferred, PartitionId, Shards};

use super::opening::{call_with_retry, retry_while_busy};
use crate::catalog::{CatalogJobQueue, CatalogQueueError, CatalogWriter};

/// Partitions that the sweep opens at a time. A first request may have to wait for them.
const SWEEP_BATCH_SIZE: usize = 128;
/// How long to wait after a job that was not taken or did not end.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The catalog records new directories within this time.
const RECORD_DELAY_MAX: Duration = Duration::from_secs(1);

pub(super) struct DeferredPartitions {
    shards: Shards,
    wakeup: SyncSender<()>,
    state: Mutex<DeferredState>,
}

struct DeferredState {
    deferred: HashMap<PartitionId, SweepPriority>,
    /// Partitions with batches in an old journal, which are swept first, and the others that have data.
    sweep_queues: [VecDeque<PartitionId>; 2],
    /// Since when the catalog has not recorded what openings found.
    unrecorded_since: Option<Instant>,
    wakeup_receiver: Option<Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

/// When a deferred partition is opened if nobody asks for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SweepPriority {
    First,
    Later,
    /// It has no directory.
    Never,
}

impl DeferredPartitions {
    pub(super) fn new(shards: Shards) -> Self {
        let (wakeup, wakeup_receiver) = mpsc::sync_channel(1);
        let (deferred, sweep_queues) = Default::default();
        let state = DeferredState {
            deferred,
            sweep_queues,
            unrecorded_since: None,
            wakeup_receiver: Some(wakeup_receiver),
            thread: None,
        };
        DeferredPartitions { shards, wakeup, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, DeferredState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the thread.
    pub(super) fn wakeup(&self) -> Bell {
        let wakeup = self.wakeup.clone();
        Arc::new(move || wakeup.try_send(()).unwrap_or_default())
    }

    pub(super) fn defer(&self, partitions: &[(PartitionId, SweepPriority)]) {
        let mut by_shard = vec![Vec::new(); self.shards.count()];
        let mut state = self.state();
        for &(partition, sweep) in partitions {
            state.deferred.insert(partition, sweep);
            if sweep != SweepPriority::Never {
                state.sweep_queues[usize::from(sweep == SweepPriority::Later)].push_back(partition);
            }
            let deferred = Deferred { partition, is_empty: sweep == SweepPriority::Never };
            by_shard[self.shards.owner(partition)].push(deferred);
        }
        drop(state);
        let wakeup = self.wakeup();
        for (shard, partitions) in by_shard.iter().enumerate().filter(|(_, all)| !all.is_empty()) {
            // A shard that is gone answers its callers itself.
            let _ =
                call_with_retry(|| self.shards.defer(shard, partitions.clone(), wakeup.clone()));
        }
    }

    /// The partition was closed, which ends its deferral on the shard.
    pub(super) fn forget(&self, id: PartitionId) {
        self.state().deferred.remove(&id);
    }

    /// The partitions to open next: those that are asked for, or else a slice of the sweep. A closing
    /// engine takes all that are asked for or have batches to replay.
    pub(super) fn take_due(&self, is_closing: bool) -> Vec<(PartitionId, SweepPriority)> {
        if self.state().deferred.is_empty() {
            self.state().sweep_queues = Default::default();
            return Vec::new();
        }
        let wanted = |shard| call_with_retry(|| self.shards.wanted(shard)).unwrap_or_default();
        let mut due: Vec<_> = (0..self.shards.count()).flat_map(wanted).collect();
        let DeferredState { deferred, sweep_queues, .. } = &mut *self.state();
        if is_closing {
            due.extend(sweep_queues[0].drain(..));
        } else if let (true, Some(sweep)) =
            (due.is_empty(), sweep_queues.iter_mut().find(|s| !s.is_empty()))
        {
            due.extend(sweep.drain(..SWEEP_BATCH_SIZE.min(sweep.len())));
        }
        due.iter().filter_map(|id| deferred.remove_entry(id)).collect()
    }

    /// The time until the catalog is to record what openings found; `None` if there were none. Each
    /// record is a commit, which first requests would wait for.
    pub(super) fn time_until_record(&self, has_opened: bool) -> Option<Duration> {
        let unrecorded = &mut self.state().unrecorded_since;
        *unrecorded = unrecorded.or_else(|| has_opened.then(Instant::now));
        let left = RECORD_DELAY_MAX.saturating_sub(unrecorded.as_ref()?.elapsed());
        unrecorded.take_if(|_| left.is_zero());
        Some(left)
    }

    pub(super) fn release_waiting_requests(&self, id: PartitionId) {
        retry_while_busy(|| self.shards.admit(id));
    }

    /// True while partitions with batches in an old journal wait for the sweep.
    pub(super) fn has_pending_replays(&self) -> bool {
        !self.state().sweep_queues[0].is_empty()
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.state().sweep_queues.iter().any(|sweep| !sweep.is_empty())
    }

    /// Runs `tend` on the catalog's thread whenever the bell rings or the time that it returned is over.
    pub(super) fn start(
        &self,
        jobs: CatalogJobQueue,
        job: impl Fn(&CatalogWriter) -> Option<Duration> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let Some(wakeup_receiver) = self.state().wakeup_receiver.take() else { return Ok(()) };
        let job = Arc::new(job);
        let run = move || {
            loop {
                let ((done, next), job) = (mpsc::channel(), Arc::clone(&job));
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

    /// Ends the thread, after the catalog was closed.
    pub(super) fn stop(&self) {
        let _ = self.wakeup.try_send(());
        let thread = self.state().thread.take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}
