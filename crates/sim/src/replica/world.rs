//! The state of a replica run that survives crashes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corelog_format::BatchHeader;
use corelog_format::{FileKind, parse_file_name, segment_file_name};
use corelog_io::IoOp;
use corelog_io::sim::{Event, Rng, Sim};
use corelog_storage::{LogConfig, SEGMENT_BYTES_MIN, SharedLimits, Snapshot};

use super::CheckResult;
use super::oracle::{Oracle, ReadContent, ReadResult};
use super::remote_copies::{BatchesOnPeers, SimulatedBucket};
use crate::history::History;
use crate::journal_tier_setup::BacklogState;
use crate::params::choose_one_of;
use crate::{CoverageCounts, Probe, Scenario};

pub(super) const PARTITION_DIR: &str = "/replica";
pub(super) const JOURNAL_PATH: &str = "/journal";

pub(super) struct World {
    pub(super) sim: Sim,
    pub(super) config: LogConfig,
    pub(super) limits: SharedLimits,
    pub(super) oracle: RefCell<Oracle>,
    pub(super) history: RefCell<History>,
    pub(super) probes: RefCell<CoverageCounts>,
    pub(super) is_journaled: bool,
    pub(super) journal_file_exists: Cell<bool>,
    pub(super) backlog: Cell<BacklogState>,
    pub(super) tier: Option<SimulatedBucket>,
    /// The other replicas, from which missing batches are fetched. Only runs with peers create
    /// offsets without batches.
    pub(super) peers: Option<Arc<BatchesOnPeers>>,
    /// The segments that are hard-linked into a backup.
    segments_linked_into_backup: RefCell<BTreeSet<PathBuf>>,
}

pub(super) fn segment_path(segment: u64) -> PathBuf {
    Path::new(PARTITION_DIR).join(segment_file_name(segment))
}

fn segment_offset_from_path(path: &Path) -> Option<u64> {
    let (segment, kind) = parse_file_name(path.strip_prefix(PARTITION_DIR).ok()?.to_str()?)?;
    (kind == FileKind::Log).then_some(segment)
}

impl World {
    pub(super) fn new(rng: &mut Rng, events: usize) -> Self {
        let config = LogConfig {
            segment_bytes: SEGMENT_BYTES_MIN,
            enforce_fsync: rng.chance(1, 3),
            preallocate_segments: rng.chance(1, 4),
            flush_after: Duration::from_micros(choose_one_of(rng, &[1, 500, 100_000])),
            index_step: choose_one_of(rng, &[4 << 10, 64 << 10]),
            ..LogConfig::default()
        };
        let limits = SharedLimits {
            cache_bytes: choose_one_of(rng, &[0, 64 << 10, 16 << 20]),
            open_files: choose_one_of(rng, &[1, 256]),
            write_bytes: choose_one_of(rng, &[64 << 10, 1 << 20]),
            read_bytes: choose_one_of(rng, &[64 << 10, 1 << 20]),
            read_ahead_bytes: choose_one_of(rng, &[0, 16 << 20]),
            ..SharedLimits::default()
        };
        let sim = Sim::new(rng.next_u64());
        let tier = rng.chance(1, 3).then(|| SimulatedBucket::random(&sim, rng));
        World {
            is_journaled: rng.chance(1, if tier.is_some() { 2 } else { 4 }),
            journal_file_exists: Cell::default(),
            backlog: Cell::default(),
            peers: rng.chance(1, 2).then(Arc::default),
            tier,
            sim,
            oracle: RefCell::new(Oracle::new(config.enforce_fsync)),
            history: RefCell::new(History::new(events)),
            probes: RefCell::new(CoverageCounts::new(Scenario::Replica)),
            segments_linked_into_backup: RefCell::default(),
            config,
            limits,
        }
    }

    /// Whether the run models a replicated state machine, in which no process may replace a batch
    /// that was once visible.
    pub(super) fn has_raft_like_workload(&self) -> bool {
        self.is_journaled || self.tier.is_some()
    }

    /// The first offset of the last segment.
    pub(super) fn active_segment_first_offset(&self) -> u64 {
        self.sim
            .disk()
            .files()
            .iter()
            .filter_map(|path| segment_offset_from_path(path))
            .max()
            .unwrap_or(0)
    }

    /// Updates `backlog`, and counts the coverage probes that a disk operation reaches.
    fn record_disk_event_coverage(&self, event: &Event) {
        let segment = segment_offset_from_path(&event.path);
        self.backlog
            .update(|it| it.after_disk_event(event, JOURNAL_PATH.as_ref(), segment.is_some()));
        if event.op == IoOp::Rename && event.path.ends_with("repair.tmp") {
            self.record_coverage(Probe::HoleFilled);
        }
        if event.op == IoOp::Remove
            && self.backlog.get() == BacklogState::Draining
            && self.tier.is_some()
            && segment.is_some_and(|segment| self.oracle.borrow().must_retain_offset(segment))
        {
            self.record_coverage(Probe::ReplicaEvictedInDrain);
        }
    }

    pub(super) fn record_coverage(&self, probe: Probe) {
        self.probes.borrow_mut().record_reached(probe);
    }

    /// Records the disk operations since the last call, then `event`. Fails if an operation
    /// modified a segment that is hard-linked into a backup.
    pub(super) fn log_event(&self, event: &str) -> CheckResult {
        let trace = self.sim.disk().trace();
        let now_us = self.sim.clock().elapsed().as_micros();
        self.sim.disk().clear_trace();
        let mut history = self.history.borrow_mut();
        history.hash_disk_events(&trace);
        trace.iter().for_each(|event| self.record_disk_event_coverage(event));
        for Event { op, path, to, at, errno, .. } in &trace {
            let modifies =
                matches!(op, IoOp::Write | IoOp::SetLen | IoOp::Allocate) && at.is_some();
            let is_step = matches!(op, IoOp::Sync | IoOp::SyncDir | IoOp::Rename | IoOp::Remove);
            if modifies || is_step || errno.is_some() {
                let at = at.map(|at| format!(" at {at}")).unwrap_or_default();
                let errno = errno.map(|errno| format!(": errno {errno}")).unwrap_or_default();
                history.record(now_us as u64, &format!("    {op:?} {}{at}{errno}", path.display()));
            }
            let mut linked = self.segments_linked_into_backup.borrow_mut();
            if modifies && linked.contains(path) {
                return Err(format!("{op:?} modified {}, which a backup shares", path.display()));
            }
            if matches!(op, IoOp::Remove | IoOp::Rename) {
                linked.remove(path);
            }
            if to.as_ref().is_some_and(|to| linked.remove(to)) {
                self.record_coverage(Probe::LinkCopied);
            }
        }
        history.record(now_us as u64, event);
        Ok(())
    }

    /// Checks that each offset of a snapshot is in a file, in the bucket, or reported as missing.
    /// An offset that a file holds may be reported as missing only after a read error.
    pub(super) fn check_snapshot_completeness(
        &self,
        snapshot: &Snapshot,
        has_had_error: bool,
    ) -> CheckResult {
        let mut stored = BTreeSet::new();
        let missing = snapshot.missing();
        for segment in snapshot.sealed() {
            let bytes = self.sim.disk().contents(segment_path(*segment)).unwrap_or_default();
            let mut rest = &bytes[..];
            while let Ok(batch) = BatchHeader::parse(rest)
                && let Some(after) = rest.get(batch.batch_length as usize..)
            {
                stored.extend((batch.base_offset..).take(batch.message_count as usize));
                rest = after;
            }
        }
        for offset in snapshot.evicted().start..snapshot.end().segment {
            let is_in_bucket = snapshot.remote().is_some_and(|known| match known.holding(offset) {
                Some(object) => !object.is_damaged,
                // The local copy of the bucket's manifest may be outdated.
                None => (known.end()..snapshot.evicted().end).contains(&offset),
            });
            let is_reported = missing.iter().any(|it| it.contains(&offset));
            match (stored.contains(&offset), is_reported) {
                (false, false) if !is_in_bucket => {
                    return Err(format!("a backup silently lacks offset {offset}: {snapshot:?}"));
                }
                (true, true) if !has_had_error => {
                    return Err(format!(
                        "a backup reports offset {offset}, which it has: {snapshot:?}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Hard-links the snapshot's sealed segments, as a backup does. Returns the backup's content,
    /// starting with the first segment at or after offset `from`.
    pub(super) fn back_up(&self, snapshot: &Snapshot, from: u64) -> CheckResult<ReadResult> {
        let disk = self.sim.disk();
        let end = snapshot.end();
        let mut bytes = Vec::new();
        let lost = |error| format!("a segment of {snapshot:?} is lost: {error}");
        for segment in snapshot.sealed() {
            let path = segment_path(*segment);
            if *segment >= from {
                bytes.extend(disk.contents(&path).map_err(lost)?);
            }
            // Strip preallocated zeros, which may remain if the sync during sealing failed. No
            // generated batch ends in a zero.
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            disk.hard_link(&path).map_err(lost)?;
            self.segments_linked_into_backup.borrow_mut().insert(path);
        }
        let mut active = disk.contents(segment_path(end.segment)).map_err(lost)?;
        active.truncate(end.position as usize);
        bytes.extend(active);
        let mut next = end.next_offset;
        for batch in snapshot.journaled() {
            bytes.extend(batch);
            next +=
                u64::from(BatchHeader::parse(batch).map_err(|why| why.to_string())?.message_count);
        }
        let first = snapshot.sealed().iter().copied().find(|it| *it >= from).unwrap_or(end.segment);
        let content = if from > 0 || self.tier.is_some() {
            ReadContent::LastBatchesOfBackup(bytes)
        } else {
            ReadContent::Batches(bytes)
        };
        Ok(ReadResult { offsets: first..next, content })
    }
}
