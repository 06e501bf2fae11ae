//! The producers: one for each way to append. Each records its responses in the ledger.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use corelog::calls::{Call, Producer};
use corelog::error::AppendError;
use corelog::{Ack, Appended, Client, Engine, PartitionId, ShardContext};
use corelog_io::sim::Rng;

use crate::ledger::Event;

use super::writer::{AppendRequest, Workload};

const BUSY_RETRY_DELAY: Duration = Duration::from_micros(200);

/// Records an append's response in the ledger. Returns whether the append was acknowledged. If it
/// was not, the producer must stop.
fn record_response_and_check_acked(
    workload: &Workload,
    request: &AppendRequest,
    response: Result<Appended, AppendError>,
) -> bool {
    let AppendRequest { partition, key, level, .. } = *request;
    match response {
        Ok(appended) => {
            Event::AppendAcked { partition, key, level, appended }.print();
            workload.count_ack();
            true
        }
        Err(AppendError::Closed) => {
            Event::AppendOutcomeUnknown { partition, key }.print();
            false
        }
        Err(error) => {
            Event::Violation(format!("{partition}: {key:?} failed: {error}")).print();
            false
        }
    }
}

/// Appends one batch at a time from this thread, and occasionally flushes.
pub(super) fn run_blocking(producer_id: u32, client: &Client, workload: &Workload) {
    let mut random = workload.rng(producer_id.into());
    let mut acked_end_offsets: HashMap<PartitionId, u64> = HashMap::new();
    for nth in 0.. {
        let Some(request) = workload.generate_and_record_append(&mut random, producer_id, nth)
        else {
            return;
        };
        let response = loop {
            match client.append(request.partition, request.batch.clone(), request.level).wait() {
                Err(AppendError::Busy) => thread::sleep(BUSY_RETRY_DELAY),
                response => break response,
            }
        };
        if let Ok(Appended { base_offset, message_count, .. }) = response {
            acked_end_offsets.insert(request.partition, base_offset + u64::from(message_count));
        }
        if !record_response_and_check_acked(workload, &request, response) {
            return;
        }
        if random.once_in(32)
            && !random_flush_and_check_can_continue(
                &mut random,
                client,
                request.partition,
                &acked_end_offsets,
            )
        {
            return;
        }
    }
}

/// Flushes the partition at a random acknowledgement level, and records in the ledger that this
/// thread's acknowledged appends to it have reached that level. Returns `false` if the producer
/// must stop.
fn random_flush_and_check_can_continue(
    random: &mut Rng,
    client: &Client,
    partition: PartitionId,
    acked_end_offsets: &HashMap<PartitionId, u64>,
) -> bool {
    let level = random.pick(&[Ack::Written, Ack::Durable]);
    match client.flush(partition, level).wait() {
        Ok(()) => {
            Event::AckLevelReached { partition, end_offset: acked_end_offsets[&partition], level }
                .print()
        }
        Err(AppendError::Busy) => {}
        Err(AppendError::Closed) => return false,
        Err(error) => {
            Event::Violation(format!("{partition}: a flush failed: {error}")).print();
            return false;
        }
    }
    true
}

/// Keeps several appends in flight from this thread. The engine's `Producer` handles preserve their
/// order.
pub(super) fn run_pipelined(producer_id: u32, client: &Client, workload: &Workload) {
    let mut random = workload.rng(producer_id.into());
    let mut handles: HashMap<PartitionId, Producer> = HashMap::new();
    let mut in_flight: VecDeque<(AppendRequest, Call<Appended, AppendError>)> = VecDeque::new();
    let depth = random.between(2, 24) as usize;
    for nth in 0.. {
        let request = workload.generate_and_record_append(&mut random, producer_id, nth);
        while in_flight.len() >= if request.is_some() { depth } else { 1 } {
            let (oldest, call) = in_flight.pop_front().expect("it is not empty");
            if !record_response_and_check_acked(workload, &oldest, call.wait()) {
                return record_remaining_responses(in_flight);
            }
        }
        let Some(request) = request else { return };
        let new = || client.producer(request.partition);
        let handle = handles.entry(request.partition).or_insert_with(new);
        match handle.send(request.batch.clone(), request.level).wait() {
            Ok(call) => in_flight.push_back((request, call)),
            Err(error) => {
                record_response_and_check_acked(workload, &request, Err(error));
                return record_remaining_responses(in_flight);
            }
        }
    }
}

/// After an append has failed, waits for the others in flight and records each outcome.
fn record_remaining_responses(in_flight: VecDeque<(AppendRequest, Call<Appended, AppendError>)>) {
    for (AppendRequest { partition, key, level, .. }, call) in in_flight {
        match call.wait() {
            Ok(appended) => Event::AppendAcked { partition, key, level, appended }.print(),
            Err(_) => Event::AppendOutcomeUnknown { partition, key }.print(),
        }
    }
}

/// Starts a producer task on a shard. Its appends to that shard's own partitions bypass the
/// mailbox.
pub(super) fn start_on_shard(producer_id: u32, engine: &Engine, workload: Arc<Workload>) {
    let shard = producer_id as usize % engine.shards();
    // Dropping the future does not cancel the task.
    drop(engine.run_on_shard(shard, move |context| run_on_shard(producer_id, context, workload)));
}

async fn run_on_shard(producer_id: u32, context: ShardContext, workload: Arc<Workload>) {
    let mut random = workload.rng(producer_id.into());
    let mut nth = 0;
    loop {
        let mut in_flight = Vec::new();
        for _ in 0..random.between(1, 4) {
            let Some(request) = workload.generate_and_record_append(&mut random, producer_id, nth)
            else {
                break;
            };
            nth += 1;
            let call = context.append(request.partition, request.batch.clone(), request.level);
            in_flight.push((request, call));
        }
        if in_flight.is_empty() {
            return;
        }
        for (request, call) in in_flight {
            let response = call.await;
            // Do not retry: this producer could not keep its batches in order across a retry.
            if let Err(AppendError::Busy) = response {
                Event::Refused { partition: request.partition, key: request.key }.print();
            } else if !record_response_and_check_acked(&workload, &request, response) {
                return;
            }
        }
        context.yield_now().await;
    }
}
