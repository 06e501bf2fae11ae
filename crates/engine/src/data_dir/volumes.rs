//! Finds and measures the file systems of a data directory, any part of which may be a link or a mount point.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use corelog_format::names;
use corelog_io::sort::VecMap;

use super::list_dir;

const RESCAN_INTERVAL: Duration = Duration::from_secs(30);
/// The number of directory levels from `streams` down to a partition's directory.
const PARTITION_DIR_DEPTH: usize = 5;

/// The size and free space of one file system.
#[derive(Debug)]
pub struct Volume {
    /// A directory on the file system.
    pub path: PathBuf,
    /// The bytes that are available without privileges.
    pub free_bytes: u64,
    /// The file system's size.
    pub total_bytes: u64,
}

/// The file systems that hold partitions. For Corelog's own crates; not a stable API.
pub struct Volumes {
    data_dirs: Vec<PathBuf>,
    dirs_without_partitions: Vec<PathBuf>,
    /// One directory on each file system, by device number.
    dirs_by_device: VecMap<u64, PathBuf>,
    last_scan: Option<Instant>,
}

impl Volumes {
    /// Tracks the file systems that hold the partitions of `data_dirs`, and those that hold
    /// `other_dirs`.
    pub fn new(data_dirs: Vec<PathBuf>, other_dirs: Vec<PathBuf>) -> Volumes {
        Volumes {
            data_dirs,
            dirs_without_partitions: other_dirs,
            dirs_by_device: VecMap::new(),
            last_scan: None,
        }
    }

    /// Measures each file system that reports a size. Blocks.
    pub fn measure(&mut self) -> Vec<Volume> {
        let is_due = self.last_scan.is_none_or(|at| at.elapsed() > RESCAN_INTERVAL);
        if is_due
            || self.dirs_by_device.iter().any(|(known, dir)| device_number(dir) != Some(*known))
        {
            (self.dirs_by_device, self.last_scan) = (VecMap::new(), Some(Instant::now()));
            self.dirs_without_partitions
                .iter()
                .for_each(|dir| collect_dirs_by_device(dir, 0, &mut self.dirs_by_device));
            for data in &self.data_dirs {
                match data.join(names::STREAMS_DIR) {
                    streams if streams.exists() => collect_dirs_by_device(
                        &streams,
                        PARTITION_DIR_DEPTH,
                        &mut self.dirs_by_device,
                    ),
                    _ => collect_dirs_by_device(data, 0, &mut self.dirs_by_device),
                }
            }
        }
        self.dirs_by_device
            .values()
            .flat_map(|dir| measure_volume_space(dir))
            .filter(|it| it.total_bytes > 0)
            .collect()
    }
}

fn measure_volume_space(dir: &Path) -> io::Result<Volume> {
    let disk = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok(Volume {
        path: dir.to_owned(),
        free_bytes: bytes(disk.f_bavail),
        total_bytes: bytes(disk.f_blocks),
    })
}

fn device_number(dir: &Path) -> Option<u64> {
    dir.metadata().ok().filter(|it| it.is_dir()).map(|it| it.dev())
}

fn collect_dirs_by_device(dir: &Path, depth: usize, found: &mut VecMap<u64, PathBuf>) {
    let Some(device) = device_number(dir) else { return };
    found.get_or_insert_with(device, || dir.to_owned());
    let Some(depth) = depth.checked_sub(1) else { return };
    let is_ours = |name: &str| {
        matches!(name, names::TOPICS_DIR | names::PARTITIONS_DIR) || name.parse::<u32>().is_ok()
    };
    for entry in list_dir(dir).unwrap_or_default() {
        if entry.file_name().to_str().is_some_and(is_ours) {
            collect_dirs_by_device(&entry.path(), depth, found);
        }
    }
}
