//! Sends that wait for capacity.

use std::pin::pin;
use std::time::Duration;

use corelog_io::sim::Sim;
use corelog_io::{Clock, Platform, Spawn};
use corelog_shard::{AppendError, ClientLimits, ShardLimits, Shards};
use corelog_storage::Ack;

use crate::common::*;

#[test]
fn small_appends_do_not_overtake_a_large_append_that_waits_for_capacity() {
    let capacity = 3 * batch([0]).len();
    for (shard_limit, client_limit) in [(capacity, 1 << 20), (1 << 20, capacity)] {
        let shard_limits =
            ShardLimits { append_bytes_in_flight: shard_limit, ..ShardLimits::default() };
        run_with_limits(1, &shard_limits, async |_, shards, _| {
            let client = shards.client(&limits(9, client_limit));
            let other = if shard_limit == capacity {
                shards.client(&limits(9, client_limit))
            } else {
                client.clone()
            };
            let first = other.append(id(0), batch([0]), Ack::Written);
            let mut large = client.producer(id(0));
            let mut small = other.producer(id(0));
            let mut large = pin!(large.send(batch(1..100), Ack::Written));
            let mut small = pin!(small.send(batch([100]), Ack::Written));
            assert_pending(large.as_mut());
            assert_pending(small.as_mut());
            assert!(matches!(
                other.append(id(0), batch([0]), Ack::Written).await,
                Err(AppendError::Busy)
            ));
            assert!(other.poll(id(0), query_from(0)).await.is_ok(), "polls are not held up");
            first.await.unwrap();
            assert_pending(small.as_mut());
            assert_eq!(large.await.unwrap().await.unwrap().base_offset, 1);
            assert_eq!(small.await.unwrap().await.unwrap().base_offset, 100);
        });
    }
}

#[test]
fn when_unread_responses_fill_all_reply_slots_a_send_waits_until_one_is_dropped() {
    let limits = ShardLimits { appends_in_flight: 1, ..ShardLimits::default() };
    run_with_limits(1, &limits, async |_, _, client| {
        let mut producer = client.producer(id(0));
        let mut unread = Vec::new();
        for number in 0..2048 {
            unread.push(producer.send(batch([number]), Ack::Appended).await.unwrap());
        }
        client.flush(id(0), Ack::Durable).await.unwrap();
        let mut send = pin!(producer.send(batch([2048]), Ack::Appended));
        let wakes = assert_pending(send.as_mut());
        assert_eq!(wakes.count(), 0);
        drop(unread.pop());
        assert_eq!(wakes.count(), 1);
        assert_eq!(send.await.unwrap().await.unwrap().base_offset, 2048);
    });
}

#[test]
fn a_send_waiting_for_client_capacity_fails_when_its_shard_stops() {
    let (shards, mut endpoints) = Shards::new(2, &ShardLimits::default());
    let on = |shard| (0..).map(id).find(|id| id.owner(2) == shard).unwrap();
    let client = shards.client(&limits(1, 1 << 20));
    let _stalled = client.append(on(0), batch([0]), Ack::Written);
    let mut producer = client.producer(on(1));
    let mut send = pin!(producer.send(batch([0]), Ack::Written));
    let wakes = assert_pending(send.as_mut());
    drop(endpoints.pop());
    assert_eq!(wakes.count(), 1);
    assert!(matches!(Sim::new(1).run(send), Err(AppendError::Closed)));
}

async fn sleep_ms(sim: &Sim, millis: u64) {
    sim.clock().sleep(Duration::from_millis(millis)).await;
}

#[test]
fn send_futures_that_are_not_polled_lose_their_reserved_capacity_but_complete_later() {
    let default_limits = ClientLimits::default;
    let one = batch([0]).len();
    for (shard_limit, client_limit) in [
        (ShardLimits { appends_in_flight: 1, ..ShardLimits::default() }, default_limits()),
        (ShardLimits { append_bytes_in_flight: one, ..ShardLimits::default() }, default_limits()),
        (ShardLimits { mailbox_requests: 1, ..ShardLimits::default() }, default_limits()),
        (ShardLimits::default(), limits(1, 1 << 20)),
        (ShardLimits::default(), limits(9, one)),
    ] {
        run_with_limits(1, &shard_limit, async |sim, shards, _| {
            let client = shards.client(&client_limit);
            let send = || {
                Box::pin(async {
                    client.producer(id(0)).send(batch([0]), Ack::Written).await?.await
                })
            };
            let first = client.append(id(0), batch([0]), Ack::Written);
            let mut parked = [(); 50].map(|()| send());
            for send in &mut parked {
                assert_pending(send.as_mut());
            }
            first.await.unwrap();
            // The watchdog must revoke the reservations of all 50 unpolled sends together. Timing
            // them out one after another, at 10 ms or more each, would take longer than this pause.
            sleep_ms(sim, 100).await;
            for client in [&client, &shards.client(&client_limit)] {
                client.append(id(0), batch([0]), Ack::Written).await.unwrap();
            }
            assert_eq!(send().await.unwrap().base_offset, 3);
            for (offset, send) in (4..).zip(parked) {
                assert_eq!(send.await.unwrap().base_offset, offset);
            }
        });
    }
}

#[test]
fn a_large_send_on_a_slow_executor_is_not_starved() {
    let append_bytes_in_flight = 3 * batch([0]).len();
    let limits = ShardLimits { append_bytes_in_flight, ..ShardLimits::default() };
    run_with_limits(1, &limits, async |sim, _, client| {
        let mut producer = client.producer(id(0));
        let mut large = pin!(producer.send(batch(1..100), Ack::Written));
        let mut rounds = 0;
        // The large send is polled only every 100 ms, so the watchdog revokes its reserved
        // capacity, and the next small append takes it. The watchdog's timeout doubles each time.
        // Once it exceeds 100 ms, the reservation survives, the small append is refused, and the
        // loop ends.
        while client.append(id(0), batch([0]), Ack::Written).refusal().is_none() {
            assert_pending(large.as_mut());
            sleep_ms(sim, 100).await;
            rounds += 1;
            assert!(rounds <= 5, "the grace period must have grown to 160 ms");
        }
        assert!(rounds > 1, "the first grace period is shorter than a round");
        assert_eq!(large.await.unwrap().await.unwrap().base_offset, rounds);
    });
}

#[test]
fn an_unpolled_send_future_on_a_shard_blocks_only_later_sends_to_the_same_partition() {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, mut endpoints) =
            Shards::new(1, &ShardLimits { appends_in_flight: 1, ..ShardLimits::default() });
        let shard = shard(endpoints.remove(0), &sim);
        let context = shard.context(&ClientLimits::default());
        sim.platform().spawn().spawn(shard.run());
        for id in [id(0), id(1)] {
            open(&shards, id).await.unwrap();
        }
        let send = |partition| Box::pin(context.send(id(partition), batch([0]), Ack::Written));
        let first = send(0).await.unwrap();
        let mut parked = send(0);
        let mut later = send(0);
        assert_pending(parked.as_mut());
        first.await.unwrap();
        send(1).await.unwrap().await.unwrap();
        assert_pending(later.as_mut());
        assert_eq!(parked.await.unwrap().await.unwrap().base_offset, 1);
        assert_eq!(later.await.unwrap().await.unwrap().base_offset, 2);
    });
}

#[test]
fn closing_a_shard_wakes_every_waiting_send_and_releases_its_capacity() {
    let (shards, endpoints) =
        Shards::new(1, &ShardLimits { appends_in_flight: 1, ..ShardLimits::default() });
    let clients = [(); 2].map(|()| shards.client(&ClientLimits::default()));
    let _stalled = clients[0].append(id(0), batch([0]), Ack::Written);
    let mut producers = [0, 0, 1, 1].map(|client| clients[client].producer(id(0)));
    let mut sends = producers.each_mut().map(|it| Box::pin(it.send(batch([0]), Ack::Written)));
    let wakes = sends.each_mut().map(|send| assert_pending(send.as_mut()));
    drop(endpoints);
    assert_eq!(wakes.map(|wakes| wakes.count()), [1; 4]);
    assert_eq!(clients[1].in_flight(), (0, 0));
    for send in sends.into_iter().rev() {
        assert!(matches!(Sim::new(1).run(send), Err(AppendError::Closed)));
    }
}
