//! Changes of directory entries that no sync has made durable yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use super::block_versions::SeqNo;

/// An inode number. It identifies a file, directory or symbolic link independently of its names.
pub(super) type Ino = u64;

/// The entries of one directory.
pub(super) type Entries = BTreeMap<OsString, Ino>;

/// An update of one directory entry: it is set to an inode, or removed.
#[derive(Clone)]
pub(super) struct EntryUpdate {
    pub(super) dir: Ino,
    name: OsString,
    target: Option<Ino>,
    synced: bool,
}

impl EntryUpdate {
    pub(super) fn new(dir: Ino, name: &OsStr, target: Option<Ino>) -> Self {
        EntryUpdate { dir, name: name.to_owned(), target, synced: false }
    }

    pub(super) fn is_for_entry(&self, dir: Ino, name: &OsStr) -> bool {
        self.dir == dir && self.name == name
    }

    pub(super) fn apply(&self, entries: &mut Entries) {
        match self.target {
            Some(ino) => entries.insert(self.name.clone(), ino),
            None => entries.remove(&self.name),
        };
    }
}

/// An atomic change: a creation or removal (one entry update), or a rename (two).
#[derive(Clone)]
struct AtomicDirChange {
    updates: Vec<EntryUpdate>,
    applied_at: SeqNo,
    /// A sync of its directory failed, so no later sync makes it durable.
    sync_failed: bool,
}

/// The changes that are not durable yet, oldest first.
#[derive(Clone, Default)]
pub(super) struct UnsyncedDirChanges {
    list: Vec<AtomicDirChange>,
}

impl UnsyncedDirChanges {
    pub(super) fn push(&mut self, updates: Vec<EntryUpdate>, applied_at: SeqNo) {
        self.list.push(AtomicDirChange { updates, applied_at, sync_failed: false });
    }

    /// The inodes that pending changes refer to.
    pub(super) fn referenced_inodes(&self) -> impl Iterator<Item = Ino> {
        self.list.iter().flat_map(|c| &c.updates).filter_map(|e| e.target)
    }

    /// Handles a successful sync of `dir`. Returns the updates that become durable, in order.
    pub(super) fn take_updates_covered_by_sync(
        &mut self,
        dir: Ino,
        sync_started_at: SeqNo,
    ) -> Vec<EntryUpdate> {
        for change in
            self.list.iter_mut().filter(|c| c.applied_at < sync_started_at && !c.sync_failed)
        {
            for update in change.updates.iter_mut().filter(|e| e.dir == dir) {
                update.synced = true;
            }
        }
        self.take_selected(|updates| updates.iter().all(|e| e.synced))
    }

    /// Handles a failed sync of `dir`: marks the earlier changes of `dir`, so that no later sync
    /// makes them durable.
    pub(super) fn mark_sync_failed(&mut self, dir: Ino, sync_started_at: SeqNo) {
        for change in self.list.iter_mut().filter(|c| c.applied_at < sync_started_at) {
            change.sync_failed |= change.updates.iter().any(|e| e.dir == dir);
        }
    }

    /// Removes the changes that `select` accepts, and all older changes of the same directory
    /// entries, so that an entry's changes are never reordered. Returns their updates in order.
    pub(super) fn take_selected(
        &mut self,
        mut select: impl FnMut(&[EntryUpdate]) -> bool,
    ) -> Vec<EntryUpdate> {
        let mut names: BTreeSet<(Ino, OsString)> = BTreeSet::new();
        let mut rest = Vec::new();
        let mut done = Vec::new();
        for change in std::mem::take(&mut self.list).into_iter().rev() {
            let is_selected = select(&change.updates);
            if is_selected
                || change.updates.iter().any(|e| names.contains(&(e.dir, e.name.clone())))
            {
                names.extend(change.updates.iter().map(|e| (e.dir, e.name.clone())));
                done.push(change);
            } else {
                rest.push(change);
            }
        }
        rest.reverse();
        self.list = rest;
        done.into_iter().rev().flat_map(|change| change.updates).collect()
    }
}
