//! Tests of sleeps, timer clean-up and the executor's counters.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Instant;

use corelog_io::{Clock, Spawn};
use corelog_testkit::wait::until;

use super::*;
use crate::glommio::executor_stats::executor_counts;

#[test]
fn sleeps_complete_in_deadline_order_and_never_early() {
    run_on_shard("sleeps", |platform, _| async move {
        let ended = Rc::new(RefCell::new(Vec::new()));
        let tasks = [30, 10, 20, 10].map(Duration::from_millis).map(|time| {
            let clock = platform.clock().clone();
            let ended = Rc::clone(&ended);
            let (end, task) = oneshot::channel();
            platform.spawn().spawn(async move {
                // A sleep starts at its first poll, so its deadline is between `earliest` and
                // `latest`.
                let earliest = Instant::now() + time;
                let mut latest = None;
                let mut sleep = pin!(clock.sleep(time));
                poll_fn(|cx| {
                    let polled = sleep.as_mut().poll(cx);
                    latest.get_or_insert_with(|| Instant::now() + time);
                    polled
                })
                .await;
                assert!(Instant::now() >= earliest);
                ended.borrow_mut().push((earliest, latest.expect("it was polled")));
                end.send(()).expect("the test waits");
            });
            task
        });
        // A dropped sleep must not delay the others.
        let mut dropped = Box::pin(platform.clock().sleep(Duration::from_millis(5)));
        assert!(is_pending(&mut dropped).await);
        drop(dropped);
        for task in tasks {
            task.await.expect("no panic");
        }
        let ended = ended.borrow();
        assert!(ended.windows(2).all(|pair| pair[0].0 <= pair[1].1), "{ended:?}");
    });
}

#[test]
fn reading_the_executor_counts_does_not_reset_them() {
    run_on_shard_with_runtime(Runtime::Glommio, "counts", |platform, _| async move {
        let before = executor_counts();
        for _ in 0..10 {
            platform.spawn().spawn(async {
                let _ = executor_counts();
            });
        }
        // Yield twice: the spawned tasks run in one event-loop iteration, and glommio's statistics
        // include them only after the next.
        platform.spawn().turn_to_io().await;
        platform.spawn().turn_to_io().await;
        let after = executor_counts();
        assert!(after.task_polls >= before.task_polls + 10, "{before:?} to {after:?}");
        assert!(after.loop_iterations > before.loop_iterations, "{before:?} to {after:?}");
    });
}

/// The storage layer relies on `turn_to_io` to let the event loop process I/O after a long stretch
/// of CPU work.
#[test]
fn yielding_for_io_always_advances_the_event_loop_iteration_count() {
    run_on_shard("turns", |platform, _| async move {
        let spawn = platform.spawn();
        for _ in 0..100 {
            let before = spawn.turns();
            spawn.turn_to_io().await;
            assert!(spawn.turns() > before, "still at {before}");
        }
        let before = spawn.turns();
        assert_eq!(spawn.turns(), before, "the loop does not advance during a poll");
    });
}

#[test]
fn timerfds_and_rings_are_closed_with_their_executor() {
    const SHARD_RESTARTS: usize = 8;
    let name = "tests::timers::timerfds_and_rings_are_closed_with_their_executor";
    if !corelog_testkit::process::isolate_test_and_check_is_child(name) {
        return;
    }
    let open = || {
        let numbers = std::fs::read_dir("/proc/self/fd").expect("there is /proc").flatten();
        let names = numbers.filter_map(|entry| std::fs::read_link(entry.path()).ok());
        let is_ours = |name: &PathBuf| {
            ["[timerfd]", "[io_uring]"].iter().any(|kind| name.to_string_lossy().contains(kind))
        };
        names.filter(is_ours).count()
    };
    let before = open();
    for round in 0..SHARD_RESTARTS {
        run_on_shard(&format!("timers_go_{round}"), |platform, _| async move {
            platform.clock().sleep(Duration::from_millis(1)).await;
            // This task is still asleep when the shard ends.
            let forgotten = platform.clone();
            platform.spawn().spawn(async move {
                forgotten.clock().sleep(Duration::from_secs(3600)).await;
            });
            platform.spawn().yield_now().await;
        });
    }
    until("no runtime keeps a descriptor per executor", open, |open| {
        *open < before + SHARD_RESTARTS
    });
}
