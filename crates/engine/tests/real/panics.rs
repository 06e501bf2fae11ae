//! User tasks that panic on a shard while they hold leases and have I/O in flight.

use corelog::internal::RunError;
use corelog::{Ack, PartitionId, Poll, ShardContext};

use crate::support::*;
use futures_lite::future::block_on;

const OTHER_PARTITION: PartitionId = nth_partition(1);

/// Panics when it is dropped, unless that is because of another panic.
struct PanicOnDrop;

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            panic!("from a destructor");
        }
    }
}

/// Panics while it holds records and has appends and polls of both partitions in flight.
async fn panic_with_io_in_flight(shard: ShardContext, tag: u64) {
    let held = shard.poll(PARTITION, Poll::first()).await.expect("it is served");
    let mut calls = Vec::new();
    let mut polls = Vec::new();
    for number in 0..8 {
        for id in [PARTITION, OTHER_PARTITION] {
            calls.push(shard.append(id, tagged_batch(tag << 8 | number, 1, 60_000), Ack::Durable));
            polls.push(shard.poll(id, Poll::offset(number).max_messages(1)));
        }
    }
    // The first writes and reads are handed to the kernel here.
    shard.yield_now().await;
    let _in_flight = (held, calls, polls);
    match tag % 3 {
        0 => panic!("in a task"),
        1 => {
            let inside = shard.clone();
            shard.spawn(async move {
                let _held =
                    inside.poll(OTHER_PARTITION, Poll::first()).await.expect("it is served");
                panic!("in a task of a task");
            });
            panic!("beside it");
        }
        _ => drop(PanicOnDrop),
    }
}

/// Code on a shard panics while leases are held on the shard and on other threads, and while
/// writes, syncs and reads are in flight. The shard keeps serving and the leases are returned. No
/// buffer is freed while a reader or the kernel still uses it. `MALLOC_PERTURB_` overwrites freed
/// memory, so that a use after free would show.
#[test]
fn a_panic_with_leases_held_and_io_in_flight_affects_only_its_task() {
    let Some(dir) = rerun_in_child(&["env", "MALLOC_PERTURB_=165"]) else {
        return;
    };
    let (engine, client) = open_with_topic(&dir, 2, small_partitions(2));
    let append = |id, tag| send_batch(&client, id, tagged_batch(tag, 1, 60_000), Ack::Written);
    let first: Vec<_> = (0..20).map(|tag| append(PARTITION, tag)).collect();
    append(OTHER_PARTITION, 0);
    for round in 1..=24 {
        let held = polled(&client, PARTITION, Poll::first());
        let ran = block_on(engine.run_on_shard(round as usize % 2, move |shard| async move {
            panic_with_io_in_flight(shard, round).await;
        }));
        assert!(matches!(ran, Err(RunError::Panicked)), "{ran:?}");
        // Both shards still serve other requests, and the leased records are unchanged.
        for id in [PARTITION, OTHER_PARTITION] {
            append(id, 1_000 + round);
        }
        let held = verified_batches(&held);
        assert_same_batches(PARTITION, &first[..held.len()], &held);
    }
    // Only the panics of spawned tasks are counted. A panic in `run_on_shard` is returned to its
    // caller.
    let stats = wait_until_idle(&client, 8);
    assert!(stats.shards.iter().all(|shard| shard.failed.is_empty()), "no partition was hurt");
    let stored = [PARTITION, OTHER_PARTITION].map(|id| read_all(&client, id));
    // A dropped append may be stored, but at most once, intact and in order. `poll_to_end` verifies
    // that.
    assert!(stored[0].len() >= 20 + 24 && stored[1].len() > 24);
    engine.close_blocking().expect("the shards end in order");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    for (id, before) in [PARTITION, OTHER_PARTITION].into_iter().zip(&stored) {
        assert!(read_all(&client, id) == *before, "{id}");
    }
    engine.close_blocking().expect("nothing is wrong");
}
