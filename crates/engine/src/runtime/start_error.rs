//! Why the shards could not be started.

use std::io;
use std::time::Duration;

use super::executor::uring::UringError;
use super::fs::direct::DirectIoError;

/// The runtime did not start; nothing of it is left behind.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// io_uring is missing, blocked or limited.
    #[error("{0}")]
    Uring(#[source] UringError),
    /// The data directory refuses the probe.
    #[error("{0}")]
    DirectIo(#[source] DirectIoError),
    /// The CPUs that the process may use cannot be told.
    #[error("cannot read the CPU affinity: {0}")]
    Cpus(#[source] io::Error),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// An executor could not be made.
    #[error(
        "cannot start a shard's executor: {error}{advice}",
        error = .0, advice = advice(&.0.to_string())
    )]
    Executor(#[source] io::Error),
    /// A shard's thread ended before it was ready.
    #[error("the thread of shard {shard} exited during startup: {why}{}", advice(.why))]
    Lost {
        /// The shard's number.
        shard: usize,
        /// What is known of its end.
        why: String,
    },
    /// A shard's thread did not become ready, nor did those that were started in its place.
    #[error(
        "shard {shard} was not ready after {} s: reduce the load on the machine, or use \
         fewer shards or less registered memory per shard",
        .waited.as_secs()
    )]
    NotReady {
        /// The shard's number.
        shard: usize,
        /// How long it was waited for them.
        waited: Duration,
    },
}

impl From<UringError> for StartError {
    fn from(error: UringError) -> Self {
        StartError::Uring(error)
    }
}

impl From<DirectIoError> for StartError {
    fn from(error: DirectIoError) -> Self {
        StartError::DirectIo(error)
    }
}

/// What helps where descriptors ran out. By the text: where it happens inside of glommio, a panic with
/// this text is all there is.
fn advice(cause: &str) -> &'static str {
    match cause.contains("(os error 24)") || cause.contains("(os error 23)") {
        true => "; raise RLIMIT_NOFILE (ulimit -n), or start fewer shards",
        false => "",
    }
}
