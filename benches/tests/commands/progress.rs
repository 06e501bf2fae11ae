//! Tests that progress appears on a terminal's standard error, also if standard output has JSON.

use std::fs::File;
use std::path::Path;
use std::process::Child;

use corelog_testkit::terminal::Terminal;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{bench_command, empty_test_dir, read_json};

/// Starts a slow run with standard error on `terminal`, and its JSON on standard output in `out`.
fn start_run(dir: &Path, terminal: &Terminal, flags: &str) -> Child {
    let slow = "--rate 100msg --shards 1 --batch-messages 1 --durable-samples 0 --json -";
    bench_command(dir)
        .args(format!("run {flags} {slow}").split(' '))
        .env("TERM", "xterm")
        .stdout(File::create(dir.join("out")).unwrap())
        .stderr(terminal.device())
        .spawn()
        .unwrap()
}

#[test]
fn json_on_standard_output_leaves_progress_on_a_terminal_unless_the_run_is_quiet() {
    let dir = empty_test_dir("progress");
    for (preset, words) in [
        ("standard", ["steps done", "round 1 of 1: append"]),
        ("scale", ["0 of 1 runs done", "MB/s"]),
    ] {
        let terminal = Terminal::open();
        let mut run = start_run(&dir, &terminal, &format!("{preset} --rounds 1 --total 10M"));
        terminal.await_text(|shown| words.iter().all(|word| shown.contains(word)));
        kill_process(Pid::from_child(&run), Signal::INT).unwrap();
        assert_eq!(run.wait().unwrap().code(), Some(130));
        assert!(!read_json(&dir.join("out")).is_null());
    }
    let terminal = Terminal::open();
    assert!(start_run(&dir, &terminal, "--duration 1s --quiet").wait().unwrap().success());
    assert_eq!(terminal.finish(), "");
}
