//! What the replica and truncation scenarios share: one partition on one shard, in a sequence of
//! processes that meet I/O errors and crash, and a backup that links to its segments.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use corelog_format::segment_file_name;
use corelog_io::IoOp;
use corelog_io::sim::{Event, Fault, FaultId, Rng, errno};
use corelog_shard::{ControlError, Shards};
use corelog_storage::{LogConfig, OpenReport};

use crate::Probe;
use crate::journal_tier_setup::{PARTITION_ID, load_journal_for_replay, location, replace_journal};
use crate::simulation::{CheckResult, Simulation};

pub(crate) const INCARNATION: u64 = 1;
pub(crate) const PARTITION_DIR: &str = "/log";
pub(crate) const JOURNAL_PATH: &str = "/journal";

/// Each injected error occurs once, so recovery must succeed within this many attempts.
pub(crate) const RECOVERY_ATTEMPTS_MAX: usize = 20;

/// The number of task polls after which a process counts as stuck.
const TASK_POLLS_MAX: u64 = 2_000_000;

/// The state that survives a crash, and the faults of the current process.
pub(crate) struct Machine {
    simulation: Simulation,
    pub(crate) config: LogConfig,
    pub(crate) is_journaled: bool,
    journal_file_exists: Cell<bool>,
    /// The segments that are hard-linked into a backup.
    linked_segments: RefCell<BTreeSet<PathBuf>>,
    injected_errors: RefCell<Vec<FaultId>>,
    injected_crash: Cell<Option<FaultId>>,
}

pub(crate) fn segment_path(segment: u64) -> PathBuf {
    Path::new(PARTITION_DIR).join(segment_file_name(segment))
}

/// Fails if recovery reports damage, which nothing in these scenarios causes.
pub(crate) fn check_undamaged(report: &OpenReport) -> CheckResult {
    match report.damage.is_empty() && report.altered.is_none() {
        true => Ok(()),
        false => Err(format!("recovery reports damage: {report:?}")),
    }
}

impl Deref for Machine {
    type Target = Simulation;

    fn deref(&self) -> &Simulation {
        &self.simulation
    }
}

impl Machine {
    pub(crate) fn new(simulation: Simulation, config: LogConfig, is_journaled: bool) -> Self {
        Machine {
            simulation,
            config,
            is_journaled,
            journal_file_exists: Cell::default(),
            linked_segments: RefCell::default(),
            injected_errors: RefCell::default(),
            injected_crash: Cell::default(),
        }
    }

    /// Logs and returns the disk operations since the last call. Fails if one has modified a linked
    /// segment, and counts `link_replaced` if one has replaced such a segment.
    pub(crate) fn check_disk_trace(&self, link_replaced: Probe) -> CheckResult<Vec<Event>> {
        let trace = self.take_disk_trace();
        let mut linked = self.linked_segments.borrow_mut();
        for Event { op, path, to, at, errno, .. } in &trace {
            if *op != IoOp::Read || errno.is_some() {
                self.log_event(&format!("    {op:?} {} {at:?} {errno:?}", path.display()));
            }
            let modifies =
                matches!(op, IoOp::Write | IoOp::SetLen | IoOp::Allocate) && at.is_some();
            if modifies && linked.contains(path) {
                return Err(format!("{op:?} modified {}, which a backup shares", path.display()));
            }
            if matches!(op, IoOp::Remove | IoOp::Rename) && errno.is_none() {
                linked.remove(path);
                let is_replaced = to.as_ref().is_some_and(|to| linked.remove(to));
                self.record_coverage_if(is_replaced, link_replaced);
            }
        }
        Ok(trace)
    }

    /// Hard-links a sealed segment, as a backup does.
    pub(crate) fn link_into_backup(&self, segment: u64) -> io::Result<()> {
        self.sim.disk().hard_link(segment_path(segment))?;
        self.linked_segments.borrow_mut().insert(segment_path(segment));
        Ok(())
    }

    /// Injects a crash or an error into one of the next disk operations. Each of `points` is an
    /// operation's kind, a path substring and a typical count.
    pub(crate) fn inject_fault(&self, points: &[(IoOp, &str, u64)], rng: &mut Rng) {
        let (op, path, count) = rng.pick(points);
        let is_crash = self.injected_crash.get().is_none() && rng.chance(3, 5);
        let fault = match is_crash {
            true => Fault::halt(),
            false => Fault::fail(rng.pick(&[errno::EIO, errno::EIO, errno::ENOSPC])),
        };
        let fault = fault.of(op).on(path).from_nth(rng.between(1, count));
        self.log_event(&format!("{fault:?}"));
        let id = self.sim.disk().inject(fault);
        match is_crash {
            true => self.injected_crash.set(Some(id)),
            false => self.injected_errors.borrow_mut().push(id),
        }
    }

    pub(crate) fn has_injected_error_fired(&self) -> bool {
        self.injected_errors.borrow().iter().any(|error| self.sim.disk().hits(*error) > 0)
    }

    /// Runs a process until it ends or reaches an injected crash.
    pub(crate) fn run_process(&self, process: impl Future<Output = CheckResult>) -> CheckResult {
        let ended = self.sim.run_until_halt(TASK_POLLS_MAX, process);
        self.injected_errors.take();
        let has_crashed = self.injected_crash.take().is_some_and(|it| self.sim.disk().hits(it) > 0);
        ended.or(has_crashed.then_some(Ok(()))).ok_or("the process is stuck")?
    }

    /// Passes the previous process's journaled batches to the shard, if the run has a journal.
    pub(crate) async fn load_journal(&self, shards: &Shards) -> CheckResult {
        if !self.is_journaled {
            return Ok(());
        }
        let loaded =
            load_journal_for_replay(JOURNAL_PATH.into(), &self.journal_file_exists, shards);
        loaded.await.map_err(|error| error.to_string())
    }

    pub(crate) async fn replace_journal(&self, shards: &Shards) -> Result<(), Box<dyn Error>> {
        replace_journal(&self.sim, JOURNAL_PATH.into(), &self.journal_file_exists, shards).await
    }

    pub(crate) async fn close_and_open(&self, shards: &Shards) -> Result<OpenReport, ControlError> {
        // The error is ignored, because the partition may already be closed or failed.
        let _ = shards.close(PARTITION_ID).await;
        shards.open(PARTITION_ID, location(PARTITION_DIR, INCARNATION), self.config.clone()).await
    }
}
