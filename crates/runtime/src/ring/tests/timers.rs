//! Sleeps: their order, their end, and what becomes of those that nobody waits for.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use super::{executor, poll_once, reached, run, spawned, woken_while_parked};
use crate::Polling;
use crate::ring::{Executor, Options, local, sleep, spawn, yield_now};

/// `runtime::tests::timers` checks the order of longer ones, on every runtime.
#[test]
fn a_sleep_of_no_time_ends_at_once() {
    run(async { assert!(poll_once(&mut Box::pin(sleep(Duration::ZERO))).await) });
}

#[test]
fn thousands_of_sleeps_end() {
    run(async {
        let start = |number: u64| spawned(sleep(Duration::from_micros(number * 7919 % 50_000)));
        for ended in (0..10_000).map(start).collect::<Vec<_>>() {
            ended.await.expect("no panic");
        }
        assert_eq!(local::expect().timers.len(), 1, "the test's own");
    });
}

#[test]
fn a_sleep_that_is_dropped_wakes_nobody_and_leaves_nothing() {
    let executor = executor();
    executor.run(async {
        let mut far = Box::pin(sleep(Duration::from_secs(3600)));
        assert!(!poll_once(&mut far).await);
        assert_eq!(local::expect().timers.len(), 1);
        drop(far);
        assert_eq!(local::expect().timers.len(), 0);
        // One beyond the clock's range never ends, and does no harm.
        let mut never = Box::pin(sleep(Duration::MAX));
        assert!(!poll_once(&mut never).await);
        assert_eq!(local::expect().timers.len(), 0);
    });
}

#[test]
fn a_sleeper_is_dropped_with_its_executor_and_a_sleep_outlives_it() {
    let executor = executor();
    let held = Rc::new(());
    let mut kept = Box::pin(sleep(Duration::from_secs(3600)));
    executor.run(async {
        let theirs = Rc::clone(&held);
        spawn(async move {
            sleep(Duration::from_secs(3600)).await;
            drop(theirs);
        });
        yield_now().await;
        assert!(!poll_once(&mut kept).await);
    });
    drop(executor);
    assert_eq!(Rc::strong_count(&held), 1);
    drop(kept);
}

#[test]
fn sleeps_end_in_time_beside_busy_tasks_and_while_the_loop_spins() {
    for spin in [Duration::ZERO, Duration::from_millis(50)] {
        let polling = Polling { spin, anticipate: true };
        let executor = Executor::new(Options { polling, ..Options::default() }).expect("a ring");
        executor.run(async {
            let ended = Rc::new(Cell::new(0));
            let theirs = Rc::clone(&ended);
            spawn(async move {
                sleep(Duration::from_millis(5)).await;
                theirs.set(1);
            });
            // One that never lets the queue run empty.
            reached(&ended, 1).await;
            sleep(Duration::from_millis(5)).await;
        });
    }
}

#[test]
fn who_sleeps_for_ages_costs_nothing() {
    let executor = executor();
    let before = executor.enters();
    executor.run(async {
        spawn(sleep(Duration::from_millis(u64::MAX)));
        woken_while_parked().await;
    });
    let calls = executor.enters() - before;
    assert!(calls < 10, "{calls} calls while everybody slept");
}

#[test]
fn a_waker_that_panics_ends_nothing() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("from a waker, on purpose");
        }
    }
    run(async {
        let waker = Waker::from(Arc::new(Panics));
        let mut slept = pin!(sleep(Duration::from_millis(1)));
        assert!(slept.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        sleep(Duration::from_millis(5)).await;
        assert!(slept.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    });
}
