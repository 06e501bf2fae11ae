//! Tests that requests and wake-ups from other threads reach a busy shard when the runtime polls
//! its mailbox between tasks, without waiting for I/O processing.

use crate::common::*;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::thread;

use corelog_io::sim::Sim;
use corelog_shard::{
    ClientLimits, PollError, ShardLimits, Shards, WatermarksCall, poll_own_mailbox,
};

/// Runs `work` on a new thread and waits for its result.
fn on_other_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join().unwrap())
}

/// Starts a call to shard `owner`, which is not running, and registers `wakes` as its waker on this
/// thread.
fn pending_call(shards: &Shards, owner: usize, wakes: &Arc<WakeCounter>) -> WatermarksCall {
    let client = shards.client(&ClientLimits::default());
    let mut call = client.watermarks(partition_owned_by(shards, owner));
    assert!(poll(Pin::new(&mut call), wakes).is_pending());
    call
}

fn assert_all_closed<const N: usize>(calls: [WatermarksCall; N]) {
    for mut call in calls {
        let result = poll(Pin::new(&mut call), &Arc::default());
        assert!(matches!(result, Poll::Ready(Err(PollError::Closed))), "{result:?}");
    }
}

#[test]
fn a_mailbox_poll_serves_a_limited_number_of_requests_and_wakes_the_main_loop_for_more() {
    let sim = Sim::new(1);
    sim.run(async {
        let limits = ShardLimits { run_requests: 2, ..ShardLimits::default() };
        let (shards, mut endpoints) = Shards::new(1, &limits);
        let mut run = pin!(shard(endpoints.remove(0), &sim).run());
        let loop_wakes = assert_pending(run.as_mut());
        let client = shards.client(&ClientLimits::default());
        let call_wakes = Arc::new(WakeCounter::default());
        let send_request = || on_other_thread(|| client.watermarks(id(0)));
        let mut call = send_request();
        // Sending the request has called the main loop's waker. The test does not poll that loop
        // yet, because a real runtime notices a wake-up from another thread only when it processes
        // I/O.
        assert_eq!(loop_wakes.count(), 1);
        assert!(poll(Pin::new(&mut call), &call_wakes).is_pending());
        poll_own_mailbox();
        let result = poll(Pin::new(&mut call), &call_wakes);
        assert!(matches!(result, Poll::Ready(Err(PollError::UnknownPartition(_)))), "{result:?}");
        assert_eq!(loop_wakes.count(), 1, "the main loop has nothing to do");

        let mut calls: Vec<_> = (0..5).map(|_| send_request()).collect();
        let mut waiting = || {
            calls.retain_mut(|call| poll(Pin::new(call), &call_wakes).is_pending());
            calls.len()
        };
        poll_own_mailbox();
        assert_eq!(
            (waiting(), loop_wakes.count()),
            (3, 2),
            "two are served, and the loop is woken"
        );
        poll_own_mailbox();
        assert_eq!((waiting(), loop_wakes.count()), (3, 2), "the rest is left to the main loop");
        assert!(poll(run.as_mut(), &loop_wakes).is_pending());
    });
}

#[test]
fn a_task_on_a_shard_is_woken_by_that_shard_not_by_the_responding_thread() {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, mut endpoints) = Shards::new(2, &ShardLimits::default());
        let mut run = Box::pin(shard(endpoints.remove(0), &sim).run());
        let loop_wakes = assert_pending(run.as_mut());
        let task_wakes = Arc::new(WakeCounter::default());

        let calls = [(); 2].map(|()| pending_call(&shards, 1, &task_wakes));
        on_other_thread(|| shards.fail_all(1));
        assert_eq!(task_wakes.count(), 0, "woken by the thread that answered");
        assert_eq!(loop_wakes.count(), 1, "the shard may sleep");
        poll_own_mailbox();
        assert_eq!(task_wakes.count(), 2);
        assert_all_closed(calls);
        drop(run);
    });
}

#[test]
fn a_sleeping_shard_delivers_queued_wake_ups_when_it_next_runs() {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, mut endpoints) = Shards::new(2, &ShardLimits::default());
        let mut run = pin!(shard(endpoints.remove(0), &sim).run());
        let loop_wakes = assert_pending(run.as_mut());
        let task_wakes = Arc::new(WakeCounter::default());
        let calls = [pending_call(&shards, 1, &task_wakes)];
        on_other_thread(|| shards.fail_all(1));
        assert_eq!((loop_wakes.count(), task_wakes.count()), (1, 0));
        assert!(poll(run.as_mut(), &loop_wakes).is_pending());
        assert_eq!(task_wakes.count(), 1);
        assert_all_closed(calls);
    });
}

#[test]
fn the_responding_thread_wakes_a_task_if_the_wake_queue_is_full_or_closed() {
    let sim = Sim::new(1);
    sim.run(async {
        // Each mailbox holds one request, and each wake queue holds one waker.
        let limits = ShardLimits { mailbox_requests: 1, ..ShardLimits::default() };
        let (shards, mut endpoints) = Shards::new(4, &limits);
        let mut run = Box::pin(shard(endpoints.remove(0), &sim).run());
        let _loop_wakes = assert_pending(run.as_mut());
        let task_wakes = Arc::new(WakeCounter::default());
        let calls = [1, 2, 3].map(|owner| pending_call(&shards, owner, &task_wakes));
        on_other_thread(|| shards.fail_all(1));
        assert_eq!(task_wakes.count(), 0);
        on_other_thread(|| shards.fail_all(2));
        assert_eq!(task_wakes.count(), 1, "the wake queue was full");
        drop(run);
        assert_eq!(task_wakes.count(), 2, "stopping calls the queued wakers");
        on_other_thread(|| shards.fail_all(3));
        assert_eq!(task_wakes.count(), 3, "the wake queue is closed");
        assert_all_closed(calls);
    });
}
