//! Directories that should hold partitions at startup, but hold none. Their volumes may be absent,
//! and would hide a partition that is created there. So none is, until the loss is accepted or the
//! lost partitions are deleted or purged.

use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};

use corelog_format::names::{LEVELS, LevelEntry};
use corelog_io::sort::VecMap;

use crate::catalog::{CatalogModel, EndedIncarnation, PartitionIncarnation};
use crate::data_dir::DataDir;

/// For each such directory, one partition of each topic that is missing.
#[derive(Debug, Default)]
pub(super) struct BareMountPoints(VecMap<PathBuf, Vec<PartitionIncarnation>>);

impl BareMountPoints {
    pub(super) fn find(dir: &DataDir, model: &CatalogModel) -> BareMountPoints {
        let mut found = VecMap::<_, Vec<_>>::new();
        for first in model.first_partitions_with_directory() {
            let partition = dir.partition_dir(first.id);
            let nearest = partition.ancestors().find(|it| it.exists());
            let is_level = |it: &&Path| *it != partition && *it != dir.root();
            if let Some(bare) = nearest.filter(is_level).filter(|it| is_bare(it)) {
                found.get_or_insert_with(bare.to_owned(), Default::default).push(first);
            }
        }
        BareMountPoints(found)
    }

    /// The one above `partition_dir`, if it is still bare and lacks partitions other than `ending`.
    pub(super) fn above<'a>(
        &self,
        partition_dir: &'a Path,
        model: &CatalogModel,
        ending: &[EndedIncarnation],
    ) -> Option<&'a Path> {
        let is_needed = |&PartitionIncarnation { id, incarnation }: &_| {
            model.incarnation(id) == Some(incarnation) && !ending.iter().any(|it| it.id == id)
        };
        partition_dir.ancestors().find(|dir| {
            self.0.get(*dir).is_some_and(|missing| missing.iter().any(is_needed)) && is_bare(dir)
        })
    }
}

/// Whether `dir` holds no directory of a stream, topic or partition. It may hold a placeholder.
fn is_bare(dir: &Path) -> bool {
    let is_ours = |entry: DirEntry| {
        let name = entry.file_name();
        LEVELS.iter().any(|level| name == *level)
            || LevelEntry::classify(name) != LevelEntry::Unknown
    };
    fs::read_dir(dir).is_ok_and(|entries| !entries.flatten().any(is_ours))
}
