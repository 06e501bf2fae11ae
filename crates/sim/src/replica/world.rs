//! The state of a replica run that survives crashes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::BatchHeader;
use corelog_io::IoOp;
use corelog_io::sim::{Event, Rng};
use corelog_storage::{LogConfig, SEGMENT_BYTES_MIN, SharedLimits, Snapshot};

use super::CheckResult;
use super::oracle::{Oracle, ReadContent, ReadResult};
use super::remote_copies::{BatchesOnPeers, SimulatedBucket};
use crate::Probe;
use crate::journal_tier_setup::{BacklogState, segment_offset_in};
use crate::simulation::{RunSettings, Simulation};
use crate::single_partition::{JOURNAL_PATH, Machine, PARTITION_DIR, segment_path};

pub(super) struct World {
    machine: Machine,
    pub(super) limits: SharedLimits,
    pub(super) oracle: RefCell<Oracle>,
    pub(super) backlog: Cell<BacklogState>,
    pub(super) tier: Option<SimulatedBucket>,
    /// The other replicas, from which missing batches are fetched. Only runs with peers create
    /// offsets without batches.
    pub(super) peers: Option<Arc<BatchesOnPeers>>,
}

impl Deref for World {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl World {
    pub(super) fn new(settings: RunSettings, rng: &mut Rng) -> Self {
        let config = LogConfig {
            segment_bytes: SEGMENT_BYTES_MIN,
            enforce_fsync: rng.chance(1, 3),
            preallocate_segments: rng.chance(1, 4),
            flush_after: Duration::from_micros(rng.pick(&[1, 500, 100_000])),
            index_step: rng.pick(&[4 << 10, 64 << 10]),
            ..LogConfig::default()
        };
        let limits = SharedLimits {
            cache_bytes: rng.pick(&[0, 64 << 10, 16 << 20]),
            open_files: rng.pick(&[1, 256]),
            write_bytes: rng.pick(&[64 << 10, 1 << 20]),
            read_bytes: rng.pick(&[64 << 10, 1 << 20]),
            read_ahead_bytes: rng.pick(&[0, 16 << 20]),
            ..SharedLimits::default()
        };
        let simulation = Simulation::new(settings, rng.next_u64());
        let tier = rng.chance(1, 3).then(|| SimulatedBucket::random(&simulation.sim, rng));
        let is_journaled = rng.chance(1, if tier.is_some() { 2 } else { 4 });
        World {
            backlog: Cell::default(),
            peers: rng.chance(1, 2).then(Arc::default),
            tier,
            oracle: RefCell::new(Oracle::new(config.enforce_fsync)),
            machine: Machine::new(simulation, config, is_journaled),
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
        let files = self.sim.disk().files();
        files.iter().filter_map(|path| segment_offset_in(PARTITION_DIR, path)).max().unwrap_or(0)
    }

    /// Updates `backlog`, and counts the coverage probes that a disk operation reaches.
    fn record_disk_event_coverage(&self, event: &Event) {
        let segment = segment_offset_in(PARTITION_DIR, &event.path);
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

    /// Checks and records the disk operations since the last call, then `event`.
    pub(super) fn log_with_disk_trace(&self, event: &str) -> CheckResult {
        let trace = self.check_disk_trace(Probe::LinkCopied)?;
        trace.iter().for_each(|event| self.record_disk_event_coverage(event));
        self.log_event(event);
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
            if *segment >= from {
                bytes.extend(disk.contents(segment_path(*segment)).map_err(lost)?);
            }
            // Strip preallocated zeros, which may remain if the sync during sealing failed. No
            // generated batch ends in a zero.
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            self.link_into_backup(*segment).map_err(lost)?;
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
