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

use super::opening::{call, until_accepted};
use crate::catalog::{Desk, Jobs, NotTaken};

/// Partitions that the sweep opens at a time. A first request may have to wait for them.
const SWEEP_SLICE: usize = 128;
/// How long to wait after a job that was not taken or did not end.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// The catalog records new directories within this time.
const RECORD_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct Deferrals {
    shards: Shards,
    bell: SyncSender<()>,
    state: Mutex<State>,
}

struct State {
    deferred: HashMap<PartitionId, Sweep>,
    /// Partitions with batches in an old journal, which are swept first, and the others that have data.
    sweeps: [VecDeque<PartitionId>; 2],
    /// Since when the catalog has not recorded what openings found.
    unrecorded: Option<Instant>,
    rung: Option<Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

/// When a deferred partition is opened if nobody asks for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sweep {
    First,
    Later,
    /// It has no directory.
    Never,
}

impl Deferrals {
    pub(super) fn new(shards: Shards) -> Self {
        let (bell, rung) = mpsc::sync_channel(1);
        let (deferred, sweeps) = Default::default();
        let state = State { deferred, sweeps, unrecorded: None, rung: Some(rung), thread: None };
        Deferrals { shards, bell, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the thread.
    pub(super) fn bell(&self) -> Bell {
        let bell = self.bell.clone();
        Arc::new(move || bell.try_send(()).unwrap_or_default())
    }

    pub(super) fn defer(&self, partitions: &[(PartitionId, Sweep)]) {
        let mut by_shard = vec![Vec::new(); self.shards.count()];
        let mut state = self.state();
        for &(partition, sweep) in partitions {
            state.deferred.insert(partition, sweep);
            if sweep != Sweep::Never {
                state.sweeps[usize::from(sweep == Sweep::Later)].push_back(partition);
            }
            let deferred = Deferred { partition, is_empty: sweep == Sweep::Never };
            by_shard[self.shards.owner(partition)].push(deferred);
        }
        drop(state);
        let bell = self.bell();
        for (shard, partitions) in by_shard.iter().enumerate().filter(|(_, all)| !all.is_empty()) {
            // A shard that is gone answers its callers itself.
            let _ = call(|| self.shards.defer(shard, partitions.clone(), bell.clone()));
        }
    }

    /// The partition was closed, which ends its deferral on the shard.
    pub(super) fn forget(&self, id: PartitionId) {
        self.state().deferred.remove(&id);
    }

    /// The partitions to open next: those that are asked for, or else a slice of the sweep. A closing
    /// engine takes all that are asked for or have batches to replay.
    pub(super) fn due(&self, is_closing: bool) -> Vec<(PartitionId, Sweep)> {
        if self.state().deferred.is_empty() {
            self.state().sweeps = Default::default();
            return Vec::new();
        }
        let wanted = |shard| call(|| self.shards.wanted(shard)).unwrap_or_default();
        let mut due: Vec<_> = (0..self.shards.count()).flat_map(wanted).collect();
        let State { deferred, sweeps, .. } = &mut *self.state();
        if is_closing {
            due.extend(sweeps[0].drain(..));
        } else if let (true, Some(sweep)) =
            (due.is_empty(), sweeps.iter_mut().find(|s| !s.is_empty()))
        {
            due.extend(sweep.drain(..SWEEP_SLICE.min(sweep.len())));
        }
        due.iter().filter_map(|id| deferred.remove_entry(id)).collect()
    }

    /// The time until the catalog is to record what openings found; `None` if there were none. Each
    /// record is a commit, which first requests would wait for.
    pub(super) fn record_after(&self, has_opened: bool) -> Option<Duration> {
        let unrecorded = &mut self.state().unrecorded;
        *unrecorded = unrecorded.or_else(|| has_opened.then(Instant::now));
        let left = RECORD_WITHIN.saturating_sub(unrecorded.as_ref()?.elapsed());
        unrecorded.take_if(|_| left.is_zero());
        Some(left)
    }

    pub(super) fn admit(&self, id: PartitionId) {
        until_accepted(|| self.shards.admit(id));
    }

    /// True while partitions with batches in an old journal wait for the sweep.
    pub(super) fn has_replays(&self) -> bool {
        !self.state().sweeps[0].is_empty()
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.state().sweeps.iter().any(|sweep| !sweep.is_empty())
    }

    /// Runs `tend` on the catalog's thread whenever the bell rings or the time that it returned is over.
    pub(super) fn start(
        &self,
        jobs: Jobs,
        tend: impl Fn(&Desk) -> Option<Duration> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let Some(rung) = self.state().rung.take() else { return Ok(()) };
        let tend = Arc::new(tend);
        let run = move || {
            loop {
                let ((done, next), tend) = (mpsc::channel(), Arc::clone(&tend));
                let pause = match jobs.run(move |desk| done.send(tend(desk)).unwrap_or_default()) {
                    Ok(()) => next.recv().unwrap_or(Some(RETRY_AFTER)),
                    Err(NotTaken::Busy) => Some(RETRY_AFTER),
                    Err(NotTaken::Closed) => return,
                };
                let _ = rung.recv_timeout(pause.unwrap_or(Duration::MAX));
            }
        };
        let thread = thread::Builder::new().name("corelog-opener".to_owned()).spawn(run)?;
        self.state().thread = Some(thread);
        Ok(())
    }

    /// Ends the thread, after the catalog was closed.
    pub(super) fn stop(&self) {
        let _ = self.bell.try_send(());
        let thread = self.state().thread.take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}
