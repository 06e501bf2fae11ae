//! A connection moves to the shard that owns the partition which it keeps asking for.
//!
//! The kernel deals connections out blindly. For a small request the way to another shard and back,
//! with a wake each way, costs up to a third of all. So a connection that has made [`RUN`] small
//! requests in a row for one partition of another shard is handed over, between two frames, with its
//! login and with what was received behind the last frame. Its client notices nothing.
//!
//! Receiving and admission are work that all shards should share. So long frames move nobody, and a
//! partition draws [`FOLLOWERS_MAX`] connections at most: one that all clients use stays served by
//! all shards.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex};

use corelog::PartitionId;
use rustix::event::{EventfdFlags, eventfd};

use crate::net::socket::Detached;
use crate::session::Session;
use crate::sync::lock;

/// Requests in a row that move a connection. Enough that a move, a few system calls, pays.
const RUN: u32 = 64;

/// Bytes of a request and its reply up to which they count as small.
const SMALL: usize = 64 << 10;

/// Connections that may have moved for one partition.
const FOLLOWERS_MAX: u32 = 4;

/// Which partition a connection keeps asking for.
#[derive(Default)]
pub(crate) struct Habit {
    /// Of the request that is being served.
    asked: Option<PartitionId>,
    /// Of the last ones, and how many they were.
    run: Option<(PartitionId, u32)>,
    /// What it has moved for, until it makes a run for another one.
    follows: Option<Follower>,
}

impl Habit {
    /// The request that is being served is a send to `partition` or a poll of it.
    pub(crate) fn asks(&mut self, partition: PartitionId) {
        self.asked = Some(partition);
    }

    /// A request is answered, with `bytes` both ways. The partition, where that ends a whole run.
    /// Requests for none, as heartbeats are, neither count nor interrupt.
    pub(crate) fn answered(&mut self, bytes: usize) -> Option<PartitionId> {
        let asked = self.asked.take()?;
        let before = self.run.take().filter(|(partition, _)| *partition == asked);
        if bytes > SMALL {
            return None;
        }
        let count = before.map_or(0, |(_, count)| count) + 1;
        self.run = Some((asked, count % RUN));
        self.follows.take_if(|follower| count == RUN && follower.partition != asked);
        (count == RUN).then_some(asked)
    }

    /// Takes a place among the followers of `partition`, for the one it had. False where none is free.
    pub(crate) fn follow(&mut self, partition: PartitionId, all: &Arc<Followers>) -> bool {
        let Some(follower) = all.join(partition) else { return false };
        self.follows = Some(follower);
        true
    }
}

/// How many connections have moved for each partition: no more entries than connections.
#[derive(Default)]
pub(crate) struct Followers(Mutex<HashMap<PartitionId, u32>>);

/// A place among them, until it is dropped.
struct Follower {
    all: Arc<Followers>,
    partition: PartitionId,
}

impl Followers {
    fn join(self: &Arc<Self>, partition: PartitionId) -> Option<Follower> {
        let mut counts = lock(&self.0);
        let count = counts.entry(partition).or_default();
        (*count < FOLLOWERS_MAX).then(|| {
            *count += 1;
            Follower { all: Arc::clone(self), partition }
        })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let mut counts = lock(&self.all.0);
        if let Some(count @ 2..) = counts.remove(&self.partition) {
            counts.insert(self.partition, count - 1);
        }
    }
}

/// A connection between two shards. It keeps its seat, so limits and a stop count it.
pub(crate) struct Moving {
    pub(crate) socket: Detached,
    pub(crate) session: Session,
}

/// Connections on their way to one shard. As a descriptor it is readable while there are any.
pub(crate) struct Arrivals {
    waiting: Mutex<Vec<Moving>>,
    event: OwnedFd,
}

impl Arrivals {
    /// # Errors
    /// There is no descriptor left.
    pub(crate) fn new() -> io::Result<Arrivals> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Arrivals { waiting: Mutex::default(), event })
    }

    /// From any thread.
    pub(crate) fn send(&self, moving: Moving) {
        lock(&self.waiting).push(moving);
        // It fails only where the count is full, and each `take` empties that.
        let _ = rustix::io::write(&self.event, &1_u64.to_le_bytes());
    }

    /// All that have come.
    pub(crate) fn take(&self) -> Vec<Moving> {
        // Before the list, so that whoever is not on it yet is told of anew. It fails where it is 0.
        let _ = rustix::io::read(&self.event, &mut [0; 8]);
        std::mem::take(&mut lock(&self.waiting))
    }
}

impl AsFd for Arrivals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: PartitionId = PartitionId::new(0, 0, 1);
    const OTHER: PartitionId = PartitionId::new(0, 0, 2);

    /// Whole runs in `count` requests, each with a heartbeat behind it.
    fn runs(habit: &mut Habit, partition: PartitionId, count: u32, bytes: usize) -> usize {
        let ask = |_| {
            habit.asks(partition);
            [habit.answered(bytes), habit.answered(512)]
        };
        (0..count).flat_map(ask).flatten().count()
    }

    #[test]
    fn a_run_is_of_small_requests_for_one_partition() {
        let mut habit = Habit::default();
        assert_eq!(runs(&mut habit, ONE, 3 * RUN - 1, SMALL), 2);
        assert_eq!(runs(&mut habit, OTHER, RUN - 1, SMALL), 0, "another partition begins anew");
        assert_eq!(runs(&mut habit, OTHER, RUN, SMALL + 1), 0);
        assert_eq!(runs(&mut habit, OTHER, RUN - 1, SMALL), 0, "so does a long frame");
        assert_eq!(runs(&mut habit, OTHER, 1, SMALL), 1);
    }

    #[test]
    fn a_place_is_free_when_its_connection_has_moved_on_or_ended() {
        let all = Arc::default();
        let mut habits: Vec<Habit> = (0..FOLLOWERS_MAX).map(|_| Habit::default()).collect();
        assert!(habits.iter_mut().all(|habit| habit.follow(ONE, &all)));
        assert!(!Habit::default().follow(ONE, &all));
        assert!(habits[0].follow(OTHER, &all));
        assert!(Habit::default().follow(ONE, &all));
        runs(&mut habits[0], ONE, RUN, SMALL);
        assert!(!lock(&all.0).contains_key(&OTHER));
        drop(habits);
        assert!(lock(&all.0).is_empty());
    }
}
