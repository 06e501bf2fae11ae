//! The damage matrix: each kind of file and directory of a node, and the damage that it can suffer.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::segment_files::{self, ENTRY_LOG};
use crate::random::RngExt;
use Damage::{Flipped, Lost, Older, Truncated};
use Directory::{Bucket, BucketPartition, Data, EntryLog, Journal, Partition};
use PathSelector::{Any, AnyButLast, Last, Named, WholeDirectory};
use corelog_io::sim::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    Lost,
    Truncated,
    Flipped,
    Older,
}

#[derive(Clone, Copy)]
enum Directory {
    Data,
    Journal,
    EntryLog,
    Partition,
    Bucket,
    BucketPartition,
}

/// Selects a directory itself, one of its entries by name, or one of its files by extension.
#[derive(Clone, Copy)]
enum PathSelector {
    WholeDirectory,
    Named(&'static str),
    Any(&'static str),
    Last(&'static str),
    AnyButLast(&'static str),
}

type Target = (&'static str, Directory, PathSelector, &'static [Damage]);

const MUTABLE: &[Damage] = &[Lost, Truncated, Flipped, Older];
const WRITTEN_ONCE: &[Damage] = &[Lost, Truncated, Flipped];
const DIRECTORY: &[Damage] = &[Lost, Older];

/// Targets whose damage a node must repair without an operator.
const SELF_HEALING: &[Target] = &[
    ("identity", Data, Named("cluster/node"), MUTABLE),
    ("identity-copy", Data, Named("cluster-node"), MUTABLE),
    ("checkpoint", Data, Named("cluster/checkpoint"), MUTABLE),
    ("checkpoint-copy", Data, Named("cluster/checkpoint.copy"), MUTABLE),
    ("cluster", Data, Named("cluster"), DIRECTORY),
    ("entries", Data, Named("cluster/log"), DIRECTORY),
    ("entries-catalog", Data, Named("cluster/log/catalog.redb"), WRITTEN_ONCE),
    ("entries-manifest", EntryLog, Named("manifest"), MUTABLE),
    ("entries-log", EntryLog, Last("log"), MUTABLE),
    ("entries-index", EntryLog, Last("index"), WRITTEN_ONCE),
    ("catalog", Data, Named("catalog.redb"), MUTABLE),
    ("users", Data, Named("users"), MUTABLE),
    ("password", Data, Named("root-password"), WRITTEN_ONCE),
    ("streams", Data, Named("streams"), &[Lost]),
    ("partition", Partition, WholeDirectory, &[Lost]),
    ("saved-catalog", Data, Named("catalog.tier"), MUTABLE),
    ("manifest", Partition, Named("manifest"), MUTABLE),
    ("tier-manifest", Partition, Named("tier-manifest"), MUTABLE),
    ("offsets", Partition, Named("consumer_offsets"), MUTABLE),
    ("sealed-log", Partition, AnyButLast("log"), WRITTEN_ONCE),
    ("sealed-index", Partition, AnyButLast("index"), WRITTEN_ONCE),
    ("active-log", Partition, Last("log"), MUTABLE),
    ("active-index", Partition, Last("index"), WRITTEN_ONCE),
    ("bucket-manifest", BucketPartition, Named("manifest"), MUTABLE),
    ("bucket-log", BucketPartition, Any("log"), WRITTEN_ONCE),
    ("bucket-index", BucketPartition, Any("index"), WRITTEN_ONCE),
];

/// Targets whose damage a node may leave to an operator, provided that it recommends a remedy.
const MAY_NEED_OPERATOR: &[Target] = &[
    ("data", Data, WholeDirectory, DIRECTORY),
    ("owner", Data, Named("tier-owner"), MUTABLE),
    ("origin", Data, Named("tier-owner.origin"), WRITTEN_ONCE),
    ("journal", Journal, Any("journal"), MUTABLE),
    ("streams", Data, Named("streams"), &[Older]),
    ("partition", Partition, WholeDirectory, &[Older]),
    ("bucket", Bucket, WholeDirectory, DIRECTORY),
    ("bucket-lock", Bucket, Named("lock#0"), &[Lost]),
    ("bucket-catalog", Bucket, Named("catalog"), MUTABLE),
    ("bucket-partition", BucketPartition, WholeDirectory, DIRECTORY),
];

#[derive(Clone, Copy)]
pub struct DamageCase {
    target: &'static Target,
    pub damage: Damage,
    pub is_self_healing: bool,
}

/// All cases, in a fixed order that mixes the targets.
pub fn cases() -> Vec<DamageCase> {
    let mut cases = Vec::new();
    for (targets, is_self_healing) in [(SELF_HEALING, true), (MAY_NEED_OPERATOR, false)] {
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
    pub fn is_latent(&self) -> bool {
        self.target.0 == "bucket-log" && self.damage == Flipped
    }

    /// Returns the file or directory to damage, if the node has one. `partition` is relative to
    /// `data`.
    pub fn find(
        &self,
        data: &Path,
        bucket: Option<&Path>,
        partition: &Path,
        random: &mut Rng,
    ) -> Option<PathBuf> {
        let directory = match self.target.1 {
            Data => data.to_owned(),
            Journal => data.join("journal"),
            EntryLog => data.join(ENTRY_LOG),
            Partition => data.join(partition),
            Bucket => bucket?.to_owned(),
            BucketPartition => segment_files::bucket_prefix(&data.join(partition), bucket?)?,
        };
        let mut paths = match self.target.2 {
            WholeDirectory => vec![directory],
            Named(name) => vec![directory.join(name)],
            Any(extension) => segment_files::files(&directory, extension),
            Last(extension) => vec![segment_files::files(&directory, extension).pop()?],
            AnyButLast(extension) => segment_files::files(&directory, extension).split_last()?.1.to_vec(),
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
pub fn pick_used_byte(path: &Path, random: &mut Rng) -> Option<usize> {
    const SECTOR: usize = 512;
    let bytes = fs::read(path).ok()?;
    let is_used = |(_, sector): &(usize, &[u8])| **sector != [0; SECTOR][..sector.len()];
    let used: Vec<_> = bytes.chunks(SECTOR).enumerate().filter(is_used).collect();
    let last = used.len().checked_sub(1)?;
    let from = if random.once_in(2) { last.saturating_sub(16) } else { 0 };
    let (number, sector) = random.pick(&used[from..]);
    let positions: Vec<usize> = (0..sector.len()).filter(|&at| sector[at] != 0).collect();
    Some(number * SECTOR + random.pick(&positions))
}

/// Flips a bit of the byte at `at`, durably. Returns `None` if that byte is gone.
pub fn flip_bit(path: &Path, at: usize, random: &mut Rng) -> Option<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).ok()?, [0]);
    file.read_exact_at(&mut byte, at as u64).ok()?;
    file.write_all_at(&[byte[0] ^ (1 << random.within(0..8))], at as u64).unwrap();
    file.sync_all().ok()
}

/// Removes a file or directory. Returns `None` if there is none.
pub fn remove(path: &Path) -> Option<()> {
    let is_directory = path.metadata().ok()?.is_dir();
    if is_directory { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
    Some(())
}
