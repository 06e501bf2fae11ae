//! Tests for concurrency bugs that were reported in other storage engines, one test per report. The
//! ids, such as CON-5, refer to `crates/storage/tests/known-failures.md`.

use crate::common::*;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::sim::{Fault, Sim};
use corelog_io::{Clock, IoOp, Platform, Spawn};
use corelog_shard::ClientLimits;
use corelog_storage::Ack;

/// Guards against two appends getting the same offset (CON-5 in `known-failures.md`). Sixteen tasks
/// append to one partition, each at its own pace. Offsets must be unique and consecutive, each
/// batch must be at its acknowledged offset, and each task's batches must be stored in call order.
#[test]
fn concurrent_appends_to_one_partition_get_unique_consecutive_offsets() {
    const TASKS: u64 = 16;
    const APPENDS_PER_TASK: u64 = 25;
    for seed in 0..10 {
        let sim = Sim::new(seed);
        sim.run(async {
            let shards = start_with_partitions(&sim, 1, 1).await;
            let acknowledged = Rc::new(RefCell::new(Vec::new()));
            let spawn = sim.platform().spawn().clone();
            for task in 0..TASKS {
                let client = shards.client(&ClientLimits::default());
                let acknowledged = Rc::clone(&acknowledged);
                let spawner = spawn.clone();
                spawn.spawn(async move {
                    let mut calls = Vec::new();
                    for n in 0..APPENDS_PER_TASK {
                        let number = task * APPENDS_PER_TASK + n;
                        let ack =
                            [Ack::Appended, Ack::Written, Ack::Durable][(number % 3) as usize];
                        calls.push((number, client.append(id(0), batch([number]), ack)));
                        if (task + n) % 4 == 0 {
                            spawner.yield_now().await;
                        }
                        // Await the calls in reverse: only the order in which they were made
                        // matters.
                        if n % 5 == 4 {
                            while let Some((number, call)) = calls.pop() {
                                let offset = call.await.unwrap().base_offset;
                                acknowledged.borrow_mut().push((offset, number));
                            }
                        }
                    }
                });
            }
            while acknowledged.borrow().len() < (TASKS * APPENDS_PER_TASK) as usize {
                spawn.yield_now().await;
            }
            let mut acknowledged = acknowledged.take();
            acknowledged.sort_unstable();
            let client = shards.client(&ClientLimits::default());
            let found = stored(&client, id(0)).await;
            let expected: Vec<_> = (0..).zip(found.iter().copied()).collect();
            assert_eq!(acknowledged, expected, "seed {seed}");
            let mut next = [0; TASKS as usize];
            for number in found {
                let task = (number / APPENDS_PER_TASK) as usize;
                assert_eq!(number % APPENDS_PER_TASK, next[task], "seed {seed}, task {task}");
                next[task] += 1;
            }
            assert_eq!(next, [APPENDS_PER_TASK; TASKS as usize]);
            close_shards(&shards).await;
        });
    }
}

/// Guards against syncing inside a critical section (CON-7 in `known-failures.md`). Every sync of
/// one partition takes 200 ms. This must delay neither appends to another partition on the same
/// shard nor polls of the slow partition, and the waiting appends must share syncs.
#[test]
fn a_slow_sync_delays_only_the_appends_that_wait_for_it() {
    run_with_partitions(3, 1, 2, async |sim, shards, client| {
        // The first append waits for space allocation, which is not under test.
        client.append(id(0), batch([99]), Ack::Written).await.unwrap();
        let delay = Fault::delay(Duration::from_millis(200)).of(IoOp::Sync).on("/2-0/").for_ever();
        sim.disk().inject(delay);
        let before = shards.stats(0).await.unwrap().partitions[0].1.syncs;
        let start = sim.clock().now_us();
        let mut slow = vec![client.append(id(0), batch([0]), Ack::Durable)];
        for n in 1..=50 {
            let begun = sim.clock().now_us();
            slow.push(client.append(id(0), batch([n]), Ack::Durable));
            client.append(id(1), batch([n]), Ack::Durable).await.unwrap();
            let records = client.poll(id(0), query_from(0)).await.unwrap();
            assert_eq!(records.messages(), 1, "the durable appends are not visible yet");
            let took = sim.clock().now_us() - begun;
            assert!(took < 20_000, "{took} us");
        }
        assert!(sim.clock().now_us() - start < 200_000, "the neighbour waited for a slow sync");
        for call in slow {
            call.await.unwrap();
        }
        let syncs = shards.stats(0).await.unwrap().partitions[0].1.syncs - before;
        assert!(syncs <= 5, "{syncs} syncs for 51 appends");
    });
}

/// Guards against flushing one buffer twice (CON-8 in `known-failures.md`). Eight tasks append and
/// flush concurrently, and the flush timer runs too. Nothing may be stored twice or misplaced, and
/// each flush must cover the appends before it.
#[test]
fn concurrent_flushes_store_each_batch_exactly_once() {
    for seed in 0..10 {
        run_with_partitions(seed, 1, 1, async |sim, shards, client| {
            let spawn = sim.platform().spawn().clone();
            let done = Rc::new(RefCell::new(0));
            for task in 0..8_u64 {
                let client = client.clone();
                let done = Rc::clone(&done);
                let spawner = spawn.clone();
                spawn.spawn(async move {
                    for n in 0..10 {
                        let append = client.append(id(0), batch([task * 10 + n]), Ack::Appended);
                        let ack = [Ack::Written, Ack::Durable][(task + n) as usize % 2];
                        client.flush(id(0), ack).await.unwrap();
                        let offset = append.await.unwrap().base_offset;
                        let marks = client.watermarks(id(0)).await.unwrap();
                        let reached =
                            if ack == Ack::Durable { marks.durable() } else { marks.written() };
                        assert!(reached > offset, "seed {seed}: {offset} is not in {reached}");
                        spawner.yield_now().await;
                    }
                    *done.borrow_mut() += 1;
                });
            }
            while *done.borrow() < 8 {
                spawn.yield_now().await;
            }
            close_shards(&shards).await;
            let shards = start_with_partitions(sim, 1, 1).await;
            let client = shards.client(&ClientLimits::default());
            let mut found = stored(&client, id(0)).await;
            found.sort_unstable();
            assert_eq!(found, (0..80).collect::<Vec<_>>(), "seed {seed}");
        });
    }
}

/// Guards against a reader blocking writers (CON-2 in `known-failures.md`). Poll results are held
/// while the log rolls over to new segments and closes. Neither operation may wait for them, and
/// they must stay readable.
#[test]
fn poll_results_that_a_reader_still_holds_block_neither_segment_rollover_nor_close() {
    run_with_partitions(4, 1, 1, async |sim, shards, client| {
        client.append(id(0), batch(0..100), Ack::Durable).await.unwrap();
        let held = client.poll(id(0), query_from(0)).await.unwrap();
        let start = sim.clock().now_us();
        let mut segments = 1;
        while segments < 3 {
            client.append(id(0), batch(0..2000), Ack::Written).await.unwrap();
            segments = shards.stats(0).await.unwrap().partitions[0].1.segments;
        }
        close_shards(&shards).await;
        let took = sim.clock().now_us() - start;
        assert!(took < 1_000_000, "{took} us");
        assert_eq!(message_numbers(&held), (0..100).collect::<Vec<_>>());
    });
}
