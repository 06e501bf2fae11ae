//! The pending changes of one block, and which of them a sync or a power cut keeps.

use std::rc::Rc;

use super::Rng;
use super::power_cut::UnsyncedSurvivalPolicy;
use crate::BLOCK;

/// The bytes of one block.
pub(super) type Block = Rc<[u8]>;

/// A sequence number in the total order of all submissions and completions.
pub(super) type SeqNo = u64;

pub(super) fn zeroed_block() -> Block {
    Rc::from([0; BLOCK].as_slice())
}

pub(super) fn copy_with_zeroed_suffix(block: &Block, from: usize) -> Block {
    let mut bytes = block.to_vec();
    bytes[from..].fill(0);
    Rc::from(bytes)
}

#[derive(Clone)]
enum BlockChange {
    Data(Block),
    /// A truncation. The fields are the position from which it zeroed the rest of the block, and
    /// its sequence number.
    TruncatedAt(usize, SeqNo),
}

#[derive(Clone)]
struct BlockVersion {
    change: BlockChange,
    /// The sequence number at which the change was applied.
    applied_at: SeqNo,
    /// A sync that should have covered the change failed, so no later sync makes it durable.
    sync_failed: bool,
}

/// The changes of one block that are not durable, oldest first.
#[derive(Clone, Default)]
pub(super) struct UnsyncedBlockVersions {
    list: Vec<BlockVersion>,
}

impl UnsyncedBlockVersions {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn push_data(&mut self, data: Block, applied_at: SeqNo) {
        self.list.push(BlockVersion {
            change: BlockChange::Data(data),
            applied_at,
            sync_failed: false,
        });
    }

    /// Records a truncation of the file at `from` bytes into the block.
    pub(super) fn push_truncation(&mut self, from: usize, applied_at: SeqNo) {
        let change = BlockChange::TruncatedAt(from, applied_at);
        self.list.push(BlockVersion { change, applied_at, sync_failed: false });
    }

    /// Makes durable the writes that completed before `sync_started_at`, and the truncations up to
    /// the sequence number `truncations_up_to`.
    pub(super) fn persist_changes_before(
        &mut self,
        base: Option<Block>,
        sync_started_at: SeqNo,
        truncations_up_to: SeqNo,
    ) -> Option<Block> {
        self.persist_selected(base, |version| match version.change {
            BlockChange::Data(_) => version.applied_at < sync_started_at && !version.sync_failed,
            BlockChange::TruncatedAt(_, truncated_at) => truncated_at <= truncations_up_to,
        })
    }

    /// Makes only truncations durable, up to the sequence number `truncations_up_to`.
    pub(super) fn persist_truncations(
        &mut self,
        base: Option<Block>,
        truncations_up_to: SeqNo,
    ) -> Option<Block> {
        self.persist_selected(
            base,
            |v| matches!(v.change, BlockChange::TruncatedAt(_, truncated_at) if truncated_at <= truncations_up_to),
        )
    }

    /// Makes the newest change durable.
    pub(super) fn persist_newest(&mut self, base: Option<Block>) -> Option<Block> {
        let newest = self.list.last().map(|v| v.applied_at);
        self.persist_selected(base, |v| Some(v.applied_at) == newest)
    }

    /// Moves the changes that `covered` selects into the durable content.
    fn persist_selected(
        &mut self,
        mut base: Option<Block>,
        covered: impl Fn(&BlockVersion) -> bool,
    ) -> Option<Block> {
        let mut rest: Vec<BlockVersion> = Vec::new();
        for version in self.list.drain(..) {
            match (covered(&version), &version.change) {
                (true, BlockChange::Data(data)) => {
                    base = Some(Rc::clone(data));
                    rest.clear(); // This write supersedes all older versions on the medium.
                }
                (true, BlockChange::TruncatedAt(from, _)) => {
                    base = base.filter(|_| *from != 0).map(|b| copy_with_zeroed_suffix(&b, *from));
                    for older in &mut rest {
                        if let BlockChange::Data(data) = &mut older.change {
                            *data = copy_with_zeroed_suffix(data, *from);
                        }
                    }
                }
                (false, _) => rest.push(version),
            }
        }
        self.list = rest;
        base
    }

    /// Marks the changes that completed before the failed sync started, so that no later sync makes
    /// them durable.
    pub(super) fn mark_sync_failed(&mut self, sync_started_at: SeqNo) {
        for version in self.list.iter_mut().filter(|v| v.applied_at < sync_started_at) {
            version.sync_failed = true;
        }
    }

    /// Returns the block as a power cut leaves it, given that truncations up to `truncations_up_to`
    /// survive. Each atomically written unit (a sector or the whole block) gets the data of a
    /// random version. Surviving truncations that came after that version are then applied to it.
    pub(super) fn after_power_cut(
        &self,
        base: &Block,
        truncations_up_to: SeqNo,
        policy: UnsyncedSurvivalPolicy,
        rng: &mut Rng,
    ) -> Block {
        let mut block = base.to_vec();
        policy.for_each_atomic_write_unit(rng, |unit, rng| {
            let chosen = policy.pick_surviving_sector_version(rng, self.list.len());
            let mut since = 0;
            for (i, version) in self.list[..chosen].iter().enumerate() {
                if let BlockChange::Data(data) = &version.change {
                    block[unit.clone()].copy_from_slice(&data[unit.clone()]);
                    since = i + 1;
                }
            }
            for version in &self.list[since..] {
                if let BlockChange::TruncatedAt(from, truncated_at) = version.change
                    && truncated_at <= truncations_up_to
                {
                    block[unit.start.max(from).min(unit.end)..unit.end].fill(0);
                }
            }
        });
        Rc::from(block)
    }

    /// Applies `change` to the data of every pending write.
    pub(super) fn corrupt_all_versions(&mut self, change: impl Fn(&Block) -> Block) {
        for version in &mut self.list {
            if let BlockChange::Data(data) = &mut version.change {
                *data = change(data);
            }
        }
    }
}
