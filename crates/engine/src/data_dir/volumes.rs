//! Finds and measures the file systems of a data directory, any part of which may be a link or a mount point.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::list;

const SEARCH_EVERY: Duration = Duration::from_secs(30);
/// The levels from `streams` down to a partition's directory.
const PARTITION_DEPTH: usize = 5;

/// The space of one file system.
#[derive(Debug)]
pub struct Volume {
    /// A directory on it.
    pub path: PathBuf,
    /// The bytes that are available without privileges.
    pub free_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
}

/// The file systems that hold partitions. For Corelog's own crates; not a stable API.
pub struct Volumes {
    data: Vec<PathBuf>,
    others: Vec<PathBuf>,
    /// One directory per device.
    found: BTreeMap<u64, PathBuf>,
    searched: Option<Instant>,
}

impl Volumes {
    /// For the partitions of these `data` directories, and for the `others` themselves.
    pub fn new(data: Vec<PathBuf>, others: Vec<PathBuf>) -> Volumes {
        Volumes { data, others, found: BTreeMap::new(), searched: None }
    }

    /// Measures each file system that reports a size. Blocks.
    pub fn measure(&mut self) -> Vec<Volume> {
        let is_due = self.searched.is_none_or(|at| at.elapsed() > SEARCH_EVERY);
        if is_due || self.found.iter().any(|(known, dir)| device(dir) != Some(*known)) {
            (self.found, self.searched) = (BTreeMap::new(), Some(Instant::now()));
            self.others.iter().for_each(|dir| search(dir, 0, &mut self.found));
            for data in &self.data {
                match data.join("streams") {
                    streams if streams.exists() => {
                        search(&streams, PARTITION_DEPTH, &mut self.found)
                    }
                    _ => search(data, 0, &mut self.found),
                }
            }
        }
        self.found.values().flat_map(|dir| measure(dir)).filter(|it| it.total_bytes > 0).collect()
    }
}

fn measure(dir: &Path) -> io::Result<Volume> {
    let disk = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok(Volume {
        path: dir.to_owned(),
        free_bytes: bytes(disk.f_bavail),
        total_bytes: bytes(disk.f_blocks),
    })
}

fn device(dir: &Path) -> Option<u64> {
    dir.metadata().ok().filter(|it| it.is_dir()).map(|it| it.dev())
}

fn search(dir: &Path, depth: usize, found: &mut BTreeMap<u64, PathBuf>) {
    let Some(device) = device(dir) else { return };
    found.entry(device).or_insert_with(|| dir.to_owned());
    let Some(depth) = depth.checked_sub(1) else { return };
    let is_ours =
        |name: &str| matches!(name, "topics" | "partitions") || name.parse::<u32>().is_ok();
    for entry in list(dir).unwrap_or_default() {
        if entry.file_name().to_str().is_some_and(is_ours) {
            search(&entry.path(), depth, found);
        }
    }
}
