//! Tests of long polls: their cost in executor steps, and that they leak nothing.

use std::time::Duration;

use crate::common::*;
use corelog_io::Clock;
use corelog_io::sim::Sim;
use corelog_shard::{Call, Client, PollError, Records, ShardLimits, ShardStats, Shards};
use corelog_storage::{Ack, PollQuery};

const LONG_POLL_COUNT: u32 = 1000;
const HOUR: Duration = Duration::from_secs(3600);

type PendingPoll = Call<Records, PollError>;

fn long_poll_query(offset: u64, max_wait: Duration) -> PollQuery {
    PollQuery { max_wait, ..query_from(offset) }
}

async fn sleep(sim: &Sim, time: Duration) {
    sim.clock().sleep(time).await;
}

async fn stats(shards: &Shards) -> ShardStats {
    shards.stats(0).await.unwrap()
}

/// Starts one long poll per partition, each at the end offset `end`.
async fn start_long_polls(sim: &Sim, client: &Client, end: u64) -> Vec<PendingPoll> {
    let start_poll = |partition| client.poll(id(partition), long_poll_query(end, 10 * HOUR));
    let calls: Vec<_> = (0..LONG_POLL_COUNT).map(start_poll).collect();
    assert!(calls.iter().all(|call| call.refusal().is_none()));
    sleep(sim, Duration::from_millis(10)).await;
    calls
}

#[test]
fn idle_long_polls_cost_nothing_and_an_append_wakes_only_its_partitions_poll() {
    run_with_partitions(1, 1, LONG_POLL_COUNT, async |sim, shards, client| {
        sleep(sim, Duration::from_secs(5)).await;
        let before = sim.steps();
        sleep(sim, HOUR).await;
        let with_none = sim.steps() - before;

        let mut calls = start_long_polls(sim, &client, 0).await;
        assert_eq!(stats(&shards).await.polls_in_flight, LONG_POLL_COUNT as usize);
        let before = sim.steps();
        sleep(sim, HOUR).await;
        assert_eq!(sim.steps() - before, with_none, "an hour of waiting ran tasks");

        // Compare the cost of an append with and without a long poll on its partition.
        let steps_of_append = async |partition| {
            let before = sim.steps();
            client.append(id(partition), batch([7]), Ack::Written).await.unwrap();
            sleep(sim, Duration::from_secs(5)).await;
            sim.steps() - before
        };
        let woken = calls.remove(0);
        let one = steps_of_append(0).await;
        assert_eq!(woken.await.unwrap().messages(), 1);
        let none = steps_of_append(0).await;
        assert!(one <= none + 3, "{one} polls of tasks instead of {none}: who else was woken?");
        let polls: u64 = stats(&shards).await.partitions.iter().map(|(_, p)| p.polls).sum();
        assert_eq!(polls, u64::from(LONG_POLL_COUNT), "each poll was begun once");

        for (partition, call) in (1..).zip(calls) {
            client.append(id(partition), batch([7]), Ack::Appended).await.unwrap();
            assert_eq!(call.await.unwrap().messages(), 1);
        }
        let stats = stats(&shards).await;
        assert_eq!((stats.polls_in_flight, stats.tasks), (0, 0));
        close_shards(&shards).await;
    });
}

#[test]
fn a_cancelled_long_poll_promptly_frees_its_in_flight_slot() {
    for mailbox_requests in [1, 4, 64] {
        let limits = ShardLimits { polls_in_flight: 8, mailbox_requests, ..ShardLimits::default() };
        run_with_limits(2, &limits, async |sim, shards, client| {
            let settle = || sleep(sim, Duration::from_millis(10));
            for _ in 0..50 {
                let mut calls = Vec::new();
                for _ in 0..8 {
                    let call = client.poll(id(0), long_poll_query(0, 10 * HOUR));
                    assert!(call.refusal().is_none(), "{:?}", call.refusal());
                    calls.push(call);
                    settle().await;
                }
                let refused = client.poll(id(0), long_poll_query(0, HOUR));
                let busy = matches!(refused.refusal(), Some(PollError::Busy));
                assert!(busy, "the poll limit is reached: {:?}", refused.refusal());
                // Cancel all polls at once, which overflows the smaller mailboxes.
                drop((calls, refused));
                settle().await;
                // Cancellations that found the mailbox full are noticed with the next request.
                client.watermarks(id(0)).await.unwrap();
                settle().await;
                let stats = stats(&shards).await;
                assert_eq!((stats.polls_in_flight, stats.tasks), (0, 0), "{mailbox_requests}");
            }
            close_shards(&shards).await;
        });
    }
}

#[test]
fn cancelling_a_long_poll_does_not_cancel_others() {
    run_with_partitions(3, 1, 1, async |sim, shards, client| {
        for number in 0..200_u64 {
            let mut calls: Vec<_> =
                (0..5).map(|_| client.poll(id(0), long_poll_query(number, HOUR))).collect();
            if number % 2 == 0 {
                sleep(sim, Duration::from_millis(5)).await;
            }
            drop(calls.remove((number % 5) as usize));
            // This poll may reuse the reply slot of the poll that was just cancelled.
            calls.push(client.poll(id(0), long_poll_query(number, HOUR)));
            sleep(sim, Duration::from_millis(number % 3)).await;
            client.append(id(0), batch([number]), Ack::Appended).await.unwrap();
            for call in calls {
                assert_eq!(message_numbers(&call.await.unwrap()), [number]);
            }
        }
        close_shards(&shards).await;
    });
}
