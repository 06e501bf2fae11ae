//! The expected content of one node's log. A message's payload is derived from its offset and the
//! node that wrote it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;

use corelog_format::tier::Owner;
use corelog_format::{FileKind, parse_file_name};
use corelog_io::sim::Rng;

pub(super) struct NodeLedger {
    pub(super) number: usize,
    /// The node's durable record of its ownership of the bucket.
    pub(super) owner: Cell<Owner>,
    /// The first offset written by each of this node's predecessors and by the node itself, indexed
    /// by node number.
    pub(super) writer_start_offsets: Vec<u64>,
    /// Every message below this offset was acknowledged as durable.
    pub(super) durable_end: Cell<u64>,
    /// The highest start offset that a completed trim has reported. The log must start between this
    /// and `highest_allowed_start`, the highest offset that a trim has requested.
    pub(super) start_min: Cell<u64>,
    pub(super) start_max: Cell<u64>,
    /// Timestamps of acknowledged batches, by base offset.
    pub(super) timestamps: RefCell<BTreeMap<u64, u64>>,
    /// Whether the node's catalog lists a journal.
    pub(super) has_journal: Cell<bool>,
    /// An earlier version of the bucket's manifest, which injected damage may put back.
    pub(super) older_manifest: RefCell<Option<Vec<u8>>>,
    /// Whether the local manifest was lost and rebuilt. A rebuilt manifest does not record whether
    /// its start offset was set by a trim or estimated from the remaining files. If the local copy
    /// of the bucket's manifest is then lost too, the engine treats the start as an estimate and
    /// adopts the bucket's. That undoes a trim that was not yet published to the bucket.
    pub(super) has_rebuilt_manifest: Cell<bool>,
}

impl NodeLedger {
    pub(super) fn first() -> NodeLedger {
        NodeLedger {
            number: 0,
            owner: Cell::new(Owner { id: 0, sequence: 0, is_claimed: false }),
            writer_start_offsets: vec![0],
            durable_end: Cell::new(0),
            start_min: Cell::new(0),
            start_max: Cell::new(0),
            timestamps: RefCell::default(),
            has_rebuilt_manifest: Cell::new(false),
            older_manifest: RefCell::default(),
            has_journal: Cell::new(false),
        }
    }

    /// Returns the state of a new node that was restored from the bucket with the offsets from
    /// `start` to `end`.
    pub(super) fn restored(&self, owner: Owner, start: u64, end: u64) -> NodeLedger {
        let mut timestamps = self.timestamps.borrow().clone();
        timestamps.split_off(&end);
        NodeLedger {
            number: self.number + 1,
            owner: Cell::new(owner),
            writer_start_offsets: self.writer_start_offsets.iter().copied().chain([end]).collect(),
            durable_end: Cell::new(end),
            start_min: Cell::new(start),
            start_max: Cell::new(start),
            timestamps: RefCell::new(timestamps),
            has_rebuilt_manifest: Cell::new(false),
            older_manifest: RefCell::default(),
            has_journal: Cell::new(false),
        }
    }

    pub(super) fn dir(&self) -> String {
        format!("/{}", self.number)
    }

    /// Returns the first offset of the segment at `path`, if the segment belongs to this node.
    pub(super) fn segment_at(&self, path: &Path) -> Option<u64> {
        let (base, kind) = parse_file_name(path.strip_prefix(self.dir()).ok()?.to_str()?)?;
        (kind == FileKind::Log).then_some(base)
    }

    pub(super) fn payload(&self, offset: u64) -> Vec<u8> {
        let writer =
            self.writer_start_offsets.iter().rposition(|from| *from <= offset).unwrap_or(0);
        let mut rng = Rng::new(offset << 8 | writer as u64);
        let mut payload = vec![0; if rng.chance(1, 12) { 40_000 } else { rng.index(2_000) + 8 }];
        rng.fill(&mut payload);
        payload
    }
}
