//! Tests that progress appears on a terminal's standard error, also if standard output has JSON.

use std::fs::File;
use std::io::Read;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::support::{bench_command, empty_test_dir, read_json};

/// Runs the binary with `--json -` and standard error on a pseudo-terminal. Checks that standard
/// output is only JSON, and returns what the terminal received.
fn terminal_output(args: &str) -> String {
    let dir = empty_test_dir("progress");
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&master).and_then(|()| unlockpt(&master)).unwrap();
    let name = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
    let mut child = bench_command(&dir)
        .args(args.split_whitespace().chain(["--json", "-"]))
        .env("TERM", "xterm")
        .stdout(File::create(dir.join("out")).unwrap())
        .stderr(File::options().read(true).write(true).open(name).unwrap())
        .spawn()
        .unwrap();
    let mut shown = Vec::new();
    // Once the other end of the terminal is closed, a read fails with EIO.
    if let Err(error) = File::from(master).read_to_end(&mut shown) {
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
    }
    assert!(child.wait().unwrap().success());
    assert!(!read_json(&dir.join("out")).is_null());
    String::from_utf8(shown).unwrap()
}

#[test]
fn json_on_standard_output_leaves_progress_on_a_terminal_unless_the_run_is_quiet() {
    let small = "--total 20K --rounds 1 --shards 1 --batch-messages 1 --durable-samples 0";
    for (preset, progress) in [("standard", "round 1 of 1: append"), ("scale", "run 1 of 1")] {
        let shown = terminal_output(&format!("run {preset} {small}"));
        assert!(shown.contains(progress), "{shown:?}");
    }
    assert_eq!(terminal_output(&format!("run {small} --quiet")), "");
}
