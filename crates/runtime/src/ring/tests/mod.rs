//! Tests of the ring executor.

mod epoll;
mod full_ring;
mod io;
mod no_workers;
mod remote_wakes;
mod tasks;
mod timers;

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io::{ErrorKind, Write};
use std::rc::Rc;
use std::sync::mpsc;
use std::task::{Poll, Waker};
use std::{fs, mem, thread};

use corelog_testkit::wait::{WAIT_TIMEOUT, poll_with_timeout, until};

use super::{Executor, Options};
use crate::tests::{is_pending, temp_dir};

fn executor() -> Executor {
    Executor::new(Options::default()).expect("the tests need io_uring")
}

/// Creates an executor with a minimal ring and a pool of `pool_bytes` bytes.
fn executor_with_two_entry_ring(pool_bytes: usize) -> Executor {
    let options = Options {
        submission_queue_entries: 2,
        buffer_pool_bytes: pool_bytes,
        ..Options::default()
    };
    Executor::new(options).expect("the tests need io_uring")
}

/// An executor whose pool is registered with its ring. Without CAP_IPC_LOCK, registration is charged
/// to RLIMIT_MEMLOCK, which all rings of the user share and which the kernel refunds some time after
/// a ring is closed. So the pool must be small, and a refusal is retried for up to a minute.
fn executor_with_registered_pool(options: Options) -> Executor {
    let attempt = || {
        let executor = Executor::new(options).map_err(|error| error.to_string())?;
        executor.pool_registration_error().map(|error| error.to_string()).map_or(Ok(executor), Err)
    };
    let last = poll_with_timeout(WAIT_TIMEOUT, attempt, Result::is_ok).unwrap_or_else(|last| last);
    last.expect("the pool is registered")
}

/// Runs `main` on a new executor, and panics if it takes more than a minute.
fn run_on_new_executor<T>(main: impl Future<Output = T>) -> T {
    executor().run(with_timeout(main))
}

async fn with_timeout<T>(main: impl Future<Output = T>) -> T {
    let mut main = std::pin::pin!(main);
    let mut timeout = std::pin::pin!(super::sleep(WAIT_TIMEOUT));
    poll_fn(|cx| {
        assert!(timeout.as_mut().poll(cx).is_pending(), "it takes more than a minute");
        main.as_mut().poll(cx)
    })
    .await
}

/// Yields until `count` has reached `wanted`, which keeps the event loop busy.
async fn yield_until_count(count: &Rc<Cell<usize>>, wanted: usize) {
    while count.get() < wanted {
        super::yield_now().await;
    }
}

/// Returns the ends of a new pipe, whose reads stay pending until something is written.
fn pipe() -> (std::os::fd::OwnedFd, fs::File) {
    let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
    (reader, writer.into())
}

/// Spawns `task`, and returns a future that waits for its end without keeping the loop busy.
fn spawn_joinable(task: impl Future<Output = ()> + 'static) -> oneshot::Receiver<()> {
    let (end, ended) = oneshot::channel();
    super::spawn(async move {
        task.await;
        end.send(()).expect("the test waits");
    });
    ended
}

/// Stays pending until another thread has seen this thread blocked in the kernel, and has woken the
/// task.
async fn park_until_woken() {
    let stat = fs::File::open("/proc/thread-self/stat").expect("there is /proc");
    let (give, waker) = mpsc::channel::<Waker>();
    let thread = thread::spawn(move || {
        let waker = waker.recv().expect("it is given");
        let state = || {
            let mut line = [0; 64];
            let len = rustix::io::pread(&stat, &mut line, 0).expect("the thread lives");
            String::from_utf8_lossy(&line[..len]).into_owned()
        };
        let parked = poll_with_timeout(WAIT_TIMEOUT, state, |line| line.contains(") S "));
        waker.wake();
        parked
    });
    let mut was_polled = false;
    poll_fn(|cx| {
        if mem::replace(&mut was_polled, true) {
            return Poll::Ready(());
        }
        give.send(cx.waker().clone()).expect("the thread waits");
        Poll::Pending
    })
    .await;
    thread.join().expect("no panic").expect("the loop parks");
}

/// Waits until the pipe's read end is closed. That may take a moment, because a process spawned by
/// another test briefly holds a copy of every descriptor.
#[track_caller]
fn wait_until_reader_is_closed(mut writer: &fs::File) {
    let write = || writer.write(&[1]).err().map(|error| error.kind());
    until("the reader is closed", write, |error| *error == Some(ErrorKind::BrokenPipe));
}
