//! Loom models of sends that wait for the budgets of a client and a shard. A lost wake-up is a
//! deadlock, which loom reports.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use loom::sync::Notify;
use loom::thread::spawn;

use crate::Parker;
use crate::budget::{Budget, InFlight, Permit};
use crate::client_budget::ClientBudget;
use crate::watchdog::Watchdog;

fn run_loom_model(model: fn()) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(2);
    builder.check(model);
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let parker = Arc::new(Parker(Notify::new()));
    let waker = Waker::from(Arc::clone(&parker));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => parker.0.wait(),
        }
    }
}

#[test]
fn a_waiting_send_gets_client_capacity_that_is_released_on_another_shard() {
    run_loom_model(|| {
        let client = Arc::new(ClientBudget::new(2, 10, 2));
        let held = client.take(0, 6).unwrap();
        let other = Arc::clone(&client);
        let thread = spawn(move || {
            drop(held);
            drop(other.take(0, 6));
        });
        drop(block_on(client.acquire(1, 10)));
        thread.join().unwrap();
        assert_eq!(client.in_flight(), InFlight::default());
    });
}

#[test]
fn exactly_one_of_two_racing_requests_gets_the_last_capacity() {
    run_loom_model(|| {
        let client = Arc::new(ClientBudget::new(2, 10, 2));
        let other = Arc::clone(&client);
        let thread = spawn(move || other.take(0, 6));
        let here = client.take(1, 6);
        let there = thread.join().unwrap();
        assert_ne!(here.is_some(), there.is_some());
    });
}

#[test]
fn a_cancelled_send_does_not_block_the_next_waiter() {
    run_loom_model(|| {
        let shard = Arc::new(Budget::new(1, 10));
        let held = Permit::take(&shard, None, 1).unwrap();
        let other = Arc::clone(&shard);
        let threads = [spawn(move || drop(held)), spawn(move || drop(other.waiters.join(1)))];
        drop(block_on(
            shard
                .waiters
                .join(10)
                .wait_for_turn_and_acquire(|| Permit::take_ignoring_waiters(&shard, &mut None, 10)),
        ));
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert_eq!((shard.in_flight(), shard.waiters.is_empty()), (InFlight::default(), true));
    });
}

#[test]
fn a_request_that_loses_a_race_does_not_leave_a_waiting_send_unwoken() {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(4);
    builder.check(|| {
        let shard = Arc::new(Budget::new(1, 10));
        let other = Arc::clone(&shard);
        let thread = spawn(move || drop(Permit::take(&other, None, 6)));
        drop(Permit::take(&shard, None, 6));
        drop(block_on(
            shard
                .waiters
                .join(6)
                .wait_for_turn_and_acquire(|| Permit::take_ignoring_waiters(&shard, &mut None, 6)),
        ));
        thread.join().unwrap();
    });
}

/// Waits under the watchdog for the shard's whole budget, and returns whether it was acquired.
async fn acquire_whole_budget(watchdog: &Arc<Watchdog>, shard: &Arc<Budget>) -> bool {
    let wait = || {
        let shard = Arc::clone(shard);
        async move {
            shard
                .waiters
                .join(10)
                .wait_for_turn_and_acquire(|| Permit::take_ignoring_waiters(&shard, &mut None, 10))
                .await
        }
    };
    watchdog.acquire(wait).await.is_some()
}

#[test]
fn an_unpolled_send_does_not_block_the_next_waiter() {
    run_loom_model(|| {
        // The watchdog's sleeps end immediately in this model, so its timeout can also expire for
        // the send that is polled normally. That send must then rejoin the queue.
        let watchdog = Watchdog::new(|watchdog| {
            spawn(move || block_on(watchdog.run(|_| async {})));
        });
        let shard = Arc::new(Budget::new(1, 10));
        let held = Permit::take(&shard, None, 1).unwrap();
        let mut parked = pin!(acquire_whole_budget(&watchdog, &shard));
        assert!(parked.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(held);
        assert!(block_on(acquire_whole_budget(&watchdog, &shard)));
        assert!(block_on(parked));
        assert_eq!((shard.in_flight(), shard.waiters.is_empty()), (InFlight::default(), true));
    });
}

#[test]
fn closing_wakes_a_send_that_is_queued_after_an_unpolled_send() {
    run_loom_model(|| {
        let watchdog = Watchdog::new(drop);
        let shard = Arc::new(Budget::new(1, 10));
        let _revocable_resource = Permit::take(&shard, None, 1).unwrap();
        let closing = Arc::clone(&watchdog);
        let mut parked = pin!(acquire_whole_budget(&watchdog, &shard));
        assert!(parked.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let thread = spawn(move || closing.close());
        assert!(!block_on(acquire_whole_budget(&watchdog, &shard)));
        thread.join().unwrap();
        assert!(shard.waiters.is_empty());
    });
}
