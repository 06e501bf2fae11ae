//! Which errors the world has given cause for, in this life. An error without a cause is a failure.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use corelog_io::IoOp;
use corelog_io::sim::errno;

use crate::handle::IoCause;
use crate::params::Params;

/// Below this, buffers are so few that one may wait for them in vain.
const SMALL_POOL_BYTES: usize = 1 << 20;

/// What was made to go wrong.
#[derive(Debug, Default)]
pub(crate) struct InjectedFaults {
    /// Error numbers that operations were made to answer, and the operations.
    injected: BTreeSet<(i32, u8)>,
    /// Space was short.
    pub(crate) may_be_full: bool,
    /// Descriptors were short.
    pub(crate) may_lack_descriptors: bool,
    /// Buffers were short: small from the start, or made so.
    pub(crate) may_lack_buffers: bool,
    /// The run has journals.
    has_journals: bool,
}

impl InjectedFaults {
    /// What the parameters alone give cause for.
    pub(crate) fn from_params(params: &Params) -> Self {
        // Who waits a second for a buffer that others take first is answered with an error.
        let may_lack_buffers = params.pool_bytes < SMALL_POOL_BYTES;
        InjectedFaults {
            may_lack_buffers,
            has_journals: params.journal,
            ..InjectedFaults::default()
        }
    }

    /// `op` was made to answer `errno`.
    pub(crate) fn record_error(&mut self, op: IoOp, errno: i32) {
        self.injected.insert((errno, op as u8));
    }

    /// Whether any operation was made to fail.
    pub(crate) fn has_errors(&self) -> bool {
        !self.injected.is_empty()
    }

    /// Whether anything was made to go wrong.
    pub(crate) fn has_faults(&self) -> bool {
        self.has_errors() || self.may_be_full || self.may_lack_descriptors || self.may_lack_buffers
    }

    /// Whether `op` was made to fail.
    pub(crate) fn has_errors_in(&self, op: IoOp) -> bool {
        self.injected.iter().any(|(_, of)| *of == op as u8)
    }

    fn injected(&self, cause: IoCause) -> bool {
        // `Lock` is how an opening names its lock.
        let op = if cause.op == IoOp::Lock { IoOp::Open } else { cause.op };
        cause.errno.is_some_and(|errno| self.injected.contains(&(errno, op as u8)))
    }

    /// Whether an append may be answered `StorageFull`.
    pub(crate) fn may_be_full(&self, cause: IoCause) -> bool {
        self.may_be_full || (cause.errno == Some(errno::ENOSPC) && self.injected(cause))
    }

    /// Whether a partition may be poisoned: by an injected error. A full disk, and want of
    /// descriptors or buffers, never poison: they are met before an offset is stamped.
    pub(crate) fn explains_poisoning(&self, cause: IoCause) -> bool {
        self.injected(cause)
    }

    /// Whether an opening, a close, a roll or a poll may meet this error.
    pub(crate) fn explains_error(&self, cause: IoCause) -> bool {
        let descriptors = self.may_lack_descriptors && cause.errno == Some(errno::EMFILE);
        let full = self.may_be_full && cause.errno == Some(errno::ENOSPC);
        let buffers = self.may_lack_buffers && cause.kind == ErrorKind::WouldBlock;
        // An opening does not step over unreadable bytes if journaled batches belong there.
        let blocks_replay = self.has_journals
            && self.has_errors_in(IoOp::Read)
            && cause == IoCause { op: IoOp::Read, errno: None, kind: ErrorKind::Other };
        self.injected(cause) || descriptors || full || buffers || blocks_replay
    }
}
