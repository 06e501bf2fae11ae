//! The state of a replica run that survives crashes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_format::segment_file_name;
use corelog_io::IoOp;
use corelog_io::sim::{Event, Rng, Sim};
use corelog_storage::{LogConfig, SEGMENT_BYTES_MIN, SharedLimits, Snapshot};

use super::Checked;
use super::oracle::{Content, Oracle, Seen};
use crate::history::History;
use crate::params::one_of;
use crate::{Probe, Probes, Scenario};

/// The partition's directory.
pub(super) const DIR: &str = "/replica";

pub(super) struct World {
    pub(super) sim: Sim,
    pub(super) config: LogConfig,
    pub(super) limits: SharedLimits,
    pub(super) oracle: RefCell<Oracle>,
    pub(super) history: RefCell<History>,
    pub(super) probes: RefCell<Probes>,
    /// Segments that a backup shares.
    linked: RefCell<BTreeSet<PathBuf>>,
}

pub(super) fn segment_path(segment: u64) -> PathBuf {
    Path::new(DIR).join(segment_file_name(segment))
}

impl World {
    pub(super) fn new(rng: &mut Rng, events: usize) -> Self {
        let config = LogConfig {
            segment_bytes: SEGMENT_BYTES_MIN,
            enforce_fsync: rng.chance(1, 3),
            preallocate_segments: rng.chance(1, 4),
            flush_after: Duration::from_micros(one_of(rng, &[1, 500, 100_000])),
            index_step: one_of(rng, &[4 << 10, 64 << 10]),
            ..LogConfig::default()
        };
        let limits = SharedLimits {
            cache_bytes: one_of(rng, &[0, 64 << 10, 16 << 20]),
            open_files: one_of(rng, &[1, 256]),
            write_bytes: one_of(rng, &[64 << 10, 1 << 20]),
            read_bytes: one_of(rng, &[64 << 10, 1 << 20]),
            read_ahead_bytes: one_of(rng, &[0, 16 << 20]),
            ..SharedLimits::default()
        };
        World {
            sim: Sim::new(rng.next_u64()),
            oracle: RefCell::new(Oracle::new(config.enforce_fsync)),
            history: RefCell::new(History::new(events)),
            probes: RefCell::new(Probes::of(Scenario::Replica)),
            linked: RefCell::default(),
            config,
            limits,
        }
    }

    pub(super) fn hit(&self, probe: Probe) {
        self.probes.borrow_mut().hit(probe);
    }

    /// Records the disk operations since the last call, then `event`. Fails if one of them modified
    /// a linked segment.
    pub(super) fn note(&self, event: &str) -> Checked {
        let (trace, now_us) = (self.sim.disk().trace(), self.sim.clock().elapsed().as_micros());
        self.sim.disk().clear_trace();
        let mut history = self.history.borrow_mut();
        history.hash_disk(&trace);
        for Event { op, path, to, at, errno, .. } in &trace {
            let modifies =
                matches!(op, IoOp::Write | IoOp::SetLen | IoOp::Allocate) && at.is_some();
            let is_step = matches!(op, IoOp::Sync | IoOp::SyncDir | IoOp::Rename | IoOp::Remove);
            if modifies || is_step || errno.is_some() {
                let at = at.map(|at| format!(" at {at}")).unwrap_or_default();
                let errno = errno.map(|errno| format!(": errno {errno}")).unwrap_or_default();
                history.note(now_us as u64, &format!("    {op:?} {}{at}{errno}", path.display()));
            }
            let mut linked = self.linked.borrow_mut();
            if modifies && linked.contains(path) {
                return Err(format!("{op:?} modified {}, which a backup shares", path.display()));
            }
            if matches!(op, IoOp::Remove | IoOp::Rename) {
                linked.remove(path);
            }
            if to.as_ref().is_some_and(|to| linked.remove(to)) {
                self.hit(Probe::LinkCopied);
            }
        }
        history.note(now_us as u64, event);
        Ok(())
    }

    /// Links the snapshot's sealed segments, as a backup does, and returns what the backup holds.
    pub(super) fn back_up(&self, snapshot: &Snapshot) -> Checked<Seen> {
        let (disk, end, mut bytes) = (self.sim.disk(), snapshot.end(), Vec::new());
        let lost = |error| format!("a segment of {snapshot:?} is lost: {error}");
        for path in snapshot.sealed().iter().copied().map(segment_path) {
            bytes.extend(disk.contents(&path).map_err(lost)?);
            // Reserved space may remain if a seal's sync has failed. No batch here ends in a zero.
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            disk.hard_link(&path).map_err(lost)?;
            self.linked.borrow_mut().insert(path);
        }
        let mut active = disk.contents(segment_path(end.segment)).map_err(lost)?;
        active.truncate(end.position as usize);
        bytes.extend(active);
        let first = snapshot.sealed().first().copied().unwrap_or(end.segment);
        Ok(Seen { offsets: first..end.next_offset, content: Content::Batches(bytes) })
    }
}
