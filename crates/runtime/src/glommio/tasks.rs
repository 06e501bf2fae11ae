//! Tasks on the glommio executor of this thread.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use glommio::TaskQueueHandle;
use glommio::timer::Timer;

use crate::executor::spawn::catch_panic;

/// Queues `task` without keeping a join handle.
pub(crate) fn queue_task(task: impl Future<Output = ()> + 'static) {
    // `spawn_local` would run the task up to its first await before returning, while the spawner
    // may still hold borrows. This call only queues it.
    let queued = glommio::spawn_local_into(task, TaskQueueHandle::default());
    queued.expect("the default queue is always there").detach();
}

/// Moves the calling task to the back of the run queue.
pub(crate) async fn yield_now() {
    // `yield_if_needed` would return at once until the preempt timer (200 us) has fired, so a newly
    // spawned task would wait that long. This call always lets all other tasks run first. The
    // executor still processes I/O when the timer fires.
    glommio::executor().yield_now().await;
}

/// Completes after the executor has submitted and reaped I/O once.
pub(crate) async fn yield_until_io_polled() {
    // glommio submits I/O only when no task is ready or its preempt timer has fired, and it checks
    // its timers in the same iteration. So waiting for a short timer waits for the submission. A
    // timer that is already due at its first poll completes without an iteration, so a delayed
    // thread retries with a longer one.
    let mut wait = Duration::from_micros(1);
    let mut timer = Timer::new(wait);
    let mut is_armed = false;
    poll_fn(|cx| {
        while Pin::new(&mut timer).poll(cx).is_ready() {
            if is_armed {
                return Poll::Ready(());
            }
            wait *= 2;
            timer.reset(wait);
        }
        // Spin until the timer is due. Otherwise the thread would park for much longer than `wait`.
        let armed = Instant::now();
        while !is_armed && armed.elapsed() < wait {
            std::hint::spin_loop();
        }
        is_armed = true;
        Poll::Pending
    })
    .await;
}

/// Starts `task` at once, and runs it to completion even if the returned future is dropped. Use
/// this only for tasks that no other thread wakes; see `Runtime::run_detached_with_remote_wakes`.
pub(crate) fn run_detached<T: 'static>(
    task: impl Future<Output = io::Result<T>> + 'static,
) -> impl Future<Output = io::Result<T>> {
    let running = glommio::spawn_local(catch_panic(task)).detach();
    async {
        match running.await {
            Some(Ok(result)) => result,
            Some(Err(panic)) => Err(io::Error::other(panic)),
            None => Err(io::Error::other("the shard has ended")),
        }
    }
}
