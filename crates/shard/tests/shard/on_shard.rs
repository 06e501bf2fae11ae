//! Tests of `ShardContext`, and of the buffers that a shard lends to other threads.

use crate::common::*;

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use corelog_io::sim::Sim;
use corelog_io::{Platform, Spawn};
use corelog_shard::{
    AppendError, ClientLimits, Lend, PartitionId, PollError, Shard, ShardLimits, Shards,
};
use corelog_storage::{Ack, SharedLimits};

#[test]
fn a_shard_context_calls_its_own_partitions_directly_and_others_by_mailbox() {
    let sim = Sim::new(1);
    sim.run(async {
        let limits = ShardLimits { mailbox_requests: 1, ..ShardLimits::default() };
        let (shards, endpoints) = Shards::new(2, &limits);
        let owned_by = |shard| partition_owned_by(&shards, shard);
        let own = owned_by(0);
        let other = owned_by(1);
        let mut both: Vec<_> =
            endpoints.into_iter().map(|endpoint| shard(endpoint, &sim)).collect();
        for (shard, partition) in both.iter().zip([own, other]) {
            let opened = shard.open_all(vec![(partition, location_of(partition), config())]).await;
            assert!(opened[0].1.is_ok());
        }
        let context = both[0].context(&ClientLimits::default());
        assert!(context.owns(own) && !context.owns(other));
        assert_eq!((context.index(), both[1].index()), (0, 1));

        // No shard is running yet: direct calls need neither the main loop nor mailbox space.
        let client = shards.client(&ClientLimits::default());
        let first = context.append(own, batch([1]), Ack::Appended).await.unwrap();
        let second = context.append(own, batch([2]), Ack::Durable).await.unwrap();
        assert_eq!((first.base_offset, second.base_offset), (0, 1));
        assert_eq!(message_numbers(&context.poll(own, query_from(0)).await.unwrap()), [1, 2]);
        assert_eq!(context.watermarks(own).await.unwrap().durable(), 2);
        context.flush(own, Ack::Durable).await.unwrap();

        let queued = client.append(own, batch([10]), Ack::Appended);
        for mailbox_client in [&client, context.client()] {
            let full = mailbox_client.append(own, batch([11]), Ack::Appended);
            assert!(matches!(full.refusal(), Some(AppendError::Busy)));
        }
        assert_eq!(context.append(own, batch([3]), Ack::Durable).await.unwrap().base_offset, 2);
        assert!(context.look(), "one append waits");
        assert!(!context.look());
        assert_eq!(queued.await.unwrap().base_offset, 3);

        let cross_shard = context.append(other, batch([3]), Ack::Durable);
        let full = context.poll(other, query_from(0));
        assert!(matches!(full.refusal(), Some(PollError::Busy)));
        sim.platform().spawn().spawn(both.pop().unwrap().run());
        assert_eq!(cross_shard.await.unwrap().base_offset, 0);
        assert_eq!(message_numbers(&context.poll(other, query_from(0)).await.unwrap()), [3]);

        let unknown = context.append(PartitionId::new(9, 9, 9), batch([1]), Ack::Appended).await;
        assert!(matches!(unknown, Err(AppendError::UnknownPartition(_) | AppendError::Busy)));
        sim.platform().spawn().spawn(both.pop().unwrap().run());
        close_shards(&shards).await;
        // After the shard has closed, its context refuses calls instead of hanging.
        let late = context.append(own, batch([4]), Ack::Appended);
        assert!(matches!(late.refusal(), Some(AppendError::Closed)));
    });
}

/// A task that drains the mailbox may receive the shutdown request while the shard's main loop
/// sleeps.
#[test]
fn a_shutdown_request_that_another_task_takes_from_the_mailbox_stops_the_main_loop() {
    for seed in 0..20 {
        let sim = Sim::new(seed);
        sim.run(async {
            let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
            let shard = shard(endpoints.into_iter().next().unwrap(), &sim);
            let context = shard.context(&ClientLimits::default());
            sim.platform().spawn().spawn(shard.run());
            for _ in 0..3 {
                context.yield_now().await;
            }
            let end = shards.close_all(0);
            assert!(context.look());
            end.await.unwrap();
        });
    }
}

#[test]
fn tasks_spawned_through_a_shard_context_run_on_its_shard() {
    let sim = Sim::new(2);
    sim.run(async {
        let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
        let shard = shard(endpoints.into_iter().next().unwrap(), &sim);
        shard.open_all(vec![(id(0), location_of(id(0)), config())]).await;
        let context = shard.context(&ClientLimits::default());
        sim.platform().spawn().spawn(shard.run());
        let offset = Rc::new(Cell::new(None));
        let inside = context.clone();
        let result = Rc::clone(&offset);
        context.spawn(async move {
            let done = inside.append(id(0), batch([7]), Ack::Durable).await.unwrap();
            result.set(Some(done.base_offset));
        });
        while offset.get().is_none() {
            context.yield_now().await;
        }
        assert_eq!(offset.get(), Some(0));
        drop(shards);
    });
}

/// A lender that counts its outstanding leases, as a real runtime does.
struct LeaseCountingLender(Arc<AtomicUsize>);

struct Lease(Vec<u8>, Arc<AtomicUsize>);

impl<B: AsRef<[u8]>> Lend<B> for LeaseCountingLender {
    fn lend(&self, bytes: B, range: Range<usize>) -> Bytes {
        self.0.fetch_add(1, Ordering::Relaxed);
        Bytes::from_owner(Lease(bytes.as_ref()[range].to_vec(), Arc::clone(&self.0)))
    }
}

impl AsRef<[u8]> for Lease {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.1.fetch_sub(1, Ordering::Relaxed);
    }
}

#[test]
fn leases_are_returned_whichever_thread_drops_the_poll_result() {
    let sim = Sim::new(3);
    sim.run(async {
        let outstanding = Arc::new(AtomicUsize::new(0));
        let lent = || outstanding.load(Ordering::Relaxed);
        let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
        let endpoint = endpoints.into_iter().next().unwrap();
        let lender = LeaseCountingLender(Arc::clone(&outstanding));
        let shard = Shard::new(endpoint, sim.platform().clone(), lender, SharedLimits::default());
        shard.open_all(vec![(id(0), location_of(id(0)), config())]).await;
        sim.platform().spawn().spawn(shard.run());
        let client = shards.client(&ClientLimits::default());
        for n in 0..8 {
            client.append(id(0), batch([n]), Ack::Durable).await.unwrap();
        }
        let poll = || client.poll(id(0), query_from(0));

        let records = poll().await.unwrap();
        let one = lent();
        assert!(one > 0, "the poll result holds leases");
        let owned = records.to_owned();
        let elsewhere = std::thread::spawn(move || message_numbers(&records).len());
        assert_eq!(elsewhere.join().unwrap(), 8);
        assert_eq!(lent(), 0, "dropped on another thread");
        assert_eq!(message_numbers(&owned), (0..8).collect::<Vec<_>>());

        let kept = poll().await.unwrap().into_slices();
        assert_eq!(lent(), one, "slices keep their leases");
        drop(kept);
        assert_eq!(lent(), 0);

        // Three cases: a response that is never read, a call dropped before its response, and
        // records held past the shard's shutdown.
        let unread = poll();
        client.watermarks(id(0)).await.unwrap();
        while client.in_flight().0 > 0 {
            sim.platform().spawn().yield_now().await;
        }
        assert_eq!(lent(), one);
        drop(unread);
        assert_eq!(lent(), 0);
        drop(poll());
        while client.in_flight().0 > 0 {
            sim.platform().spawn().yield_now().await;
        }
        assert_eq!(lent(), 0);
        let held = poll().await.unwrap();
        close_shards(&shards).await;
        assert_eq!(
            message_numbers(&held),
            (0..8).collect::<Vec<_>>(),
            "records outlive their shard"
        );
        drop(held);
        assert_eq!(lent(), 0);
    });
}
