//! Rebuilds the entries from the records of the Raft WAL, and decides whether damage has lost any
//! entries. It does no I/O.

use super::identity::Identity;
use super::state::{EntrySlot, StoreState};
use super::wal::{ReplayItem, WalRecord};
use crate::entry::Entry;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum EntryContinuity {
    #[default]
    Contiguous,
    /// A damaged range was skipped. The next entry shows whether it held any entries.
    UnknownAfterDamage,
    /// Entries are missing, so the later ones cannot be used.
    EntriesMissing,
}

#[derive(Default)]
pub(super) struct WalReplay {
    pub(super) state: StoreState,
    /// The entries below this index are known to have been durable, with their batches.
    pub(super) flushed_below_index: u64,
    pub(super) has_damage: bool,
    /// The index of the first entry after the checkpoint.
    first_index_after_checkpoint: u64,
    continuity: EntryContinuity,
    /// The offset in the Raft WAL after the last damaged range.
    intact_from_wal_offset: u64,
    /// Whether damage follows the last `WalRecord::HardState`, so that a newer hard state may be
    /// lost.
    may_lack_hard_state: bool,
}

impl WalReplay {
    pub(super) fn new(first_index: u64) -> WalReplay {
        WalReplay { first_index_after_checkpoint: first_index, ..WalReplay::default() }
    }

    pub(super) fn process(&mut self, item: ReplayItem) {
        match item {
            ReplayItem::StartOffset(offset) => self.intact_from_wal_offset = offset,
            ReplayItem::DamagedUpTo(end) => {
                (self.intact_from_wal_offset, self.has_damage, self.may_lack_hard_state) =
                    (end, true, true);
                if self.continuity == EntryContinuity::Contiguous {
                    self.continuity = EntryContinuity::UnknownAfterDamage;
                }
            }
            ReplayItem::WalRecord(_, WalRecord::HardState(hard_state)) => {
                (self.state.hard_state, self.may_lack_hard_state) = (hard_state, false)
            }
            ReplayItem::WalRecord(_, WalRecord::Suspect) => self.state.hard_state.is_suspect = true,
            ReplayItem::WalRecord(_, WalRecord::Truncate(from)) => self.truncate(from),
            ReplayItem::WalRecord(at, WalRecord::Entry { entry, inline_at, flushed }) => {
                self.process_entry(at, entry, inline_at, flushed)
            }
        }
    }

    fn truncate(&mut self, from: u64) {
        self.state.entries_by_index.split_off(&from);
        self.flushed_below_index = from.min(self.flushed_below_index);
        if from <= self.first_index_after_checkpoint {
            // No lost entry matters any more: this truncation discards the entries from `from` on,
            // and the checkpoint covers all earlier ones.
            self.continuity = EntryContinuity::Contiguous;
        }
    }

    fn process_entry(&mut self, at: u64, entry: Entry, inline_at: Option<u64>, flushed: u64) {
        let id = entry.log_id;
        if self.continuity != EntryContinuity::Contiguous
            && id.index <= self.first_index_after_checkpoint
        {
            self.truncate(id.index);
        }
        if id.index < self.first_index_after_checkpoint {
            return;
        }
        let follows = match self.continuity {
            // The index may be lower than the previous one, because a rewrite of the Raft WAL
            // repeats entries.
            EntryContinuity::Contiguous => id.index <= self.next_index(),
            // An entry with the next index and the same leader shows that the damage hid no entry,
            // because logs that agree on an entry agree on all earlier ones.
            EntryContinuity::UnknownAfterDamage => self
                .state
                .last_log_id()
                .is_some_and(|last| (last.leader_id, last.index + 1) == (id.leader_id, id.index)),
            EntryContinuity::EntriesMissing => false,
        };
        if follows && inline_at.is_none_or(|at| at >= self.intact_from_wal_offset) {
            (self.continuity, self.flushed_below_index) = (EntryContinuity::Contiguous, flushed);
            self.state.push(EntrySlot {
                entry,
                wal_offset: Some(inline_at.unwrap_or(at)),
                is_batch_stored_in_wal: inline_at.is_some(),
            });
        } else {
            self.continuity = EntryContinuity::EntriesMissing;
        }
    }

    pub(super) fn next_index(&self) -> u64 {
        self.state.next_index().max(self.first_index_after_checkpoint)
    }

    /// Completes the node's hard state from `identity`. Returns the reason to believe that entries
    /// were lost, if there is any.
    ///
    /// # Errors
    /// The vote is lost.
    pub(super) fn finish_and_detect_loss(
        &mut self,
        identity: Option<Identity>,
    ) -> Result<Option<&'static str>, &'static str> {
        let mut loss = (self.continuity != EntryContinuity::Contiguous)
            .then_some("the entry log lacks entries after the checkpoint");
        let next = self.next_index();
        let hard_state = &mut self.state.hard_state;
        let Some(identity) = identity.filter(|it| [0, it.id].contains(&hard_state.id)) else {
            return if self.may_lack_hard_state { Err("its vote is lost") } else { Ok(loss) };
        };
        let is_ahead = hard_state.id == 0
            || identity.vote > hard_state.vote
            || identity.staging_until > hard_state.staging_until
            || (identity.cluster.is_some() && hard_state.cluster.is_none());
        if is_ahead && !self.may_lack_hard_state {
            loss = Some("the entry log is missing or outdated");
        } else if identity.checkpointed >= Some(next) {
            loss = Some("the checkpoint is missing or outdated");
        } else if self.may_lack_hard_state
            && identity.staging_until >= Some(self.first_index_after_checkpoint)
        {
            loss = Some("the progress of a snapshot is lost");
        }
        if is_ahead {
            identity.copy_to(hard_state);
        }
        hard_state.is_suspect |= identity.is_suspect;
        Ok(loss)
    }
}
