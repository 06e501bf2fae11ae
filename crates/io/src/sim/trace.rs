//! The ordered trace and counters of disk operations, with which tests check I/O protocols.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use super::block_versions::SeqNo;
use crate::IoOp;

/// The maximum number of events kept. Older events are dropped, but stay in the counters.
const EVENTS_MAX: usize = 1 << 16;

/// One operation on the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The kind of operation.
    pub op: IoOp,
    /// The operation's path: for an open file, the path that it was opened by; for a rename, the
    /// old path.
    pub path: PathBuf,
    /// The new path of a rename.
    pub to: Option<PathBuf>,
    /// The byte position, or the requested length for allocate and set length. `None` for other
    /// operations, including a length query (which is also [`IoOp::SetLen`]).
    pub at: Option<u64>,
    /// The number of bytes requested, or 0 if the operation transfers none.
    pub len: usize,
    /// Whether the operation used an O_DSYNC handle.
    pub dsync: bool,
    /// The sequence number of the submission. Submissions and completions share one sequence, so a
    /// sync covers a completed write if `write.ended < Some(sync.begun)`.
    pub begun: u64,
    /// The sequence number of the completion, or `None` while in flight.
    pub ended: Option<u64>,
    /// The error number it returned; `None` for Ok and while in flight.
    pub errno: Option<i32>,
}

/// Events and counts of one disk.
#[derive(Default)]
pub(super) struct Trace {
    events: VecDeque<Event>,
    dropped_events: u64,
    counts: [OpCounters; OP_KIND_COUNT],
}

#[derive(Default, Clone, Copy)]
struct OpCounters {
    submitted: u64,
    failed: u64,
    requested_bytes: u64,
}

const OP_KIND_COUNT: usize = IoOp::Remove as usize + 1;

/// The absolute index of an event. It stays valid when older events are dropped.
#[derive(Clone, Copy)]
pub(super) struct EventIndex(u64);

impl Trace {
    pub(super) fn record_submission(
        &mut self,
        op: IoOp,
        path: &Path,
        to: Option<&Path>,
        extent: (Option<u64>, usize),
        dsync: bool,
        begun: SeqNo,
    ) -> EventIndex {
        let (at, len) = extent;
        let count = &mut self.counts[op as usize];
        count.submitted += 1;
        count.requested_bytes += len as u64;
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
            self.dropped_events += 1;
        }
        self.events.push_back(Event {
            op,
            path: path.to_path_buf(),
            to: to.map(Path::to_path_buf),
            at,
            len,
            dsync,
            begun,
            ended: None,
            errno: None,
        });
        EventIndex(self.dropped_events + self.events.len() as u64 - 1)
    }

    pub(super) fn record_completion(
        &mut self,
        op: IoOp,
        at: EventIndex,
        ended: SeqNo,
        errno: Option<i32>,
    ) {
        if errno.is_some() {
            self.counts[op as usize].failed += 1;
        }
        if let Some(event) =
            at.0.checked_sub(self.dropped_events).and_then(|i| self.events.get_mut(i as usize))
        {
            event.ended = Some(ended);
            event.errno = errno;
        }
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.events.iter().cloned().collect()
    }

    /// Clears the events, but not the counters.
    pub(super) fn clear_events(&mut self) {
        self.dropped_events += self.events.len() as u64;
        self.events.clear();
    }

    /// The counters are zero for operations that a disk never performs, such as [`IoOp::Fetch`].
    fn counters(&self, op: IoOp) -> OpCounters {
        self.counts.get(op as usize).copied().unwrap_or_default()
    }

    pub(super) fn submitted_count(&self, op: IoOp) -> u64 {
        self.counters(op).submitted
    }

    pub(super) fn failed_count(&self, op: IoOp) -> u64 {
        self.counters(op).failed
    }

    pub(super) fn requested_bytes(&self, op: IoOp) -> u64 {
        self.counters(op).requested_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_counters_return_zero_for_the_non_disk_fetch_operation() {
        let trace = Trace::default();
        let op = IoOp::Fetch;
        assert_eq!(
            (trace.submitted_count(op), trace.failed_count(op), trace.requested_bytes(op)),
            (0, 0, 0)
        );
    }
}
