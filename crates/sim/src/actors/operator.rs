//! The operator actor. It flushes, checks the watermarks, trims, applies retention, purges and
//! reopens a partition, and recovers it if it is poisoned.

use std::rc::Rc;

use corelog_format::ConsumerKind;
use corelog_io::sim::Rng;
use corelog_shard::TopicSettings;
use corelog_storage::{Ack, Policy, Trimmed};

use super::exact_trim::trim_to_random_offset;
use crate::coverage_probes::Probe;
use crate::engine::{Engine, check_failure_has_injected_cause};
use crate::file_damage;
use crate::handle::{AdminOperationError, AppendOutcome, PartitionHandle, classify_trim_error};
use crate::purge::purge;
use crate::world::World;

/// Operates on one partition until the process winds down.
pub(super) async fn run_operator(
    world: Rc<World>,
    engine: Rc<Engine>,
    partition: usize,
    mut rng: Rng,
) {
    let params = world.params.partition(partition).clone();
    while !world.actors_should_stop.get() {
        world.sleep_us(1 + rng.below(params.max_pause_us * 8 + 500)).await;
        let part = &world.partitions[partition];
        if part.poisoned.get() {
            reopen(&world, &engine, partition).await;
            continue;
        }
        match rng.below(20) {
            0..7 => flush(&world, partition, &mut rng).await,
            7 | 8 if world.has_exact_trims => {
                trim_to_random_offset(&world, partition, &mut rng).await;
            }
            7..12 => check_watermarks(&world, partition).await,
            12 => trim(&world, partition, &mut rng).await,
            13 | 14 => apply_retention(&world, partition, &mut rng).await,
            15 | 16 if params.deletes => {
                delete_segments(&world, partition, || rng.pick(&[0, 1, 2, u32::MAX])).await;
            }
            17 if params.purges => purge(&world, &engine, partition).await,
            18 => reopen(&world, &engine, partition).await,
            _ => check_watermarks(&world, partition).await,
        }
    }
}

async fn flush(world: &World, partition: usize, rng: &mut Rng) {
    let Some(handle) = world.handle(partition) else { return };
    let ack = rng.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
    let part = &world.partitions[partition];
    let calls = part.oracle.borrow().append_call_count();
    let outcome = handle.flush(ack).await;
    world.log_event(&format!("p{partition} flush to {ack:?} of {calls} calls: {outcome:?}"));
    let is_valid = match outcome {
        AppendOutcome::Ok(()) => {
            part.oracle.borrow_mut().record_flush(ack, calls);
            true
        }
        AppendOutcome::Poisoned(cause) => {
            part.poisoned.set(true);
            world.is_valid_poisoning_cause(partition, cause)
        }
        // A sync needs the segment file, so a partition that has closed it to save descriptors must
        // open it again.
        AppendOutcome::Unopened(cause) | AppendOutcome::FileReopenFailed(cause) => {
            world.faults().explains_error(cause)
        }
        AppendOutcome::Closed | AppendOutcome::Busy | AppendOutcome::ShardClosed => true,
        // A flush needs no space, creates no segment and assigns no offset.
        AppendOutcome::StorageFull(_)
        | AppendOutcome::SegmentCreationFailed(_)
        | AppendOutcome::OffsetsUnreadable(_)
        | AppendOutcome::OtherIncarnation(_)
        | AppendOutcome::Bug(_) => false,
    };
    if !is_valid {
        world.fail(format!("partition {partition}: a flush failed without a cause"));
    }
}

async fn check_watermarks(world: &World, partition: usize) {
    let Some(handle) = world.handle(partition) else { return };
    let known = world.oracle(partition).observed_bounds();
    let Some(marks) = handle.watermarks().await else { return };
    world.check_watermarks_are_valid(partition, marks, known);
}

async fn trim(world: &World, partition: usize, rng: &mut Rng) {
    let Some(handle) = world.handle(partition) else { return };
    let part = &world.partitions[partition];
    let up_to = rng.below(part.oracle.borrow().known_end_offset() + 2);
    let PartitionHandle::Shardless(log) = handle else { return };
    part.oracle.borrow_mut().record_trim_request(up_to);
    let result = log.trim(up_to).await.map_err(|error| classify_trim_error(&error));
    world.log_event(&format!("p{partition} trim up to {up_to}: {result:?}"));
    if let Ok(trimmed) = &result
        && trimmed.start > up_to
        && trimmed.segments > 0
    {
        world.fail(format!("partition {partition}: {trimmed:?} is beyond {up_to}"));
    }
    check_trim(world, partition, result, Probe::Trimmed);
}

/// Sends the topic's retention rule and consumer groups to the partition. If the simulator calls
/// the partition directly instead of through a shard, the rule is applied immediately.
async fn apply_retention(world: &World, partition: usize, rng: &mut Rng) {
    let Some(handle) = world.handle(partition) else { return };
    let params = world.params.partition(partition);
    let part = &world.partitions[partition];
    if !part.has_retention_rule.get() {
        part.oracle.borrow_mut().reset_slowest_consumer_bound();
    }
    if !params.retention.keeps_all() {
        part.oracle.borrow_mut().set_retention_rule(params.retention);
    }
    if world.rolls_by_age_and_trims_on_seal {
        let mut policy = Policy::default();
        policy.roll_by_age = true;
        policy.first_segment_bytes = Some(32 << 10);
        // A size limit in the policy deletes segments whenever one is sealed. Set it only if the
        // shard already runs retention in the background, because only then does the oracle allow
        // deletions at any time.
        policy.sealed_bytes =
            params.retention.sealed_bytes.filter(|_| part.has_retention_rule.get());
        handle.set_policy(policy);
    }
    if let Some(result) = handle.apply_retention(params.retention).await {
        world.log_event(&format!("p{partition} retention: {result:?}"));
        check_trim(world, partition, result, Probe::RetentionAdvancedStart);
    }
    // Deleting a consumer group also deletes its stored offset.
    let keys: Vec<_> = (0..params.consumers).map(super::consumer_key).collect();
    let groups: Vec<_> =
        keys.into_iter().filter(|consumer| consumer.kind == ConsumerKind::ConsumerGroup).collect();
    let deletes_groups = params.rewinds && rng.chance(1, 4);
    let kept = Vec::from_iter(groups.iter().filter(|_| !deletes_groups).map(|group| group.id));
    let set_deletion_pending = |is_pending| {
        for consumer in groups.iter().filter(|_| deletes_groups) {
            part.oracle.borrow_mut().set_offset_deletion_pending(*consumer, is_pending);
        }
    };
    set_deletion_pending(true);
    // A group id below `next_group` that is not in `groups` would count as permanently deleted. The
    // simulator reuses group ids, so it passes 0.
    let settings = TopicSettings {
        retention: params.retention,
        groups: kept.into(),
        ..TopicSettings::default()
    };
    let was_sent = handle.try_send_topic_settings(&settings);
    world.log_event(&format!("p{partition} follows {settings:?}: {was_sent}"));
    if was_sent && !matches!(handle, PartitionHandle::Shardless(_)) && !params.retention.keeps_all()
    {
        part.has_retention_rule.set(true);
    }
    // The shard handles requests in order, so a response proves that it has applied the settings.
    while was_sent && !handle.try_wait_for_earlier_requests().await {
        world.sleep_us(500).await;
    }
    set_deletion_pending(false);
}

/// Deletes the oldest `count` segments, if the partition is open.
pub(crate) async fn delete_segments(world: &World, partition: usize, count: impl FnOnce() -> u32) {
    let Some(handle) = world.handle(partition) else { return };
    let part = &world.partitions[partition];
    let count = count();
    {
        let mut oracle = part.oracle.borrow_mut();
        oracle.record_segment_deletion_request();
        if !part.has_retention_rule.get() {
            oracle.reset_slowest_consumer_bound();
        }
    }
    let result = handle.delete_segments(count).await;
    world.log_event(&format!("p{partition} deletion of {count} segments: {result:?}"));
    if let Ok(trimmed) = &result
        && count == u32::MAX
        && file_damage::segment_offsets_and_lengths(world, partition).len() > 1
        && trimmed.segments == 0
    {
        world.record_coverage(Probe::DeletionBlockedByConsumer);
    }
    check_trim(world, partition, result, Probe::SegmentsDeleted);
}

fn check_trim(
    world: &World,
    partition: usize,
    result: Result<Trimmed, AdminOperationError>,
    probe: Probe,
) {
    let start = match result {
        Ok(trimmed) => {
            world.record_coverage_if(trimmed.segments > 0, probe);
            trimmed.start
        }
        Err(error) => {
            check_failure_has_injected_cause(world, partition, "trim", &error);
            if let AdminOperationError::Io(_) = error {
                world.oracle_mut(partition).record_failed_trim();
            }
            let AdminOperationError::RemovalFailed(start, _) = error else { return };
            start
        }
    };
    let checked = world.oracle_mut(partition).record_trim(start, world.update_highest_clock_us());
    world.check(partition, checked);
}

/// Closes and reopens the partition, retrying until the open succeeds.
pub(crate) async fn reopen(world: &World, engine: &Engine, partition: usize) {
    let part = &world.partitions[partition];
    if part.is_reopening.replace(true) {
        return;
    }
    let was_poisoned = part.poisoned.get();
    if was_poisoned {
        match engine.reopen_partition(world, partition).await {
            Ok(()) => return part.is_reopening.set(false),
            Err(error) => check_failure_has_injected_cause(world, partition, "open", &error),
        };
    }
    engine.close_partition(world, partition).await;
    engine.open_until_success(world, partition).await;
    part.is_reopening.set(false);
}
