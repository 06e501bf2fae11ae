//! Warnings about a `--data` path that is inside or above an existing data directory.

use std::fs;
use std::path::Path;

use crate::launch::{ExpectExit, broker_launcher, launcher_without_args, temp_dir};

/// The warnings about other data directories in one run on `data`, which is relative to `dir`.
fn run_and_collect_nested_data_dir_warnings(dir: &Path, data: &str) -> String {
    let log = broker_launcher(data).working_dir(dir).start().terminate();
    log.lines().filter(|line| line.contains("existing=")).collect()
}

#[test]
fn a_parent_or_subdirectory_of_a_data_directory_causes_a_warning() {
    let dir = temp_dir();
    assert_eq!(run_and_collect_nested_data_dir_warnings(dir.path(), "var/lib/first"), "");
    for (data, event) in
        [("var/lib/first/streams", "data_inside_existing"), ("var", "data_above_existing")]
    {
        let line = run_and_collect_nested_data_dir_warnings(dir.path(), data);
        assert!(line.contains(event), "{data}: {line}");
        let (_, existing) = line.split_once("existing=").unwrap();
        assert!(
            existing.contains("var/lib/first") && !existing.contains("first/streams"),
            "{line}"
        );
    }
    // `var` is an existing data directory by now, so it may contain another one without a warning.
    // This is the normal layout of a cluster node, whose directory contains that of a second
    // engine.
    assert_eq!(
        run_and_collect_nested_data_dir_warnings(dir.path(), "var"),
        "",
        "an established directory may contain others"
    );
}

#[test]
fn no_nested_data_directory_warning_for_a_backup_a_sibling_or_a_self_symlink() {
    let dir = temp_dir();
    fs::create_dir(dir.path().join("second")).unwrap();
    std::os::unix::fs::symlink(".", dir.path().join("second/link")).unwrap();
    let first = broker_launcher("first").working_dir(&dir).start();
    launcher_without_args()
        .working_dir(&dir)
        .flags("--data first backup second/backup")
        .expect_exit(0, "");
    first.terminate();
    assert_eq!(run_and_collect_nested_data_dir_warnings(dir.path(), "second"), "");
}
