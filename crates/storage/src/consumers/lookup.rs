//! Determines the offset that applies to a consumer. That takes into account names that are
//! addressed by hash, provisional commits, and groups that have yet to commit.

use super::OffsetsState;
use crate::consumer_key::ConsumerKey;
use crate::provisional_commit::ProvisionalCommit;

/// The partition's side of a [`ProvisionalCommit`].
pub(super) struct UndoableCommit {
    pub(super) commit: ProvisionalCommit,
    /// The offset to restore.
    pub(super) previous: Option<u64>,
}

impl OffsetsState {
    /// Returns the key under which the offset of `key` is stored, and brings that offset up to
    /// date. A name claims an offset that is stored under its hash alone.
    pub(super) fn resolve(&mut self, key: ConsumerKey) -> ConsumerKey {
        let unnamed = key.without_name();
        let first = self.offsets.range(unnamed..).next().map(|(first, _)| *first);
        let stored = match first.filter(|first| first.without_name() == unnamed) {
            Some(first) if key == unnamed || first == unnamed => first,
            _ => key,
        };
        if self.check_usable().is_err() {
            return stored;
        }
        self.settle_commit(stored);
        if key == unnamed || key == stored {
            return stored;
        }
        if let Some(offset) = self.offsets.remove(&stored) {
            self.offsets.insert(key, offset);
            self.last_change_sequence += 1;
        }
        if let Some(undoable) = self.undoable_commits.remove(&stored) {
            self.undoable_commits.insert(key, undoable);
        }
        key
    }

    /// Forgets the provisional commits that were confirmed, and undoes those that were abandoned.
    pub(super) fn settle_commits(&mut self) {
        if self.check_usable().is_ok() {
            let keys: Vec<_> = self.undoable_commits.keys().copied().collect();
            keys.into_iter().for_each(|key| self.settle_commit(key));
        }
    }

    fn settle_commit(&mut self, key: ConsumerKey) {
        let Some(undoable) = self.undoable_commits.get_mut(&key) else { return };
        if undoable.commit.is_abandoned() {
            match undoable.previous {
                Some(previous) => self.offsets.insert(key, previous),
                None => self.offsets.remove(&key),
            };
        } else if !undoable.commit.is_confirmed() {
            return;
        }
        self.last_change_sequence += 1;
        self.undoable_commits.remove(&key);
    }

    /// Each key with the offset that it would have if its provisional commit were undone.
    pub(super) fn confirmed_offsets(&self) -> impl Iterator<Item = (ConsumerKey, Option<u64>)> {
        self.offsets.iter().map(|(key, offset)| {
            let undoable = self.undoable_commits.get(key).filter(|it| !it.commit.is_confirmed());
            (*key, undoable.map_or(Some(*offset), |it| it.previous))
        })
    }

    /// See [`ConsumerOffsets::retention_holders`](super::ConsumerOffsets::retention_holders).
    pub(super) fn retention_holders(
        &self,
        partition: u32,
    ) -> impl Iterator<Item = (ConsumerKey, Option<u64>)> {
        let groups = self.groups.settings.iter().filter(move |it| it.hold.covers(partition));
        let keys = groups.map(|group| ConsumerKey::group(group.id));
        self.confirmed_offsets()
            .chain(keys.filter(|key| !self.offsets.contains_key(key)).map(|key| (key, None)))
    }
}
