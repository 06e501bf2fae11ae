//! Finds the entries of a data directory that belong to no topic.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_format::names::{DataDirEntry, FILE_SYSTEM_NAMES, LEVELS, LevelEntry};

use super::disk_usage::allocated_bytes;

/// Everything in a data directory but its partitions.
#[derive(Default)]
pub(super) struct OutsideTopics {
    /// What the engine keeps for all topics together.
    pub(super) shared: Vec<PathBuf>,
    /// The remaining files and directories, whether or not they are the engine's.
    pub(super) other: Vec<PathBuf>,
    /// The space of the directories that lead to the partitions, without their entries.
    pub(super) directory_bytes: u64,
}

impl OutsideTopics {
    pub(super) fn find(data_dir: &Path) -> OutsideTopics {
        let mut found = OutsideTopics::default();
        let mut ranked = Vec::new();
        for path in found.list(data_dir) {
            match DataDirEntry::classify(path.file_name().unwrap_or_default()) {
                DataDirEntry::Streams => found.add_level(&path, &LEVELS[1..]),
                DataDirEntry::Journal => ranked.push((0, path)),
                DataDirEntry::Cluster => ranked.push((1, path)),
                DataDirEntry::Trash => ranked.push((2, path)),
                DataDirEntry::Catalog => ranked.push((3, path)),
                DataDirEntry::Lock
                | DataDirEntry::CatalogReserve
                | DataDirEntry::OldCatalog
                | DataDirEntry::Clock
                | DataDirEntry::ControlSocket
                | DataDirEntry::Credentials
                | DataDirEntry::OldCredentials
                | DataDirEntry::Incomplete
                | DataDirEntry::TierRecord
                | DataDirEntry::TierDecision
                | DataDirEntry::Scrub
                | DataDirEntry::AutoJournal
                | DataDirEntry::ClusterNode
                | DataDirEntry::Temporary
                | DataDirEntry::Reserved
                | DataDirEntry::Unknown => found.other.push(path),
            }
        }
        ranked.sort();
        for (_, path) in ranked {
            // Empty directories are not listed.
            match path.read_dir().map(|mut entries| entries.next().is_none()) {
                Ok(true) => drop(found.list(&path)),
                Ok(false) | Err(_) => found.shared.push(path),
            }
        }
        found
    }

    /// Adds one of the [`LEVELS`], below which are the `deeper` ones.
    fn add_level(&mut self, dir: &Path, deeper: &[&str]) {
        for path in self.list(dir) {
            match LevelEntry::classify(path.file_name().unwrap_or_default()) {
                LevelEntry::Id(_) if path.is_dir() => {
                    let Some((next, deeper)) = deeper.split_first() else { continue };
                    for child in self.list(&path) {
                        match child.ends_with(next) {
                            true => self.add_level(&child, deeper),
                            false => self.other.push(child),
                        }
                    }
                }
                LevelEntry::Id(_)
                | LevelEntry::Sibling
                | LevelEntry::Staging
                | LevelEntry::Unknown => self.other.push(path),
            }
        }
    }

    /// Counts `dir` itself and returns its entries, except the file system's. The search for
    /// partitions has already reported a directory that cannot be listed.
    fn list(&mut self, dir: &Path) -> Vec<PathBuf> {
        self.directory_bytes += fs::metadata(dir).map_or(0, |it| allocated_bytes(&it));
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let entries =
            entries.filter(|it| !FILE_SYSTEM_NAMES.iter().any(|name| it.file_name() == *name));
        let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
        paths.sort();
        paths
    }
}
