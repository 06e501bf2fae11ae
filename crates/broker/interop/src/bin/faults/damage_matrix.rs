//! The damage matrix: each kind of file and directory of a node, and the damage that it can suffer.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::random::RngExt;
use crate::segment_files::{self, RAFT_LOG_DIR};
use Damage::{Emptied, Flipped, Lost, Older, Truncated};
use PathSelector::{
    AnyButLastWithExtension, AnyWithExtension, LastWithExtension, Named, WholeDirectory,
};
use TargetDirectory::{Bucket, BucketPartition, Data, Journal, Partition, RaftLog};
use corelog_io::sim::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    Lost,
    /// Truncated before a random byte that is in use.
    Truncated,
    /// Truncated to zero bytes.
    Emptied,
    Flipped,
    Older,
}

#[derive(Clone, Copy)]
enum TargetDirectory {
    Data,
    Journal,
    RaftLog,
    Partition,
    Bucket,
    BucketPartition,
}

/// Selects a directory itself, one of its entries by name, or one of its files by extension.
#[derive(Clone, Copy)]
enum PathSelector {
    WholeDirectory,
    Named(&'static str),
    AnyWithExtension(&'static str),
    LastWithExtension(&'static str),
    AnyButLastWithExtension(&'static str),
}

type DamageTarget = (&'static str, TargetDirectory, PathSelector, &'static [Damage]);

const MUTABLE_FILE_DAMAGE: &[Damage] = &[Lost, Truncated, Emptied, Flipped, Older];
const WRITE_ONCE_FILE_DAMAGE: &[Damage] = &[Lost, Truncated, Emptied, Flipped];
const DIRECTORY_DAMAGE: &[Damage] = &[Lost, Older];

/// Targets whose damage a node must repair without an operator.
const SELF_HEALING_TARGETS: &[DamageTarget] = &[
    ("identity", Data, Named("cluster/node"), MUTABLE_FILE_DAMAGE),
    ("identity-copy", Data, Named("cluster-node"), MUTABLE_FILE_DAMAGE),
    ("checkpoint", Data, Named("cluster/checkpoint"), MUTABLE_FILE_DAMAGE),
    ("checkpoint-copy", Data, Named("cluster/checkpoint.copy"), MUTABLE_FILE_DAMAGE),
    ("cluster", Data, Named("cluster"), DIRECTORY_DAMAGE),
    ("entries", Data, Named("cluster/log"), DIRECTORY_DAMAGE),
    ("entries-catalog", Data, Named("cluster/log/catalog.redb"), WRITE_ONCE_FILE_DAMAGE),
    ("entries-manifest", RaftLog, Named("manifest"), MUTABLE_FILE_DAMAGE),
    ("entries-log", RaftLog, LastWithExtension("log"), MUTABLE_FILE_DAMAGE),
    ("entries-index", RaftLog, LastWithExtension("index"), WRITE_ONCE_FILE_DAMAGE),
    ("catalog", Data, Named("catalog.redb"), MUTABLE_FILE_DAMAGE),
    ("users", Data, Named("users"), MUTABLE_FILE_DAMAGE),
    ("password", Data, Named("root-password"), WRITE_ONCE_FILE_DAMAGE),
    ("streams", Data, Named("streams"), &[Lost]),
    ("partition", Partition, WholeDirectory, &[Lost]),
    ("saved-catalog", Data, Named("catalog.tier"), MUTABLE_FILE_DAMAGE),
    ("manifest", Partition, Named("manifest"), MUTABLE_FILE_DAMAGE),
    ("tier-manifest", Partition, Named("tier-manifest"), MUTABLE_FILE_DAMAGE),
    ("offsets", Partition, Named("consumer_offsets"), MUTABLE_FILE_DAMAGE),
    ("sealed-log", Partition, AnyButLastWithExtension("log"), WRITE_ONCE_FILE_DAMAGE),
    ("sealed-index", Partition, AnyButLastWithExtension("index"), WRITE_ONCE_FILE_DAMAGE),
    ("active-log", Partition, LastWithExtension("log"), MUTABLE_FILE_DAMAGE),
    ("active-index", Partition, LastWithExtension("index"), WRITE_ONCE_FILE_DAMAGE),
    ("bucket-manifest", BucketPartition, Named("manifest"), MUTABLE_FILE_DAMAGE),
    ("bucket-log", BucketPartition, AnyWithExtension("log"), WRITE_ONCE_FILE_DAMAGE),
    ("bucket-index", BucketPartition, AnyWithExtension("index"), WRITE_ONCE_FILE_DAMAGE),
];

/// Targets whose damage a node may leave to an operator, provided that it recommends a remedy.
const MANUAL_REPAIR_TARGETS: &[DamageTarget] = &[
    ("data", Data, WholeDirectory, DIRECTORY_DAMAGE),
    ("owner", Data, Named("tier-owner"), MUTABLE_FILE_DAMAGE),
    ("origin", Data, Named("tier-owner.origin"), WRITE_ONCE_FILE_DAMAGE),
    ("journal", Journal, AnyWithExtension("journal"), MUTABLE_FILE_DAMAGE),
    ("streams", Data, Named("streams"), &[Older]),
    ("partition", Partition, WholeDirectory, &[Older]),
    ("bucket", Bucket, WholeDirectory, DIRECTORY_DAMAGE),
    ("bucket-lock", Bucket, Named("lock#0"), &[Lost]),
    ("bucket-catalog", Bucket, Named("catalog"), MUTABLE_FILE_DAMAGE),
    ("bucket-partition", BucketPartition, WholeDirectory, DIRECTORY_DAMAGE),
];

#[derive(Clone, Copy)]
pub struct DamageCase {
    target: &'static DamageTarget,
    pub damage: Damage,
    pub is_self_healing: bool,
}

/// All cases, in a fixed order that mixes the targets.
pub fn cases() -> Vec<DamageCase> {
    let mut cases = Vec::new();
    for (targets, is_self_healing) in [(SELF_HEALING_TARGETS, true), (MANUAL_REPAIR_TARGETS, false)]
    {
        for target in targets {
            cases.extend(target.3.iter().map(|&damage| DamageCase {
                target,
                damage,
                is_self_healing,
            }));
        }
    }
    Rng::new(0).shuffle(&mut cases);
    cases
}

impl DamageCase {
    /// Whether the damage may stay undetected until a poll, because a scrub does not download
    /// evicted segments.
    pub fn may_go_undetected_until_poll(&self) -> bool {
        self.target.0 == "bucket-log" && self.damage == Flipped
    }

    /// Whether a clean stop removes the file to damage.
    pub fn is_removed_by_clean_stop(&self) -> bool {
        matches!(self.target.1, Journal)
    }

    /// Returns the file or directory to damage, if the node has one. `partition` is relative to
    /// `data`.
    pub fn pick_path_to_damage(
        &self,
        data: &Path,
        bucket: Option<&Path>,
        partition: &Path,
        random: &mut Rng,
    ) -> Option<PathBuf> {
        let directory = match self.target.1 {
            Data => data.to_owned(),
            Journal => data.join("journal"),
            RaftLog => data.join(RAFT_LOG_DIR),
            Partition => data.join(partition),
            Bucket => bucket?.to_owned(),
            BucketPartition => {
                segment_files::partition_dir_in_bucket(&data.join(partition), bucket?)?
            }
        };
        let mut paths = match self.target.2 {
            WholeDirectory => vec![directory],
            Named(name) => vec![directory.join(name)],
            AnyWithExtension(extension) => {
                segment_files::files_with_extension(&directory, extension)
            }
            LastWithExtension(extension) => {
                vec![segment_files::files_with_extension(&directory, extension).pop()?]
            }
            AnyButLastWithExtension(extension) => {
                segment_files::files_with_extension(&directory, extension).split_last()?.1.to_vec()
            }
        };
        random.shuffle(&mut paths);
        paths.into_iter().find(|path| path.metadata().is_ok_and(|it| it.len() > 0))
    }
}

impl fmt::Display for DamageCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{}.{:?}", self.target.0, self.damage).to_lowercase())
    }
}

/// Picks the position of a non-zero byte, because most zeros are padding. Half of the picks are
/// near the end of the file, where damage resembles a torn write.
pub fn pick_nonzero_byte_position(path: &Path, random: &mut Rng) -> Option<usize> {
    const SECTOR_BYTES: usize = 512;
    let bytes = fs::read(path).ok()?;
    let is_used = |(_, sector): &(usize, &[u8])| **sector != [0; SECTOR_BYTES][..sector.len()];
    let used: Vec<_> = bytes.chunks(SECTOR_BYTES).enumerate().filter(is_used).collect();
    let last = used.len().checked_sub(1)?;
    let from = if random.once_in(2) { last.saturating_sub(16) } else { 0 };
    let (number, sector) = random.pick(&used[from..]);
    let positions: Vec<usize> = (0..sector.len()).filter(|&at| sector[at] != 0).collect();
    Some(number * SECTOR_BYTES + random.pick(&positions))
}

/// Flips a bit of the byte at `at`, durably. Returns `None` if that byte is gone.
pub fn flip_bit(path: &Path, at: usize, random: &mut Rng) -> Option<()> {
    let file = File::options().read(true).write(true).open(path).ok()?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at as u64).ok()?;
    file.write_all_at(&[byte[0] ^ (1 << random.number_in_range(0..8))], at as u64).unwrap();
    file.sync_all().ok()
}

/// Removes a file or directory. Returns `None` if there is none.
pub fn remove_if_exists(path: &Path) -> Option<()> {
    let is_directory = path.metadata().ok()?.is_dir();
    if is_directory { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
    Some(())
}
