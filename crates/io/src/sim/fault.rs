//! Fault injection: which operations a fault matches, for how long, and with what effect.

use std::ops::Range;
use std::time::Duration;

use super::submit::DiskRequest;
use crate::IoOp;

/// The Linux error numbers that tests use, as returned by [`std::io::Error::raw_os_error`].
pub mod errno {
    /// No such file or directory.
    pub const ENOENT: i32 = 2;
    /// Input/output error.
    pub const EIO: i32 = 5;
    /// Try again: another handle holds the lock.
    pub const EAGAIN: i32 = 11;
    /// Permission denied.
    pub const EACCES: i32 = 13;
    /// File exists.
    pub const EEXIST: i32 = 17;
    /// Not a directory.
    pub const ENOTDIR: i32 = 20;
    /// Is a directory.
    pub const EISDIR: i32 = 21;
    /// Invalid argument.
    pub const EINVAL: i32 = 22;
    /// Too many open files.
    pub const EMFILE: i32 = 24;
    /// No space left on device.
    pub const ENOSPC: i32 = 28;
    /// Read-only file system.
    pub const EROFS: i32 = 30;
    /// Directory not empty.
    pub const ENOTEMPTY: i32 = 39;
    /// Too many symbolic links.
    pub const ELOOP: i32 = 40;
    /// A handle from before a power cut or kill.
    pub const ESTALE: i32 = 116;
    /// Disk quota exceeded.
    pub const EDQUOT: i32 = 122;
}

/// What a fault does to the operations that it matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FaultEffect {
    FailWithErrno(i32),
    Delay(Duration),
    Stall,
    HaltSimulation,
    Panic,
    LoseWrite,
    MisdirectWrite(i64),
    FlipBitOnRead,
}

/// A fault to inject. Create it with a constructor, then restrict which operations it matches:
///
/// ```
/// use corelog_io::IoOp;
/// use corelog_io::sim::{Fault, errno};
///
/// // The third sync of an index file, and every one after it, fails.
/// let fault = Fault::fail(errno::EIO).of(IoOp::Sync).on(".index").from_nth(3).for_ever();
/// # let _ = fault;
/// ```
///
/// By default a fault affects the next operation of any kind on any path, once.
#[derive(Debug, Clone)]
pub struct Fault {
    effect: FaultEffect,
    op: Option<IoOp>,
    path_substring: Option<String>,
    byte_range: Option<Range<u64>>,
    matches_to_skip: u64,
    max_triggers: u64,
}

impl Fault {
    fn new(effect: FaultEffect) -> Self {
        Fault {
            effect,
            op: None,
            path_substring: None,
            byte_range: None,
            matches_to_skip: 0,
            max_triggers: 1,
        }
    }

    /// The operation fails with this error number. A failed write applies a random subset of its
    /// sectors. After a failed sync, no later sync makes the affected data durable (see the [module
    /// documentation](super)). Other failed operations change nothing.
    pub fn fail(errno: i32) -> Self {
        Fault::new(FaultEffect::FailWithErrno(errno))
    }

    /// The operation takes this much longer.
    pub fn delay(by: Duration) -> Self {
        Fault::new(FaultEffect::Delay(by))
    }

    /// The operation does not complete until the fault is deactivated with `SimDisk::lift`.
    pub fn stall() -> Self {
        Fault::new(FaultEffect::Stall)
    }

    /// The run stops with the operation in flight
    /// ([`Sim::run_until_halt`](super::Sim::run_until_halt)), so that a test can crash at exactly
    /// this point.
    pub fn halt() -> Self {
        Fault::new(FaultEffect::HaltSimulation)
    }

    /// The operation completes normally, but the task that awaits it then panics, as if an
    /// assertion had failed.
    pub fn panic() -> Self {
        Fault::new(FaultEffect::Panic)
    }

    /// A write succeeds but changes nothing. Matches only writes.
    pub fn lose_write() -> Self {
        Fault::new(FaultEffect::LoseWrite).of(IoOp::Write)
    }

    /// A write succeeds but is applied this many blocks away in the same file, though not before
    /// its start. Any part for which there is no space is lost. Matches only writes.
    pub fn misdirect_write(by_blocks: i64) -> Self {
        Fault::new(FaultEffect::MisdirectWrite(by_blocks)).of(IoOp::Write)
    }

    /// A read returns its data with one random bit flipped. The file is unchanged. Matches only
    /// reads.
    pub fn flip_read() -> Self {
        Fault::new(FaultEffect::FlipBitOnRead).of(IoOp::Read)
    }

    /// Matches only operations of this kind.
    #[must_use]
    pub fn of(mut self, op: IoOp) -> Self {
        self.op = Some(op);
        self
    }

    /// Matches only operations on paths that contain this text (for a rename, either path).
    #[must_use]
    pub fn on(mut self, path_part: impl Into<String>) -> Self {
        self.path_substring = Some(path_part.into());
        self
    }

    /// Matches only reads and writes that overlap these bytes of a file, like a bad sector.
    #[must_use]
    pub fn over(mut self, bytes: Range<u64>) -> Self {
        self.byte_range = Some(bytes);
        self
    }

    /// Skips the first `nth - 1` matching operations, so 1 means the next operation.
    #[must_use]
    pub fn from_nth(mut self, nth: u64) -> Self {
        self.matches_to_skip = nth.saturating_sub(1);
        self
    }

    /// Affects this many operations (1 by default).
    #[must_use]
    pub fn times(mut self, times: u64) -> Self {
        self.max_triggers = times;
        self
    }

    /// Affects every matching operation until the fault is deactivated.
    #[must_use]
    pub fn for_ever(self) -> Self {
        self.times(u64::MAX)
    }

    fn matches(&self, request: &DiskRequest<'_>) -> bool {
        let op = request.op;
        let path = request.path;
        let other = request.rename_target;
        let contains = |part: &str| {
            [Some(path), other].into_iter().flatten().any(|p| p.to_string_lossy().contains(part))
        };
        let touches = |bytes: &Range<u64>| {
            let at = request.position.unwrap_or(u64::MAX);
            at < bytes.end && bytes.start < at.saturating_add(request.len as u64)
        };
        self.op.is_none_or(|wanted| wanted == op)
            && self.path_substring.as_deref().is_none_or(contains)
            && self.byte_range.as_ref().is_none_or(touches)
    }
}

/// Identifies an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaultId(u64);

struct InjectedFault {
    id: FaultId,
    fault: Fault,
    is_deactivated: bool,
    trigger_count: u64,
}

/// The injected faults. Several may affect the same operation.
#[derive(Default)]
pub(super) struct Faults {
    list: Vec<InjectedFault>,
}

impl Faults {
    pub(super) fn inject(&mut self, fault: Fault) -> FaultId {
        let id = FaultId(self.list.len() as u64);
        self.list.push(InjectedFault { id, fault, is_deactivated: false, trigger_count: 0 });
        id
    }

    pub(super) fn deactivate(&mut self, id: FaultId) {
        for injected in self.list.iter_mut().filter(|f| f.id == id) {
            injected.is_deactivated = true;
        }
    }

    pub(super) fn deactivate_all(&mut self) {
        for injected in &mut self.list {
            injected.is_deactivated = true;
        }
    }

    /// The number of operations that the fault has affected.
    pub(super) fn trigger_count(&self, id: FaultId) -> u64 {
        self.list.iter().find(|f| f.id == id).map_or(0, |f| f.trigger_count)
    }

    /// Returns the faults that affect this request, and updates their skip and hit counters.
    pub(super) fn trigger_matching(
        &mut self,
        request: &DiskRequest<'_>,
    ) -> Vec<(FaultId, FaultEffect)> {
        let mut triggered = Vec::new();
        for injected in self.list.iter_mut().filter(|f| !f.is_deactivated) {
            if !injected.fault.matches(request) {
                continue;
            }
            if injected.fault.matches_to_skip > 0 {
                injected.fault.matches_to_skip -= 1;
            } else if injected.trigger_count < injected.fault.max_triggers {
                injected.trigger_count += 1;
                triggered.push((injected.id, injected.fault.effect.clone()));
            }
        }
        triggered
    }
}
