//! The directory tree. An entry's durability is independent of the durability of the file that it
//! names.
//!
//! A directory has visible entries and durable entries. Every creation, removal and rename is
//! pending until its directory is synced (for a rename, both directories). A power cut keeps or
//! loses each pending change. Changes of one name keep their order, and a rename is atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path, PathBuf};

use super::Rng;
use super::block_versions::SeqNo;
use super::dir_entries::{Entries, EntryUpdate, Ino, UnsyncedDirChanges};
use super::fault::errno;
use super::file_content::FileContent;
use super::power_cut::UnsyncedSurvivalPolicy;

pub(super) const ROOT: Ino = 1;

#[derive(Clone)]
pub(super) enum Node {
    File(FileContent),
    Dir {
        visible: Entries,
        durable: Entries,
    },
    /// A symbolic link. It is never followed, and exists to test that links are rejected.
    Symlink,
}

impl Node {
    pub(super) fn empty_dir() -> Node {
        Node::Dir { visible: Entries::new(), durable: Entries::new() }
    }
}

/// All inodes of a disk, and the pending changes of its directories.
#[derive(Clone)]
pub(super) struct DirTree {
    nodes: BTreeMap<Ino, Node>,
    unsynced_changes: UnsyncedDirChanges,
    next_ino: Ino,
}

fn os_error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

impl DirTree {
    pub(super) fn new() -> Self {
        let nodes = BTreeMap::from([(ROOT, Node::empty_dir())]);
        DirTree { nodes, unsynced_changes: UnsyncedDirChanges::default(), next_ino: ROOT + 1 }
    }

    pub(super) fn node(&self, ino: Ino) -> Option<&Node> {
        self.nodes.get(&ino)
    }

    /// The content of `ino`, which must be a regular file.
    pub(super) fn content(&self, ino: Ino) -> &FileContent {
        match self.nodes.get(&ino) {
            Some(Node::File(content)) => content,
            _ => unreachable!("node {ino} is an open file"),
        }
    }

    pub(super) fn content_mut(&mut self, ino: Ino) -> &mut FileContent {
        match self.nodes.get_mut(&ino) {
            Some(Node::File(content)) => content,
            _ => unreachable!("node {ino} is an open file"),
        }
    }

    fn entries(&self, ino: Ino) -> io::Result<&Entries> {
        match self.nodes.get(&ino) {
            Some(Node::Dir { visible, .. }) => Ok(visible),
            Some(_) => Err(os_error(errno::ENOTDIR)),
            None => Err(os_error(errno::ENOENT)),
        }
    }

    /// Resolves `path` to its inode, without following symbolic links.
    pub(super) fn resolve_path(&self, path: &Path) -> io::Result<Ino> {
        let mut at = ROOT;
        for name in path_components(path)? {
            at = *self.entries(at)?.get(name).ok_or_else(|| os_error(errno::ENOENT))?;
        }
        Ok(at)
    }

    pub(super) fn resolve_dir(&self, path: &Path) -> io::Result<Ino> {
        let ino = self.resolve_path(path)?;
        self.entries(ino).map(|_| ino)
    }

    /// The directory that holds the last component of `path`, and that component.
    pub(super) fn resolve_parent_and_name<'p>(
        &self,
        path: &'p Path,
    ) -> io::Result<(Ino, &'p OsStr)> {
        let mut components = path_components(path)?;
        let last = components.pop().ok_or_else(|| os_error(errno::EINVAL))?;
        let mut at = ROOT;
        for name in components {
            at = *self.entries(at)?.get(name).ok_or_else(|| os_error(errno::ENOENT))?;
        }
        self.entries(at)?;
        Ok((at, last))
    }

    pub(super) fn child(&self, dir: Ino, name: &OsStr) -> Option<Ino> {
        self.entries(dir).ok()?.get(name).copied()
    }

    pub(super) fn list_with_dir_or_link_flag(&self, dir: Ino) -> io::Result<Vec<(OsString, bool)>> {
        let is_dir_or_link =
            |ino: &Ino| matches!(self.nodes.get(ino), Some(Node::Dir { .. } | Node::Symlink));
        Ok(self
            .entries(dir)?
            .iter()
            .map(|(name, ino)| (name.clone(), is_dir_or_link(ino)))
            .collect())
    }

    /// Adds `node` under a name that must not exist yet.
    pub(super) fn create(&mut self, dir: Ino, name: &OsStr, node: Node, now: SeqNo) -> Ino {
        let ino = self.next_ino;
        self.next_ino += 1;
        self.nodes.insert(ino, node);
        self.apply_change(vec![EntryUpdate::new(dir, name, Some(ino))], now);
        ino
    }

    /// Removes a name and returns its inode, which stays usable through open handles.
    pub(super) fn unlink(&mut self, dir: Ino, name: &OsStr, now: SeqNo) -> Option<Ino> {
        let ino = self.child(dir, name)?;
        self.apply_change(vec![EntryUpdate::new(dir, name, None)], now);
        Some(ino)
    }

    /// Renames `from` to `to`, and returns the inode that was replaced, if any.
    pub(super) fn rename(&mut self, from: &Path, to: &Path, now: SeqNo) -> io::Result<Option<Ino>> {
        let (from_dir, from_name) = self.resolve_parent_and_name(from)?;
        let (to_dir, to_name) = self.resolve_parent_and_name(to)?;
        let moved = self.child(from_dir, from_name).ok_or_else(|| os_error(errno::ENOENT))?;
        let replaced = self.child(to_dir, to_name);
        if replaced == Some(moved) {
            return Ok(None);
        }
        let is_dir = matches!(self.nodes.get(&moved), Some(Node::Dir { .. }));
        if is_dir && self.is_inside(to_dir, moved) {
            return Err(os_error(errno::EINVAL));
        }
        match replaced.and_then(|ino| self.nodes.get(&ino)) {
            None => {}
            Some(Node::Dir { visible, .. }) if is_dir && visible.is_empty() => {}
            Some(Node::Dir { .. }) if is_dir => return Err(os_error(errno::ENOTEMPTY)),
            Some(Node::Dir { .. }) => return Err(os_error(errno::EISDIR)),
            Some(_) if is_dir => return Err(os_error(errno::ENOTDIR)),
            Some(_) => {}
        }
        self.apply_change(
            vec![
                EntryUpdate::new(from_dir, from_name, None),
                EntryUpdate::new(to_dir, to_name, Some(moved)),
            ],
            now,
        );
        Ok(replaced)
    }

    /// Whether `dir` is `ancestor` or one of its descendants.
    fn is_inside(&self, dir: Ino, ancestor: Ino) -> bool {
        if dir == ancestor {
            return true;
        }
        self.entries(ancestor).is_ok_and(|entries| {
            entries.values().any(|child| {
                matches!(self.nodes.get(child), Some(Node::Dir { .. }))
                    && self.is_inside(dir, *child)
            })
        })
    }

    fn apply_change(&mut self, updates: Vec<EntryUpdate>, applied_at: SeqNo) {
        for update in &updates {
            if let Some(Node::Dir { visible, .. }) = self.nodes.get_mut(&update.dir) {
                update.apply(visible);
            }
        }
        self.unsynced_changes.push(updates, applied_at);
    }

    /// Handles a successful sync of `dir`, which covers the changes that were applied before it
    /// started.
    pub(super) fn persist_changes_before(&mut self, dir: Ino, sync_started_at: SeqNo) {
        let done = self.unsynced_changes.take_updates_covered_by_sync(dir, sync_started_at);
        self.make_durable(&done);
    }

    /// Handles a failed sync of `dir`. No later sync makes the affected changes durable.
    pub(super) fn mark_sync_failed(&mut self, dir: Ino, sync_started_at: SeqNo) {
        self.unsynced_changes.mark_sync_failed(dir, sync_started_at);
    }

    fn make_durable(&mut self, updates: &[EntryUpdate]) {
        for update in updates {
            if let Some(Node::Dir { durable, .. }) = self.nodes.get_mut(&update.dir) {
                update.apply(durable);
            }
        }
    }

    /// Applies every write in flight, so that a power cut may keep parts of them.
    pub(super) fn apply_in_flight_writes(&mut self) {
        for node in self.nodes.values_mut() {
            if let Node::File(content) = node {
                content.apply_in_flight_writes();
            }
        }
    }

    /// Simulates a power cut on all directories and files.
    pub(super) fn power_cut(&mut self, rng: &mut Rng) {
        let policy = UnsyncedSurvivalPolicy::random(rng);
        let kept = self.unsynced_changes.take_selected(|_| policy.should_keep_change(rng));
        self.make_durable(&kept);
        self.unsynced_changes = UnsyncedDirChanges::default();
        for node in self.nodes.values_mut() {
            match node {
                Node::File(content) => content.power_cut(rng),
                Node::Dir { visible, durable } => visible.clone_from(durable),
                Node::Symlink => {}
            }
        }
        self.drop_unreachable_inodes(&BTreeSet::new());
    }

    /// Drops inodes that are not open and have no visible, pending or durable name.
    pub(super) fn drop_unreachable_inodes(&mut self, open: &BTreeSet<Ino>) {
        let mut reached = open.clone();
        let mut todo = vec![ROOT];
        todo.extend(self.unsynced_changes.referenced_inodes());
        while let Some(ino) = todo.pop() {
            if !reached.insert(ino) {
                continue;
            }
            if let Some(Node::Dir { visible, durable }) = self.nodes.get(&ino) {
                todo.extend(visible.values().chain(durable.values()));
            }
        }
        self.nodes.retain(|ino, _| reached.contains(ino));
    }

    /// The inodes that are reachable through visible names.
    pub(super) fn linked_inodes(&self) -> BTreeSet<Ino> {
        let mut reached = BTreeSet::new();
        let mut todo = vec![ROOT];
        while let Some(ino) = todo.pop() {
            if reached.insert(ino)
                && let Some(Node::Dir { visible, .. }) = self.nodes.get(&ino)
            {
                todo.extend(visible.values());
            }
        }
        reached
    }

    /// Every file and its path, sorted.
    pub(super) fn files(&self) -> Vec<(PathBuf, Ino)> {
        let mut found = Vec::new();
        let mut todo = vec![(PathBuf::from("/"), ROOT)];
        while let Some((path, ino)) = todo.pop() {
            match self.nodes.get(&ino) {
                Some(Node::File(_)) => found.push((path, ino)),
                Some(Node::Dir { visible, .. }) => {
                    todo.extend(visible.iter().map(|(name, ino)| (path.join(name), *ino)));
                }
                Some(Node::Symlink) | None => {}
            }
        }
        found.sort();
        found
    }

    /// Adds a name and its parent directories, immediately and durably. Tests use this to set up
    /// files.
    pub(super) fn insert_durably(&mut self, path: &Path, node: Node) -> io::Result<Ino> {
        let mut components = path_components(path)?;
        let last = components.pop().ok_or_else(|| os_error(errno::EINVAL))?;
        let mut at = ROOT;
        for name in components {
            at = match self.child(at, name) {
                Some(ino) => ino,
                None => self.insert_child_durably(at, name, Node::empty_dir()),
            };
            self.entries(at)?;
        }
        Ok(self.insert_child_durably(at, last, node))
    }

    fn insert_child_durably(&mut self, dir: Ino, name: &OsStr, node: Node) -> Ino {
        let ino = self.next_ino;
        self.next_ino += 1;
        self.nodes.insert(ino, node);
        self.set_entry_durably(dir, name, Some(ino));
        ino
    }

    /// Removes a name durably, at once.
    pub(super) fn remove_durably(&mut self, path: &Path) -> io::Result<Ino> {
        let ino = self.resolve_path(path)?;
        let (dir, name) = self.resolve_parent_and_name(path)?;
        self.set_entry_durably(dir, name, None);
        Ok(ino)
    }

    fn set_entry_durably(&mut self, dir: Ino, name: &OsStr, target: Option<Ino>) {
        // Make older changes of this name durable first, so that a power cut cannot reorder them.
        let settled = self
            .unsynced_changes
            .take_selected(|updates| updates.iter().any(|e| e.is_for_entry(dir, name)));
        self.make_durable(&settled);
        let update = EntryUpdate::new(dir, name, target);
        if let Some(Node::Dir { visible, durable }) = self.nodes.get_mut(&dir) {
            update.apply(visible);
            update.apply(durable);
        }
    }
}

/// The components of a path. Relative paths begin at the root. `..` is rejected, because the engine
/// must never build a path that contains it.
fn path_components(path: &Path) -> io::Result<Vec<&OsStr>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => return Err(os_error(errno::EINVAL)),
        }
    }
    Ok(names)
}
