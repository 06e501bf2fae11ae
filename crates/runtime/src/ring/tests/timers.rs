//! Tests of sleeps that complete, are dropped, or outlive their executor.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use super::{
    executor, is_pending, park_until_woken, run_on_new_executor, spawn_joinable, yield_until_count,
};
use crate::Polling;
use crate::ring::{Executor, Options, local_state, sleep, spawn, yield_now};

/// `crate::tests::timers` checks the order of longer sleeps, on every runtime.
#[test]
fn a_zero_length_sleep_completes_at_once() {
    run_on_new_executor(async { assert!(!is_pending(&mut Box::pin(sleep(Duration::ZERO))).await) });
}

#[test]
fn ten_thousand_concurrent_sleeps_all_complete() {
    run_on_new_executor(async {
        let start =
            |number: u64| spawn_joinable(sleep(Duration::from_micros(number * 7919 % 50_000)));
        for ended in (0..10_000).map(start).collect::<Vec<_>>() {
            ended.await.expect("no panic");
        }
        assert_eq!(
            local_state::expect_current().timers.len(),
            1,
            "only the test's timeout is left"
        );
    });
}

#[test]
fn a_dropped_sleep_removes_its_timer() {
    let executor = executor();
    executor.run(async {
        let mut far = Box::pin(sleep(Duration::from_secs(3600)));
        assert!(is_pending(&mut far).await);
        assert_eq!(local_state::expect_current().timers.len(), 1);
        drop(far);
        assert_eq!(local_state::expect_current().timers.len(), 0);
        // A deadline beyond the clock's range never expires, and registers no timer.
        let mut never = Box::pin(sleep(Duration::MAX));
        assert!(is_pending(&mut never).await);
        assert_eq!(local_state::expect_current().timers.len(), 0);
    });
}

#[test]
fn an_executor_drops_its_sleeping_tasks_and_a_sleep_future_can_be_dropped_after_it() {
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
        assert!(is_pending(&mut kept).await);
    });
    drop(executor);
    assert_eq!(Rc::strong_count(&held), 1);
    drop(kept);
}

#[test]
fn sleeps_complete_while_tasks_are_busy_or_the_loop_spins() {
    for spin in [Duration::ZERO, Duration::from_millis(50)] {
        let polling = Polling { spin, hybrid: true };
        let executor = Executor::new(Options { polling, ..Options::default() }).expect("a ring");
        executor.run(async {
            let ended = Rc::new(Cell::new(0));
            let theirs = Rc::clone(&ended);
            spawn(async move {
                sleep(Duration::from_millis(5)).await;
                theirs.set(1);
            });
            // This keeps yielding, so the run queue is never empty.
            yield_until_count(&ended, 1).await;
            sleep(Duration::from_millis(5)).await;
        });
    }
}

#[test]
fn a_very_long_sleep_causes_no_extra_system_calls() {
    let executor = executor();
    let before = executor.io_uring_enter_count();
    executor.run(async {
        spawn(sleep(Duration::from_millis(u64::MAX)));
        park_until_woken().await;
    });
    let calls = executor.io_uring_enter_count() - before;
    assert!(calls < 10, "{calls} calls while everybody slept");
}

#[test]
fn a_panicking_timer_waker_does_not_stop_the_executor() {
    struct PanickingWaker;
    impl Wake for PanickingWaker {
        fn wake(self: Arc<Self>) {
            panic!("from a waker, on purpose");
        }
    }
    run_on_new_executor(async {
        let waker = Waker::from(Arc::new(PanickingWaker));
        let mut slept = pin!(sleep(Duration::from_millis(1)));
        assert!(slept.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        sleep(Duration::from_millis(5)).await;
        assert!(slept.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    });
}
