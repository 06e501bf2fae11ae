//! Tests of `FastOpenDir`, which opens files without a helper thread. They use the file system that
//! holds Cargo's `target` directory.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::symlink;

use corelog_io::IoOp;
use tempfile::TempDir;

use super::*;
use crate::tests::temp_dir;

/// Creates a directory that contains one file of five bytes.
fn dir_with_file() -> (TempDir, FastOpenDir, PathBuf) {
    let dir = temp_dir();
    let file = dir.path().join("a");
    fs::write(&file, [1; 5]).expect("it is new");
    // Bypass `try_new`, which accepts only ext2/3/4, so that the tests run on every file system.
    let opened = File::open(dir.path()).expect("it is there");
    let device = rustix::fs::fstat(&opened).expect("it is open").st_dev;
    let fast_open_dir = FastOpenDir {
        path: dir.path().to_owned(),
        dir: opened.into(),
        device,
        known_dirs: KnownDirs::default(),
    };
    (dir, fast_open_dir, file)
}

#[test]
fn the_fast_path_is_available_only_on_ext4() {
    let (dir, expected, _) = dir_with_file();
    let is_ext4 = rustix::fs::statfs(dir.path()).expect("it is there").f_type == 0xef53;
    assert_eq!(
        FastOpenDir::try_new(dir.path()).map(|fast_open_dir| fast_open_dir.device),
        is_ext4.then_some(expected.device)
    );
}

const OPEN_WITH_LOCK: Open =
    Open { write: true, lock: true, create_new: false, dsync: false, short: false };

#[test]
fn a_cached_file_is_opened_and_locked_on_the_fast_path() {
    let (_dir, fast_open_dir, file) = dir_with_file();
    let open = || {
        fast_open_dir.open_and_stat_if_path_cached(&file, OPEN_WITH_LOCK).expect("it is in memory")
    };
    let (fd, stat) = open().expect("nothing is wrong with it");
    assert_eq!(stat.len, 5);
    let flags = rustix::fs::fcntl_getfl(&fd).expect("it is open");
    assert!(flags.contains(OFlags::DIRECT | OFlags::RDWR) && !flags.contains(OFlags::NONBLOCK));
    assert_eq!(open().expect_err("it is locked").op, IoOp::Lock);
    drop(fd);
    open().expect("it is free again");
}

#[test]
fn fast_open_declines_new_files_missing_files_symlinks_and_paths_outside_its_dir() {
    let (dir, fast_open_dir, file) = dir_with_file();
    symlink(&file, dir.path().join("link")).expect("it is new");
    // Link into /proc, which is always a different file system and needs no disk access.
    symlink("/proc/self", dir.path().join("out")).expect("it is new");
    for (name, open_options) in [
        ("new", Open { create_new: true, ..OPEN_WITH_LOCK }),
        ("absent", OPEN_WITH_LOCK),
        ("link", OPEN_WITH_LOCK),
        ("out/status", Open::default()),
        ("/etc/passwd", Open::default()),
    ] {
        let path = dir.path().join(name);
        assert!(
            fast_open_dir.open_and_stat_if_path_cached(&path, open_options).is_none(),
            "{name}"
        );
    }
    assert!(!dir.path().join("new").exists());
    assert!(FastOpenDir::try_new(Path::new("/proc/self")).is_none());
    assert!(FastOpenDir::try_new(&file).is_none(), "no directory");
}

#[test]
fn unlinked_files_and_other_file_systems_cannot_use_the_fast_close() {
    let (_dir, fast_open_dir, file) = dir_with_file();
    let open = File::open(&file).expect("it is there");
    assert!(fast_open_dir.can_close_without_blocking(open.as_fd()));
    fs::remove_file(&file).expect("it is there");
    assert!(
        !fast_open_dir.can_close_without_blocking(open.as_fd()),
        "closing an unlinked file frees its blocks"
    );
    let other = File::open("/proc/self/status").expect("it is there");
    assert!(!fast_open_dir.can_close_without_blocking(other.as_fd()));
}
