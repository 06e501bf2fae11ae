//! Runs a small version of each preset on the real engine and disk. Also tests the detection of
//! damage, and killed or interrupted runs.

use std::fs;

use crate::support::{
    BenchProcess, assert_matches_schema, empty_test_dir, entry_names, read_json, run_bench,
    segment_files_below, unwrap_lines,
};
use corelog_testkit::wait::until;
use serde_json::Value;

const SMALL_RUN_FLAGS: &str = "--total 3MiB --rounds 1 --shards 2 --durable-samples 5 --durable-producers 3 \
                     --durable-time 100ms";

const SMALL_BATCH_FLAGS: &str = "--batch-messages 10 --message-size 400";

/// Asserts that the JSON has a positive number at `pointer`.
fn assert_positive(json: &Value, pointer: &str) {
    let value = json.pointer(pointer).and_then(Value::as_f64);
    assert!(value.is_some_and(|value| value > 0.0), "{pointer}: {value:?} in {json:#}");
}

fn run_preset(preset: &str, flags: &str) -> (Value, String) {
    let dir = empty_test_dir(&format!("preset-{preset}"));
    let flags = format!("run {preset} {SMALL_RUN_FLAGS} {flags} --dir here --json out.json -v");
    let printed = unwrap_lines(&run_bench(&dir, &flags, 0));
    assert!(printed.contains("% of raw") || printed.contains("x raw"), "{printed}");
    assert_eq!(entry_names(&dir), ["out.json"]);
    let json = read_json(&dir.join("out.json"));
    assert_eq!((&json["schema"], &json["ended"]), (&2.into(), &"complete".into()));
    assert_eq!(json["settings"]["preset"], preset);
    assert_matches_schema("run", &json);
    for phase in json["phases"].as_array().unwrap().iter().filter_map(Value::as_str) {
        assert_positive(&json, &format!("/{phase}/mb_per_s"));
        assert_positive(&json, &format!("/{phase}/latency_us/max"));
        let lacks_engine = matches!(phase, "verify" | "open_clean" | "open_killed");
        assert_eq!(json[phase]["usage"]["engine_syncs"].is_null(), lacks_engine, "{phase}");
    }
    (json, printed)
}

#[test]
fn the_fsync_preset_reports_only_the_durable_phases() {
    let (json, printed) = run_preset("fsync", SMALL_BATCH_FLAGS);
    assert_positive(&json, "/durable/latency_us/p50");
    assert_positive(&json, "/ratio/durable_p50");
    // The report's heading must describe the durable appends. The `fsync` preset also inherits
    // settings for large appends from the `standard` preset, but does not use them.
    assert!(
        printed.contains("fsync: shards 2, producers 1 and 3 (closed loop), batches of 1 x 100 B")
    );
    for phase in ["durable_shared", "durable_spread"] {
        assert!(printed.contains(phase), "{printed}");
    }
    assert_eq!(json["settings"]["durable_time_s"], 0.1);
    assert_eq!(json["append"], Value::Null);
}

#[test]
fn a_run_on_the_ring_runtime_records_it_in_the_settings() {
    let flags = format!("{SMALL_BATCH_FLAGS} --runtime ring --verify");
    let (json, _) = run_preset("standard", &flags);
    assert_eq!(json["settings"]["runtime"], "ring");
    assert_eq!(json["phases"].as_array().unwrap().len(), 4);
}

#[test]
fn each_preset_reports_its_phases_with_their_ratios() {
    for (preset, flags, phases) in [
        ("mixed", SMALL_BATCH_FLAGS, &["append", "tail", "catch_up", "poll"][..]),
        ("many-partitions", "--partitions 60 --message-size 400", &["append", "poll"]),
        ("recovery", SMALL_BATCH_FLAGS, &["open_clean", "open_killed"]),
        ("verify", SMALL_BATCH_FLAGS, &["poll", "verify"]),
    ] {
        let (json, printed) = run_preset(preset, flags);
        assert_eq!(json["settings"]["runtime"], "ring");
        for phase in phases {
            assert!(printed.contains(phase), "{printed}");
            assert_positive(&json, &format!("/ratio/{phase}"));
        }
    }
}

#[test]
fn a_mixed_run_with_a_short_duration_keeps_its_log_and_baseline_files_small() {
    let dir = empty_test_dir("mixed-duration");
    let flags =
        format!("run mixed --duration 100ms {SMALL_BATCH_FLAGS} --dir here --json out.json");
    let mut run = BenchProcess::start(&dir, &flags);
    let size = |path| fs::metadata(path).map_or(0, |file| file.len());
    let result = || {
        let logs: u64 = segment_files_below(&dir).into_iter().map(size).sum();
        let baseline = size(dir.join("here/ceiling/sequential-0"));
        assert!(logs < 2 << 30 && baseline < 100 << 20, "logs {logs}, baseline {baseline}");
        fs::read_to_string(dir.join("out.json")).unwrap_or_default()
    };
    run.wait_until("the result is written", result, |it| serde_json::from_str::<Value>(it).is_ok());
    assert_positive(&read_json(&dir.join("out.json")), "/ratio/catch_up");
}

#[test]
fn the_small_batches_preset_accepts_size_ranges() {
    let (json, _) = run_preset("small-batches", "--batch-messages 1..5 --message-size 0..300");
    assert_positive(&json, "/ratio/append");
    assert_eq!(json["settings"]["batch_messages"], serde_json::json!([1, 5]));
}

#[test]
fn the_shuffle_preset_runs_with_shuffling_enabled() {
    let (json, _) = run_preset("shuffle", &format!("{SMALL_BATCH_FLAGS} --partitions 7"));
    assert_positive(&json, "/ratio/append");
    assert_eq!(json["settings"]["shuffle"], true);
}

#[test]
fn an_open_loop_is_labelled_and_sends_the_scheduled_number_of_appends() {
    let dir = empty_test_dir("open-loop");
    let flags = "run --duration 600ms --rate 500msg --batch-messages 1 \
                 --message-size 100 --durable-samples 0 --json out.json -v";
    let printed = unwrap_lines(&run_bench(&dir, flags, 0));
    assert!(printed.contains("500 messages/s (open loop)"), "{printed}");
    let json = read_json(&dir.join("out.json"));
    assert_eq!(json["settings"]["loop"], "open");
    // Regardless of the disk's speed, every scheduled append is sent.
    assert_eq!(json["append"]["latency_us"]["count"], 300);
    assert_positive(&json, "/append/service_latency_us/p50");
    assert_matches_schema("run", &json);
}

#[test]
fn segment_size_and_retention_flags_are_applied_to_the_topic() {
    let dir = empty_test_dir("retention");
    // The run must append more than 65 MiB for anything to be deleted: retention keeps at least one
    // segment (1 MiB) plus the largest possible batch (64 MiB) per partition.
    let flags = "run --total 80MiB --rounds 1 --partitions 1 --producers 1 --segment-size 1MiB \
                 --retention-size 2MiB \
                 --ack appended --durable-samples 0 --verify --keep --dir here --json out.json";
    run_bench(&dir, flags, 0);
    let json = read_json(&dir.join("out.json"));
    assert_eq!(json["append"]["answered_when"], "appended");
    let appended = json["append"]["bytes"].as_u64().unwrap();
    let kept = || -> Vec<u64> {
        let logs = segment_files_below(&dir.join("here")).into_iter();
        // Skip a segment that was deleted after it was listed.
        logs.filter_map(|log| Some(fs::metadata(log).ok()?.len())).collect()
    };
    // A segment is sealed after the batch that takes it past the size limit.
    assert!(kept().iter().all(|bytes| *bytes < 3 << 20), "{:?}", kept());

    // Retention runs in the background, so keep an engine open until it has deleted a segment.
    let engine = corelog::Engine::builder(dir.join("here/round-0")).open().unwrap();
    until("a deletion", kept, |kept| kept.iter().sum::<u64>() < appended);
    engine.close_blocking().unwrap();
    run_bench(&dir, "verify here", 0);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn verify_detects_damage_in_kept_files_and_names_the_file() {
    let dir = empty_test_dir("damage");
    run_bench(&dir, &format!("run {SMALL_RUN_FLAGS} {SMALL_BATCH_FLAGS} --dir here --keep"), 0);
    let printed = run_bench(&dir, "verify here", 0);
    assert!(printed.contains("batch and message checksums are valid"), "{printed}");
    let log = segment_files_below(&dir.join("here"))
        .into_iter()
        .find(|log| log.to_string_lossy().contains("topics/0/"))
        .unwrap();
    let good = fs::read(&log).unwrap();
    for at in [300, good.len() / 2, good.len() - 1] {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        fs::write(&log, &bytes).unwrap();
        let printed = run_bench(&dir, "verify here", 1);
        assert!(printed.contains("data mismatch: partition"), "{printed}");
        assert!(printed.contains(log.file_name().unwrap().to_str().unwrap()), "{printed}");
    }
    fs::write(&log, &good).unwrap();
    run_bench(&dir, "verify here", 0);
    // `verify` fails on a directory that is missing or lacks the benchmark's marker file.
    run_bench(&dir, "verify .", 2);
    run_bench(&dir, "verify missing", 2);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn killed_processes_lose_no_acknowledged_batches() {
    let cases = [
        ("crash-written", ""),
        ("crash-durable", "--ack durable"),
        ("crash-ring", "--runtime ring"),
    ];
    for (name, other) in cases {
        let dir = empty_test_dir(name);
        let flags = format!("crash --lives 3 --batches 150 {other} --json out.json --dir here");
        let printed = run_bench(&dir, &flags, 0);
        assert!(printed.starts_with("3 processes killed"), "{printed}");
        assert_eq!(entry_names(&dir), ["out.json"]);
        let json = read_json(&dir.join("out.json"));
        assert_eq!((&json["killed"], &json["ended"]), (&3.into(), &"complete".into()));
        assert_positive(&json, "/answered_batches");
        assert_positive(&json, "/checked_messages");
        assert_matches_schema("crash", &json);
    }
    run_bench(&empty_test_dir("crash-usage"), "crash --ack appended", 2);
}

#[test]
fn insufficient_disk_space_is_reported_before_anything_is_written() {
    let dir = empty_test_dir("no-room");
    let printed = run_bench(&dir, "run --total 9000T", 2);
    assert!(printed.contains("needed in") && printed.contains("lower --total"), "{printed}");
    run_bench(&dir, "crash --lives 100000 --batches 1000000 --message-size 1MiB", 2);
    assert!(entry_names(&dir).is_empty());
}

#[test]
fn a_run_can_be_interrupted_while_it_creates_partitions() {
    let dir = empty_test_dir("stopped-early");
    // The run is long enough that it cannot finish before the signal is sent, even on a slow
    // machine.
    let flags = "run --partitions 1000 --duration 10min --rate 1000msg --batch-messages 1 \
                 --dir here --json out.json";
    let mut run = BenchProcess::start(&dir, flags);
    let partitions = dir.join("here/round-0/streams/0/topics/0/partitions");
    let made = || fs::read_dir(&partitions).map_or(0, Iterator::count);
    run.wait_until("a partition is made", made, |made| *made > 0);
    assert_eq!(run.interrupt_and_wait(), Some(130));
    assert_eq!(read_json(&dir.join("out.json"))["ended"], "interrupted");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn an_interrupted_run_reports_its_measurements_and_cleans_up() {
    let dir = empty_test_dir("stopped-run");
    let flags = "run --duration 10min --rate 1000msg --batch-messages 1 --dir here --json out.json";
    let mut run = BenchProcess::start(&dir, flags);
    // Wait until a log has grown past the warm-up, which is one batch per producer and partition.
    // Preallocated space reads as zeros, so the last non-zero byte marks the end of the data.
    let written = |log| fs::read(log).ok()?.iter().rposition(|byte| *byte != 0);
    let longest = || segment_files_below(&dir).into_iter().filter_map(written).max();
    run.wait_until("it appends", longest, |bytes| *bytes > Some(128 << 10));
    assert_eq!(run.interrupt_and_wait(), Some(130));
    assert_eq!(entry_names(&dir), ["out.json"]);
    let json = read_json(&dir.join("out.json"));
    assert_eq!(json["ended"], "interrupted");
    assert_positive(&json, "/append/mb_per_s");
    assert_positive(&json, "/append/latency_us/count");
}

#[test]
fn a_low_rate_run_never_reports_more_than_the_scheduled_rate() {
    let dir = empty_test_dir("sparse-schedule");
    let run = "run --rate 50msg --batch-messages 10 --producers 1 --partitions 1 --tail 1 \
               --durable-samples 0 --rounds 1 --json out.json";
    for length in ["--duration 200ms", "--duration 300ms", "--total 1K"] {
        let printed = run_bench(&dir, &format!("{run} {length}"), 0);
        assert!(!printed.contains("is full") && !printed.contains("stopped early"), "{printed}");
        assert!(printed.matches("was busy").count() <= 1, "{printed}");
        let json = read_json(&dir.join("out.json"));
        for phase in ["append", "tail"] {
            assert!(json[phase]["messages_per_s"].as_f64().unwrap() < 50.01, "{printed}");
        }
    }
    assert!(run_bench(&dir, &format!("{run} --duration 100ms"), 2).contains("0.200 s apart"));
}

#[test]
fn a_quiet_run_still_warns_if_no_append_was_measured() {
    let flags = "run -q --rounds 1 --duration 1ns --durable-samples 0";
    let printed = run_bench(&empty_test_dir("no-append"), flags, 0);
    assert!(printed.contains("no append was acknowledged"), "{printed}");
}
