//! Tests of tasks that other threads wake. Such a thread may drop its waker just as the task
//! completes.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::task::{Poll, Waker};
use std::thread;
use std::time::Instant;

use corelog_io::{File, Open, Spawn};

use super::*;

/// The number of tasks to run in sequence. The race between a task completing and another thread
/// dropping its waker is only a few instructions wide. Only `scripts/foreign-wakes.sh`, which
/// widens the window and runs more tasks, hits it reliably.
fn race_attempt_count() -> usize {
    corelog_testkit::sample_or_full_size(200, 5_000)
}

/// The maximum number of spins between the task's last poll and the other thread dropping its
/// waker.
const SPINS_BEFORE_WAKER_DROP_MAX: usize = 2048;

/// Another thread wakes each task, and drops its waker while the task completes, with slightly
/// different timing each time. A double free aborts the test.
#[test]
fn a_task_can_complete_while_another_thread_drops_its_waker() {
    let _cores = lock_out_other_race_tests();
    run_on_shard("foreign_wakes", |platform, _| async move {
        let (waker_sender, wakers) = mpsc::channel::<Waker>();
        // The number of the task that is being polled for the last time.
        let ending = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&ending);
        let gone = Arc::new(AtomicUsize::new(0));
        let dropped = Arc::clone(&gone);
        let outside = thread::spawn(move || {
            for (at, waker) in (1..).zip(wakers) {
                waker.wake_by_ref();
                while seen.load(Ordering::Acquire) < at {
                    thread::yield_now();
                }
                (0..at * 61 % SPINS_BEFORE_WAKER_DROP_MAX)
                    .for_each(|turn| _ = std::hint::black_box(turn));
                drop(waker);
                dropped.store(at, Ordering::Release);
            }
        });
        for at in 1..=race_attempt_count() {
            let waker_sender = waker_sender.clone();
            let ending = Arc::clone(&ending);
            let mut handed = false;
            let task = poll_fn(move |cx| {
                if handed {
                    ending.store(at, Ordering::Release);
                    return Poll::Ready(at);
                }
                handed = true;
                waker_sender.send(cx.waker().clone()).expect("the thread is there");
                Poll::Pending
            });
            let (reply, receiver) = oneshot::channel();
            platform.spawn().spawn(async move {
                reply.send(task.await).expect("it is waited for");
            });
            assert_eq!(receiver.await, Ok(at));
            // Wait for the waker to be dropped. Otherwise the next task would reuse this task's
            // memory and hide a double free.
            while gone.load(Ordering::Acquire) < at {
                platform.spawn().yield_now().await;
            }
            platform.spawn().yield_now().await;
        }
        drop(waker_sender);
        outside.join().expect("it ends with the last sender");
    });
}

/// A file thread wakes the task that waits for its operation, and drops the waker just as that task
/// completes. A double free aborts the test.
#[test]
fn file_operations_can_complete_while_their_thread_drops_the_waker() {
    run_on_shard("foreign_files", |platform, dir| async move {
        for number in 0..50 {
            let path = dir.join(format!("file-{number}"));
            let file =
                platform.disk().open(&path, Open { lock: true, ..CREATE }).await.expect("create");
            for _ in 0..20 {
                assert_eq!(file.len().await.expect("length"), 0);
                pause_for_file_thread(&platform).await;
            }
            file.close().await.expect("close");
            pause_for_file_thread(&platform).await;
        }
    });
}

/// Gives the file thread time to drop its waker, before the next task reuses the same memory.
async fn pause_for_file_thread(platform: &RealPlatform) {
    let until = Instant::now() + Duration::from_micros(300);
    while Instant::now() < until {
        platform.spawn().yield_now().await;
    }
}
