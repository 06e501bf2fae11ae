//! Detects an outdated copy of a partition's directory, such as a remounted old volume, which may
//! hold batches that the cluster has since abandoned.
//!
//! A partition's history *forks* when the partition is truncated, or continues without batches that
//! it once held. Each fork gets a higher generation number, which is stored in two steps:
//!
//! 1. The generation and the fork's offset are recorded in the cluster's directory.
//! 2. The generation is recorded in the partition's directory, once that holds no abandoned
//!    batches.
//!
//! So a partition directory with a lower generation than a fork is stale from that fork's offset
//! on. Both records are stored as the names of empty files.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use corelog::PartitionId;
use corelog::internal::format::{generation_file_name, names, parse_generation_file_name};
use corelog::internal::{Quarantine, durable};
use corelog::streams::Catalog;

use super::Store;
use super::engine_calls::partition_error;
use super::state::PartitionState;
use crate::entry::PartitionIncarnation;
use crate::tasks::{boxed, run_blocking};
use crate::{DIRECTORY, clock};

const FORK_MARKERS_DIR: &str = names::FORKS_DIR;
/// If a partition has more forks than this, the oldest ones are merged.
const FORKS_PER_PARTITION_MAX: usize = 8;

/// A point at which a partition's history has diverged, as after a truncation. A copy of the
/// partition's directory with a lower `generation` may hold abandoned batches from
/// `divergence_offset` on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryFork {
    generation: u64,
    divergence_offset: u64,
}

impl HistoryFork {
    fn file_name(self, incarnation: u64) -> String {
        names::fork_marker_name(incarnation, self.generation, self.divergence_offset)
    }

    /// Parses a file name into the partition's incarnation and the fork.
    fn parse_incarnation_and_fork(name: &str) -> Option<(u64, HistoryFork)> {
        let [incarnation, generation, divergence_offset] = names::parse_fork_marker_name(name)?;
        Some((incarnation, HistoryFork { generation, divergence_offset }))
    }
}

/// Adds the `latest` fork to the sorted `forks`, and drops the forks that it makes redundant.
fn add_fork_and_drop_redundant(forks: &[HistoryFork], latest: HistoryFork) -> Vec<HistoryFork> {
    let mut forks: Vec<_> = forks
        .iter()
        .copied()
        .filter(|it| it.divergence_offset < latest.divergence_offset)
        .collect();
    forks.push(latest);
    while forks.len() > FORKS_PER_PARTITION_MAX {
        let oldest = forks.remove(0);
        forks[0].divergence_offset = forks[0].divergence_offset.min(oldest.divergence_offset);
    }
    forks
}

fn first_divergence_after_generation(forks: &[HistoryFork], generation: u64) -> Option<u64> {
    forks.iter().filter(|it| it.generation > generation).map(|it| it.divergence_offset).min()
}

/// Returns the values that `parse` extracts from the file names in `dir`, sorted. Blocks.
fn parse_file_names<T: Ord>(dir: &Path, parse: impl Fn(&str) -> Option<T>) -> io::Result<Vec<T>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        found.extend(entry?.file_name().to_str().and_then(&parse));
    }
    found.sort_unstable();
    Ok(found)
}

fn read_dir_generation(dir: &Path) -> io::Result<u64> {
    Ok(parse_file_names(dir, parse_generation_file_name)?.pop().unwrap_or(0))
}

fn partition_dir(data: &Path, id: PartitionId) -> PathBuf {
    Quarantine::new(data).dir(id).with_file_name("")
}

/// True unless every partition in the data directory is known to have its latest generation. Blocks.
pub(super) fn may_have_stale_partition_dir(data: &Path, catalog: &Catalog) -> bool {
    let Ok(forks) = parse_file_names(
        &data.join(DIRECTORY).join(FORK_MARKERS_DIR),
        HistoryFork::parse_incarnation_and_fork,
    ) else {
        return true;
    };
    let latest: HashMap<u64, HistoryFork> = forks.into_iter().collect();
    catalog.incarnations().into_iter().any(|(id, incarnation)| {
        latest.get(&incarnation).is_some_and(|fork| {
            read_dir_generation(&partition_dir(data, id)).unwrap_or(0) < fork.generation
        })
    })
}

impl Store {
    /// Loads the recorded forks, and deletes the records of partitions that no longer exist.
    /// Blocks.
    pub(super) fn load_forks(&self) -> io::Result<()> {
        let partitions: HashMap<_, _> = self
            .partitions()
            .into_iter()
            .map(|partition| (partition.incarnation(), partition))
            .collect();
        let dir = self.dir.join(FORK_MARKERS_DIR);
        let mut has_obsolete = false;
        for (incarnation, fork) in parse_file_names(&dir, HistoryFork::parse_incarnation_and_fork)?
        {
            match partitions.get(&incarnation) {
                Some(partition) => self
                    .with_partition_state(*partition, |progress| progress.history_forks.push(fork)),
                None => has_obsolete = true,
            }
        }
        if has_obsolete {
            durable::remove_matching(&dir, |name| {
                HistoryFork::parse_incarnation_and_fork(name)
                    .is_some_and(|(incarnation, _)| !partitions.contains_key(&incarnation))
            })?;
        }
        Ok(())
    }

    /// Returns the offset from which the partition's directory may hold abandoned batches, if its
    /// generation is older than a recorded fork.
    pub(super) async fn divergence_offset_if_dir_outdated(
        &self,
        partition: PartitionIncarnation,
    ) -> io::Result<Option<u64>> {
        let forks = self.with_partition_state(partition, |progress| progress.history_forks.clone());
        if forks.is_empty() {
            return Ok(None);
        }
        Ok(first_divergence_after_generation(
            &forks,
            self.partition_dir_generation(partition).await?,
        ))
    }

    /// Records a fork, which marks every copy of the partition's directory as stale from `offset`
    /// on, including the current directory.
    pub(super) async fn record_new_history_fork(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> io::Result<()> {
        let generation = self
            .partition_dir_generation(partition)
            .await?
            .max(self.latest_fork_generation(partition));
        // The new generation must exceed that of every copy of the partition's directory. A copy
        // that is not mounted may have a generation unknown here, if the fork records were lost.
        // Using at least the current time covers that case.
        let generation = generation.saturating_add(1).max(clock::now_us());
        boxed(
            self.write_fork_marker(
                partition,
                HistoryFork { generation, divergence_offset: offset },
            ),
        )
        .await
    }

    /// Marks the partition's directory as current, by giving it the latest generation.
    pub(super) async fn mark_dir_with_latest_generation(
        &self,
        partition: PartitionIncarnation,
    ) -> io::Result<()> {
        let dir = self.partition_dir(partition);
        let latest = self.latest_fork_generation(partition);
        let mark = move || {
            let path = |generation| dir.join(generation_file_name(generation));
            Ok(match parse_file_names(&dir, parse_generation_file_name)?.pop() {
                Some(earlier) => durable::rename(&path(earlier), &path(latest)),
                None => durable::create_marker(&path(latest), ""),
            }?)
        };
        run_blocking(mark).await.map_err(partition_error(partition))
    }

    /// Lowers the divergence offset of each partition's latest fork to the offset that `end`
    /// returns, because the batches above that offset may be abandoned. This is needed even if the
    /// partition has nothing to truncate, because an outdated copy of its directory can still hold
    /// those batches.
    pub(super) async fn lower_divergence_offsets(
        &self,
        end: impl Fn(&PartitionState) -> u64,
    ) -> io::Result<()> {
        let lower = |(partition, progress): (&PartitionIncarnation, &PartitionState)| {
            let latest = *progress.history_forks.last()?;
            let offset = end(progress);
            (offset < latest.divergence_offset)
                .then_some((*partition, HistoryFork { divergence_offset: offset, ..latest }))
        };
        let lowered: Vec<_> = self.state().partitions.iter().filter_map(lower).collect();
        for (partition, fork) in lowered {
            boxed(self.write_fork_marker(partition, fork)).await?;
        }
        Ok(())
    }

    async fn write_fork_marker(
        &self,
        partition: PartitionIncarnation,
        fork: HistoryFork,
    ) -> io::Result<()> {
        let dir = self.dir.join(FORK_MARKERS_DIR);
        let old = self.with_partition_state(partition, |it| it.history_forks.clone());
        let store = move || {
            let new = add_fork_and_drop_redundant(&old, fork);
            let path = |fork: &HistoryFork| dir.join(fork.file_name(partition.incarnation()));
            durable::create_dirs(&dir)?;
            for added in new.iter().filter(|it| !old.contains(it)) {
                durable::create_marker(&path(added), "")?;
            }
            for implied in old.iter().filter(|it| !new.contains(it)) {
                durable::remove(&path(implied))?;
            }
            Ok(new)
        };
        let forks = run_blocking(store).await.map_err(partition_error(partition))?;
        self.with_partition_state(partition, |progress| progress.history_forks = forks);
        Ok(())
    }

    fn latest_fork_generation(&self, partition: PartitionIncarnation) -> u64 {
        self.with_partition_state(partition, |progress| {
            progress.history_forks.last().map_or(0, |it| it.generation)
        })
    }

    /// The generation of the partition's directory.
    async fn partition_dir_generation(&self, partition: PartitionIncarnation) -> io::Result<u64> {
        let dir = self.partition_dir(partition);
        run_blocking(move || read_dir_generation(&dir)).await.map_err(partition_error(partition))
    }

    fn partition_dir(&self, partition: PartitionIncarnation) -> PathBuf {
        partition_dir(self.dir.parent().unwrap_or(&self.dir), partition.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fork_and_generation_file_names_keep_their_format() {
        let fork = HistoryFork { generation: 2, divergence_offset: 100 };
        assert_eq!(
            (&*fork.file_name(7), HistoryFork::parse_incarnation_and_fork("7-2-100")),
            ("7-2-100", Some((7, fork)))
        );
        assert_eq!(
            [
                HistoryFork::parse_incarnation_and_fork("7-2"),
                HistoryFork::parse_incarnation_and_fork("7-2-100-1")
            ],
            [None, None]
        );
        assert_eq!(generation_file_name(2), "00000000000000000002.generation");
        assert_eq!(parse_generation_file_name("00000000000000000002.generation"), Some(2));
    }

    #[test]
    fn merging_forks_never_raises_the_offset_from_which_an_old_partition_copy_is_distrusted() {
        let mut all = Vec::new();
        let mut kept = Vec::new();
        for (generation, offset) in (1..).zip((10..30).chain([25, 40, 5, 6])) {
            all.push(HistoryFork { generation, divergence_offset: offset });
            kept = add_fork_and_drop_redundant(
                &kept,
                HistoryFork { generation, divergence_offset: offset },
            );
            assert!(kept.len() <= FORKS_PER_PARTITION_MAX);
            for earlier in 0..generation {
                assert!(
                    first_divergence_after_generation(&kept, earlier).unwrap()
                        <= first_divergence_after_generation(&all, earlier).unwrap()
                );
            }
            assert_eq!(first_divergence_after_generation(&kept, generation - 1), Some(offset));
            assert_eq!(first_divergence_after_generation(&kept, generation), None);
        }
    }
}
