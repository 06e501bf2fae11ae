//! Tasks on the glommio executor of this thread.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use glommio::TaskQueueHandle;
use glommio::timer::Timer;

use crate::executor::spawn::catch_panic;

/// Queues `task`, and leaves no handle to it.
pub(crate) fn queue_task(task: impl Future<Output = ()> + 'static) {
    // Not `spawn_local`: that one runs the task up to its first wait before it returns, inside
    // of whatever its spawner holds borrowed. This only queues it.
    let queued = glommio::spawn_local_into(task, TaskQueueHandle::default());
    queued.expect("the default queue is always there").detach();
}

/// Puts the caller behind all other tasks.
pub(crate) async fn yield_now() {
    // Not `yield_if_needed`: that one returns at once until the preempt timer (200 us) has
    // fired, and a task spawned a moment ago would wait as long. This puts the task behind all
    // others; the executor itself turns to I/O when the timer fires.
    glommio::executor().yield_now().await;
}

/// Ends after a turn to I/O.
pub(crate) async fn turn_to_io() {
    // glommio hands its submissions to the kernel when no task is left to run or its preempt
    // timer has fired, never sooner, and looks at its timers in the same turn. One that is due
    // when it is first polled ends without a turn, so a thread that was delayed tries a longer one.
    let mut wait = Duration::from_micros(1);
    let (mut timer, mut is_armed) = (Timer::new(wait), false);
    poll_fn(|cx| {
        while Pin::new(&mut timer).poll(cx).is_ready() {
            if is_armed {
                return Poll::Ready(());
            }
            wait *= 2;
            timer.reset(wait);
        }
        // With a timer that is not due yet, the thread would sleep for much longer than that.
        let armed = Instant::now();
        while !is_armed && armed.elapsed() < wait {
            std::hint::spin_loop();
        }
        is_armed = true;
        Poll::Pending
    })
    .await;
}

/// Runs `task` detached, to its end, whether or not the answer is waited for. It begins at once.
/// Only for tasks that no other thread wakes: see `Runtime::apart`.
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
