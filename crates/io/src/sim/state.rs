//! The simulated disk's shared state: open handles, locks and operations in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::task::Waker;

use super::Rng;
use super::block_versions::SeqNo;
use super::dir_entries::Ino;
use super::executor::EventTimeTieBreakerAndId;
use super::fault::{FaultId, Faults, errno};
use super::trace::{EventIndex, Trace};
use super::tree::{DirTree, Node};
use crate::{BLOCK, IoOp};

/// The outcome that an operation in flight will have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OpOutcome {
    Normal,
    FailWithErrno(i32),
    LoseWrite,
    MisdirectWrite(i64),
    FlipBitOnRead,
    /// A power cut or process kill interrupted the operation, so the caller never gets its result.
    /// `took_effect` applies only to atomic operations, such as a rename.
    Crashed {
        is_power_cut: bool,
        took_effect: bool,
    },
}

/// The context that is passed to an operation when it completes.
#[derive(Clone, Copy)]
pub(super) struct OpCompletion {
    pub(super) op_id: u64,
    /// The sequence number of its submission.
    pub(super) submitted_at: SeqNo,
    pub(super) outcome: OpOutcome,
}

/// The callback that completes an operation. It updates the disk, stores the result, and returns
/// the waker to wake and the error number, if any.
pub(super) type CompletionCallback =
    Box<dyn FnOnce(&mut DiskState, OpCompletion) -> (Option<Waker>, Option<i32>)>;

/// An operation in flight.
pub(super) struct InFlightOp {
    pub(super) kind: IoOp,
    pub(super) submitted_at: SeqNo,
    pub(super) outcome: OpOutcome,
    pub(super) handle_id: Option<u64>,
    pub(super) completion_event: Option<EventTimeTieBreakerAndId>,
    /// The faults that keep the operation from completing.
    pub(super) stalled_by: Vec<FaultId>,
    pub(super) trace_index: EventIndex,
    pub(super) on_completion: CompletionCallback,
    pub(super) description: String,
}

/// An open file description.
pub(super) struct FileHandle {
    pub(super) ino: Ino,
    pub(super) is_writable: bool,
    pub(super) dsync: bool,
    pub(super) in_flight_op_count: usize,
    pub(super) closed: bool,
}

/// Limits of the disk that tests set.
pub(super) struct DiskLimits {
    pub(super) capacity_bytes: u64,
    pub(super) open_files_max: usize,
    /// The minimum and maximum latency of an operation, in virtual time.
    pub(super) latency_range_us: (u64, u64),
    pub(super) throttles: super::throttle::DeviceThrottles,
}

/// A byte range that a silent write fault damaged. Either a write to it was lost or misdirected, or
/// a misdirected write overwrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Harm {
    /// The path the file was opened by.
    pub path: PathBuf,
    /// The position of the first byte.
    pub at: u64,
    /// The number of bytes.
    pub len: usize,
}

pub(super) struct DiskState {
    pub(super) tree: DirTree,
    pub(super) handles_by_id: BTreeMap<u64, FileHandle>,
    pub(super) lock_holder_by_inode: BTreeMap<Ino, u64>,
    pub(super) in_flight_ops_by_id: BTreeMap<u64, InFlightOp>,
    /// Unlinked inodes that are still open, or that a power cut could restore.
    unlinked_inodes: BTreeSet<Ino>,
    /// The files for which `File::is_linked` returns true. The simulation creates no second
    /// directory entry for them.
    pub(super) hard_linked_inodes: BTreeSet<Ino>,
    pub(super) faults: Faults,
    pub(super) trace: Trace,
    pub(super) rng: Rng,
    pub(super) limits: DiskLimits,
    /// The bytes of the capacity that are in use.
    pub(super) used_bytes: u64,
    pub(super) contract_violations: Vec<String>,
    pub(super) damaged_ranges: Vec<Harm>,
    last_seq: SeqNo,
    last_op_or_handle_id: u64,
}

impl DiskState {
    pub(super) fn new(rng: Rng) -> Self {
        DiskState {
            tree: DirTree::new(),
            handles_by_id: BTreeMap::new(),
            lock_holder_by_inode: BTreeMap::new(),
            in_flight_ops_by_id: BTreeMap::new(),
            unlinked_inodes: BTreeSet::new(),
            hard_linked_inodes: BTreeSet::new(),
            faults: Faults::default(),
            trace: Trace::default(),
            rng,
            limits: DiskLimits {
                capacity_bytes: u64::MAX,
                open_files_max: usize::MAX,
                latency_range_us: (10, 400),
                throttles: super::throttle::DeviceThrottles::new(),
            },
            used_bytes: 0,
            contract_violations: Vec::new(),
            damaged_ranges: Vec::new(),
            last_seq: 0,
            last_op_or_handle_id: 1,
        }
    }

    /// Returns the next sequence number, which orders all submissions and completions.
    pub(super) fn next_seq(&mut self) -> SeqNo {
        self.last_seq += 1;
        self.last_seq
    }

    pub(super) fn next_op_or_handle_id(&mut self) -> u64 {
        self.last_op_or_handle_id += 1;
        self.last_op_or_handle_id
    }

    /// Records the byte ranges that a lost or misdirected write damages.
    pub(super) fn record_damage(&mut self, path: &Path, at: u64, len: usize, outcome: OpOutcome) {
        let mut record = |at| self.damaged_ranges.push(Harm { path: path.to_path_buf(), at, len });
        match outcome {
            OpOutcome::LoseWrite => record(at),
            OpOutcome::MisdirectWrite(by) => {
                record(at);
                record(at.saturating_add_signed(by.saturating_mul(BLOCK as i64)));
            }
            _ => {}
        }
    }

    /// Picks the next operation's latency. It is occasionally much longer, so that completions are
    /// reordered.
    pub(super) fn random_delay_us(&mut self) -> u64 {
        let (least, most) = self.limits.latency_range_us;
        let delay = self.rng.between(least, most);
        if self.rng.chance(1, 16) { delay * 8 } else { delay }
    }

    /// Completes an operation: applies its effect, records it in the trace, and releases its handle
    /// if that is closed.
    pub(super) fn complete_op(&mut self, id: u64, outcome: Option<OpOutcome>) -> Option<Waker> {
        let op = self.in_flight_ops_by_id.remove(&id)?;
        let outcome = outcome.unwrap_or(op.outcome);
        let (waker, errno) = (op.on_completion)(
            self,
            OpCompletion { op_id: id, submitted_at: op.submitted_at, outcome },
        );
        let ended = self.next_seq();
        self.trace.record_completion(op.kind, op.trace_index, ended, errno);
        if let Some(handle) = op.handle_id {
            if let Some(handle) = self.handles_by_id.get_mut(&handle) {
                handle.in_flight_op_count -= 1;
            }
            self.release_handle_if_closed_and_idle(handle);
        }
        waker
    }

    /// Releases a closed handle, its lock and the space of its unlinked file, once no operation is
    /// in flight on it.
    pub(super) fn release_handle_if_closed_and_idle(&mut self, id: u64) {
        if !self.handles_by_id.get(&id).is_some_and(|h| h.closed && h.in_flight_op_count == 0) {
            return;
        }
        let Some(handle) = self.handles_by_id.remove(&id) else { return };
        if self.lock_holder_by_inode.get(&handle.ino) == Some(&id) {
            self.lock_holder_by_inode.remove(&handle.ino);
        }
        self.free_space_if_unlinked_and_closed(handle.ino);
    }

    /// Records that `ino` was unlinked, and frees its space unless it is open.
    pub(super) fn on_unlinked(&mut self, ino: Ino) {
        self.unlinked_inodes.insert(ino);
        self.free_space_if_unlinked_and_closed(ino);
    }

    fn free_space_if_unlinked_and_closed(&mut self, ino: Ino) {
        if self.unlinked_inodes.contains(&ino)
            && !self.handles_by_id.values().any(|h| h.ino == ino)
            && let Some(Node::File(content)) = self.tree.node(ino)
        {
            self.used_bytes = self.used_bytes.saturating_sub(content.allocated_bytes());
        }
    }

    /// Drops unlinked files that are not open and that no power cut can restore.
    pub(super) fn drop_unreachable_inodes(&mut self) {
        if self.unlinked_inodes.is_empty() {
            return;
        }
        let open: BTreeSet<Ino> = self.handles_by_id.values().map(|h| h.ino).collect();
        self.tree.drop_unreachable_inodes(&open);
        let tree = &self.tree;
        self.unlinked_inodes.retain(|ino| tree.node(*ino).is_some());
    }

    /// The bytes used by files that have a name.
    pub(super) fn bytes_used_by_linked_files(&self) -> u64 {
        self.allocated_bytes_of(&self.tree.linked_inodes())
    }

    fn allocated_bytes_of(&self, nodes: &BTreeSet<Ino>) -> u64 {
        let space = |ino: &Ino| match self.tree.node(*ino) {
            Some(Node::File(content)) => Some(content.allocated_bytes()),
            _ => None,
        };
        nodes.iter().filter_map(space).sum()
    }

    /// Recomputes the used space, after names may have been restored or removed.
    pub(super) fn recompute_used_space(&mut self) {
        let mut counted = self.tree.linked_inodes();
        self.unlinked_inodes.retain(|ino| !counted.contains(ino));
        counted.extend(self.handles_by_id.values().map(|h| h.ino));
        self.used_bytes = self.allocated_bytes_of(&counted);
    }

    /// Aborts all operations in flight, and drops every handle and lock. After a power cut, only a
    /// random part of the unsynced changes survives. After a process kill, all applied changes
    /// survive. The result depends only on the state and `rng`.
    pub(super) fn crash(
        &mut self,
        is_power_cut: bool,
        rng: &mut Rng,
    ) -> (Vec<Waker>, Vec<EventTimeTieBreakerAndId>) {
        let mut wakers = Vec::new();
        let mut events = Vec::new();
        let mut in_flight: Vec<u64> = self.in_flight_ops_by_id.keys().copied().collect();
        while !in_flight.is_empty() {
            let id = in_flight.swap_remove(rng.index(in_flight.len()));
            events.extend(self.in_flight_ops_by_id.get(&id).and_then(|op| op.completion_event));
            // Use the crash's seed, not the disk's, to pick which parts of an interrupted write are
            // applied.
            let disk_rng = std::mem::replace(&mut self.rng, rng.fork());
            wakers.extend(self.complete_op(
                id,
                Some(OpOutcome::Crashed { is_power_cut, took_effect: rng.chance(1, 2) }),
            ));
            self.rng = disk_rng;
        }
        self.handles_by_id.clear();
        self.lock_holder_by_inode.clear();
        if is_power_cut {
            self.tree.power_cut(rng);
        }
        self.drop_unreachable_inodes();
        self.recompute_used_space();
        (wakers, events)
    }

    /// Lists the operations in flight, one per line, for the panic message of a stuck run.
    pub(super) fn describe_in_flight_ops(&self) -> String {
        self.in_flight_ops_by_id
            .values()
            .map(|op| {
                let why = if op.stalled_by.is_empty() { "" } else { ", stalled by a fault" };
                format!("  in flight: {}{why}\n", op.description)
            })
            .collect()
    }
}

pub(super) fn stale_handle_error() -> std::io::Error {
    std::io::Error::from_raw_os_error(errno::ESTALE)
}
