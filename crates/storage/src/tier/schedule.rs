//! Runs the partitions' background work with a few tasks, in turn.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use corelog_io::task::then;
use corelog_io::{Clock, Platform, Spawn};

use super::{Tier, TierStats};

/// Tasks per kind of job.
const WORKERS: usize = 16;
/// Partitions that are looked at before other tasks get a turn.
const SLICE: usize = 256;

/// A kind of work. Each has its own tasks, so a hanging store does not hold up the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// Upload, publish, delete objects.
    Remote,
    /// Seal early, evict.
    Local,
    /// Read where the bucket's log ends, before the first append.
    Probe,
    /// The same, for a partition at which a request is already waiting.
    UrgentProbe,
}

impl Job {
    pub(crate) const ALL: [Job; 4] = [Job::Remote, Job::Local, Job::Probe, Job::UrgentProbe];
}

/// An open partition.
pub(crate) trait Member {
    /// Queues the jobs that are due, and adds to the gauges in `stats`. False once it is closed.
    fn look(self: Rc<Self>, stats: &mut TierStats) -> bool;

    /// Does one bounded round of `job`.
    fn work(self: Rc<Self>, job: Job) -> Pin<Box<dyn Future<Output = ()>>>;
}

#[derive(Default)]
pub(crate) struct Schedule {
    members: RefCell<Vec<Weak<dyn Member>>>,
    queues: [Queue; Job::ALL.len()],
}

#[derive(Default)]
struct Queue {
    waiting: RefCell<VecDeque<Weak<dyn Member>>>,
    workers: Cell<usize>,
}

impl Schedule {
    pub(crate) fn join(&self, member: Weak<dyn Member>) {
        self.members.borrow_mut().push(member);
    }
}

/// Counts a task until it ends, also by a panic.
struct Worker<P: Platform>(Rc<Tier<P>>, Job);

impl<P: Platform> Drop for Worker<P> {
    fn drop(&mut self) {
        self.0.schedule.queues[self.1 as usize].workers.update(|count| count - 1);
    }
}

impl<P: Platform> Tier<P> {
    /// Queues a job. The member keeps itself from being queued twice.
    pub(crate) fn queue(self: &Rc<Self>, job: Job, member: Weak<dyn Member>) {
        let queue = &self.schedule.queues[job as usize];
        queue.waiting.borrow_mut().push_back(member);
        // All shards share the store's connections. Urgent probes and the claim must find a free one.
        let sharing =
            if job == Job::Probe { self.ownership.shards.load(Ordering::Relaxed) } else { 1 };
        if queue.workers.get() >= (WORKERS / sharing).max(1) {
            return;
        }
        queue.workers.update(|count| count + 1);
        let (tier, worker) = (Rc::clone(self), Worker(Rc::clone(self), job));
        let work = async move {
            let next = || tier.schedule.queues[job as usize].waiting.borrow_mut().pop_front();
            while let Some(member) = next() {
                if let Some(member) = member.upgrade() {
                    member.work(job).await;
                }
                tier.platform.spawn().yield_now().await;
            }
        };
        self.platform.spawn().spawn(then(work, move |()| drop(worker)));
    }

    /// Looks at every partition four times a second, or once if there are many. Ends with the shard.
    pub(super) fn look_periodically(self: &Rc<Self>) {
        let (tier, clock) = (Rc::downgrade(self), self.platform.clock().clone());
        self.platform.spawn().spawn(async move {
            let mut members = 0;
            loop {
                clock.sleep(Duration::from_millis(if members > 1024 { 1000 } else { 250 })).await;
                let Some(tier) = tier.upgrade() else { return };
                members = tier.look().await;
            }
        });
    }

    async fn look(&self) -> usize {
        let (members, mut sum, mut at) = (&self.schedule.members, TierStats::default(), 0);
        for looked in 1_usize.. {
            let Some(member) = members.borrow().get(at).map(Weak::upgrade) else { break };
            match member.is_some_and(|member| member.look(&mut sum)) {
                true => at += 1,
                false => drop(members.borrow_mut().swap_remove(at)),
            }
            if looked.is_multiple_of(SLICE) {
                self.platform.spawn().yield_now().await;
            }
        }
        self.count(|stats| {
            (stats.lag_segments, stats.lag_bytes) = (sum.lag_segments, sum.lag_bytes);
            (stats.lag_us, stats.remote_bytes) = (sum.lag_us, sum.remote_bytes);
            stats.failing_partitions = sum.failing_partitions;
            stats.diverged_partitions = sum.diverged_partitions;
            stats.damaged_objects = sum.damaged_objects;
        });
        at
    }
}
