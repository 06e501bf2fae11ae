//! Tests of dead shards and panics: every call completes, and other shards and partitions are
//! unaffected.

use crate::common::*;

use std::cell::Cell;
use std::future::Future;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use corelog_io::sim::{Fault, Sim, SimClock, SimDisk, SimPlatform, SimSpawn};
use corelog_io::{Clock, IoOp, Platform, Spawn};
use corelog_shard::{
    AppendError, ClientLimits, ControlError, CopyOut, FailureReason, Lend, PollError, Shard,
    ShardLimits, ShardThread, Shards, Unavailable,
};
use corelog_storage::{Ack, SharedLimits};

/// Sets up a shard with requests at every stage (in the mailbox, in a partition, on the disk),
/// terminates it with `terminate`, and asserts that every call fails with `Closed`.
fn assert_all_calls_fail_with_closed(
    terminate: impl FnOnce(&Shards, std::pin::Pin<Box<dyn Future<Output = ()>>>),
) {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
        let client = shards.client(&ClientLimits::default());
        let shard = shard(endpoints.into_iter().next().unwrap(), &sim);
        shard.open_all(vec![(id(0), location_of(id(0)), config())]).await;
        let mut run: std::pin::Pin<Box<dyn Future<Output = ()>>> = Box::pin(shard.run());
        sim.disk().inject(Fault::stall().of(IoOp::Write).for_ever());
        let in_flight = client.append(id(0), batch([1]), Ack::Durable);
        let flush = client.flush(id(0), Ack::Durable);
        let dropped = client.append(id(0), batch([2]), Ack::Durable);
        drop(dropped);
        for _ in 0..20 {
            assert!(now_or_never(&mut run).is_none());
            sim.platform().spawn().yield_now().await;
        }
        let in_mailbox = client.append(id(0), batch([3]), Ack::Appended);
        let poll = client.poll(id(0), query_from(0));
        let close = shards.close_all(0);
        assert!(client.in_flight().0 >= 4);
        terminate(&shards, run);
        assert!(matches!(in_flight.await, Err(AppendError::Closed)));
        assert!(matches!(flush.await, Err(AppendError::Closed)));
        assert!(matches!(in_mailbox.await, Err(AppendError::Closed)));
        assert!(matches!(poll.await, Err(PollError::Closed)));
        assert!(matches!(close.await, Err(ControlError::Unavailable(Unavailable::Closed))));
        assert_eq!(client.in_flight(), (0, 0), "all capacity was released");
        let late = client.append(id(0), batch([4]), Ack::Appended);
        assert!(matches!(late.refusal(), Some(AppendError::Closed)));
        assert!(matches!(client.poll(id(0), query_from(0)).refusal(), Some(PollError::Closed)));
    });
}

#[test]
fn dropping_a_shard_fails_all_pending_calls() {
    assert_all_calls_fail_with_closed(|_, run| drop(run));
}

#[test]
fn the_pending_calls_of_a_leaked_shard_can_be_failed_from_outside() {
    assert_all_calls_fail_with_closed(|shards, run| {
        std::mem::forget(run);
        shards.fail_all(0);
        shards.fail_all(0);
    });
}

#[test]
fn dropping_a_shard_before_it_starts_fails_only_the_calls_to_that_shard() {
    let (shards, mut endpoints) = Shards::new(2, &ShardLimits::default());
    let client = shards.client(&ClientLimits::default());
    let owned_by = |shard| partition_owned_by(&shards, shard);
    let gone = owned_by(1);
    let there = owned_by(0);
    let waiting = client.append(gone, batch([1]), Ack::Appended);
    drop(endpoints.pop());
    assert!(matches!(waiting.wait(), Err(AppendError::Closed)));
    assert!(matches!(
        client.append(gone, batch([1]), Ack::Appended).refusal(),
        Some(AppendError::Closed)
    ));
    assert!(client.append(there, batch([1]), Ack::Appended).refusal().is_none());
}

#[test]
fn blocking_calls_on_a_shards_own_thread_are_errors_and_do_nothing() {
    run_with_partitions(2, 1, 1, async |_sim, shards, client| {
        assert!(ShardThread::is_current(), "a shard runs on this thread");
        let sent = client.producer(id(0)).send(batch([1]), Ack::Appended).wait();
        assert!(matches!(sent, Err(AppendError::OnShard)));
        assert_eq!(client.in_flight(), (0, 0));
        assert!(matches!(client.poll(id(0), query_from(0)).wait(), Err(PollError::OnShard)));
        // An append that was already queued proceeds, although waiting for it fails.
        let queued = client.append(id(0), batch([2]), Ack::Appended);
        assert!(matches!(queued.wait(), Err(AppendError::OnShard)));
        let appended = client.append(id(0), batch([3]), Ack::Durable).await.unwrap();
        assert_eq!(appended.base_offset, 1);
        assert_eq!(stored(&client, id(0)).await, [2, 3]);
        close_shards(&shards).await;
        assert!(!ShardThread::is_current(), "it has ended");
    });
}

/// The simulated platform, with a clock that panics once on the next read after it is armed.
#[derive(Clone)]
struct PanickingPlatform {
    sim: SimPlatform,
    clock: PanickingClock,
}

#[derive(Clone)]
struct PanickingClock {
    sim: SimClock,
    panics_on_next_read: Rc<Cell<bool>>,
}

impl Clock for PanickingClock {
    fn now_us(&self) -> u64 {
        assert!(!self.panics_on_next_read.take(), "the fuse");
        self.sim.now_us()
    }

    fn ceiling_us(&self) -> u64 {
        self.sim.ceiling_us()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        self.sim.sleep(duration)
    }
}

impl Platform for PanickingPlatform {
    type Disk = SimDisk;
    type Clock = PanickingClock;
    type Spawn = SimSpawn;

    fn disk(&self) -> &SimDisk {
        self.sim.disk()
    }

    fn clock(&self) -> &PanickingClock {
        &self.clock
    }

    fn spawn(&self) -> &SimSpawn {
        self.sim.spawn()
    }
}

/// A lender that copies, and panics once after it is armed.
struct PanickingLender(Rc<Cell<bool>>);

impl<B: AsRef<[u8]>> Lend<B> for PanickingLender {
    fn lend(&self, bytes: B, range: Range<usize>) -> Bytes {
        assert!(!self.0.take(), "the lender's fuse");
        CopyOut.lend(bytes, range)
    }
}

/// One partition panics in an append and another in a poll. Each is out of service until it is
/// opened again, and keeps its data. The shard and the third partition are unaffected.
#[test]
fn a_panic_in_an_append_or_poll_takes_only_that_partition_out_of_service() {
    let sim = Sim::new(3);
    sim.run(async {
        let clock_armed = Rc::new(Cell::new(false));
        let lender_armed = Rc::new(Cell::new(false));
        let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
        let clock = PanickingClock {
            sim: sim.clock().clone(),
            panics_on_next_read: Rc::clone(&clock_armed),
        };
        let shard = Shard::new(
            endpoints.into_iter().next().unwrap(),
            PanickingPlatform { sim: sim.platform().clone(), clock },
            PanickingLender(Rc::clone(&lender_armed)),
            SharedLimits::default(),
        );
        shard.open_all((0..3).map(|n| (id(n), location_of(id(n)), config())).collect()).await;
        sim.platform().spawn().spawn(shard.run());
        let client = shards.client(&ClientLimits::default());
        for n in 0..3 {
            client.append(id(n), batch([1, 2]), Ack::Durable).await.unwrap();
        }

        clock_armed.set(true);
        let lost = client.append(id(0), batch([3]), Ack::Durable).await;
        assert!(matches!(lost, Err(AppendError::Closed)), "{lost:?}");
        assert!(!clock_armed.get());
        lender_armed.set(true);
        let error = client.poll(id(1), query_from(0)).await.unwrap_err();
        assert!(error.to_string().contains("the lender's fuse"), "{error}");

        for n in 0..2 {
            let error = client.append(id(n), batch([4]), Ack::Durable).await.unwrap_err();
            let AppendError::PartitionFailed(failure) = error else { panic!("{error}") };
            assert!(matches!(failure.reason, FailureReason::Panicked(_)));
            assert_eq!(failure.partition, id(n));
        }
        client.append(id(2), batch([5]), Ack::Durable).await.unwrap();
        assert_eq!(stored(&client, id(2)).await, [1, 2, 5]);
        let failed = shards.stats(0).await.unwrap().failed;
        assert_eq!(failed.iter().map(|f| f.partition).collect::<Vec<_>>(), [id(0), id(1)]);

        for n in 0..2 {
            open(&shards, id(n)).await.unwrap();
            client.append(id(n), batch([6]), Ack::Durable).await.unwrap();
            let found = stored(&client, id(n)).await;
            assert!(found.starts_with(&[1, 2]) && found.ends_with(&[6]), "{found:?}");
        }
        let report = shards.close_all(0).await.unwrap();
        assert_eq!((report.closed, report.out_of_service.len()), (3, 0));
    });
}

/// A waker that panics is the caller's bug: the append is stored, and the partition stays in
/// service.
#[test]
fn a_panic_in_a_callers_waker_does_not_fail_the_partition() {
    struct PanickingWaker;
    impl std::task::Wake for PanickingWaker {
        fn wake(self: std::sync::Arc<Self>) {
            panic!("the caller's waker");
        }
    }
    run_with_partitions(4, 1, 1, async |_sim, _shards, client| {
        let mut call = client.append(id(0), batch([1]), Ack::Durable);
        let panicking_waker = Waker::from(std::sync::Arc::new(PanickingWaker));
        assert!(pin!(&mut call).poll(&mut Context::from_waker(&panicking_waker)).is_pending());
        client.append(id(0), batch([2]), Ack::Durable).await.unwrap();
        assert_eq!(call.await.unwrap().base_offset, 0);
        assert_eq!(stored(&client, id(0)).await, [1, 2]);
    });
}
