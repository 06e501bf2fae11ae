//! A thread that repeats a background check.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{io, thread};

/// The handle of the thread, which ends when this is dropped.
pub(crate) struct PeriodicThread {
    _stop: Sender<()>,
}

impl PeriodicThread {
    /// Calls `check` after `pause`, and again after each pause that it returns.
    pub(crate) fn start(
        name: &str,
        mut pause: Duration,
        mut check: impl FnMut() -> Duration + Send + 'static,
    ) -> io::Result<PeriodicThread> {
        let (_stop, stopped) = channel();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = check();
            }
        })?;
        Ok(PeriodicThread { _stop })
    }
}
