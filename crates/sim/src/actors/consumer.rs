//! The consumer actor. It polls after its stored offset with and without auto-commit, waits for
//! messages, and stores, lowers and deletes its offset. No other actor stores an offset for its
//! key.

use std::rc::Rc;
use std::time::Duration;

use corelog_format::ConsumerKind;
use corelog_io::sim::Rng;
use corelog_io::{Clock, Platform};
use corelog_storage::{Ack, ConsumerKey, From, PollQuery, Watermarks};

use super::reader::{is_at_consumer_limit, poll};
use crate::consumer_offset_and_trim_calls::ConsumerOffsetOutcome;
use crate::coverage_probes::Probe;
use crate::handle::PartitionHandle;
use crate::oracle::{OffsetValue, PollBounds};
use crate::world::World;

/// Returns the key of a partition's consumer actor. Even numbers are consumers, and odd numbers are
/// consumer groups.
pub(crate) fn consumer_key(number: usize) -> ConsumerKey {
    let kind = [ConsumerKind::Consumer, ConsumerKind::ConsumerGroup][number % 2];
    ConsumerKey { kind, id: number as u32, name_hash: 0 }
}

/// Consumes until the process winds down.
pub(super) async fn consume(world: Rc<World>, partition: usize, number: usize, mut rng: Rng) {
    let params = world.params.partition(partition).clone();
    let consumer = consumer_key(number);
    while !world.actors_should_stop.get() {
        world.sleep_us(1 + rng.below(params.max_pause_us * 2 + 100)).await;
        let Some(handle) = world.handle(partition) else { continue };
        match rng.below(8) {
            0..4 => poll_next(&world, partition, &handle, consumer, &mut rng).await,
            4 | 5 => store_offset(&world, partition, &handle, consumer, &mut rng).await,
            6 if params.rewinds => {
                delete_offset(&world, partition, &handle, consumer, &mut rng).await
            }
            _ => check_stored_offset(&world, partition, &handle, consumer).await,
        }
    }
}

async fn poll_next(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    consumer: ConsumerKey,
    rng: &mut Rng,
) {
    let from = match rng.below(4) {
        0 => From::Offset(rng.below(world.oracle(partition).known_end_offset() + 2)),
        _ => From::Next(consumer),
    };
    let max_messages = rng.pick(&[1, 3, 1_000]);
    let query = PollQuery {
        commit: rng.chance(3, 4).then_some(consumer),
        max_wait: Duration::from_millis(rng.pick(&[0, 0, 20, 10_000])),
        ..PollQuery::new(from, max_messages, rng.pick(&[1_000, 100_000]))
    };
    poll(world, partition, handle, query).await;
}

async fn store_offset(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    consumer: ConsumerKey,
    rng: &mut Rng,
) {
    let params = world.params.partition(partition);
    let Some(marks) = handle.watermarks().await else { return };
    let before = poll_bounds(world, partition, handle, marks);
    let next = world.oracle(partition).stored_offset_if_known(consumer);
    let incarnation = world.oracle(partition).incarnation();
    let (min_offset, end) = match (params.rewinds, next) {
        (true, _) | (false, Some(None)) => (0, before.allowed_end + 1),
        (false, Some(Some(stored))) => (stored, before.allowed_end + 1),
        // This consumer must never lower its offset, but the oracle does not know the stored value.
        // Read it instead of storing one.
        (false, None) => return check_stored_offset(world, partition, handle, consumer).await,
    };
    let offset = match rng.below(6) {
        0 => rng.pick(&[before.allowed_end, before.allowed_end + 1, u64::MAX]).max(min_offset),
        _ => min_offset + rng.below(end.saturating_sub(min_offset).max(1)),
    };
    let ack = rng.pick(&[Ack::Appended, Ack::Durable]);
    let now_us = world.platform().clock().now_us();
    let value = OffsetValue::At(offset);
    let is_at_limit = is_at_consumer_limit(world, partition, consumer);
    let attempt = world.oracle_mut(partition).record_offset_update_attempt(consumer, value, now_us);
    let attempts_before = world.oracle(partition).offset_update_attempts();
    let outcome = handle.store_offset(consumer, Some(offset), ack).await;
    world.log_event(&format!("p{partition} {consumer:?} stores {offset} for {ack:?}: {outcome:?}"));
    let after = handle.watermarks().await.map(|marks| poll_bounds(world, partition, handle, marks));
    // A fault during the store may have discarded unwritten batches.
    let required_end = match world.faults().has_io_errors() {
        true => poll_bounds(world, partition, handle, marks).required_end,
        false => before.required_end,
    };
    if world.oracle(partition).incarnation() != incarnation {
        return;
    }
    match &outcome {
        ConsumerOffsetOutcome::OutOfRange if offset < required_end => {
            world.fail(format!("partition {partition}: offset {offset} is there, and refused"));
        }
        ConsumerOffsetOutcome::Ok(()) if after.is_some_and(|after| offset >= after.allowed_end) => {
            world.fail(format!("partition {partition}: offset {offset} is not there, and stored"));
        }
        // The refusal is wrong only if no other consumer tried to store an offset meanwhile. Such
        // an offset could have filled the consumer limit, even if it was deleted again before this
        // response arrived.
        ConsumerOffsetOutcome::TooManyConsumers
            if !is_at_limit
                && world.oracle(partition).offset_update_attempts() == attempts_before =>
        {
            world.fail(format!("partition {partition}: there are not too many who store"));
        }
        _ => record_offset_outcome(world, partition, consumer, attempt, ack, &outcome),
    }
}

async fn delete_offset(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    consumer: ConsumerKey,
    rng: &mut Rng,
) {
    let ack = rng.pick(&[Ack::Appended, Ack::Durable]);
    let now_us = world.platform().clock().now_us();
    let (incarnation, deletion_version) = incarnation_and_group_deletion_version(world, partition);
    let may_have_no_offset = world.oracle(partition).may_have_no_offset(consumer);
    let attempt = world.oracle_mut(partition).record_offset_update_attempt(
        consumer,
        OffsetValue::Absent,
        now_us,
    );
    let outcome = handle.store_offset(consumer, None, ack).await;
    world.log_event(&format!(
        "p{partition} {consumer:?} deletes what it stored for {ack:?}: {outcome:?}"
    ));
    let now = incarnation_and_group_deletion_version(world, partition);
    if now.0 != incarnation {
        return;
    }
    // The consumer group may have been deleted just before this request.
    if matches!(outcome, ConsumerOffsetOutcome::NothingStored)
        && !may_have_no_offset
        && now.1 == deletion_version
    {
        return world.fail(format!("partition {partition}: {consumer:?} has stored something"));
    }
    record_offset_outcome(world, partition, consumer, attempt, ack, &outcome);
}

async fn check_stored_offset(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    consumer: ConsumerKey,
) {
    let (incarnation, deletion_version) = incarnation_and_group_deletion_version(world, partition);
    let outcome = handle.stored_offset(consumer).await;
    world.log_event(&format!("p{partition} {consumer:?} asks what it stored: {outcome:?}"));
    let mut oracle = world.oracle_mut(partition);
    if oracle.incarnation() != incarnation {
        return;
    }
    let has_rolled_back = match outcome {
        ConsumerOffsetOutcome::Ok(offset) => {
            oracle.verify_offset_and_detect_rollback(consumer, offset, deletion_version)
        }
        other if is_normal_outcome_or_injected_error(world, &other) => Ok(false),
        other => Err(format!("{other:?} without a cause")),
    };
    let has_rolled_back = world.check(partition, has_rolled_back) == Some(true);
    world.record_coverage_if(has_rolled_back, Probe::OffsetLost);
}

/// Returns the partition's incarnation, and a counter that changes when the deletion of a consumer
/// group begins or ends.
fn incarnation_and_group_deletion_version(world: &World, partition: usize) -> (u64, u64) {
    let oracle = world.oracle(partition);
    (oracle.incarnation(), oracle.group_deletion_version())
}

/// Returns the current bounds for polls, which also limit the offsets that can be stored.
fn poll_bounds(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    marks: Watermarks,
) -> PollBounds {
    handle.poll_bounds(world, partition, marks, world.faults().has_io_errors())
}

/// Reports the result of storing or deleting an offset to the oracle.
fn record_offset_outcome(
    world: &World,
    partition: usize,
    consumer: ConsumerKey,
    attempt: usize,
    ack: Ack,
    outcome: &ConsumerOffsetOutcome<()>,
) {
    let part = &world.partitions[partition];
    let mut oracle = part.oracle.borrow_mut();
    let durable = ack == Ack::Durable || world.params.partition(partition).config.enforce_fsync;
    let is_valid = is_normal_outcome_or_injected_error(world, outcome);
    match outcome {
        ConsumerOffsetOutcome::Ok(()) => {
            world.record_coverage_if(durable, Probe::OffsetStored);
            oracle.record_offset_stored(consumer, attempt, durable);
        }
        ConsumerOffsetOutcome::NotDurable(_) => {
            world.record_coverage(Probe::OffsetNotDurable);
            oracle.record_offset_stored(consumer, attempt, false);
        }
        ConsumerOffsetOutcome::TooManyConsumers => {
            world.record_coverage(Probe::TooManyConsumers);
            oracle.record_offset_update_refusal(consumer, attempt);
        }
        ConsumerOffsetOutcome::OutOfRange | ConsumerOffsetOutcome::NothingStored => {
            world.record_coverage(Probe::OffsetRefused);
            oracle.record_offset_update_refusal(consumer, attempt);
        }
        ConsumerOffsetOutcome::Busy
        | ConsumerOffsetOutcome::UnknownPartition
        | ConsumerOffsetOutcome::Unreadable(_) => {
            oracle.record_offset_update_refusal(consumer, attempt)
        }
        ConsumerOffsetOutcome::Closed
        | ConsumerOffsetOutcome::Unopened(_)
        | ConsumerOffsetOutcome::Bug(_) => {}
    }
    drop(oracle);
    if !is_valid {
        world.fail(format!("partition {partition}: {outcome:?} without a cause"));
    }
}

/// Whether the outcome is normal, or is an error that an injected fault explains.
fn is_normal_outcome_or_injected_error<T>(
    world: &World,
    outcome: &ConsumerOffsetOutcome<T>,
) -> bool {
    match outcome {
        ConsumerOffsetOutcome::NotDurable(cause)
        | ConsumerOffsetOutcome::Unreadable(cause)
        | ConsumerOffsetOutcome::Unopened(cause) => world.faults().explains_error(*cause),
        ConsumerOffsetOutcome::Bug(_) => false,
        _ => true,
    }
}
