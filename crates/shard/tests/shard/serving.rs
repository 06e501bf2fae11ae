//! Tests of basic request handling: appending, polling, refusing, opening and closing.

use crate::common::*;

use std::time::Duration;

use corelog_io::sim::{Fault, Sim, errno};
use corelog_io::{Clock, IoOp, Platform, Spawn};
use corelog_shard::{
    AppendError, Client, ClientLimits, ControlError, FailureReason, PartitionId, PollError,
    Producer, Records, ShardEndpoint, ShardLimits, Shards, Unavailable,
};
use corelog_storage::{Ack, OpenError};

#[test]
fn appended_messages_are_polled_back_and_partitions_are_independent() {
    run_with_partitions(1, 2, 4, async |_sim, shards, client| {
        for partition in 0..4_u32 {
            for n in 0..=u64::from(partition) {
                let numbers = [n * 10, n * 10 + 1];
                let done =
                    client.append(id(partition), batch(numbers), Ack::Durable).await.unwrap();
                assert_eq!((done.base_offset, done.message_count), (n * 2, 2));
            }
        }
        for partition in 0..4_u32 {
            let end = (u64::from(partition) + 1) * 2;
            let records = client.poll(id(partition), query_from(0)).await.unwrap();
            let expected: Vec<u64> = (0..end).map(|n| n / 2 * 10 + n % 2).collect();
            assert_eq!(message_numbers(&records), expected);
            assert_eq!((records.first_offset(), records.next_offset()), (Some(0), end));
            assert_eq!((records.messages(), records.end_offset()), (end as u32, end));
            let marks = client.watermarks(id(partition)).await.unwrap();
            assert_eq!((marks.start(), marks.durable(), marks.appended()), (0, end, end));
        }
        // A poll that starts inside a batch returns only the rest of that batch.
        let records = client.poll(id(1), query_from(1)).await.unwrap();
        assert_eq!(message_numbers(&records), [1, 10, 11]);
        close_shards(&shards).await;
    });
}

#[test]
fn an_invalid_batch_is_refused_immediately_with_the_byte_position_of_the_error() {
    run_with_partitions(2, 1, 1, async |_sim, _shards, client| {
        let good = batch([1, 2]);
        let mut flipped = good.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        for bad in [good.slice(..10), good.slice(..good.len() - 1), flipped.into()] {
            let call = client.append(id(0), bad, Ack::Durable);
            let error = call.refusal().expect("refused before any shard was asked").to_string();
            assert!(error.contains("at byte"), "{error}");
            assert!(matches!(call.await, Err(AppendError::Refused(_))));
        }
        assert_eq!(client.in_flight(), (0, 0));
        assert_eq!(client.append(id(0), good, Ack::Durable).await.unwrap().base_offset, 0);
    });
}

#[test]
fn errors_for_an_unknown_partition_contain_its_id() {
    run_with_partitions(3, 2, 1, async |_sim, shards, client| {
        let unknown = PartitionId::new(7, 8, 9);
        let appended = client.append(unknown, batch([1]), Ack::Appended).await;
        for error in [appended.unwrap_err(), client.flush(unknown, Ack::Durable).await.unwrap_err()]
        {
            assert!(matches!(error, AppendError::UnknownPartition(id) if id == unknown), "{error}");
        }
        let polled = client.poll(unknown, query_from(0)).await;
        for error in [polled.unwrap_err(), client.watermarks(unknown).await.unwrap_err()] {
            assert!(matches!(error, PollError::UnknownPartition(id) if id == unknown), "{error}");
        }
        match shards.close(unknown).await.unwrap_err() {
            ControlError::Unavailable(Unavailable::UnknownPartition(id)) => assert_eq!(id, unknown),
            other => panic!("{other}"),
        }
    });
}

#[test]
fn a_partition_that_fails_to_open_does_not_affect_others() {
    let sim = Sim::new(4);
    sim.run(async {
        let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
        let shard = shard(endpoints.into_iter().next().unwrap(), &sim);
        let broken =
            sim.disk().inject(Fault::fail(errno::EACCES).of(IoOp::Open).on("/2-1/").for_ever());
        let all = (0..3).map(|n| (id(n), location_of(id(n)), config())).collect();
        let results = shard.open_all(all).await;
        let outcomes: Vec<_> = results.iter().map(|(id, result)| (*id, result.is_ok())).collect();
        assert_eq!(outcomes, [(id(0), true), (id(1), false), (id(2), true)]);
        sim.platform().spawn().spawn(shard.run());

        let client = shards.client(&ClientLimits::default());
        client.append(id(0), batch([5]), Ack::Durable).await.unwrap();
        let error = client.append(id(1), batch([5]), Ack::Durable).await.unwrap_err();
        assert!(error.to_string().contains("partition 1 could not be opened"), "{error}");
        assert!(error.to_string().contains("/2-1/"), "{error}");
        let AppendError::PartitionFailed(failure) = error else { panic!("{error}") };
        assert_eq!(failure.partition, id(1));
        assert!(matches!(
            client.poll(id(1), query_from(0)).await,
            Err(PollError::PartitionFailed(_))
        ));
        let stats = shards.stats(0).await.unwrap();
        assert_eq!(stats.partitions.iter().map(|p| p.0).collect::<Vec<_>>(), [id(0), id(2)]);
        assert_eq!(stats.failed.len(), 1);
        assert!(matches!(&stats.failed[0].reason, FailureReason::Open(error)
            if matches!(**error, OpenError::Io(_))));

        sim.disk().lift(broken);
        open(&shards, id(1)).await.unwrap();
        client.append(id(1), batch([6]), Ack::Durable).await.unwrap();
        assert!(shards.stats(0).await.unwrap().failed.is_empty());
        let again = open(&shards, id(1)).await.unwrap_err();
        assert!(matches!(again, ControlError::InUse(found) if found == id(1)));
        close_shards(&shards).await;
    });
}

#[test]
fn a_closed_partition_refuses_appends_and_keeps_its_data_when_opened_again() {
    run_with_partitions(5, 1, 2, async |_sim, shards, client| {
        let kept = client.append(id(0), batch([1, 2, 3]), Ack::Appended);
        shards.close(id(0)).await.unwrap();
        assert_eq!(kept.await.unwrap().base_offset, 0);
        assert!(matches!(
            client.append(id(0), batch([4]), Ack::Appended).await,
            Err(AppendError::UnknownPartition(_))
        ));
        client.append(id(1), batch([9]), Ack::Durable).await.unwrap();
        let report = open(&shards, id(0)).await.unwrap();
        assert_eq!((report.created, report.cut_bytes), (false, 0));
        assert_eq!(stored(&client, id(0)).await, [1, 2, 3]);
    });
}

/// Every request that arrived before the shutdown is served, stored and acknowledged, whatever its
/// ack level.
#[test]
fn closing_a_shard_flushes_and_completes_all_earlier_requests() {
    for seed in 0..20 {
        run_with_partitions(seed, 1, 3, async |sim, shards, client| {
            let mut calls = Vec::new();
            for n in 0..30 {
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][n as usize % 3];
                calls.push(client.append(id(n % 3), batch([n.into()]), ack));
            }
            let poll = client.poll(id(0), query_from(0));
            let end = shards.close_all(0);
            let late = client.append(id(0), batch([99]), Ack::Appended);
            let report = end.await.unwrap();
            assert_eq!(
                (report.closed, report.failed.len(), report.out_of_service.len()),
                (3, 0, 0)
            );
            for (n, call) in calls.into_iter().enumerate() {
                assert_eq!(call.await.unwrap().base_offset, n as u64 / 3, "seed {seed}");
            }
            assert!(poll.await.unwrap().messages() <= 10);
            let late_stored = late.await.is_ok();
            assert!(matches!(
                client.append(id(0), batch([1]), Ack::Appended).await,
                Err(AppendError::Closed)
            ));
            assert!(matches!(client.poll(id(0), query_from(0)).await, Err(PollError::Closed)));
            assert!(matches!(
                shards.close_all(0).await,
                Err(ControlError::Unavailable(Unavailable::Closed))
            ));

            let shards = start_with_partitions(sim, 2, 3).await;
            let client = shards.client(&ClientLimits::default());
            for partition in 0..3_u64 {
                let mut expected: Vec<u64> = (0..10).map(|n| n * 3 + partition).collect();
                if partition == 0 && late_stored {
                    expected.push(99);
                }
                let records = client.poll(id(partition as u32), query_from(0)).await.unwrap();
                assert_eq!(message_numbers(&records), expected, "seed {seed}");
            }
            close_shards(&shards).await;
        });
    }
}

/// A shutdown waits for opens in flight. Otherwise, a partition that finished opening after the
/// shutdown had listed the open partitions would never be closed.
#[test]
fn a_partition_that_is_still_opening_is_closed_with_the_shard() {
    for seed in 0..10 {
        let sim = Sim::new(seed);
        sim.run(async {
            let limits = ShardLimits { openings: 2, ..ShardLimits::default() };
            let shards = start_shards(&sim, 1, &limits);
            let calls = [0, 1, 2, 3].map(|n| open(&shards, id(n)));
            let client = shards.client(&ClientLimits::default());
            let waiting = client.append(id(3), batch([1]), Ack::Appended);
            let report = shards.close_all(0).await.unwrap();
            assert_eq!((report.closed, report.failed.len()), (4, 0), "seed {seed}");
            for call in calls {
                assert!(call.await.unwrap().created);
            }
            assert_eq!(waiting.await.unwrap().base_offset, 0);
            let shards = start_with_partitions(&sim, 1, 4).await;
            let client = shards.client(&ClientLimits::default());
            assert_eq!(stored(&client, id(3)).await, [1]);
        });
    }
}

/// Opening a partition needs memory and file descriptors, so ten thousand must not be opened at
/// once.
#[test]
fn concurrent_partition_opens_are_limited() {
    let sim = Sim::new(9);
    sim.run(async {
        let limits = ShardLimits { openings: 2, ..ShardLimits::default() };
        let begun = || (0..6).filter(|n| sim.disk().exists(location_of(id(*n)).dir)).count();
        let slow = Fault::delay(Duration::from_secs(1)).of(IoOp::Open).for_ever();
        sim.disk().inject(slow);
        let shards = start_shards(&sim, 1, &limits);
        let calls = [0, 1, 2].map(|n| open(&shards, id(n)));
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert_eq!(begun(), 2);
        for call in calls {
            call.await.unwrap();
        }
        let (_others, endpoints) = Shards::new(1, &limits);
        let other = shard(endpoints.into_iter().next().unwrap(), &sim);
        sim.platform().spawn().spawn(async move {
            other.open_all((3..6).map(|n| (id(n), location_of(id(n)), config())).collect()).await;
        });
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert_eq!(begun(), 5);
    });
}

#[test]
fn a_poll_returns_no_more_than_the_shards_byte_limit() {
    let limits = ShardLimits { poll_bytes: 1000, ..ShardLimits::default() };
    run_with_limits(6, &limits, async |_sim, _shards, client| {
        for n in 0..10 {
            client.append(id(0), batch([n]), Ack::Durable).await.unwrap();
        }
        let len = batch([0]).len();
        let records = client.poll(id(0), query_from(0)).await.unwrap();
        assert_eq!(message_numbers(&records), (0..(1000 / len) as u64).collect::<Vec<_>>());
        assert_eq!((records.next_offset(), records.end_offset()), ((1000 / len) as u64, 10));
    });
}

#[test]
fn statistics_count_requests_batches_and_polls() {
    run_with_partitions(7, 1, 2, async |_sim, shards, client| {
        for n in 0..5 {
            client.append(id(1), batch([n]), Ack::Durable).await.unwrap();
        }
        let _ = client.poll(id(1), query_from(0)).await.unwrap();
        let stats = shards.stats(0).await.unwrap();
        assert_eq!((stats.shard, stats.partitions.len(), stats.failed.len()), (0, 2, 0));
        let (found, partition) = &stats.partitions[1];
        assert_eq!((*found, partition.batches, partition.polls), (id(1), 5, 1));
        assert_eq!(partition.watermarks.durable(), 5);
        // Two opens, five appends, a poll and this statistics request.
        assert_eq!(stats.requests, 9);
        assert!((1..=9).contains(&stats.runs), "{}", stats.runs);
        assert_eq!(
            (stats.mailbox, stats.appends_in_flight, stats.append_bytes_in_flight),
            (0, 0, 0)
        );
        assert_eq!((stats.polls_in_flight, stats.refused), (0, 0));
    });
}

/// A mailbox that is never empty does not keep other tasks and I/O from running.
#[test]
fn a_shard_with_a_busy_mailbox_yields_to_other_tasks() {
    let limits = ShardLimits { run_requests: 10, ..ShardLimits::default() };
    run_with_limits(8, &limits, async |sim, _shards, client| {
        let calls: Vec<_> = (0..1000).map(|_| client.watermarks(id(0))).collect();
        let clock = sim.clock().clone();
        let spawn = sim.platform().spawn().clone();
        let start = clock.now_us();
        let mut turns = 0;
        while client.in_flight().0 > 0 {
            spawn.yield_now().await;
            turns += 1;
        }
        for call in calls {
            call.await.unwrap();
        }
        // The shard yields after every 10 of the 1000 requests, so 100 times. The executor runs the
        // shard and this task equally often on average, so about 100 turns are expected.
        assert!(turns >= 50, "{turns} turns in {} us", clock.now_us() - start);
    });
}

#[test]
fn types_that_cross_threads_are_send_or_sync() {
    fn assert_send<T: Send>() {}
    fn assert_send_sync_clone<T: Send + Sync + Clone>() {}
    assert_send_sync_clone::<Client>();
    assert_send_sync_clone::<Shards>();
    assert_send::<ShardEndpoint>();
    assert_send::<Producer>();
    assert_send::<Records>();
    assert_send::<corelog_shard::AppendCall>();
    assert_send::<corelog_shard::PollCall>();
    fn assert_thread_safe_error<T: std::error::Error + Send + Sync>() {}
    assert_thread_safe_error::<AppendError>();
    assert_thread_safe_error::<PollError>();
    assert_thread_safe_error::<ControlError>();
}
