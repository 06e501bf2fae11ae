//! Records the faults that were injected into the current process. An error that none of them
//! explains fails the run.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use corelog_io::IoOp;
use corelog_io::sim::errno;

use crate::handle::IoCause;
use crate::params::Params;

/// With a buffer pool smaller than this, a wait for a buffer may time out.
const SUFFICIENT_BUFFER_POOL_BYTES: usize = 1 << 20;

/// The faults that were injected into the current process.
#[derive(Debug, Default)]
pub(crate) struct InjectedFaults {
    /// The operation is an `IoOp` cast to `u8`.
    errno_and_op_pairs: BTreeSet<(i32, u8)>,
    /// Disk space was limited.
    pub(crate) disk_may_be_full: bool,
    /// The number of file descriptors was limited.
    pub(crate) may_lack_descriptors: bool,
    /// The buffer pool was small from the start, or was shrunk.
    pub(crate) may_lack_buffers: bool,
    /// Reads of manifests were made to fail, so a recovery may replace one that is intact.
    pub(crate) may_lose_manifests: bool,
    /// Reads of the consumer offsets were made to fail, so a recovery may replace intact ones.
    pub(crate) may_lose_consumer_offsets: bool,
    /// The run has journals.
    has_journals: bool,
}

impl InjectedFaults {
    /// Returns the faults that follow from the parameters alone.
    pub(crate) fn from_params(params: &Params) -> Self {
        // In a small pool, a request that waits for a buffer can starve because other requests take
        // each freed buffer first. It then times out after a second.
        let may_lack_buffers = params.pool_bytes < SUFFICIENT_BUFFER_POOL_BYTES;
        InjectedFaults {
            may_lack_buffers,
            has_journals: params.uses_journals,
            ..InjectedFaults::default()
        }
    }

    /// Records that `op` was made to fail with `errno`.
    pub(crate) fn record_error(&mut self, op: IoOp, errno: i32) {
        self.errno_and_op_pairs.insert((errno, op as u8));
    }

    /// Whether any operation was made to fail.
    pub(crate) fn has_io_errors(&self) -> bool {
        !self.errno_and_op_pairs.is_empty()
    }

    /// Whether any error or resource shortage was injected.
    pub(crate) fn has_errors_or_shortages(&self) -> bool {
        self.has_io_errors()
            || self.disk_may_be_full
            || self.may_lack_descriptors
            || self.may_lack_buffers
    }

    /// Whether `op` was made to fail.
    pub(crate) fn has_errors_for_op(&self, op: IoOp) -> bool {
        self.errno_and_op_pairs.iter().any(|(_, of)| *of == op as u8)
    }

    fn was_injected(&self, cause: IoCause) -> bool {
        // Opening a partition reports a failure to open its lock file as `Lock`.
        let op = if cause.op == IoOp::Lock { IoOp::Open } else { cause.op };
        cause.errno.is_some_and(|errno| self.errno_and_op_pairs.contains(&(errno, op as u8)))
    }

    /// Whether an append may fail with `StorageFull`.
    pub(crate) fn explains_storage_full(&self, cause: IoCause) -> bool {
        self.disk_may_be_full || (cause.errno == Some(errno::ENOSPC) && self.was_injected(cause))
    }

    /// Records that a partition's writes hang. They keep their buffers, so one large batch can fill
    /// a pool that is otherwise just sufficient.
    pub(crate) fn record_hung_writes(&mut self, params: &Params) {
        self.may_lack_buffers |= params.pool_bytes <= SUFFICIENT_BUFFER_POOL_BYTES;
    }

    /// Whether this error may poison a partition. Only an injected error may: a full disk or a lack
    /// of descriptors or buffers is detected before an offset is assigned.
    pub(crate) fn explains_poisoning(&self, cause: IoCause) -> bool {
        self.was_injected(cause)
    }

    /// Whether an open, a close, a segment roll or a poll may fail with this error.
    pub(crate) fn explains_error(&self, cause: IoCause) -> bool {
        let descriptors = self.may_lack_descriptors && cause.errno == Some(errno::EMFILE);
        let full = self.disk_may_be_full && cause.errno == Some(errno::ENOSPC);
        let buffers = self.may_lack_buffers && cause.kind == ErrorKind::WouldBlock;
        // Recovery normally skips unreadable bytes of a segment. If batches from the journal must
        // be replayed at that position, it fails instead, with a read error that has no errno.
        let blocks_replay = self.has_journals
            && self.has_errors_for_op(IoOp::Read)
            && cause == IoCause { op: IoOp::Read, errno: None, kind: ErrorKind::Other };
        self.was_injected(cause) || descriptors || full || buffers || blocks_replay
    }
}
