//! What one node's log must hold. A message's bytes follow from its offset and the node that wrote it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;

use corelog_format::tier::Owner;
use corelog_format::{FileKind, parse_file_name};
use corelog_io::sim::Rng;

pub(super) struct NodeLedger {
    pub(super) number: usize,
    /// Its durable record of ownership.
    pub(super) owner: Cell<Owner>,
    /// The offset from which each node, up to this one, has written the log.
    pub(super) writer_start_offsets: Vec<u64>,
    /// Everything below was acknowledged as durable.
    pub(super) durable_end: Cell<u64>,
    /// The start is at least the first, which a trim has reported, and at most the second.
    pub(super) start_min: Cell<u64>,
    pub(super) start_max: Cell<u64>,
    /// Timestamps of acknowledged batches, by base offset.
    pub(super) timestamps: RefCell<BTreeMap<u64, u64>>,
    /// Its catalog lists a journal.
    pub(super) has_journal: Cell<bool>,
    /// An earlier version of its manifest in the bucket.
    pub(super) older_manifest: RefCell<Option<Vec<u8>>>,
    /// A rebuilt local manifest does not record whether its start was a trim or a guess. Without the
    /// copy of the bucket's manifest it counts as a guess, which undoes a trim that is not published.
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

    /// The ledger of a node that was restored with the offsets from `start` to `end`.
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

    /// The first offset of the segment at `path`, if it is one of this node.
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
