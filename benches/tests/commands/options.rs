//! An option that cannot take effect causes a warning, and the command still runs.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::support::{bench_command, describe_output, empty_test_dir};

/// Runs the command and returns the options that it warns about, in alphabetical order.
fn options_warned_about(dir: &Path, args: &str, code: i32) -> String {
    let output = bench_command(dir).args(args.split_whitespace()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "`{args}`: {}", describe_output(&output));
    let stderr = String::from_utf8(output.stderr).unwrap();
    let warnings = stderr.lines().filter_map(|line| line.strip_prefix("corelog-bench: warning: "));
    let subjects = warnings.filter_map(|line| Some(line.split_once(": ")?.0));
    let mut options: Vec<_> = subjects.flat_map(|options| options.split(", ")).collect();
    options.sort_unstable();
    options.join(" ")
}

#[test]
fn options_without_effect_are_named_in_a_warning() {
    let dir = empty_test_dir("options");
    // This file makes the command refuse the directory, so nothing is measured. The warnings are
    // printed before the refusal.
    fs::write(dir.join("foreign"), "").unwrap();
    for (args, options) in [
        ("run --ack appended --consumers 4 --percentiles 50 --verify", ""),
        ("run fsync --durable-time 1s --durable-producers 2 --journal --seed 2", ""),
        ("run fsync --ack written --verify --total 1M", "--ack --total --verify"),
        ("run fsync --segment-size 1MiB --ceiling-depth 4", "--ceiling-depth --segment-size"),
        ("run --durable-time 1s --durable-producers 64", "--durable-producers --durable-time"),
        ("run mixed --durable-samples 5", "--durable-samples"),
        ("run mixed --durable-samples 0", ""),
        ("run recovery --consumers 2", "--consumers"),
        ("run recovery --retention-time 1s", "--retention-time"),
        ("run --consumers 5 --tail 5 --catch-up 4", "--consumers --tail"),
        ("run --rate 1M --total 1M --in-flight 2", "--in-flight"),
        ("run --retention-size 100M", "--retention-size"),
        ("run --retention-size 100M --segment-size 1MiB", ""),
        ("run --percentiles 50 --quiet", "--percentiles"),
        ("run --verbose --json -", "--verbose"),
        ("run scale --percentiles 50", "--percentiles"),
        ("run sweep --durable-samples 5", "--durable-samples"),
        ("ceiling --blocks 4k --total 1G", "--total"),
    ] {
        assert_eq!(options_warned_about(&dir, &format!("{args} --dir ."), 2), options, "{args}");
    }
}

#[test]
fn a_command_succeeds_despite_an_option_without_effect() {
    let dir = empty_test_dir("options-succeed");
    let run = "run --total 20K --rounds 1 --shards 1 --partitions 1 --batch-messages 1 \
               --durable-samples 0 --durable-time 1s --keep --dir kept";
    assert_eq!(options_warned_about(&dir, run, 0), "--durable-time");
    assert_eq!(options_warned_about(&dir, "verify kept", 0), "");

    let row = json!({"what": "1 KB", "rounds": {"engine": [1]}});
    let micro = json!({"schema": 1, "bench": "append", "tables": [{"rows": [row]}]});
    fs::write(dir.join("a"), micro.to_string()).unwrap();
    assert_eq!(options_warned_about(&dir, "moved a a --least=-5", 3), "--least");
    assert_eq!(options_warned_about(&dir, "moved a,a a", 3), "A");
}
