//! Checks an idle engine: caches are within their budgets, disk space is released, and retention
//! has finished.

use std::time::Duration;

use corelog_format::FileKind;
use corelog_io::sim::Sim;
use corelog_io::{BLOCK, Clock, Platform};

use crate::coverage_probes::Probe;
use crate::engine::Engine;
use crate::file_damage;
use crate::handle::PartitionHandle;
use crate::oracle::ObservedBounds;
use crate::world::World;

/// How long the engine is left idle before it is checked. This is long enough for a shard to run
/// three retention passes, and exceeds every `flush_after` that the simulator configures.
const IDLE_WAIT_US: u64 = 3_000_000;
/// A retention pass that takes longer than this is overdue.
const RETENTION_PASS_MAX_US: u64 = 1_500_000;
/// How long a background read of a segment may take on a disk without faults.
const READ_IN_FLIGHT_MAX_US: u64 = 1_000_000;

/// Waits until the engine is idle, then checks memory, retention and disk space.
pub(crate) async fn check_idle_state(world: &World, engine: &Engine) {
    world.sleep_us(IDLE_WAIT_US).await;
    check_caches_within_budget(world, engine).await;
    for partition in 0..world.partitions.len() {
        check_retention(world, partition).await;
    }
    check_no_disk_space_leaked(world).await;
}

async fn check_caches_within_budget(world: &World, engine: &Engine) {
    let Some(cached) = engine.cached_bytes().await else { return };
    let buffers = world.sim.disk().buffers();
    let read = world.sim.disk().read_bytes_held();
    let cache_limit = world.params.limits.cache_bytes * (world.params.shards + 1);
    if cached > cache_limit || read > cache_limit {
        world.fail(format!(
            "idle, but the caches of {cache_limit} bytes hold {cached}, reads {read}"
        ));
    }
    world.record_coverage_if(
        buffers.peak() + BLOCK > world.params.pool_bytes,
        Probe::BufferPoolExhausted,
    );
}

/// Checks that retention has deleted every segment that is due, and that no file remains below the
/// log's start.
pub(crate) async fn check_retention(world: &World, partition: usize) {
    let Some(handle) = world.handle(partition) else { return };
    let part = &world.partitions[partition];
    let rule = world.params.partition(partition).retention;
    let known = part.oracle.borrow().observed_bounds();
    if !rule.keeps_all() {
        part.oracle.borrow_mut().reset_slowest_consumer_bound();
        if matches!(handle, PartitionHandle::Shardless(_)) {
            // Give the oracle the rule before calling `apply_retention`. A crash may interrupt that
            // call after it has deleted segments, and the oracle must then accept the log's new
            // start.
            part.oracle.borrow_mut().set_retention_rule(rule);
        }
    }
    let newest_segment =
        || file_damage::files_with_first_offsets(world, partition, FileKind::Log).pop();
    let newest_before = newest_segment();
    let mut passes = 0;
    while let Some(result) = handle.apply_retention(rule).await
        && result.is_ok_and(|trimmed| trimmed.segments > 0)
        && passes < 100
    {
        passes += 1;
    }
    let now_us = world.platform().clock().now_us();
    let pass_began_us = now_us.saturating_sub(RETENTION_PASS_MAX_US);
    let due_us = (part.has_retention_rule.get() || passes > 0).then_some(pass_began_us);
    let mut violation = find_retention_violation(world, partition, &handle, known, due_us).await;
    // Age makes work for an idle log. The pass that has just sealed a segment because of its age, or
    // has just moved the start past one, may not have removed the file yet.
    let has_sealed = newest_segment() > newest_before;
    if violation.is_some()
        && (has_sealed || part.oracle.borrow().has_batch_expired_in(pass_began_us..=now_us))
    {
        world.sleep_us(RETENTION_PASS_MAX_US).await;
        violation = find_retention_violation(world, partition, &handle, known, due_us).await;
    }
    if let Some(violation) = violation {
        world.fail(violation);
    }
}

/// Describes a file that should be gone. `due_us` is the time by which age is judged, or `None` if
/// the retention rule was never applied.
async fn find_retention_violation(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    known: ObservedBounds,
    due_us: Option<u64>,
) -> Option<String> {
    let part = &world.partitions[partition];
    let marks = handle.watermarks().await?;
    if !world.check_watermarks_are_valid(partition, marks, known) {
        return None;
    }
    let segments = file_damage::segment_offsets_and_lengths(world, partition);
    // Ignore segments beyond the log's end, which are created in advance.
    let mut segments: Vec<_> =
        segments.into_iter().filter(|(first, _)| *first <= marks.appended()).collect();
    // After an exact trim the log may begin inside its oldest segment. If it is empty, that segment
    // is replaced too: a roll that a shortage has prevented is retried.
    let may_begin_inside = part.oracle.borrow().is_exact_start(marks.start())
        && (marks.start() < marks.appended() || world.faults().has_io_errors());
    let oldest = match segments.iter().rfind(|(first, _)| *first <= marks.start()) {
        Some((first, _)) if may_begin_inside => *first,
        _ => marks.start(),
    };
    if !world.faults().has_io_errors()
        && segments.first().is_some_and(|(first, _)| *first != oldest)
    {
        return Some(format!(
            "partition {partition} begins at {}, but its files are {segments:?}",
            marks.start()
        ));
    }
    // Files that could not be removed stay until the partition is next opened.
    segments.retain(|(first, _)| *first >= oldest);
    // A failed segment roll may leave an empty file for the next segment. Appends that go to the
    // journal do not complete the roll, so that file is not the active segment and is ignored.
    if world.params.uses_journals && world.faults().has_errors_or_shortages() {
        segments.pop_if(|(_, len)| *len == 0);
    }
    let first = part.oracle.borrow().segment_overdue_for_deletion(&segments, due_us?)?;
    let rule = world.params.partition(partition).retention;
    Some(format!(
        "partition {partition}: segment {first} should have gone by {rule:?}, of {segments:?}"
    ))
}

/// Checks that no deleted file still occupies space, which would mean that a handle to it was not
/// closed.
async fn check_no_disk_space_leaked(world: &World) {
    if let Err(violation) = wait_until_deleted_files_are_closed(&world.sim).await {
        world.fail(violation);
    }
}

/// A deletion does not wait for reads, so a read in flight keeps a deleted file open until it ends.
/// Retention runs right up to this check, and may also start the verification of a segment that it
/// then deletes. A handle has therefore leaked only if it stays open.
async fn wait_until_deleted_files_are_closed(sim: &Sim) -> Result<(), String> {
    let deadline_us = sim.clock().monotonic_us() + READ_IN_FLIGHT_MAX_US;
    loop {
        let used = sim.disk().used();
        let file_bytes = sim.disk().named_bytes();
        if used == file_bytes {
            return Ok(());
        }
        if sim.clock().monotonic_us() >= deadline_us {
            return Err(format!(
                "idle, and {used} bytes are taken, but files have only {file_bytes}"
            ));
        }
        sim.clock().sleep(Duration::from_millis(10)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use corelog_io::{Disk, File, Open, Spawn};

    use super::*;

    #[test]
    fn a_deleted_file_has_leaked_only_if_it_stays_open() {
        for (open_for_ms, has_leaked) in [(5, false), (2_000, true)] {
            let sim = Sim::new(1);
            let path = Path::new("/segment");
            sim.disk().put(path, &[1; BLOCK]).unwrap();
            sim.run(async {
                let file = sim.disk().open(path, Open::default()).await.unwrap();
                sim.disk().remove(path).await.unwrap();
                let clock = sim.clock().clone();
                sim.platform().spawn().spawn(async move {
                    clock.sleep(Duration::from_millis(open_for_ms)).await;
                    file.close().await.unwrap();
                });
                assert_eq!(wait_until_deleted_files_are_closed(&sim).await.is_err(), has_leaked);
            });
        }
    }
}
