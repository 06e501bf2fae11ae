//! Why the shards could not be started.

use std::io;
use std::time::Duration;

use super::executor::uring::UringError;
use super::fs::direct_io_probe::DirectIoError;

/// Why the runtime failed to start. Its resources were released, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// io_uring is missing, blocked or limited.
    #[error("{0}")]
    Uring(#[from] UringError),
    /// The O_DIRECT probe failed in the data directory.
    #[error("{0}")]
    DirectIo(#[from] DirectIoError),
    /// The process's CPU affinity could not be read.
    #[error(
        "cannot read the CPU affinity: {error}{advice}",
        error = .0, advice = limit_advice(&.0.to_string())
    )]
    Cpus(#[source] io::Error),
    /// A thread could not be started, or a shard's first io_uring worker.
    #[error(
        "cannot start a thread: {error}{advice}",
        error = .0, advice = limit_advice(&.0.to_string())
    )]
    Thread(#[source] io::Error),
    /// An executor could not be created.
    #[error(
        "cannot start a shard's executor: {error}{advice}",
        error = .0, advice = limit_advice(&.0.to_string())
    )]
    Executor(#[source] io::Error),
    /// A shard's thread ended before it was ready.
    #[error("the thread of shard {shard} exited during startup: {why}{}", limit_advice(.why))]
    Lost {
        /// The shard's index.
        shard: usize,
        /// The cause, as far as it is known.
        why: String,
    },
    /// A shard's glommio executor hung before it ran its tasks, as did every thread started to
    /// replace it. These threads keep their memory. A thread that is only slow causes no error.
    #[error(
        "shard {shard} was not ready after {} s, because glommio hung at startup: reduce the load \
         on the machine, or select another runtime",
        .waited.as_secs()
    )]
    NotReady {
        /// The shard's index.
        shard: usize,
        /// How long the engine waited.
        waited: Duration,
    },
}

/// How glommio fails, at first and from then on, if it cannot create the ring for its probe of the
/// kernel. Our own probe has passed by then, so the cause is a shortage.
const GLOMMIO_PROBE_PANICS: [&str; 2] =
    ["Failed to register a probe", "Once instance has previously been poisoned"];

/// Returns advice to append to `cause` if the process ran out of descriptors, threads or locked
/// memory. It matches on the text, because glommio reports some failures only in a panic message.
fn limit_advice(cause: &str) -> &'static str {
    if cause.contains("(os error 24)") || cause.contains("(os error 23)") {
        "; raise RLIMIT_NOFILE (ulimit -n), or start fewer shards"
    } else if cause.contains("(os error 11)") || cause.contains("Os { code: 11,") {
        "; raise RLIMIT_NPROC (ulimit -u) or the cgroup's pids.max, or start fewer shards"
    } else if cause.contains("(os error 12)") {
        "; io_uring may need more locked memory, which all of this user's processes share: raise \
         RLIMIT_MEMLOCK (ulimit -l), start fewer shards, or select the epoll runtime"
    } else if GLOMMIO_PROBE_PANICS.iter().any(|panic| cause.contains(panic)) {
        "; glommio could not create its first ring, and does not try again in this process: raise \
         RLIMIT_MEMLOCK (ulimit -l) and RLIMIT_NOFILE (ulimit -n), and restart the process"
    } else {
        ""
    }
}
