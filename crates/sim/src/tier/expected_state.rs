//! The expected content of one node's log. A message's payload is derived from its offset and the
//! node that wrote it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use corelog_format::journal_file_name;
use corelog_format::tier::{Owner, PublishedManifest};
use corelog_io::sim::Rng;

pub(super) struct ExpectedNodeState {
    pub(super) node_number: usize,
    /// The node's durable record of its ownership of the bucket.
    pub(super) bucket_owner_record: Cell<Owner>,
    /// The first offset written by each of this node's predecessors and by the node itself, indexed
    /// by node number.
    pub(super) first_written_offset_by_node: Vec<u64>,
    /// Every message below this offset was acknowledged as durable.
    pub(super) durable_end: Cell<u64>,
    /// The highest start offset that a completed trim has reported. The log must start between this
    /// and `highest_allowed_start`, the highest offset that a trim has requested.
    pub(super) lowest_allowed_start: Cell<u64>,
    pub(super) highest_allowed_start: Cell<u64>,
    /// The highest offset of an exact trim that must be in effect, and the highest that may be. Polls
    /// begin between the two, or at the start of the oldest segment if that is higher.
    pub(super) lowest_exact_start: Cell<u64>,
    pub(super) highest_exact_start: Cell<u64>,
    /// Timestamps of acknowledged batches, by base offset.
    pub(super) timestamps_by_base_offset: RefCell<BTreeMap<u64, u64>>,
    /// Whether the node's catalog lists a journal.
    pub(super) has_journal: Cell<bool>,
    /// An earlier version of the bucket's manifest, which injected damage may put back.
    pub(super) earlier_bucket_manifest: RefCell<Option<Vec<u8>>>,
    /// Whether the local manifest was lost and rebuilt. A rebuilt manifest does not record whether
    /// its start offset was set by a trim or estimated from the remaining files. If the local copy
    /// of the bucket's manifest is then lost too, the engine treats the start as an estimate and
    /// adopts the bucket's. That undoes a trim that was not yet published to the bucket.
    pub(super) has_rebuilt_manifest: Cell<bool>,
}

impl ExpectedNodeState {
    pub(super) fn for_first_node() -> ExpectedNodeState {
        ExpectedNodeState {
            node_number: 0,
            bucket_owner_record: Cell::new(Owner { id: 0, sequence: 0, is_claimed: false }),
            first_written_offset_by_node: vec![0],
            durable_end: Cell::new(0),
            lowest_allowed_start: Cell::new(0),
            highest_allowed_start: Cell::new(0),
            lowest_exact_start: Cell::new(0),
            highest_exact_start: Cell::new(0),
            timestamps_by_base_offset: RefCell::default(),
            has_rebuilt_manifest: Cell::new(false),
            earlier_bucket_manifest: RefCell::default(),
            has_journal: Cell::new(false),
        }
    }

    /// Returns the state of a new node that was restored from the bucket's `manifest`.
    pub(super) fn for_restored_node(
        &self,
        owner: Owner,
        manifest: &PublishedManifest,
    ) -> ExpectedNodeState {
        let start = manifest.start;
        let end = manifest.end();
        let mut timestamps = self.timestamps_by_base_offset.borrow().clone();
        timestamps.split_off(&end);
        ExpectedNodeState {
            node_number: self.node_number + 1,
            bucket_owner_record: Cell::new(owner),
            first_written_offset_by_node: [&self.first_written_offset_by_node[..], &[end]].concat(),
            durable_end: Cell::new(end),
            lowest_allowed_start: Cell::new(start),
            highest_allowed_start: Cell::new(start.max(manifest.visible_start)),
            lowest_exact_start: Cell::new(manifest.visible_start),
            highest_exact_start: Cell::new(manifest.visible_start),
            timestamps_by_base_offset: RefCell::new(timestamps),
            ..ExpectedNodeState::for_first_node()
        }
    }

    pub(super) fn dir(&self) -> String {
        format!("/{}", self.node_number)
    }

    /// The path of the node's journal, which half of the seeds use.
    pub(super) fn journal_path(&self) -> PathBuf {
        Path::new("/").join(journal_file_name(self.node_number as u32))
    }

    pub(super) fn payload(&self, offset: u64) -> Vec<u8> {
        let writer =
            self.first_written_offset_by_node.iter().rposition(|from| *from <= offset).unwrap_or(0);
        let mut rng = Rng::new(offset << 8 | writer as u64);
        let mut payload = vec![0; if rng.chance(1, 12) { 40_000 } else { rng.index(2_000) + 8 }];
        rng.fill(&mut payload);
        payload
    }
}
