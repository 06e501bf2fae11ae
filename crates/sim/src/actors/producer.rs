//! The producer actor. It usually appends without waiting, and separate tasks check the responses
//! against the oracle.

use std::rc::Rc;

use bytes::Bytes;
use corelog_io::sim::Rng;
use corelog_shard::{AppendError, Client, PartitionId};
use corelog_storage::{Ack, Appended};

use super::ActorSet;
use crate::batches::ProducerBatch;
use crate::coverage_probes::Probe;
use crate::engine::{incarnation, now_us};
use crate::handle::{AppendOutcome, classify_shard_append};
use crate::params::AccessPath;
use crate::world::World;

/// Sends this producer's appends for one process.
pub(super) async fn produce(world: Rc<World>, partition: usize, actors: ActorSet, mut rng: Rng) {
    let params = world.params.partition(partition).clone();
    let mut pinned = None;
    for _ in 0..params.appends {
        world.sleep_randomly(&mut rng, params.max_pause_us).await;
        if world.actors_should_stop.get() {
            break;
        }
        let Some(handle) = world.handle(partition) else {
            world.sleep_us(1_000).await;
            continue;
        };
        if params.access_path == AccessPath::Producer {
            let kept =
                pinned.get_or_insert_with(|| handle.pinned_client().expect("it has a client"));
            append_with_retries(&world, partition, kept, &actors, &mut rng).await;
            continue;
        }
        let batch = next_batch(&world, partition, &mut rng);
        let ack = rng.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
        let (batch_number, bytes) = record_append(&world, partition, batch, ack);
        let response = handle.append(bytes, ack);
        let task_world = Rc::clone(&world);
        let check_response = async move {
            let outcome = response.await;
            record_append_outcome(&task_world, partition, batch_number, outcome);
        };
        // Usually the next append does not wait for this response.
        if rng.chance(1, 4) { check_response.await } else { actors.spawn(&world, check_response) }
    }
}

pub(crate) fn next_batch(world: &World, partition: usize, rng: &mut Rng) -> ProducerBatch {
    let number = world.oracle(partition).next_batch_number() as u64;
    ProducerBatch::random(number, world.params.partition(partition).batch_sizes, rng)
}

/// Reports a batch to the oracle before it is sent. Returns its number and its bytes.
pub(crate) fn record_append(
    world: &World,
    partition: usize,
    batch: ProducerBatch,
    ack: Ack,
) -> (usize, Bytes) {
    let bytes = batch.bytes.clone();
    let size = format!("{} messages, {} bytes", batch.message_count(), bytes.len());
    let number = world.oracle_mut(partition).record_append(batch, ack);
    world.log_event(&format!("p{partition} appends batch {number} ({size}) for {ack:?}"));
    (number, bytes)
}

/// Appends one batch through a client, retrying until the shard accepts it.
async fn append_with_retries(
    world: &Rc<World>,
    partition: usize,
    (client, id): &(Client, PartitionId),
    actors: &ActorSet,
    rng: &mut Rng,
) {
    let batch = next_batch(world, partition, rng);
    let ack = rng.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
    let (batch_number, bytes) = record_append(world, partition, batch, ack);
    let mut pause_us = 200;
    loop {
        let response = client.append(*id, bytes.clone(), ack);
        let is_busy = matches!(response.refusal(), Some(AppendError::Busy));
        let task_world = Rc::clone(world);
        let check_response = async move {
            let outcome = classify_shard_append(response.await);
            record_append_outcome(&task_world, partition, batch_number, outcome);
        };
        if !is_busy {
            return actors.spawn(world, check_response);
        }
        check_response.await;
        loop {
            if world.actors_should_stop.get() {
                return;
            }
            world.sleep_us(pause_us).await;
            pause_us = (pause_us * 2).min(10_000);
            // Do not retry while the partition is being opened. The shard would queue the append and
            // might acknowledge it before the open is reported to the oracle, which would mistake the
            // batch for one that recovery found.
            if !world.partitions[partition].is_opening.get() {
                break;
            }
        }
        // Each retry gets a new position in the call order, because other producers' appends may
        // precede it by now.
        world.oracle_mut(partition).record_retry(batch_number);
    }
}

/// Reports the result of an append to the oracle, and checks that any error has a cause.
pub(crate) fn record_append_outcome(
    world: &World,
    partition: usize,
    batch_number: usize,
    outcome: AppendOutcome<Appended>,
) {
    world.log_event(&format!("p{partition} batch {batch_number}: {outcome:?}"));
    let part = &world.partitions[partition];
    let injected_faults = world.faults();
    let mut oracle = part.oracle.borrow_mut();
    let mut refuse = |probe| {
        world.record_coverage(probe);
        oracle.record_refusal(batch_number)
    };
    let (checked, is_valid) = match outcome {
        AppendOutcome::Ok(appended) => {
            world.record_coverage_if(part.saw_storage_full.get(), Probe::ResumedAfterStorageFull);
            let ceiling = corelog_io::Clock::ceiling_us(world.sim.clock());
            if appended.base_timestamp > ceiling {
                let time = appended.base_timestamp;
                drop((oracle, injected_faults));
                world.fail(format!("stamped {time}, above the ceiling {ceiling}"));
                return;
            }
            (oracle.record_ack(batch_number, appended), true)
        }
        AppendOutcome::StorageFull(cause) => {
            world.record_coverage(Probe::StorageFull);
            part.saw_storage_full.set(true);
            (oracle.record_refusal(batch_number), injected_faults.explains_storage_full(cause))
        }
        AppendOutcome::SegmentCreationFailed(cause) => {
            (refuse(Probe::NoSegment), injected_faults.explains_error(cause))
        }
        AppendOutcome::FileReopenFailed(cause) => {
            (refuse(Probe::NoFile), injected_faults.explains_error(cause))
        }
        AppendOutcome::OffsetsUnreadable(cause) => {
            (refuse(Probe::NoOffsets), injected_faults.explains_error(cause))
        }
        AppendOutcome::Closed => (refuse(Probe::AppendDuringClose), true),
        AppendOutcome::Busy => (refuse(Probe::Busy), true),
        AppendOutcome::Poisoned(cause) => {
            world.record_coverage(Probe::Poisoned);
            part.poisoned.set(true);
            (Ok(()), world.is_valid_poisoning_cause(partition, cause))
        }
        AppendOutcome::Unopened(cause) => (Ok(()), injected_faults.explains_error(cause)),
        // An injected fault has kept a purge from moving the old directory away.
        AppendOutcome::OtherIncarnation(found) => (
            oracle.record_refusal(batch_number),
            found < incarnation(world, partition) && injected_faults.has_errors_or_shortages(),
        ),
        AppendOutcome::ShardClosed => (Ok(()), true),
        AppendOutcome::Bug(text) => (Err(text), true),
    };
    drop((oracle, injected_faults));
    if let Err(violation) = checked {
        world.fail(format!("partition {partition}, at {} us: {violation}", now_us(world)));
    } else if !is_valid {
        world.fail(format!(
            "partition {partition}: batch {batch_number} was refused without a cause"
        ));
    }
}
