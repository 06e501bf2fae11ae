//! Rebuilds the entries from the records of the entry log, and decides whether damage has cost any. No I/O.

use super::identity::Identity;
use super::state::{Slot, State};
use super::wal::{Found, Record};
use crate::entry::Entry;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Continuity {
    #[default]
    Whole,
    /// The next entry shows whether the damage before it matters.
    AfterHole,
    /// Entries are missing, so the later ones are of no use.
    Broken,
}

#[derive(Default)]
pub(super) struct Replay {
    pub(super) state: State,
    /// The entries below this index are known to have been durable, with their batches.
    pub(super) was_flushed: u64,
    pub(super) has_hole: bool,
    /// The first entry after the checkpoint.
    first: u64,
    continuity: Continuity,
    /// The offset after the last hole.
    sound_from: u64,
    /// A hole follows the last `Own`.
    may_lack_own: bool,
}

impl Replay {
    pub(super) fn new(first: u64) -> Replay {
        Replay { first, ..Replay::default() }
    }

    pub(super) fn take(&mut self, found: Found) {
        match found {
            Found::Start(offset) => self.sound_from = offset,
            Found::Hole(end) => {
                (self.sound_from, self.has_hole, self.may_lack_own) = (end, true, true);
                if self.continuity == Continuity::Whole {
                    self.continuity = Continuity::AfterHole;
                }
            }
            Found::Record(_, Record::Own(own)) => {
                (self.state.own, self.may_lack_own) = (own, false)
            }
            Found::Record(_, Record::Suspect) => self.state.own.is_suspect = true,
            Found::Record(_, Record::Truncate(from)) => self.truncate(from),
            Found::Record(at, Record::Entry { entry, inline_at, flushed }) => {
                self.entry(at, entry, inline_at, flushed)
            }
        }
    }

    fn truncate(&mut self, from: u64) {
        self.state.slots.split_off(&from);
        self.was_flushed = from.min(self.was_flushed);
        if from <= self.first {
            // The checkpoint covers whatever was lost.
            self.continuity = Continuity::Whole;
        }
    }

    fn entry(&mut self, at: u64, entry: Entry, inline_at: Option<u64>, flushed: u64) {
        let id = entry.log_id;
        if self.continuity != Continuity::Whole && id.index <= self.first {
            self.truncate(id.index);
        }
        if id.index < self.first {
            return;
        }
        let follows = match self.continuity {
            // A rewrite repeats entries.
            Continuity::Whole => id.index <= self.next_index(),
            // Logs that agree on an entry agree on all earlier ones.
            Continuity::AfterHole => self
                .state
                .last()
                .is_some_and(|last| (last.leader_id, last.index + 1) == (id.leader_id, id.index)),
            Continuity::Broken => false,
        };
        if follows && inline_at.is_none_or(|at| at >= self.sound_from) {
            (self.continuity, self.was_flushed) = (Continuity::Whole, flushed);
            self.state.push(Slot {
                entry,
                at: Some(inline_at.unwrap_or(at)),
                is_inline: inline_at.is_some(),
            });
        } else {
            self.continuity = Continuity::Broken;
        }
    }

    pub(super) fn next_index(&self) -> u64 {
        self.state.next_index().max(self.first)
    }

    /// Completes the node's own record from `identity`. Returns the evidence that entries were lost, if any.
    ///
    /// # Errors
    /// The vote is lost.
    pub(super) fn finish(
        &mut self,
        identity: Option<Identity>,
    ) -> Result<Option<&'static str>, &'static str> {
        let mut loss = (self.continuity != Continuity::Whole)
            .then_some("the entry log lacks entries after the checkpoint");
        let (next, own) = (self.next_index(), &mut self.state.own);
        let Some(identity) = identity.filter(|it| [0, it.id].contains(&own.id)) else {
            return if self.may_lack_own { Err("its vote is lost") } else { Ok(loss) };
        };
        let is_ahead = own.id == 0
            || identity.vote > own.vote
            || identity.staging_until > own.staging_until
            || (identity.cluster.is_some() && own.cluster.is_none());
        if is_ahead && !self.may_lack_own {
            loss = Some("the entry log is missing or outdated");
        } else if identity.checkpointed >= Some(next) {
            loss = Some("the checkpoint is missing or outdated");
        } else if self.may_lack_own && identity.staging_until >= Some(self.first) {
            loss = Some("the progress of a snapshot is lost");
        }
        if is_ahead {
            identity.copy_to(own);
        }
        own.is_suspect |= identity.is_suspect;
        Ok(loss)
    }
}
