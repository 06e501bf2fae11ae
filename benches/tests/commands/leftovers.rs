//! A run removes or names the files of killed runs, and leaves all other files alone.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::support::{Running, dir, names, ran};

const CEILING: &str = "ceiling --total 64KiB --blocks 4KiB --depths 1 --rounds 1 \
                       --synced-samples 0 --synced-time 0s";

/// Starts a long run in the empty `dir`, and returns the name of its directory. Dropping it kills it.
fn start(dir: &Path, flags: &str) -> (Running, String) {
    let words = format!("run --total 1M --rounds 1 --rate 1K --batch-messages 1 {flags}");
    let mut run = Running::start(dir, &words);
    let place = || names(dir).into_iter().find(|name| dir.join(name).join("round-0").exists());
    run.until("it starts a round", place, Option::is_some);
    (run, place().unwrap())
}

#[test]
fn every_command_removes_what_a_killed_run_left() {
    let dir = dir("leftovers-killed");
    let small = "--total 20K --rounds 1 --shards 1 --batch-messages 1 --durable-samples 0";
    for command in [
        &format!("run {small}"),
        &format!("run scale {small} --dir ."),
        CEILING,
        "crash --lives 1 --batches 5",
        "doctor",
    ] {
        let (_, name) = start(&dir, "--json out.json");
        let printed = ran(&dir, command, 0);
        assert!(printed.contains(&format!("removed ./{name}")), "{command}: {printed}");
        assert_eq!(names(&dir), [""; 0]);
    }
    drop(start(&dir, "--dir here"));
    let printed = ran(&dir, &format!("{CEILING} --dir here"), 0);
    assert!(printed.contains("removed the files of an earlier run from here"), "{printed}");
    assert_eq!(names(&dir.join("here")), [""; 0]);
}

#[test]
fn kept_files_are_named_and_stay() {
    let dir = dir("leftovers-kept");
    let (_, name) = start(&dir, "--keep");
    assert!(ran(&dir, CEILING, 0).contains(&format!("{name} is from an earlier run")));
    assert!(dir.join(name).join("round-0").exists());
}

#[test]
fn live_runs_links_and_other_files_stay() {
    let dir = dir("leftovers-others");
    let (run, name) = start(&dir, "");
    let (place, moved) = (dir.join(&name), dir.join("moved"));
    assert!(!ran(&dir, CEILING, 0).contains(&name));
    drop(run);

    let unmarked = dir.join("corelog-bench-1-1.tmp/round-0");
    fs::create_dir_all(&unmarked).unwrap();
    fs::rename(&place, &moved).unwrap();
    symlink(&moved, dir.join("corelog-bench-2-2.tmp")).unwrap();
    ran(&dir, CEILING, 0);
    assert!(unmarked.exists() && moved.join("round-0").exists());

    fs::rename(&moved, &place).unwrap();
    fs::write(place.join("notes"), "x").unwrap();
    assert!(ran(&dir, CEILING, 0).contains(&name));
    assert_eq!(names(&place), ["notes"]);
}

#[test]
fn a_refused_run_still_reports_what_it_removed() {
    let dir = dir("leftovers-refused");
    let (_, name) = start(&dir, "");
    fs::write(dir.join("notes"), "x").unwrap();
    let printed = ran(&dir, &format!("{CEILING} --dir ."), 2);
    assert_eq!(names(&dir), ["notes"]);
    assert!(printed.contains(&format!("removed ./{name}")), "{printed}");
}
