//! Tests that a retry after a failed directory sync repeats the change.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use super::*;

thread_local! {
    /// The number of this thread's directory syncs that succeed before one fails.
    static SYNCS_LEFT: Cell<Option<u32>> = const { Cell::new(None) };
    /// Runs just before the failure.
    static BEFORE_FAILURE: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

pub(super) fn inject_sync_failure_if_due() -> io::Result<()> {
    match SYNCS_LEFT.replace(SYNCS_LEFT.get().and_then(|left| left.checked_sub(1))) {
        Some(0) => {
            if let Some(action) = BEFORE_FAILURE.take() {
                action();
            }
            Err(io::Error::from_raw_os_error(libc::EIO))
        }
        _ => Ok(()),
    }
}

fn run_with_failing_sync(successful_syncs: u32, operation: impl FnOnce() -> Result<(), IoError>) {
    SYNCS_LEFT.set(Some(successful_syncs));
    assert_eq!(operation().unwrap_err().op, IoOp::SyncDir);
}

fn operation_modifies_dir(dir: &Path, operation: impl FnOnce() -> Result<(), IoError>) -> bool {
    File::open(dir).unwrap().set_modified(UNIX_EPOCH).unwrap();
    operation().unwrap();
    dir.metadata().unwrap().mtime() != 0
}

#[test]
fn a_retry_after_a_failed_directory_sync_creates_or_removes_the_entry_again() {
    type Operation = fn(&Path) -> Result<(), IoError>;
    let cases: [(Operation, &[&str]); 5] = [
        (|dir| overwrite(&dir.join("new"), b"record", FILE_MODE), &["new", "old"]),
        (|dir| create_marker(&dir.join("new"), ""), &["new", "old"]),
        (|dir| create_dirs(&dir.join("new/below")), &["new", "old"]),
        (|dir| remove(&dir.join("old")).map(drop), &[]),
        (|dir| remove_matching(dir, |name| name == "old"), &[]),
    ];
    for (case, (operation, expected)) in cases.into_iter().enumerate() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        fs::write(dir.join("old"), b"old").unwrap();
        run_with_failing_sync(0, || operation(dir));
        run_with_failing_sync(0, || operation(dir));
        assert!(operation_modifies_dir(dir, || operation(dir)), "case {case}");
        assert!(!operation_modifies_dir(dir, || operation(dir)), "case {case}");
        let mut names: Vec<_> =
            list_dir(dir).unwrap().iter().map(fs::DirEntry::file_name).collect();
        names.sort();
        assert_eq!(names, expected, "case {case}");
    }
}

#[test]
fn a_failed_sync_removes_a_new_entry_but_not_an_existing_one() {
    let dir = tempfile::tempdir().unwrap();
    run_with_failing_sync(0, || create_dirs(&dir.path().join("a/b")));
    assert!(!dir.path().join("a").exists());
    let marker = dir.path().join("marker");
    create_marker(&marker, "").unwrap();
    run_with_failing_sync(0, || create_marker(&marker, ""));
    assert!(marker.exists());
}

#[test]
fn a_rename_is_undone_if_syncing_the_source_or_target_directory_fails() {
    let source = tempfile::tempdir().unwrap();
    let target = tempfile::tempdir().unwrap();
    let from = source.path().join("a");
    let to = target.path().join("b");
    fs::write(&from, b"data").unwrap();
    for after in [0, 1] {
        run_with_failing_sync(after, || rename(&from, &to));
        assert!(from.exists() && !to.exists());
    }
    rename(&from, &to).unwrap();
    assert_eq!(fs::read(to).unwrap(), b"data");
}

#[test]
fn the_source_of_a_rename_that_cannot_be_undone_is_removed_again() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    fs::write(dir.join("old"), b"data").unwrap();
    let target = dir.join("new");
    BEFORE_FAILURE.set(Some(Box::new(|| fs::remove_file(target).unwrap())));
    run_with_failing_sync(0, || rename(&dir.join("old"), &dir.join("new")));
    assert!(operation_modifies_dir(dir, || remove_matching(dir, |name| name == "old")));
}

#[test]
fn a_removal_is_repeated_if_the_failure_of_the_next_one_prevented_its_sync() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    fs::write(dir.join("old"), b"data").unwrap();
    // This entry comes last, and its name is too long to be removed.
    unsynced_paths().insert(dir.join("x".repeat(300)), EntryKind::File);
    assert_eq!(remove_matching(dir, |_| true).unwrap_err().op, IoOp::Remove);
    assert!(!dir.join("old").exists());
    assert!(operation_modifies_dir(dir, || remove_matching(dir, |name| name == "old")));
}
