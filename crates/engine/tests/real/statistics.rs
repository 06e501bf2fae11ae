//! Statistics: each counter changes by exactly the work that was done.

use std::time::Duration;

use corelog::internal::{Counts, Timed};
use corelog::stats::EngineStats;
use corelog::{Ack, Client, Limits, PartitionId, Poll, TopicConfig};

use crate::support::*;

fn stats(client: &Client) -> EngineStats {
    client.stats().wait().expect("it is open")
}

/// Keeps this thread below 50,000 requests per second. Above that rate only a sample of requests is
/// timed.
fn sleep_so_every_request_is_timed() {
    std::thread::sleep(Duration::from_micros(50));
}

fn first_shard_counters(client: &Client) -> Counts {
    client.totals().wait().expect("it is open").shards[0].counts
}

#[test]
fn at_a_low_request_rate_every_append_and_poll_is_counted_and_has_its_latency_recorded() {
    let dir = fresh_dir("statistics");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    let before = stats(&client);
    let mut bytes = 0;
    for tag in 0..7 {
        let batch = tagged_batch(tag, 3, 1000);
        bytes += batch.len() as u64;
        client.append(PARTITION, batch, Ack::Durable).wait().expect("it fits");
        sleep_so_every_request_is_timed();
    }
    assert!(client.append(PARTITION, vec![0; 300], Ack::Written).wait().is_err());
    let records = polled(&client, PARTITION, Poll::first());
    let after = stats(&client);

    let shard = &after.shards[0];
    let (id, partition) = &after.shards[0].partitions[0];
    assert_eq!(*id, PARTITION);
    assert_eq!(shard.counts, partition.counts(), "there is no other partition");
    let now = shard.counts;
    assert_eq!((now.batches, now.messages, now.bytes, now.append_errors), (7, 21, bytes, 0));
    // Opening a partition in a new directory also counts as a poll.
    let polls = now.polls - before.shards[0].counts.polls;
    assert_eq!((polls, now.polled_messages, now.poll_errors), (1, 21, 0));
    assert_eq!(now.polled_bytes, records.len() as u64);
    assert!((1..=7).contains(&now.syncs) && (1..=7).contains(&now.writes), "{now:?}");
    assert!(now.bytes_written >= bytes && now.bytes_written.is_multiple_of(4096), "{now:?}");
    // Each batch but the first begins in a partly filled block, whose earlier bytes must be written
    // again. `bytes_carried` counts those bytes.
    assert!(now.bytes_carried > 0 && now.bytes_carried < 7 * 4096, "{now:?}");
    assert_eq!((now.disk_reads, now.disk_read_bytes, now.corrupt_reads), (0, 0, 0));
    assert_eq!((now.faults, now.sealed_segments, now.dropped_segments), (0, 0, 0));
    let marks = partition.watermarks;
    assert_eq!(
        (marks.start(), marks.durable(), marks.written(), marks.appended()),
        (0, 21, 21, 21)
    );
    assert_eq!((partition.segments, partition.waiting_appends, partition.poisoned), (1, 0, false));
    assert_eq!((shard.open, shard.poisoned, shard.failed.len()), (1, 0, 0));
    assert_eq!((shard.appends_in_flight, shard.append_bytes_in_flight), (0, 0));
    // Seven appends, one poll and one statistics request.
    assert_eq!(shard.requests - before.shards[0].requests, 9);

    let timed = |what: Timed| after.latencies[0][what].count() - before.latencies[0][what].count();
    assert_eq!((timed(Timed::AppendDurable), timed(Timed::AppendWritten)), (7, 0));
    assert_eq!(
        (timed(Timed::PollMemory), timed(Timed::PollFiles), timed(Timed::Crossing)),
        (1, 0, 8)
    );
    assert!(timed(Timed::DeviceSync) >= now.syncs && timed(Timed::DeviceWrite) >= now.writes);
    let slowest = after.latencies[0][Timed::AppendDurable].max();
    assert!(slowest > after.latencies[0][Timed::Crossing].quantile(0.0) && !slowest.is_zero());
    assert_eq!(after.latencies.iter().map(|it| it[Timed::AppendDurable].count()).sum::<u64>(), 7);
    assert_eq!((after.io[0].hanging, after.io[0].errors), (0, 0));
    let memory = after.memory[0];
    assert_eq!((memory.write_bytes_max, memory.read_bytes_max), (16 << 20, 136 << 20));
    drop(records);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn append_latency_is_recorded_by_acknowledgement_level() {
    let dir = fresh_dir("statistics_acks");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    let kinds = [Timed::AppendAppended, Timed::AppendWritten, Timed::AppendDurable];
    let timed = || kinds.map(|kind| stats(&client).latencies[0][kind].count());
    for (tag, ack) in [(0, Ack::Appended), (1, Ack::Written), (2, Ack::Durable)] {
        let before = timed();
        sleep_so_every_request_is_timed();
        append_one(&client, PARTITION, tag, 10, ack);
        let mut wanted = before;
        wanted[tag as usize] += 1;
        assert_eq!(timed(), wanted, "{ack:?}");
    }
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn sealed_and_deleted_segments_and_file_reads_are_counted() {
    let dir = fresh_dir("statistics_files");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    append_each(&client, PARTITION, 0..5, 600_000, Ack::Written);
    client.flush(PARTITION, Ack::Durable).wait().expect("nothing is wrong");
    assert_eq!(first_shard_counters(&client).sealed_segments, 2);
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(first_shard_counters(&client), Counts::default(), "counters start at 0");
    let records = polled(&client, PARTITION, Poll::first().max_messages(1));
    assert_eq!(records.messages(), 1);
    drop(records);
    let now = stats(&client);
    let counts_now = now.shards[0].counts;
    let latencies = &now.latencies[0];
    assert!(counts_now.disk_reads >= 1 && counts_now.disk_read_bytes >= 600_000, "{counts_now:?}");
    assert_eq!((latencies[Timed::PollFiles].count(), latencies[Timed::PollMemory].count()), (1, 0));
    assert!(latencies[Timed::DeviceRead].count() >= counts_now.disk_reads);
    assert!(latencies[Timed::FileOperation].count() > 0, "files were opened");
    assert!(now.shards[0].open_handles >= 1);
    assert_eq!(client.delete_segments(PARTITION, 2).wait().expect("there are two").segments, 2);
    assert_eq!(first_shard_counters(&client).dropped_segments, 2);
    engine.close_blocking().expect("nothing is wrong");
}

/// Shard totals never decrease, because they include the counts of partitions that no longer exist.
#[test]
fn shard_totals_include_purged_and_deleted_partitions() {
    let dir = fresh_dir("statistics_sums");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    create_topic(&client, default_partitions(70));
    let mut bytes = 0;
    for partition in 0..70 {
        let batch = tagged_batch(u64::from(partition), 2, 100);
        bytes += batch.len() as u64;
        let id = PartitionId::new(0, 1, partition);
        client.append(id, batch, Ack::Written).wait().expect("it fits");
    }
    let all = stats(&client);
    assert_eq!(all.shards[0].partitions.len(), 71);
    assert!(all.shards[0].partitions.is_sorted_by_key(|(id, _)| *id));
    let of_each: u64 = all.shards[0].partitions.iter().map(|(_, partition)| partition.bytes).sum();
    assert_eq!((of_each, first_shard_counters(&client).bytes), (bytes, bytes));

    client.catalog().purge_topic(0, 1).wait().expect("it is there");
    client
        .append(PartitionId::new(0, 1, 3), tagged_batch(1, 2, 100), Ack::Written)
        .wait()
        .expect("fits");
    client.catalog().delete_topic(0, 1).wait().expect("it is there");
    let left = stats(&client);
    assert_eq!((left.shards[0].partitions.len(), left.shards[0].open), (1, 1));
    assert_eq!((left.shards[0].counts.batches, left.shards[0].counts.messages), (71, 142));
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn requests_refused_for_lack_of_capacity_are_counted() {
    let dir = fresh_dir("statistics_refused");
    let limits = Limits { polls_in_flight: 1, ..small_limits() };
    let (engine, client) =
        open_and_create_topic(builder(&dir, 1).limits(limits), TopicConfig::default());
    let before = stats(&client).latencies[0][Timed::PollMemory].count();
    let long_poll = Poll::first().max_wait(Duration::from_secs(60));
    let waits = client.poll(PARTITION, long_poll);
    assert!(client.poll(PARTITION, long_poll).wait().is_err());
    let now = stats(&client);
    assert_eq!((now.shards[0].refused, now.shards[0].polls_in_flight), (1, 1));
    append_one(&client, PARTITION, 1, 10, Ack::Written);
    assert_eq!(waits.wait().expect("there is a message").messages(), 1);
    let timed = stats(&client).latencies[0][Timed::PollMemory].count();
    assert_eq!(timed, before, "it waited");
    engine.close_blocking().expect("nothing is wrong");
}
