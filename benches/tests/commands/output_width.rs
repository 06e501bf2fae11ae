//! Tests that reports fit 80 or 120 columns, and that help fits the terminal.

use std::fs;
use std::path::Path;

use crate::support::{bench_command, describe_output, empty_test_dir, run_bench};

fn assert_fits(text: &str, columns: usize) {
    assert_eq!(text.lines().find(|line| line.chars().count() > columns), None);
}

#[test]
fn run_ceiling_and_compare_fit_80_columns_and_other_reports_fit_120() {
    let dir = empty_test_dir("width");
    let small = "--total 100K --rounds 1 --shards 1 --batch-messages 10 --durable-samples 5";
    for command in [
        &format!("run {small} --journal --journal-bytes 256KiB --json a --verbose"),
        &format!("run fsync {small} --durable-time 10ms --durable-producers 2 --json b"),
        &format!("run scale {small}"),
        &format!("run sweep {small} --partitions 1"),
        "compare a b",
        "ceiling --total 64KiB --blocks 4KiB --depths 1 --rounds 1 --synced-time 1ms",
    ] {
        let output = bench_command(&dir).args(command.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", describe_output(&output));
        assert_fits(&String::from_utf8(output.stdout).unwrap(), 80);
        assert_fits(&String::from_utf8(output.stderr).unwrap(), 120);
    }
    for command in ["compare a b --verbose", "crash --lives 1 --batches 5", "doctor"] {
        assert_fits(&run_bench(&dir, command, 0), 120);
    }
}

#[test]
fn help_fits_the_terminal() {
    let dir = empty_test_dir("width-help");
    for command in
        ["", "run", "ceiling", "crash", "verify", "compare", "moved", "doctor", "report", "schema"]
    {
        for (flag, columns) in [("-h", 70), ("--help", 70), ("-h", 300)] {
            let mut help = bench_command(&dir);
            help.args(command.split_whitespace()).arg(flag).env("COLUMNS", columns.to_string());
            let output = help.output().unwrap();
            assert!(output.status.success());
            assert_fits(&describe_output(&output), columns.min(120));
        }
    }
}

#[test]
fn the_printed_path_of_kept_files_is_not_line_wrapped() {
    let dir = empty_test_dir("width-kept").join("a long name with spaces".repeat(5));
    fs::create_dir(&dir).unwrap();
    let printed = run_bench(&dir, "crash --lives 1 --batches 5 --keep", 0);
    let path = printed.lines().find_map(|line| line.strip_prefix("corelog-bench: files kept in "));
    assert!(path.is_some_and(|path| Path::new(path).is_dir()), "{printed}");
}
