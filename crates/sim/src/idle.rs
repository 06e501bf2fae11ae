//! What is demanded of an engine that nobody asks for anything: caches within their budgets, space
//! given back, and retention done.

use corelog_io::{BLOCK, Clock, Platform};

use crate::engine::Engine;
use crate::file_damage;
use crate::handle::PartitionHandle;
use crate::probes::Probe;
use crate::world::World;

/// Longer than three passes of a shard's retention, and than any `flush_after`.
const IDLE_US: u64 = 3_000_000;
/// A pass that takes longer than this is late.
const RETENTION_PASS_MAX_US: u64 = 1_500_000;

/// Waits until everything has come to rest, and looks.
pub(crate) async fn check_idle_state(world: &World, engine: &Engine) {
    world.sleep_us(IDLE_US).await;
    check_memory(world, engine).await;
    for partition in 0..world.partitions.len() {
        check_retention(world, partition).await;
    }
    check_disk_space(world).await;
}

async fn check_memory(world: &World, engine: &Engine) {
    let Some(cached) = engine.cached_bytes().await else { return };
    let (buffers, read) = (world.sim.disk().buffers(), world.sim.disk().read_bytes_held());
    let caches = world.params.limits.cache_bytes * (world.params.shards + 1);
    if cached > caches || read > caches {
        world.fail(format!("idle, but the caches of {caches} bytes hold {cached}, reads {read}"));
    }
    if buffers.peak() + BLOCK > world.params.pool_bytes {
        world.hit(Probe::PoolEmpty);
    }
}

/// What retention lets go has gone, and no file lies below the start.
pub(crate) async fn check_retention(world: &World, partition: usize) {
    let Some(handle) = world.handle(partition) else { return };
    let part = &world.partitions[partition];
    let rule = world.params.partition(partition).retention;
    let known = part.oracle.borrow().observed_bounds();
    if !rule.keeps_all() {
        part.oracle.borrow_mut().reset_consumer_barrier();
        if matches!(handle, PartitionHandle::Direct(_)) {
            // Before the call: a crash can interrupt it after the start has moved.
            part.oracle.borrow_mut().set_retention_rule(rule);
        }
    }
    let mut passes = 0;
    while let Some(result) = handle.apply_retention(rule).await
        && result.is_ok_and(|trimmed| trimmed.segments > 0)
        && passes < 100
    {
        passes += 1;
    }
    let Some(marks) = handle.watermarks().await else { return };
    if !world.check_watermarks(partition, marks, known) {
        return;
    }
    let was_rule_applied = part.has_retention_rule.get() || passes > 0;
    let segments = file_damage::segments(world, partition);
    // What lies behind the end is made ahead of need.
    let mut segments: Vec<_> =
        segments.into_iter().filter(|(first, _)| *first <= marks.appended()).collect();
    if !world.injected_faults.borrow().has_errors()
        && segments.first().is_some_and(|(first, _)| *first != marks.start())
    {
        world.fail(format!(
            "partition {partition} begins at {}, but its files are {segments:?}",
            marks.start()
        ));
    }
    // What could not be removed stays until the next opening.
    segments.retain(|(first, _)| *first >= marks.start());
    // A failed roll may leave an empty file. Journaled appends do not complete the roll.
    if world.params.journal && world.injected_faults.borrow().has_faults() {
        segments.pop_if(|(_, len)| *len == 0);
    }
    let now_us = world.platform().clock().now_us().saturating_sub(RETENTION_PASS_MAX_US);
    if was_rule_applied && let Some(first) = part.oracle.borrow().overdue_segment(&segments, now_us)
    {
        world.fail(format!(
            "partition {partition}: segment {first} should have gone by {rule:?}, of {segments:?}"
        ));
    }
}

/// The disk keeps nothing that has no name: handles of what is gone are closed.
async fn check_disk_space(world: &World) {
    let disk = world.sim.disk();
    let (used, named) = (disk.used(), disk.named_bytes());
    if used != named {
        world.fail(format!("idle, and {used} bytes are taken, but files have only {named}"));
    }
}
