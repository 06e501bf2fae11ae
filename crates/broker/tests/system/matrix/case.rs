//! The cases of the damage matrix: the damaged file, the kind of damage, and the options with which
//! the broker then runs.

use std::fmt;
use std::path::{Path, PathBuf};

use corelog_format::checksum::xxh3;

use super::snapshot::{DirSnapshot, FileContent, base_offset_from_file_name};
use super::specimen::{PARTITION_TO_DAMAGE, UndamagedNodeFixture};
use DamageTargetLocation::{
    BucketSegmentObject, InBucketPartitionDir, InLocalPartitionDir, InNodeRoot,
};
use FileDamage::{Emptied, Flipped, Lost, Older, Truncated};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum FileDamage {
    Lost,
    /// Truncated before a random byte that is in use.
    Truncated,
    /// Truncated to zero bytes.
    Emptied,
    Flipped,
    Older,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum BrokerMode {
    Plain,
    /// The broker evicts every published segment as soon as it starts.
    Evicting,
    Journal,
}

#[derive(Clone, Copy)]
enum DamageTargetLocation {
    /// A path relative to the node's root directory.
    InNodeRoot(&'static str),
    /// A file in the local directory of `PARTITION_TO_DAMAGE`.
    InLocalPartitionDir(&'static str),
    /// A file in the bucket directory of `PARTITION_TO_DAMAGE`.
    InBucketPartitionDir(&'static str),
    /// The bucket object of `PARTITION_TO_DAMAGE` with this first offset and extension.
    BucketSegmentObject(u64, &'static str),
}

const MODES: [BrokerMode; 3] = [BrokerMode::Plain, BrokerMode::Evicting, BrokerMode::Journal];
const MUTABLE_FILE_DAMAGES: &[FileDamage] = &[Lost, Truncated, Emptied, Flipped, Older];
const IMMUTABLE_FILE_DAMAGES: &[FileDamage] = &[Lost, Truncated, Emptied, Flipped];
const DIRECTORY_DAMAGES: &[FileDamage] = &[Lost, Older];

/// The files and directories to damage. A directory precedes its contents, so that a pair of faults
/// can damage a file in a rolled-back directory.
const DAMAGE_TARGETS: &[(&str, DamageTargetLocation, &[FileDamage])] = &[
    ("data", InNodeRoot("data"), DIRECTORY_DAMAGES),
    ("catalog", InNodeRoot("data/catalog.redb"), MUTABLE_FILE_DAMAGES),
    ("saved-catalog", InNodeRoot("data/catalog.tier"), MUTABLE_FILE_DAMAGES),
    ("owner", InNodeRoot("data/tier-owner"), MUTABLE_FILE_DAMAGES),
    ("origin", InNodeRoot("data/tier-owner.origin"), IMMUTABLE_FILE_DAMAGES),
    ("users", InNodeRoot("data/users"), MUTABLE_FILE_DAMAGES),
    ("password", InNodeRoot("data/root-password"), IMMUTABLE_FILE_DAMAGES),
    ("journal", InNodeRoot("data/journal/0.journal"), MUTABLE_FILE_DAMAGES),
    ("streams", InNodeRoot("data/streams"), DIRECTORY_DAMAGES),
    ("partition", InLocalPartitionDir(""), DIRECTORY_DAMAGES),
    ("manifest", InLocalPartitionDir("manifest"), MUTABLE_FILE_DAMAGES),
    ("tier-manifest", InLocalPartitionDir("tier-manifest"), MUTABLE_FILE_DAMAGES),
    ("offsets", InLocalPartitionDir("consumer_offsets"), MUTABLE_FILE_DAMAGES),
    ("sealed-log", InLocalPartitionDir("00000000000000000006.log"), MUTABLE_FILE_DAMAGES),
    ("sealed-index", InLocalPartitionDir("00000000000000000006.index"), IMMUTABLE_FILE_DAMAGES),
    (
        "last-sealed-log",
        InLocalPartitionDir("00000000000000000009.log"),
        &[Lost, Truncated, Emptied],
    ),
    ("active-log", InLocalPartitionDir("00000000000000000012.log"), MUTABLE_FILE_DAMAGES),
    ("active-index", InLocalPartitionDir("00000000000000000012.index"), IMMUTABLE_FILE_DAMAGES),
    ("bucket", InNodeRoot("bucket"), DIRECTORY_DAMAGES),
    ("bucket-lock", InNodeRoot("bucket/lock#0"), &[Lost]),
    ("bucket-catalog", InNodeRoot("bucket/catalog"), MUTABLE_FILE_DAMAGES),
    ("bucket-partition", InBucketPartitionDir(""), DIRECTORY_DAMAGES),
    ("bucket-manifest", InBucketPartitionDir("manifest"), MUTABLE_FILE_DAMAGES),
    ("bucket-evicted-log", BucketSegmentObject(3, "log"), IMMUTABLE_FILE_DAMAGES),
    ("bucket-evicted-index", BucketSegmentObject(3, "index"), IMMUTABLE_FILE_DAMAGES),
    ("bucket-sealed-log", BucketSegmentObject(6, "log"), IMMUTABLE_FILE_DAMAGES),
    ("bucket-sealed-index", BucketSegmentObject(6, "index"), IMMUTABLE_FILE_DAMAGES),
];

#[derive(Clone, Copy)]
pub(crate) struct InjectedFileFault {
    pub(crate) target_name: &'static str,
    pub(crate) damage: FileDamage,
    location: DamageTargetLocation,
}

#[derive(Clone)]
pub(crate) struct DamageCase {
    pub(crate) mode: BrokerMode,
    pub(crate) faults: Vec<InjectedFileFault>,
}

fn all_faults() -> Vec<InjectedFileFault> {
    let each = DAMAGE_TARGETS.iter().flat_map(|&(target, location, damages)| {
        damages.iter().map(move |&damage| InjectedFileFault {
            target_name: target,
            damage,
            location,
        })
    });
    each.collect()
}

/// The path of the file or directory that `DAMAGE_TARGETS` lists as `target`, relative to the
/// node's root directory.
pub(crate) fn damage_target_path(target: &str, specimen: &UndamagedNodeFixture) -> PathBuf {
    all_faults().iter().find(|fault| fault.target_name == target).unwrap().path(specimen)
}

impl InjectedFileFault {
    pub(crate) fn path(&self, specimen: &UndamagedNodeFixture) -> PathBuf {
        match self.location {
            InNodeRoot(path) => path.into(),
            InLocalPartitionDir(name) => {
                Path::new("data/streams/0/topics/0/partitions/0").join(name)
            }
            InBucketPartitionDir(name) => specimen.bucket_prefix(PARTITION_TO_DAMAGE).join(name),
            BucketSegmentObject(base, extension) => {
                let mut objects = specimen
                    .files
                    .subtree(specimen.bucket_prefix(PARTITION_TO_DAMAGE))
                    .0
                    .into_keys();
                let is_it = |path: &PathBuf| {
                    base_offset_from_file_name(path) == Some(base)
                        && path.extension().unwrap() == extension
                };
                objects.find(is_it).unwrap()
            }
        }
    }

    /// Applies the fault to `files`. Returns false if that changes nothing, as for a file in a lost
    /// directory.
    pub(crate) fn try_apply(
        &self,
        files: &mut DirSnapshot,
        specimen: &UndamagedNodeFixture,
        seed: u64,
    ) -> bool {
        let path = self.path(specimen);
        let before = files.subtree(&path);
        if before.0.is_empty() {
            return false;
        }
        match self.damage {
            Lost => files.replace_subtree(&path, DirSnapshot::default()),
            Older => {
                let mut versions =
                    specimen.earlier_snapshots.iter().map(|older| older.subtree(&path));
                files.replace_subtree(&path, versions.find(|older| !older.0.is_empty()).unwrap());
            }
            Emptied => *files.0.get_mut(&path).unwrap() = FileContent::default(),
            Truncated | Flipped => {
                let mut rng = fastrand::Rng::with_seed(seed ^ xxh3(self.to_string().as_bytes()));
                let file = files.0.get_mut(&path).unwrap();
                // Damage a non-zero byte, because most zeros are padding, where damage has no
                // effect.
                let used: Vec<_> =
                    (0..file.bytes.len()).filter(|at| file.bytes[*at] != 0).collect();
                let Some(at) = rng.choice(used) else { return false };
                if self.damage == Flipped {
                    file.bytes[at] ^= 1 << rng.u8(..8);
                } else {
                    file.bytes.truncate(at);
                    file.len_with_trailing_zeros = at as u64;
                }
            }
        }
        files.subtree(&path) != before
    }
}

impl DamageCase {
    fn cases_for_each_broker_mode(faults: &[InjectedFileFault]) -> Vec<DamageCase> {
        let needs_journal = faults.iter().any(|fault| fault.target_name == "journal");
        let modes = MODES.into_iter().filter(|mode| !needs_journal || *mode == BrokerMode::Journal);
        modes.map(|mode| DamageCase { mode, faults: faults.to_vec() }).collect()
    }

    /// The control cases: one without any fault for each broker mode.
    pub(crate) fn undamaged_cases() -> Vec<DamageCase> {
        DamageCase::cases_for_each_broker_mode(&[])
    }

    /// One case for each combination of a single fault and a broker mode.
    pub(crate) fn single_fault_cases() -> Vec<DamageCase> {
        all_faults().chunks(1).flat_map(DamageCase::cases_for_each_broker_mode).collect()
    }

    /// One case for each pair of faults with different targets, in a randomly chosen broker mode.
    pub(crate) fn fault_pair_cases(rng: &mut fastrand::Rng) -> Vec<DamageCase> {
        let faults = all_faults();
        let mut cases = Vec::new();
        for (at, first) in faults.iter().enumerate() {
            for second in
                faults[at..].iter().filter(|second| second.target_name != first.target_name)
            {
                cases
                    .extend(rng.choice(DamageCase::cases_for_each_broker_mode(&[*first, *second])));
            }
        }
        cases
    }

    /// Whether a fault has the target or the damage `name`, such as `users` or `emptied`.
    pub(crate) fn involves(&self, name: &str) -> bool {
        self.faults.iter().any(|fault| fault.to_string().split('.').any(|part| part == name))
    }

    /// The inverse of `to_string`.
    pub(crate) fn parse(name: &str) -> Option<DamageCase> {
        let fault = |name| all_faults().into_iter().find(|fault| fault.to_string() == name);
        let faults: Vec<InjectedFileFault> =
            name.split('+').skip(1).map(fault).collect::<Option<_>>()?;
        DamageCase::cases_for_each_broker_mode(&faults)
            .into_iter()
            .find(|case| case.to_string() == name)
    }
}

impl fmt::Display for InjectedFileFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{}.{:?}", self.target_name, self.damage).to_lowercase())
    }
}

impl fmt::Display for DamageCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{:?}", self.mode).to_lowercase())?;
        self.faults.iter().try_for_each(|fault| write!(f, "+{fault}"))
    }
}
