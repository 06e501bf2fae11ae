//! Temporary directories, and a mounted FUSE disk that injects faults on demand.

use std::path::PathBuf;

use corelog_crash::hostile::{FaultResponse, FileRole, FuseDisk, Op, Rule};
use tempfile::TempDir;

pub(crate) struct MountedDisk {
    /// Declared first, so that it is unmounted before the directories are removed.
    pub(crate) disk: FuseDisk,
    /// The directory that holds the files.
    pub(crate) backing_dir: PathBuf,
    pub(crate) mount_point: PathBuf,
    /// A path below the mount point that does not exist yet.
    pub(crate) data_dir: PathBuf,
    _dir: TempDir,
}

/// Creates a directory below Cargo's target directory that is removed when dropped.
pub(crate) fn temp_dir() -> TempDir {
    let target = env!("CARGO_TARGET_TMPDIR");
    tempfile::Builder::new().prefix("crash-").tempdir_in(target).expect("it is writable")
}

/// Mounts an empty disk.
pub(crate) fn mount_disk() -> MountedDisk {
    let dir = temp_dir();
    let backing = dir.path().join("backing");
    let mount_point = dir.path().join("point");
    for dir in [&backing, &mount_point] {
        std::fs::create_dir(dir).expect("the directory is new");
    }
    let disk = FuseDisk::mount(&backing, &mount_point).unwrap_or_else(|error| panic!("{error}"));
    MountedDisk {
        disk,
        backing_dir: backing,
        data_dir: mount_point.join("data"),
        mount_point,
        _dir: dir,
    }
}

/// Returns a rule that makes an operation fail.
pub(crate) const fn fail(op: Op, kind: FileRole, errno: i32) -> Rule {
    Rule::new(op, kind, FaultResponse::Errno(errno))
}

/// Returns a rule that makes an operation hang until the faults end.
pub(crate) const fn hang(op: Op, kind: FileRole) -> Rule {
    Rule::new(op, kind, FaultResponse::Held { then: None })
}
