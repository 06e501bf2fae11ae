//! What runs on a shard's thread: its partitions, the embedder's tasks, and their end in order.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use corelog_io::store::ObjectStore;
use corelog_io::{Platform, Spawn};
use corelog_runtime::{RealPlatform, SCHEDULER, ShardMain};
use corelog_shard::{Seat, Shard, ShardThread};
use corelog_storage::{CoordinatorSlot, Ownership, TierConfig};

use crate::api::context::{Lender, ShardContext};
use crate::jobs::guests::{Door, Guests};
use crate::limits::Limits;
use crate::observe::{Meter, Panics, Watcher};

/// What kind of partitions the shards have.
#[derive(Clone, Default)]
pub(crate) struct Role {
    pub(crate) is_replica: bool,
    pub(crate) sync_interval: Option<Duration>,
    pub(crate) coordinator: CoordinatorSlot,
    pub(crate) tier: Option<(Arc<dyn ObjectStore + Send + Sync>, TierConfig)>,
    pub(crate) ownership: Arc<Ownership>,
}

/// The main function of all shards: shard `n` takes seat `n` and the door `n`.
pub(crate) fn main(
    seats: Vec<Seat>,
    doors: Arc<[Door<ShardContext>]>,
    limits: &Limits,
    role: Role,
    panics: &Arc<Panics>,
) -> ShardMain {
    let seats: Vec<_> = seats.into_iter().map(|seat| Mutex::new(Some(seat))).collect();
    let (limits, panics) = (limits.clone(), Arc::clone(panics));
    Arc::new(move |index, platform| {
        let seat = seats[index].lock().unwrap_or_else(PoisonError::into_inner).take();
        let seat = seat.expect("the runtime calls main once for each shard");
        let (doors, panics) = (Arc::clone(&doors), Arc::clone(&panics));
        let life = live(index, seat, platform, doors, limits.clone(), role.clone(), panics);
        Box::pin(life) as Pin<Box<dyn Future<Output = ()>>>
    })
}

async fn live(
    index: usize,
    seat: Seat,
    platform: RealPlatform,
    doors: Arc<[Door<ShardContext>]>,
    limits: Limits,
    role: Role,
    panics: Arc<Panics>,
) {
    let _mark = ShardThread::enter();
    // However this ends, nobody waits at the door for ever.
    let _closed = CloseDoor { doors: Arc::clone(&doors), index };
    let lender = Lender { disk: platform.disk().clone() };
    let spawn = platform.spawn().clone();
    let watcher = Rc::new(Watcher::new(Meter::of(platform.disk()), panics));
    let anticipates = platform.anticipates;
    let shard = Shard::observed(seat, platform, lender, limits.shared(), watcher);
    if anticipates {
        shard.poll_before_sleeping(SCHEDULER);
    }
    shard.set_sync_interval(role.sync_interval);
    shard.use_coordinator(role.coordinator);
    if role.is_replica {
        shard.open_as_replicas();
    }
    match role.tier {
        Some((store, config)) => shard.use_tier(store, role.ownership, config),
        None => shard.use_ownership(role.ownership),
    }
    let guests = Guests::default();
    let context = shard.context(&limits.client());
    let porter = {
        let (doors, guests) = (Arc::clone(&doors), guests.clone());
        async move {
            while let Some(job) = doors[index].next().await {
                let context = ShardContext::new(context.clone(), guests.clone());
                let host = context.clone();
                // The job makes its future inside of the task: a panic of either is the task's.
                host.spawn(async move { job(context).await });
            }
        }
    };
    spawn.spawn(guests.hosted(porter));
    spawn.spawn(guests.hosted(shard.watch_files()));
    shard.run().await;
    doors[index].close();
    guests.leave().await;
}

struct CloseDoor {
    doors: Arc<[Door<ShardContext>]>,
    index: usize,
}

impl Drop for CloseDoor {
    fn drop(&mut self) {
        self.doors[self.index].close();
    }
}
