//! Tests of a shard's statistics and observer: totals outlive partitions, collection does not delay
//! other requests, and latencies and events are reported.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::*;
use corelog_io::sim::{Fault, Sim};
use corelog_io::{Clock, IoOp, Platform, Spawn};
use corelog_shard::{
    ControlError, CopyOut, Observer, PartitionId, Shard, ShardLimits, ShardNotice, Shards, Took,
    Unavailable,
};
use corelog_storage::{Ack, PollQuery, SharedLimits};

#[test]
fn shard_totals_keep_the_counts_of_closed_partitions() {
    let sim = Sim::new(31);
    sim.run(async {
        let shards = start_with_partitions(&sim, 1, 2).await;
        let client = shards.client(&limits(100, 1 << 20));
        let mut bytes = 0;
        for number in 0..5 {
            let batch = batch([number, number + 100]);
            bytes += batch.len() as u64;
            client.append(id(number as u32 % 2), batch, Ack::Durable).await.unwrap();
        }
        let records = client.poll(id(0), query_from(0)).await.unwrap();
        let before = shards.stats(0).await.unwrap();
        let sums = before.counts;
        assert_eq!(
            (sums.batches, sums.messages, sums.bytes, sums.append_errors),
            (5, 10, bytes, 0)
        );
        assert_eq!((sums.polls, sums.polled_messages), (1, records.messages().into()));
        assert_eq!(sums.polled_bytes, records.len() as u64);
        let sum_of = |which: fn(&corelog_storage::Counts) -> u64| -> u64 {
            before.partitions.iter().map(|(_, partition)| which(&partition.counts())).sum()
        };
        assert_eq!(sum_of(|c| c.bytes), bytes);
        assert_eq!(sum_of(|c| c.syncs), sums.syncs);
        assert_eq!(sum_of(|c| c.writes), sums.writes);
        assert_eq!((before.open, before.poisoned), (2, 0));

        shards.close(id(0)).await.unwrap();
        let after = shards.totals(0).await.unwrap();
        assert_eq!((after.open, after.partitions.len()), (1, 0));
        assert!(after.counts.syncs > sums.syncs, "the close is a sync");
        assert_eq!((after.counts.batches, after.counts.bytes), (5, bytes));
        open(&shards, id(0)).await.unwrap();
        let again = shards.stats(0).await.unwrap();
        assert_eq!(again.partitions[0].1.batches, 0, "reopening resets the partition's counters");
        assert_eq!(again.counts.batches, 5);
        close_shards(&shards).await;
    });
}

#[test]
fn collecting_statistics_of_many_partitions_does_not_delay_other_requests() {
    let sim = Sim::new(32);
    sim.run(async {
        let shards = start_with_partitions(&sim, 1, 300).await;
        let client = shards.client(&limits(100, 1 << 20));
        let mut stats = pin!(shards.stats(0));
        // This request is made later, but completes first.
        client.watermarks(id(7)).await.unwrap();
        assert!(now_or_never(&mut stats).is_none());
        let stats = stats.await.unwrap();
        assert_eq!(stats.partitions.len(), 300);
        assert!(stats.partitions.is_sorted_by_key(|(id, _)| *id));
        let mut totals = pin!(shards.totals(0));
        let marks = client.watermarks(id(7));
        marks.await.unwrap();
        assert!(matches!(now_or_never(&mut totals), Some(Ok(_))), "at once");
        close_shards(&shards).await;
    });
}

/// Checks queues, tasks, buffers and handles when idle, while a write and a poll are in flight, and
/// afterwards.
#[test]
fn statistics_report_the_work_that_is_in_flight() {
    let sim = Sim::new(35);
    sim.run(async {
        let shards = start_with_partitions(&sim, 1, 3).await;
        let client = shards.client(&limits(100, 1 << 20));
        let idle = shards.totals(0).await.unwrap();
        assert_eq!((idle.mailbox, idle.tasks), (0, 0));
        assert_eq!((idle.write_bytes_in_flight, idle.cached_bytes), (0, 0));
        assert_eq!((idle.open_handles, idle.active_handles), (0, 3));
        let next = shards.totals(0).await.unwrap();
        assert_eq!((next.requests - idle.requests, next.runs - idle.runs), (1, 1));

        sim.disk().inject(Fault::delay(Duration::from_millis(50)).of(IoOp::Write).times(1));
        let written = client.append(id(0), batch([1]), Ack::Written);
        let waits = PollQuery { max_wait: Duration::from_secs(1), ..query_from(0) };
        let polled = client.poll(id(1), waits);
        sim.clock().sleep(Duration::from_millis(1)).await;
        let busy = shards.totals(0).await.unwrap();
        assert_eq!((busy.appends_in_flight, busy.polls_in_flight, busy.tasks), (1, 1, 1));
        assert_eq!((busy.write_bytes_in_flight, busy.cached_bytes), (4096, 0));
        written.await.unwrap();
        assert!(polled.await.unwrap().is_empty());
        let after = shards.totals(0).await.unwrap();
        assert_eq!((after.write_bytes_in_flight, after.tasks), (0, 0));
        assert_eq!((after.cached_bytes, after.open_handles), (4096, 0), "cached for tail reads");

        shards.close(id(0)).await.unwrap();
        open(&shards, id(0)).await.unwrap();
        assert_eq!(client.poll(id(0), query_from(0)).await.unwrap().messages(), 1);
        let read = shards.totals(0).await.unwrap();
        assert_eq!((read.open_handles, read.active_handles), (1, 3));
        close_shards(&shards).await;
    });
}

/// Each statistics request sees the requests that are still queued after it.
#[test]
fn statistics_report_the_current_mailbox_length() {
    let sim = Sim::new(36);
    sim.run(async {
        let shards = start_with_partitions(&sim, 1, 1).await;
        let calls: Vec<_> = (0..4).map(|_| shards.totals(0)).collect();
        let mut waiting = Vec::new();
        for call in calls {
            waiting.push(call.await.unwrap().mailbox);
        }
        assert_eq!(waiting, [3, 2, 1, 0]);
        close_shards(&shards).await;
    });
}

#[test]
fn requests_refused_by_a_full_mailbox_are_counted() {
    let sim = Sim::new(33);
    sim.run(async {
        let limits = ShardLimits { mailbox_requests: 2, ..ShardLimits::default() };
        let shards = start_shards(&sim, 1, &limits);
        let calls: Vec<_> = (0..5).map(|_| shards.totals(0)).collect();
        let mut results = Vec::new();
        for call in calls {
            results.push(call.await);
        }
        let busy = |result: &&Result<_, _>| {
            matches!(result, Err(ControlError::Unavailable(Unavailable::Busy)))
        };
        assert_eq!(results.iter().filter(busy).count(), 3);
        assert_eq!(shards.totals(0).await.unwrap().mailbox_full, 3);
        close_shards(&shards).await;
    });
}

/// An observer that records the latency samples and events that it receives.
#[derive(Default)]
struct RecordingObserver {
    timed_operations: RefCell<Vec<Took>>,
    events: RefCell<Vec<(PartitionId, &'static str)>>,
}

impl Observer for RecordingObserver {
    fn took(&self, what: Took, ns: u64) {
        assert!(ns > 0, "the test clock advances on each read");
        self.timed_operations.borrow_mut().push(what);
    }

    fn notice(&self, partition: PartitionId, notice: &ShardNotice<'_>) {
        let what = match notice {
            ShardNotice::Opened { reopened: false, .. } => "opened",
            _ => "something else",
        };
        self.events.borrow_mut().push((partition, what));
    }
}

/// A clock that advances by 50 us on each read, so that all requests are timed.
fn fake_clock_ns() -> u64 {
    static NOW_NS: AtomicU64 = AtomicU64::new(1 << 20);
    NOW_NS.fetch_add(50_000, Ordering::Relaxed)
}

#[test]
fn an_observer_receives_latencies_and_events() {
    let sim = Sim::new(34);
    sim.run(async {
        let (shards, mut endpoints) = Shards::timed(1, &ShardLimits::default(), fake_clock_ns);
        let platform = sim.platform().clone();
        let recorder = Rc::new(RecordingObserver::default());
        let observer = Rc::clone(&recorder);
        let shared_limits = SharedLimits::default();
        let shard =
            Shard::observed(endpoints.remove(0), platform, CopyOut, shared_limits, observer);
        sim.platform().spawn().spawn(shard.run());
        open(&shards, id(0)).await.unwrap();
        let client = shards.client(&limits(100, 8 << 20));
        for (number, ack) in [(0, Ack::Appended), (1, Ack::Written), (2, Ack::Durable)] {
            let batch = batch([number]);
            client.append(id(0), batch, ack).await.unwrap();
        }
        assert_eq!(client.poll(id(0), query_from(0)).await.unwrap().messages(), 3);
        let waited = PollQuery { max_wait: Duration::from_millis(5), ..query_from(3) };
        assert!(client.poll(id(0), waited).await.unwrap().is_empty());
        let took = [
            Took::Crossing,
            Took::Append(Ack::Appended),
            Took::Crossing,
            Took::Append(Ack::Written),
            Took::Crossing,
            Took::Append(Ack::Durable),
            Took::Crossing,
            Took::PollOfMemory,
            // For a poll that waits for messages, only the time in the mailbox is reported.
            Took::Crossing,
        ];
        assert_eq!(*recorder.timed_operations.borrow(), took);
        assert_eq!(*recorder.events.borrow(), [(id(0), "opened")]);
        close_shards(&shards).await;
    });
}
