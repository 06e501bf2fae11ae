//! The operator's exact trims.

use corelog_io::IoOp;
use corelog_io::sim::{Rng, errno};

use crate::coverage_probes::Probe;
use crate::engine::check_failure_has_injected_cause;
use crate::file_damage;
use crate::handle::AdminOperationError;
use crate::oracle::{ObservedBounds, Oracle};
use crate::world::World;

/// Trims to an offset below the start, within the log, at its end or shortly after it.
pub(super) async fn trim_to_random_offset(world: &World, partition: usize, rng: &mut Rng) {
    let ObservedBounds { start, end } = world.oracle(partition).observed_bounds();
    let offset = match rng.below(8) {
        0 => rng.below(start + 1),
        1 => end,
        2 => end + rng.below(10),
        3 => rng.between(start.min(end), end),
        _ => start + rng.below(end.saturating_sub(start) / 4 + 2),
    };
    trim_exactly(world, partition, offset).await;
}

/// Deletes the messages below `offset`, if the partition is open, and checks the result.
pub(crate) async fn trim_exactly(world: &World, partition: usize, offset: u64) {
    let Some(handle) = world.handle(partition) else { return };
    let oracle = &world.partitions[partition].oracle;
    let known = oracle.borrow().observed_bounds();
    let is_first_request = oracle.borrow_mut().record_exact_trim_request(offset);
    world.log_event(&format!("p{partition} exact trim to {offset} begins"));
    // A segment that is sealed only during the trim, as by a drain, is deleted in the background.
    let sealed_end = file_damage::last_written_segment(world, partition).unwrap_or(0);
    let result = handle.delete_before(offset).await;
    world.log_event(&format!("p{partition} exact trim to {offset}: {result:?}"));
    if is_first_request && matches!(result, Ok(None) | Err(AdminOperationError::Busy)) {
        oracle.borrow_mut().withdraw_exact_trim_request(offset);
    }
    let record = |start| {
        let latest_us = world.update_highest_clock_us();
        oracle.borrow_mut().record_exact_trim(offset, start, known.start, latest_us)
    };
    let checked = match result {
        Ok(Some(trimmed)) => {
            let is_full = world.faults().disk_may_be_full;
            world.record_coverage_if(offset > known.start, Probe::TrimmedExactly);
            world.record_coverage_if(offset > known.start && is_full, Probe::TrimmedOnFullDisk);
            world.record_coverage_if(trimmed.segments > 0, Probe::ExactTrimFreedSpace);
            record(trimmed.start)
                .and_then(|()| check_segments_removed(world, partition, offset.min(sealed_end + 1)))
        }
        Ok(None) => {
            world.record_coverage(Probe::TrimBeyondEnd);
            Oracle::check_exact_trim_beyond_end(offset, known.end)
        }
        Err(AdminOperationError::Io(cause))
            if cause.errno == Some(errno::ENOSPC)
                && !world.faults().has_errors_for_op(IoOp::Write) =>
        {
            Err(format!("an exact trim needs disk space: {cause:?}"))
        }
        Err(error) => {
            check_failure_has_injected_cause(world, partition, "exact trim", &error);
            let AdminOperationError::RemovalFailed(start, _) = error else { return };
            record(start)
        }
    };
    world.check(partition, checked);
}

/// Checks that no sealed segment remains wholly below `offset`, unless a fault may have delayed its
/// removal.
fn check_segments_removed(world: &World, partition: usize, offset: u64) -> Result<(), String> {
    let segments = file_damage::segment_offsets_and_lengths(world, partition);
    let is_left = segments.get(1).is_some_and(|&(first, _)| first < offset);
    if is_left && world.is_fault_free() {
        return Err(format!("a trim has left a segment that ends below {offset}: {segments:?}"));
    }
    Ok(())
}
