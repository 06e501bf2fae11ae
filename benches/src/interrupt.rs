//! Turns Ctrl-C into a flag. Phases check it between operations, so that files can be removed
//! before the process exits.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use procfs::process::Process;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

/// If stopping takes longer than this, the user gets a message.
const SLOW_SHUTDOWN_THRESHOLD: Duration = Duration::from_secs(2);

/// How often the watcher thread checks the interrupt flag.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A flag that is raised when the user requests a stop. Clones share one flag.
#[derive(Debug, Clone, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// A flag that SIGINT, SIGTERM and SIGHUP raise. Once it is raised, SIGINT and SIGTERM end the
    /// process at once; SIGHUP does not, because a closing terminal can send it twice.
    pub fn on_signals() -> io::Result<Interrupt> {
        let raised = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            // Handlers run in the order of registration. The shutdown handler must read the flag
            // before the other handler sets it, so that only a second signal ends the process.
            flag::register_conditional_shutdown(signal, 130, Arc::clone(&raised))?;
            flag::register(signal, Arc::clone(&raised))?;
        }
        if !is_sighup_ignored() {
            flag::register(SIGHUP, Arc::clone(&raised))?;
        }
        Ok(Interrupt(raised))
    }

    /// Calls `notify` once if stopping takes long, unless the returned guard is dropped first. Some
    /// engine work, such as opening a thousand partitions, cannot be cancelled, but the user can
    /// end the process with a second signal.
    pub(crate) fn notify_if_shutdown_is_slow(
        &self,
        notify: impl FnOnce() + Send + 'static,
    ) -> ShutdownWatchdogGuard {
        let cancelled = Arc::new(AtomicBool::new(false));
        let raised = self.clone();
        let is_cancelled = Arc::clone(&cancelled);
        thread::spawn(move || {
            let mut since = None;
            while !is_cancelled.load(Ordering::Relaxed) {
                if raised.is_raised() {
                    let since = *since.get_or_insert_with(Instant::now);
                    if since.elapsed() > SLOW_SHUTDOWN_THRESHOLD {
                        return notify();
                    }
                }
                thread::sleep(STOP_CHECK_INTERVAL);
            }
        });
        ShutdownWatchdogGuard(cancelled)
    }

    /// Whether the user has requested a stop.
    pub fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns an error if the user has requested a stop.
    pub fn check(&self) -> Result<(), Interrupted> {
        if self.is_raised() { Err(Interrupted) } else { Ok(()) }
    }

    /// Raises the flag without a signal.
    #[cfg(test)]
    pub fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Whether SIGHUP is ignored, as under `nohup`.
fn is_sighup_ignored() -> bool {
    let status = Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign & (1 << (SIGHUP - 1)) != 0)
}

/// Dropping this guard ends the thread that watches for a slow stop.
#[derive(Debug)]
pub(crate) struct ShutdownWatchdogGuard(Arc<AtomicBool>);

impl Drop for ShutdownWatchdogGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The user requested a stop. This is not a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("stopped")]
pub struct Interrupted;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_slow_shutdown_after_an_interrupt_is_reported_once_unless_the_watchdog_is_dropped() {
        let interrupt = Interrupt::default();
        let (notify, notifications) = mpsc::channel();
        let ended = {
            let notify = notify.clone();
            interrupt.notify_if_shutdown_is_slow(move || notify.send("ended").unwrap())
        };
        drop(ended);
        let _slow = interrupt.notify_if_shutdown_is_slow(move || notify.send("slow").unwrap());
        let raised = Instant::now();
        interrupt.raise();
        // The iterator ends when both watcher threads have exited and dropped their senders.
        assert_eq!(notifications.iter().collect::<Vec<_>>(), ["slow"]);
        assert!(raised.elapsed() > SLOW_SHUTDOWN_THRESHOLD, "notified before the threshold");
    }
}
