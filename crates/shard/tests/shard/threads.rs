//! Tests with real client threads and one thread per shard: no request is lost, hangs or is
//! reordered.
//!
//! The shards run on the simulated platform. Its executor cannot park, so an extra task keeps it
//! spinning. The shard itself is polled only when it is woken, so a lost mailbox wake-up hangs
//! these tests.

use crate::common::*;

use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use corelog_io::sim::{Sim, SimPlatform};
use corelog_io::{Platform, Spawn};
use corelog_shard::{
    AppendError, Client, ClientLimits, CopyOut, PollError, ShardContext, ShardLimits, Shards,
};
use corelog_storage::Ack;
use corelog_testkit::sample_or_full_size;

/// Starts `count` shards, each on its own thread. Each opens the partitions in `0..partitions` that
/// it owns.
fn start_shard_threads(
    count: usize,
    partitions: u32,
    limits: &ShardLimits,
) -> (Shards, Vec<JoinHandle<()>>) {
    start_shard_threads_with(count, partitions, limits, |_| {})
}

/// As [`start_shard_threads`], but each shard first calls `spawn_tasks` with its context.
fn start_shard_threads_with(
    count: usize,
    partitions: u32,
    limits: &ShardLimits,
    spawn_tasks: impl Fn(ShardContext<SimPlatform, CopyOut>) + Clone + Send + 'static,
) -> (Shards, Vec<JoinHandle<()>>) {
    let (shards, endpoints) = Shards::new(count, limits);
    let threads = endpoints
        .into_iter()
        .map(|endpoint| {
            let shards = shards.clone();
            let spawn_tasks = spawn_tasks.clone();
            thread::spawn(move || {
                let sim = Sim::new(7);
                sim.run(async {
                    let shard = shard(endpoint, &sim);
                    let own =
                        (0..partitions).map(id).filter(|id| shards.owner(*id) == shard.index());
                    let own = own.map(|id| (id, location_of(id), config())).collect();
                    let opened = shard.open_all(own).await;
                    assert!(opened.iter().all(|(_, result)| result.is_ok()));
                    let spawn = sim.platform().spawn().clone();
                    let spinner = spawn.clone();
                    spawn.spawn(async move {
                        for turn in 0_u64.. {
                            // Yield the CPU only rarely, because on a busy machine each yield costs
                            // a whole time slice.
                            if turn.is_multiple_of(128) {
                                thread::yield_now();
                            }
                            spinner.yield_now().await;
                        }
                    });
                    spawn_tasks(shard.context(&ClientLimits::default()));
                    shard.run().await;
                });
            })
        })
        .collect();
    (shards, threads)
}

fn stop_shard_threads(shards: &Shards, threads: Vec<JoinHandle<()>>) {
    for index in 0..shards.count() {
        let report = shards.close_all(index).wait().unwrap();
        assert!(report.failed.is_empty(), "{report:?}");
    }
    threads.into_iter().for_each(|thread| thread.join().unwrap());
}

/// Appends `batch_count` numbered batches, several at a time, and retries after `Busy`. Returns how
/// often it got `Busy`.
fn produce_and_count_busy_errors(
    client: &Client,
    partition: u32,
    producer_id: u64,
    batch_count: u64,
) -> u64 {
    let mut calls = Vec::new();
    let mut busy = 0;
    let mut last = None;
    for n in 0..batch_count {
        let append = || client.append(id(partition), batch([producer_id << 32 | n]), Ack::Appended);
        let mut call = append();
        while let Some(error) = call.refusal() {
            assert!(matches!(error, AppendError::Busy), "{error}");
            busy += 1;
            thread::yield_now();
            call = append();
        }
        calls.push(call);
        if calls.len() == 16 || n == batch_count - 1 {
            for call in calls.drain(..) {
                let offset = call.wait().unwrap().base_offset;
                assert!(last.is_none_or(|last| last < offset), "{last:?} then {offset}");
                last = Some(offset);
            }
        }
    }
    busy
}

#[test]
fn producers_on_threads_keep_their_order_through_busy_mailboxes() {
    const PRODUCERS: u64 = 4;
    let each: u64 = sample_or_full_size(400, 1_500);
    let limits =
        ShardLimits { mailbox_requests: 8, appends_in_flight: 16, ..ShardLimits::default() };
    let (shards, threads) = start_shard_threads(2, 2, &limits);
    let busy: u64 = thread::scope(|scope| {
        let producers: Vec<_> = (0..PRODUCERS)
            .map(|producer_id| {
                let client = shards.client(&ClientLimits::default());
                scope.spawn(move || {
                    produce_and_count_busy_errors(
                        &client,
                        (producer_id % 2) as u32,
                        producer_id,
                        each,
                    )
                })
            })
            .collect();
        producers.into_iter().map(|producer| producer.join().unwrap()).sum()
    });
    assert!(busy > 0, "the limits were never reached, so `Busy` was not tested");

    let client = shards.client(&ClientLimits::default());
    let mut next = [0; PRODUCERS as usize];
    for partition in 0..2 {
        let mut offset = 0;
        loop {
            let records = client.poll(id(partition), query_from(offset)).wait().unwrap();
            if records.is_empty() {
                break;
            }
            assert_eq!(records.first_offset(), Some(offset), "a gap");
            offset = records.next_offset();
            for number in message_numbers(&records) {
                let producer_id = (number >> 32) as usize;
                let n = number & 0xFFFF_FFFF;
                assert_eq!(n, next[producer_id], "producer {producer_id}");
                next[producer_id] += 1;
            }
        }
        assert_eq!(offset, PRODUCERS / 2 * each);
    }
    assert_eq!(next, [each; PRODUCERS as usize]);
    assert_eq!(client.in_flight(), (0, 0));
    stop_shard_threads(&shards, threads);
}

/// Threads make calls while the shard shuts down. Each call either succeeds or fails with `Closed`,
/// and no offset is acknowledged twice.
#[test]
fn calls_that_race_with_shutdown_all_complete() {
    for round in 0..20 {
        let (shards, threads) = start_shard_threads(1, 1, &ShardLimits::default());
        let (completed, completions) = mpsc::channel();
        thread::scope(|scope| {
            let callers: Vec<_> = (0..3)
                .map(|producer_id| {
                    let client = shards.client(&ClientLimits::default());
                    let completed = completed.clone();
                    scope.spawn(move || {
                        let mut offsets = Vec::new();
                        loop {
                            match client.append(id(0), batch([producer_id]), Ack::Appended).wait() {
                                Ok(done) => offsets.push(done.base_offset),
                                Err(AppendError::Closed) => break,
                                Err(error) => panic!("{error}"),
                            }
                            completed.send(()).unwrap();
                            match client.poll(id(0), query_from(offsets.len() as u64)).wait() {
                                Ok(_) | Err(PollError::Closed) => {}
                                Err(error) => panic!("{error}"),
                            }
                        }
                        assert_eq!(client.in_flight(), (0, 0));
                        offsets
                    })
                })
                .collect();
            // Shut down after a different number of appends in each round.
            drop(completed);
            completions.iter().take(3 + round).for_each(drop);
            stop_shard_threads(&shards, threads);
            let mut offsets: Vec<u64> =
                callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect();
            offsets.sort_unstable();
            let before = offsets.len();
            offsets.dedup();
            assert_eq!(offsets.len(), before, "an offset was given twice");
        });
    }
}

/// Tasks on two shards send requests to each other's shard, one at a time, while another thread
/// sends requests too. Responses thus reach shards that are running or about to sleep. A lost
/// response hangs this test.
#[test]
fn requests_between_two_shards_lose_no_response() {
    const TASKS_PER_SHARD: usize = 3;
    let each = sample_or_full_size(400, 3_000);
    // This limit also sizes the queue through which other threads wake a shard's tasks. With more
    // tasks than that, the queue overflows, so the responding thread wakes some of them directly.
    let limits = ShardLimits { mailbox_requests: 2, ..ShardLimits::default() };
    let (done, all_done) = mpsc::channel();
    let (shards, threads) = start_shard_threads_with(2, 2, &limits, move |context| {
        for _ in 0..TASKS_PER_SHARD {
            let task = context.clone();
            let done = done.clone();
            context.spawn(async move {
                let other = (0..2).map(id).find(|id| !task.owns(*id)).unwrap();
                let mut completed = 0;
                while completed < each {
                    match task.watermarks(other).await {
                        Ok(_) => completed += 1,
                        // The other shard's mailbox is full, or the partition is still being
                        // opened.
                        Err(PollError::Busy | PollError::UnknownPartition(_)) => {
                            task.yield_now().await;
                        }
                        Err(error) => panic!("{error}"),
                    }
                }
                done.send(()).unwrap();
            });
        }
    });
    let client = shards.client(&ClientLimits::default());
    let mut ended = 0;
    while ended < 2 * TASKS_PER_SHARD {
        let _ = client.watermarks(id(0)).wait();
        ended += all_done.try_iter().count();
    }
    stop_shard_threads(&shards, threads);
}
