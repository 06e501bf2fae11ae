//! The cases of the damage matrix: the damaged file, the kind of damage, and the options with which
//! the broker then runs.

use std::fmt;
use std::path::{Path, PathBuf};

use corelog_format::checksum::xxh3;

use super::snapshot::{Snapshot, first_offset};
use super::specimen::{SUBJECT, Specimen};
use Damage::{Flipped, Lost, Older, Truncated};
use Location::{Node, Object, Partition, Prefix};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Damage {
    Lost,
    Truncated,
    Flipped,
    Older,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    Plain,
    /// The broker evicts every published segment as soon as it starts.
    Evicting,
    Journal,
}

#[derive(Clone, Copy)]
enum Location {
    /// A path relative to the node's root directory.
    Node(&'static str),
    /// A file in the local directory of `TARGET_PARTITION`.
    Partition(&'static str),
    /// A file in the bucket directory of `TARGET_PARTITION`.
    Prefix(&'static str),
    /// The bucket object of `TARGET_PARTITION` with this first offset and extension.
    Object(u64, &'static str),
}

const MODES: [Mode; 3] = [Mode::Plain, Mode::Evicting, Mode::Journal];
const MUTABLE: &[Damage] = &[Lost, Truncated, Flipped, Older];
const WRITTEN_ONCE: &[Damage] = &[Lost, Truncated, Flipped];
const DIRECTORY: &[Damage] = &[Lost, Older];

/// The files and directories to damage. A directory precedes its contents, so that a pair of faults
/// can damage a file in a rolled-back directory.
const TARGETS: &[(&str, Location, &[Damage])] = &[
    ("data", Node("data"), DIRECTORY),
    ("catalog", Node("data/catalog.redb"), MUTABLE),
    ("saved-catalog", Node("data/catalog.tier"), MUTABLE),
    ("owner", Node("data/tier-owner"), MUTABLE),
    ("origin", Node("data/tier-owner.origin"), WRITTEN_ONCE),
    ("users", Node("data/users"), MUTABLE),
    ("password", Node("data/root-password"), WRITTEN_ONCE),
    ("journal", Node("data/journal/0.journal"), MUTABLE),
    ("streams", Node("data/streams"), DIRECTORY),
    ("partition", Partition(""), DIRECTORY),
    ("manifest", Partition("manifest"), MUTABLE),
    ("tier-manifest", Partition("tier-manifest"), MUTABLE),
    ("offsets", Partition("consumer_offsets"), MUTABLE),
    ("sealed-log", Partition("00000000000000000006.log"), MUTABLE),
    ("sealed-index", Partition("00000000000000000006.index"), WRITTEN_ONCE),
    ("last-sealed-log", Partition("00000000000000000009.log"), &[Lost, Truncated]),
    ("active-log", Partition("00000000000000000012.log"), MUTABLE),
    ("active-index", Partition("00000000000000000012.index"), WRITTEN_ONCE),
    ("bucket", Node("bucket"), DIRECTORY),
    ("bucket-lock", Node("bucket/lock#0"), &[Lost]),
    ("bucket-catalog", Node("bucket/catalog"), MUTABLE),
    ("bucket-partition", Prefix(""), DIRECTORY),
    ("bucket-manifest", Prefix("manifest"), MUTABLE),
    ("bucket-evicted-log", Object(3, "log"), WRITTEN_ONCE),
    ("bucket-evicted-index", Object(3, "index"), WRITTEN_ONCE),
    ("bucket-sealed-log", Object(6, "log"), WRITTEN_ONCE),
    ("bucket-sealed-index", Object(6, "index"), WRITTEN_ONCE),
];

#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) target: &'static str,
    pub(crate) damage: Damage,
    location: Location,
}

#[derive(Clone)]
pub(crate) struct Case {
    pub(crate) mode: Mode,
    pub(crate) faults: Vec<Fault>,
}

fn faults() -> Vec<Fault> {
    let each = TARGETS.iter().flat_map(|&(target, location, damages)| {
        damages.iter().map(move |&damage| Fault { target, damage, location })
    });
    each.collect()
}

/// The path of the file or directory that `DAMAGE_TARGETS` lists as `target`, relative to the
/// node's root directory.
pub(crate) fn path_of(target: &str, specimen: &Specimen) -> PathBuf {
    faults().iter().find(|fault| fault.target == target).unwrap().path(specimen)
}

impl Fault {
    pub(crate) fn path(&self, specimen: &Specimen) -> PathBuf {
        match self.location {
            Node(path) => path.into(),
            Partition(name) => Path::new("data/streams/0/topics/0/partitions/0").join(name),
            Prefix(name) => specimen.bucket_prefix(SUBJECT).join(name),
            Object(base, extension) => {
                let mut objects =
                    specimen.files.subtree(specimen.bucket_prefix(SUBJECT)).0.into_keys();
                let is_it = |path: &PathBuf| {
                    first_offset(path) == Some(base) && path.extension().unwrap() == extension
                };
                objects.find(is_it).unwrap()
            }
        }
    }

    /// Applies the fault to `files`. Returns false if that changes nothing, as for a file in a lost
    /// directory.
    pub(crate) fn apply(&self, files: &mut Snapshot, specimen: &Specimen, seed: u64) -> bool {
        let path = self.path(specimen);
        let before = files.subtree(&path);
        if before.0.is_empty() {
            return false;
        }
        match self.damage {
            Lost => files.replace(&path, Snapshot::default()),
            Older => {
                let mut versions = specimen.history.iter().map(|older| older.subtree(&path));
                files.replace(&path, versions.find(|older| !older.0.is_empty()).unwrap());
            }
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
                    file.len = at as u64;
                }
            }
        }
        files.subtree(&path) != before
    }
}

impl Case {
    fn in_each_mode(faults: &[Fault]) -> Vec<Case> {
        let needs_journal = faults.iter().any(|fault| fault.target == "journal");
        let modes = MODES.into_iter().filter(|mode| !needs_journal || *mode == Mode::Journal);
        modes.map(|mode| Case { mode, faults: faults.to_vec() }).collect()
    }

    /// The control cases: one without any fault for each broker mode.
    pub(crate) fn controls() -> Vec<Case> {
        Case::in_each_mode(&[])
    }

    /// One case for each combination of a single fault and a broker mode.
    pub(crate) fn singles() -> Vec<Case> {
        faults().chunks(1).flat_map(Case::in_each_mode).collect()
    }

    /// One case for each pair of faults with different targets, in a randomly chosen broker mode.
    pub(crate) fn pairs(rng: &mut fastrand::Rng) -> Vec<Case> {
        let (faults, mut cases) = (faults(), Vec::new());
        for (at, first) in faults.iter().enumerate() {
            for second in faults[at..].iter().filter(|second| second.target != first.target) {
                cases.extend(rng.choice(Case::in_each_mode(&[*first, *second])));
            }
        }
        cases
    }

    /// The inverse of `to_string`.
    pub(crate) fn parse(name: &str) -> Option<Case> {
        let fault = |name| faults().into_iter().find(|fault| fault.to_string() == name);
        let faults: Vec<Fault> = name.split('+').skip(1).map(fault).collect::<Option<_>>()?;
        Case::in_each_mode(&faults).into_iter().find(|case| case.to_string() == name)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{}.{:?}", self.target, self.damage).to_lowercase())
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{:?}", self.mode).to_lowercase())?;
        self.faults.iter().try_for_each(|fault| write!(f, "+{fault}"))
    }
}
