//! Tests that a run removes or reports the files of killed runs, and leaves all other files alone.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::support::{BenchProcess, empty_test_dir, entry_names, run_bench};

const SMALL_CEILING_COMMAND: &str = "ceiling --total 64KiB --blocks 4KiB --depths 1 --rounds 1 \
                       --synced-samples 0 --synced-time 0s";

/// Starts a long run in the empty `dir`. Returns the process, which is killed on drop, and the name
/// of its working directory.
fn start_long_run(dir: &Path, flags: &str) -> (BenchProcess, String) {
    let words = format!("run --total 1M --rounds 1 --rate 1K --batch-messages 1 {flags}");
    let mut run = BenchProcess::start(dir, &words);
    let work_dir =
        || entry_names(dir).into_iter().find(|name| dir.join(name).join("round-0").exists());
    run.wait_until("it starts a round", work_dir, Option::is_some);
    (run, work_dir().unwrap())
}

#[test]
fn every_command_removes_the_files_of_a_killed_run() {
    let dir = empty_test_dir("leftovers-killed");
    let small = "--total 20K --rounds 1 --shards 1 --batch-messages 1 --durable-samples 0";
    for command in [
        &format!("run {small}"),
        &format!("run scale {small} --dir ."),
        SMALL_CEILING_COMMAND,
        "crash --lives 1 --batches 5",
        "doctor",
    ] {
        let (_, name) = start_long_run(&dir, "--json out.json");
        let printed = run_bench(&dir, command, 0);
        assert!(printed.contains(&format!("removed ./{name}")), "{command}: {printed}");
        assert_eq!(entry_names(&dir), [""; 0]);
    }
    drop(start_long_run(&dir, "--dir here"));
    let printed = run_bench(&dir, &format!("{SMALL_CEILING_COMMAND} --dir here"), 0);
    assert!(printed.contains("removed the files of an earlier run from here"), "{printed}");
    assert_eq!(entry_names(&dir.join("here")), [""; 0]);
}

#[test]
fn files_of_a_killed_run_with_the_keep_flag_are_reported_but_not_removed() {
    let dir = empty_test_dir("leftovers-kept");
    let (_, name) = start_long_run(&dir, "--keep");
    assert!(
        run_bench(&dir, SMALL_CEILING_COMMAND, 0)
            .contains(&format!("{name} is from an earlier run"))
    );
    assert!(dir.join(name).join("round-0").exists());
}

#[test]
fn cleanup_spares_active_runs_symlinks_and_unrelated_files() {
    let dir = empty_test_dir("leftovers-others");
    let (run, name) = start_long_run(&dir, "");
    let work_dir = dir.join(&name);
    let moved = dir.join("moved");
    assert!(!run_bench(&dir, SMALL_CEILING_COMMAND, 0).contains(&name));
    drop(run);

    let unmarked = dir.join("corelog-bench-1-1.tmp/round-0");
    fs::create_dir_all(&unmarked).unwrap();
    fs::rename(&work_dir, &moved).unwrap();
    symlink(&moved, dir.join("corelog-bench-2-2.tmp")).unwrap();
    run_bench(&dir, SMALL_CEILING_COMMAND, 0);
    assert!(unmarked.exists() && moved.join("round-0").exists());

    fs::rename(&moved, &work_dir).unwrap();
    fs::write(work_dir.join("notes"), "x").unwrap();
    assert!(run_bench(&dir, SMALL_CEILING_COMMAND, 0).contains(&name));
    assert_eq!(entry_names(&work_dir), ["notes"]);
}

#[test]
fn a_run_that_refuses_its_directory_still_reports_removing_a_killed_runs_files() {
    let dir = empty_test_dir("leftovers-refused");
    let (_, name) = start_long_run(&dir, "");
    fs::write(dir.join("notes"), "x").unwrap();
    let printed = run_bench(&dir, &format!("{SMALL_CEILING_COMMAND} --dir ."), 2);
    assert_eq!(entry_names(&dir), ["notes"]);
    assert!(printed.contains(&format!("removed ./{name}")), "{printed}");
}
