//! A shard thread between its launch and the start signal.
//!
//! A slow thread is awaited, because a replacement would allocate another buffer pool and slow the
//! machine down further. Only a hung thread is replaced: before Linux 6.0, glommio may never run
//! its first task (see `glommio/interrupt.rs`).

use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::lifecycle::{self, ShardSetup, StartupResult};
use super::threads::{ShardExit, ShardMain, ShardProperties};
use crate::fs::fileops::panic_text;
use crate::start_error::StartError;

/// How long a thread may hang before it is replaced. Each replacement gets twice as long.
const HANG_TIMEOUT: Duration = Duration::from_secs(1);
const START_ATTEMPTS: u32 = 5;

type ReadyShard = (StartingShard, ShardProperties);

/// A shard thread that is starting. It reports when it is ready, and then waits for the start
/// signal.
pub(super) struct StartingShard {
    shard: usize,
    ready: mpsc::Receiver<StartupResult>,
    start_signal_sender: mpsc::Sender<()>,
    thread: RunningShard,
    /// Returns whether the thread has hung for the given time.
    has_hung_for: Box<dyn Fn(Duration) -> bool>,
}

/// A shard's thread, which outlives the shard while other threads hold leases.
pub(super) struct RunningShard {
    thread: JoinHandle<ShardExit>,
    /// Receives the exit if the thread stays. The mutex only makes this `Sync`.
    early_exit: Mutex<mpsc::Receiver<ShardExit>>,
}

impl RunningShard {
    /// Waits until the shard has ended, but not for its leases.
    pub(super) fn join(self) -> thread::Result<ShardExit> {
        let early_exit = self.early_exit.into_inner().unwrap_or_else(PoisonError::into_inner);
        early_exit.recv().or_else(|_| self.thread.join())
    }
}

impl StartingShard {
    pub(super) fn new(setup: ShardSetup, main: &ShardMain) -> Result<StartingShard, StartError> {
        let (ready_sender, ready) = mpsc::channel();
        let (start_signal_sender, start) = mpsc::channel();
        let shard = setup.shard_index;
        let heartbeat = Arc::clone(&setup.heartbeat);
        let name = format!("corelog-{shard}");
        let main = Arc::clone(main);
        let (exit_sender, early_exit) = mpsc::channel();
        let body = move || {
            let mut leases = None;
            let exit = lifecycle::run_shard(setup, &ready_sender, &start, &main, &mut leases);
            drop(main);
            if let Some(leases) = leases.filter(|leases| leases.outstanding_count() > 0) {
                let _ = exit_sender.send(exit.clone());
                leases.wait_until_all_returned();
            }
            exit
        };
        let thread = thread::Builder::new().name(name).spawn(body).map_err(StartError::Thread)?;
        let thread = RunningShard { thread, early_exit: early_exit.into() };
        let has_hung_for = Box::new(move |time| heartbeat.has_hung_at_startup_for(time));
        Ok(StartingShard { shard, ready, start_signal_sender, thread, has_hung_for })
    }

    /// Waits until the shard's thread is ready, and replaces it if it hangs. An abandoned thread
    /// frees its memory and exits if it ever continues.
    pub(super) fn wait_until_ready_or_relaunch(
        self,
        launch_replacement: impl Fn() -> Result<StartingShard, StartError>,
    ) -> Result<ReadyShard, StartError> {
        self.wait_with_hang_timeout(HANG_TIMEOUT, launch_replacement)
    }

    fn wait_with_hang_timeout(
        mut self,
        mut timeout: Duration,
        launch_replacement: impl Fn() -> Result<StartingShard, StartError>,
    ) -> Result<ReadyShard, StartError> {
        let began = Instant::now();
        let mut attempt = 1;
        loop {
            match self.ready.recv_timeout(timeout / 4) {
                Ok(Ok(properties)) => return Ok((self, properties)),
                Ok(Err(error)) => {
                    self.cancel();
                    return Err(error);
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(self.into_exit_error()),
                Err(mpsc::RecvTimeoutError::Timeout) if !(self.has_hung_for)(timeout) => {}
                Err(mpsc::RecvTimeoutError::Timeout) if attempt < START_ATTEMPTS => {
                    self = launch_replacement()?;
                    (attempt, timeout) = (attempt + 1, timeout * 2);
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    return Err(StartError::NotReady {
                        shard: self.shard,
                        waited: began.elapsed(),
                    });
                }
            }
        }
    }

    pub(super) fn signal_start(self) -> Result<RunningShard, StartError> {
        match self.start_signal_sender.send(()) {
            Ok(()) => Ok(self.thread),
            Err(_) => Err(self.into_exit_error()),
        }
    }

    /// Ends a thread that has reported its result, and waits until it has freed its executor.
    fn cancel(self) {
        drop(self.start_signal_sender);
        // The caller already has the error to report.
        let _ = self.thread.join();
    }

    /// Joins a thread that exited without reporting its readiness, and returns the cause as an
    /// error.
    fn into_exit_error(self) -> StartError {
        let why = match self.thread.join() {
            Ok(end) => format!("{end:?}"),
            Err(panic) => panic_text("it", &*panic),
        };
        StartError::Lost { shard: self.shard, why }
    }
}

/// Returns the shards if all are ready. Otherwise ends those that are, and returns the first error.
/// It consumes every outcome, because a thread needs the watchdog until it has ended.
pub(super) fn all_or_cancel(
    outcomes: impl IntoIterator<Item = Result<ReadyShard, StartError>>,
) -> Result<Vec<ReadyShard>, StartError> {
    let mut ready = Vec::new();
    let mut first_error = None;
    for outcome in outcomes {
        match outcome {
            Ok(shard) => ready.push(shard),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    let Some(error) = first_error else { return Ok(ready) };
    ready.into_iter().for_each(|(shard, _)| shard.cancel());
    Err(error)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::{CpuPlacement, PoolPages};

    const PROPERTIES: ShardProperties =
        ShardProperties { placement: CpuPlacement::Unpinned, pages: PoolPages::Huge };
    const SHORT: Duration = Duration::from_millis(1);

    fn starting_shard(
        body: impl FnOnce(mpsc::Sender<StartupResult>, mpsc::Receiver<()>) -> ShardExit + Send + 'static,
    ) -> StartingShard {
        let (ready_sender, ready) = mpsc::channel();
        let (start_signal_sender, start) = mpsc::channel();
        let thread = thread::spawn(move || body(ready_sender, start));
        let thread = RunningShard { thread, early_exit: mpsc::channel().1.into() };
        StartingShard {
            shard: 7,
            ready,
            start_signal_sender,
            thread,
            has_hung_for: Box::new(|_| false),
        }
    }

    fn panic_if_thread_is_replaced() -> Result<StartingShard, StartError> {
        panic!("it is not replaced")
    }

    #[test]
    fn a_thread_that_exits_during_startup_is_reported_with_the_cause() {
        let panics = starting_shard(|_ready, _start| panic!("no luck"));
        let error =
            panics.wait_until_ready_or_relaunch(panic_if_thread_is_replaced).map(drop).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("no luck"), "{text}");
        let mut exits = starting_shard(|_, _| ShardExit::ExecutorLost("no memory".to_owned()));
        exits.start_signal_sender = mpsc::channel().0;
        let text = exits.signal_start().map(drop).unwrap_err().to_string();
        assert!(text.contains("shard 7") && text.contains("no memory"), "{text}");
    }

    #[test]
    fn a_slow_thread_is_awaited_and_not_replaced() {
        let (check_sender, checks) = mpsc::channel();
        let mut slow = starting_shard(move |ready, _start| {
            checks.iter().take(200).for_each(drop);
            ready.send(Ok(PROPERTIES)).unwrap();
            ShardExit::Clean
        });
        slow.has_hung_for = Box::new(move |_| {
            let _ = check_sender.send(());
            false
        });
        slow.wait_with_hang_timeout(SHORT, panic_if_thread_is_replaced).map(drop).unwrap();
    }

    #[test]
    fn a_hung_thread_is_replaced_then_reported() {
        let hung = || StartingShard {
            has_hung_for: Box::new(|_| true),
            ..starting_shard(|_ready, start| {
                let _ = start.recv();
                ShardExit::Clean
            })
        };
        let launched = Cell::new(1);
        let launch_replacement = || {
            launched.set(launched.get() + 1);
            Ok(hung())
        };
        let error = hung().wait_with_hang_timeout(SHORT, launch_replacement).map(drop).unwrap_err();
        assert_eq!(launched.get(), START_ATTEMPTS);
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("another runtime"), "{text}");
    }

    #[test]
    fn all_threads_have_ended_when_the_failure_of_one_is_returned() {
        let ended = Arc::new(AtomicUsize::new(0));
        let shards = [false, true, false].map(|fails| {
            let ended = Arc::clone(&ended);
            starting_shard(move |ready, start| {
                let error = StartError::Executor(std::io::Error::other("no memory"));
                ready.send(if fails { Err(error) } else { Ok(PROPERTIES) }).unwrap();
                start.recv().unwrap_err();
                ended.fetch_add(1, Ordering::Relaxed);
                ShardExit::Clean
            })
        });
        let wait =
            |shard: StartingShard| shard.wait_until_ready_or_relaunch(panic_if_thread_is_replaced);
        let error = all_or_cancel(shards.into_iter().map(wait)).map(drop).unwrap_err();
        assert_eq!(ended.load(Ordering::Relaxed), 3);
        assert!(error.to_string().contains("no memory"), "{error}");
    }
}
