//! Events of file operations.

use std::path::Path;
use std::time::Duration;

use corelog_io::IoOp;

use super::{EventLogger, emit};

impl EventLogger {
    /// Logs a completed operation that was slow. `hung` is whether it was reported as hanging
    /// before.
    pub(crate) fn log_slow_io(
        &self,
        shard: usize,
        op: IoOp,
        path: &Path,
        position: Option<u64>,
        took: Duration,
        hung: bool,
    ) {
        let op = op.name();
        let took_ms = saturating_millis(took);
        emit!(self, "io_slow", "corelog::io", WARN,
            { shard, op, path = %path.display(), position, took_ms, hung, },
            "slow file operation");
    }

    pub(crate) fn log_hung_io(
        &self,
        shard: usize,
        op: IoOp,
        path: &Path,
        position: Option<u64>,
        since: Duration,
    ) {
        let op = op.name();
        let since_ms = saturating_millis(since);
        emit!(self, "io_hangs", "corelog::io", ERROR,
            { shard, op, path = %path.display(), position, since_ms, },
            "file operation is hanging");
    }
}

pub(super) fn saturating_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
