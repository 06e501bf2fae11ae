//! Migrates a connection to the shard that owns the partition which it keeps using.
//!
//! The kernel assigns connections to shards at random. A request for another shard's partition costs two
//! wake-ups, and its bytes move between the CPUs' caches. After [`RUN`] consecutive requests for one such
//! partition, the connection therefore migrates between two frames, with its login and its unread input.
//! The client notices nothing.
//!
//! The socket I/O of a busy partition must still be spread over all shards. Each partition therefore has
//! [`SLOTS`] slots for migrated connections, and a connection with longer requests takes more of them.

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

/// A connection takes one slot for every so many bytes of its longest request and reply.
const SLOT_BYTES: usize = 64 << 10;

/// The slots of one partition.
const SLOTS: usize = 4;

/// Which partition a connection keeps asking for.
#[derive(Default)]
pub(crate) struct Habit {
    /// Of the request that is being served.
    asked: Option<PartitionId>,
    /// Of the last ones, and how many they were.
    run: Option<(PartitionId, u32)>,
    /// The slots that the longest request of that run needs.
    slots: usize,
    /// What it has moved for, until it makes a run for another one.
    follows: Option<Follower>,
}

impl Habit {
    /// The request that is being served is a send to `partition` or a poll of it.
    pub(crate) fn asks(&mut self, partition: PartitionId) {
        self.asked = Some(partition);
    }

    /// Records a request and its reply of `bytes` in all, and returns the partition if that completes a
    /// run. Requests without a partition, such as heartbeats, neither count nor interrupt a run.
    pub(crate) fn answered(&mut self, bytes: usize) -> Option<PartitionId> {
        let asked = self.asked.take()?;
        let before = self.run.take().filter(|(partition, _)| *partition == asked);
        let slots = bytes.div_ceil(SLOT_BYTES);
        if slots > SLOTS {
            return None;
        }
        let count = before.map_or(0, |(_, count)| count) + 1;
        self.slots = if count == 1 { slots } else { slots.max(self.slots) };
        self.run = Some((asked, count % RUN));
        self.follows.take_if(|follower| count == RUN && follower.partition != asked);
        (count == RUN).then_some(asked)
    }

    /// Takes slots of `partition` for the completed run. Returns false if too few are free.
    pub(crate) fn follow(&mut self, partition: PartitionId, all: &Arc<Followers>) -> bool {
        let Some(follower) = all.join(partition, self.slots) else { return false };
        self.follows = Some(follower);
        true
    }
}

/// The slots in use per partition. There are no more entries than connections.
#[derive(Default)]
pub(crate) struct Followers(Mutex<HashMap<PartitionId, usize>>);

/// The slots of one connection, until this is dropped.
struct Follower {
    all: Arc<Followers>,
    partition: PartitionId,
    slots: usize,
}

impl Followers {
    fn join(self: &Arc<Self>, partition: PartitionId, slots: usize) -> Option<Follower> {
        let mut all = lock(&self.0);
        let used = all.entry(partition).or_default();
        (*used + slots <= SLOTS).then(|| {
            *used += slots;
            Follower { all: Arc::clone(self), partition, slots }
        })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        if let Some(used) = all.remove(&self.partition).filter(|used| *used > self.slots) {
            all.insert(self.partition, used - self.slots);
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
    const SMALL: usize = SLOTS * SLOT_BYTES;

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

    fn after_run(bytes: usize) -> Habit {
        let mut habit = Habit::default();
        assert_eq!(runs(&mut habit, ONE, 1, bytes) + runs(&mut habit, ONE, RUN - 1, 512), 1);
        habit
    }

    #[test]
    fn fewer_connections_migrate_the_longer_their_requests_are() {
        let all = Arc::default();
        for (bytes, expected) in [(SLOT_BYTES, 4), (105_000, 2), (SMALL, 1)] {
            let mut habits: Vec<Habit> = (0..9).map(|_| after_run(bytes)).collect();
            habits.retain_mut(|habit| habit.follow(ONE, &all));
            assert_eq!(habits.len(), expected, "{bytes}");
        }
    }

    #[test]
    fn a_place_is_free_when_its_connection_has_moved_on_or_ended() {
        let all = Arc::default();
        let mut habits: Vec<Habit> = (0..SLOTS).map(|_| after_run(512)).collect();
        assert!(habits.iter_mut().all(|habit| habit.follow(ONE, &all)));
        assert!(!after_run(512).follow(ONE, &all));
        assert!(habits[0].follow(OTHER, &all));
        assert!(after_run(512).follow(ONE, &all));
        runs(&mut habits[0], ONE, RUN, SMALL);
        assert!(!lock(&all.0).contains_key(&OTHER));
        drop(habits);
        assert!(lock(&all.0).is_empty());
    }
}
