//! Sends that wait for capacity.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};

use corelog_io::sim::Sim;
use corelog_io::{Platform, Spawn};
use corelog_shard::{AppendError, ClientLimits, ShardLimits, Shards};
use corelog_storage::Ack;

use crate::common::*;

async fn running(sim: &Sim, limits: ShardLimits) -> Shards {
    let (shards, seats) = Shards::new(1, &limits);
    seats.into_iter().for_each(|seat| sim.platform().spawn().spawn(shard(seat, sim).run()));
    shards.open(id(0), place(id(0)), config()).await.unwrap();
    shards
}

struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Polls a send that must wait. The result counts its wake-ups.
fn waits(send: Pin<&mut impl Future>) -> Arc<Wakes> {
    let wakes = Arc::new(Wakes(0.into()));
    assert!(send.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&wakes)))).is_pending());
    wakes
}

#[test]
fn small_appends_do_not_overtake_a_large_send() {
    let room = 3 * batch([0]).len();
    for (of_shard, of_client) in [(room, 1 << 20), (1 << 20, room)] {
        let sim = Sim::new(1);
        sim.run(async {
            let shards = running(
                &sim,
                ShardLimits { append_bytes_in_flight: of_shard, ..ShardLimits::default() },
            )
            .await;
            let client = shards.client(&limits(9, of_client));
            let other = if of_shard == room {
                shards.client(&limits(9, of_client))
            } else {
                client.clone()
            };
            let first = other.append(id(0), batch([0]), Ack::Written);
            let (mut large, mut small) = (client.producer(id(0)), other.producer(id(0)));
            let mut large = pin!(large.send(batch(1..100), Ack::Written));
            let mut small = pin!(small.send(batch([100]), Ack::Written));
            waits(large.as_mut());
            waits(small.as_mut());
            assert!(matches!(
                other.append(id(0), batch([0]), Ack::Written).await,
                Err(AppendError::Busy)
            ));
            assert!(other.poll(id(0), from(0)).await.is_ok(), "polls are not held up");
            first.await.unwrap();
            waits(small.as_mut());
            assert_eq!(large.await.unwrap().await.unwrap().base_offset, 1);
            assert_eq!(small.await.unwrap().await.unwrap().base_offset, 100);
        });
    }
}

#[test]
fn a_send_sleeps_until_an_unread_call_is_dropped() {
    let sim = Sim::new(1);
    sim.run(async {
        let shards =
            running(&sim, ShardLimits { appends_in_flight: 1, ..ShardLimits::default() }).await;
        let client = shards.client(&ClientLimits::default());
        let (mut producer, mut unread) = (client.producer(id(0)), Vec::new());
        for number in 0..2048 {
            unread.push(producer.send(batch([number]), Ack::Appended).await.unwrap());
        }
        client.flush(id(0), Ack::Durable).await.unwrap();
        let mut send = pin!(producer.send(batch([2048]), Ack::Appended));
        let wakes = waits(send.as_mut());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        drop(unread.pop());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert_eq!(send.await.unwrap().await.unwrap().base_offset, 2048);
    });
}

#[test]
fn a_send_that_waits_for_its_client_fails_when_its_shard_ends() {
    let (shards, mut seats) = Shards::new(2, &ShardLimits::default());
    let on = |shard| (0..).map(id).find(|id| id.owner(2) == shard).unwrap();
    let client = shards.client(&limits(1, 1 << 20));
    let _stalled = client.append(on(0), batch([0]), Ack::Written);
    let mut producer = client.producer(on(1));
    let mut send = pin!(producer.send(batch([0]), Ack::Written));
    let wakes = waits(send.as_mut());
    drop(seats.pop());
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert!(matches!(Sim::new(1).run(send), Err(AppendError::Closed)));
}
