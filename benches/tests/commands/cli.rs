//! Tests of the behaviour that scripts rely on: exit statuses, remaining files and JSON keys.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use crate::support::{
    BenchProcess, assert_matches_schema, bench_command, describe_output, empty_test_dir,
    entry_names, read_json, run_bench, segment_files_below,
};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use serde_json::Value;

#[test]
fn the_ceiling_command_writes_its_results_and_cleans_up() {
    let dir = empty_test_dir("ceiling");
    let flags = "ceiling --total 1MiB --blocks 4KiB,256KiB --depths 1,3 --rounds 2 \
                 --synced-samples 5 --synced-time 10ms  --json out.json";
    let printed = run_bench(&dir, flags, 0);
    assert!(printed.contains("256 KiB"), "{printed}");
    assert_eq!(entry_names(&dir), ["out.json"]);

    let json = read_json(&dir.join("out.json"));
    assert_eq!(json["schema"], 1);
    let cells = json["sweep"].as_array().unwrap();
    assert_eq!(cells.len(), 4);
    for cell in cells {
        assert!(cell["write_mb_per_s"].as_f64().unwrap() > 0.0, "{cell}");
        assert!(cell["read_mb_per_s"].as_f64().unwrap() > 0.0, "{cell}");
        assert_eq!(cell["rounds"]["read_mb_per_s"].as_array().unwrap().len(), 2);
    }
    // Two block sizes and three queue depths for each sync method.
    let synced = json["synced_sweep"].as_array().unwrap();
    assert_eq!(synced.len(), 6 * crate::support::sync_method_count(&dir));
    for cell in synced {
        assert!(cell["writes_per_s"].as_f64().unwrap() > 0.0, "{cell}");
        assert!(cell["latency_us"]["p50"].as_f64().unwrap() > 0.0, "{cell}");
    }
    assert!(json["sync_write_p50_us"].as_f64().unwrap() > 0.0);
    assert_matches_schema("ceiling", &json);
}

#[test]
fn a_run_writes_the_stable_json_keys_and_honours_the_keep_flag() {
    let dir = empty_test_dir("run");
    let flags = "run --dir here --keep --shards 2 --partitions 3 --total 1MiB --producers 2 \
                 --batch-messages 20 --message-size 500 --rounds 2 --durable-samples 5 \
                 --json out.json";
    let printed = run_bench(&dir, flags, 0);
    assert!(printed.contains("of raw"), "{printed}");

    let json = read_json(&dir.join("out.json"));
    assert_eq!(json["schema"], 2);
    // Scripts rely on all of these keys, so none may be removed or moved.
    let mut keys: Vec<String> = [
        "/ratio/append",
        "/ratio/poll",
        "/ratio/durable_p50",
        "/ceiling/write_mb_per_s",
        "/ceiling/read_mb_per_s",
        "/ceiling/sync_write_p50_us",
    ]
    .map(str::to_owned)
    .into();
    for phase in ["append", "poll", "durable"] {
        let latencies = ["p50", "p90", "p99", "p999", "max"].map(|key| format!("latency_us/{key}"));
        let rates = ["mb_per_s", "messages_per_s"].map(str::to_owned);
        keys.extend(rates.iter().chain(&latencies).map(|key| format!("/{phase}/{key}")));
    }
    for pointer in &keys {
        let value = json.pointer(pointer).and_then(Value::as_f64);
        assert!(value.is_some_and(|value| value > 0.0), "{pointer}: {value:?}");
    }
    assert!(json["machine"]["kernel"].is_string(), "{}", json["machine"]);
    assert_eq!(json["append"]["rounds"].as_array().unwrap().len(), 2);
    // Both rounds were kept. Each has one segment per partition: three in the main topic and one in
    // the durable topic.
    let logs = segment_files_below(&dir.join("here"));
    assert_eq!(logs.len(), 2 * (3 + 1), "{logs:?}");
    let bytes: u64 = logs.iter().map(|log| fs::metadata(log).unwrap().len()).sum();
    assert!(bytes >= 1 << 20, "{bytes} bytes of logs");

    run_bench(&dir, &flags.replace("--keep", ""), 0);
    assert!(entry_names(&dir.join("here")).is_empty());
}

#[test]
fn a_non_empty_directory_not_created_by_the_benchmark_is_refused_and_left_unchanged() {
    let dir = empty_test_dir("foreign");
    fs::create_dir(dir.join("round-0")).unwrap();
    fs::write(dir.join("round-0/precious"), "x").unwrap();
    for command in ["run", "ceiling", "crash"] {
        let printed = run_bench(&dir, &format!("{command} --dir ."), 2);
        assert!(printed.contains("not a corelog-bench directory"), "{printed}");
    }
    assert_eq!(fs::read_to_string(dir.join("round-0/precious")).unwrap(), "x");
    assert_eq!(entry_names(&dir), ["round-0"]);
}

#[test]
fn invalid_usage_fails_with_a_message_and_creates_no_files() {
    let dir = empty_test_dir("usage");
    for flags in [
        "",
        "run --total 0",
        "run --shards none",
        "ceiling --blocks 5000",
        "run nonsense",
        "run --rate 5M",
        "verify",
        "run --json missing/out.json",
        "ceiling --json missing/out.json",
    ] {
        let output = bench_command(&dir).args(flags.split_whitespace()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "`{flags}`: {}", describe_output(&output));
        assert!(!output.stderr.is_empty(), "`{flags}` fails without a message");
    }
    assert!(entry_names(&dir).is_empty());
}

#[test]
fn help_and_version_exit_successfully() {
    let dir = empty_test_dir("help");
    for flags in ["--help", "--version", "run --help", "ceiling --help", "crash --help"] {
        run_bench(&dir, flags, 0);
    }
}

#[test]
fn sigint_stops_the_ceiling_command_and_removes_its_working_files() {
    let dir = empty_test_dir("stopped");
    let mut sweep = BenchProcess::start(&dir, "ceiling --total 4MiB --rounds 1000 --json out.json");
    let is_working = || {
        let mut entries = entry_names(&dir).into_iter();
        // This file is created after the sequential writes and reads of the first round.
        entries.any(|entry| dir.join(entry).join("ceiling/synced").exists())
    };
    sweep.wait_until("it syncs", is_working, |is_working| *is_working);
    assert_eq!(sweep.interrupt_and_wait(), Some(130));
    // The partial results are written, and no other file remains.
    assert_eq!(entry_names(&dir), ["out.json"]);
    let json = read_json(&dir.join("out.json"));
    assert_eq!(json["ended"], "interrupted");
    assert!(json["sweep"][0]["write_mb_per_s"].as_f64().unwrap() > 0.0, "{json:#}");
    assert!(json["rounds"].as_u64().unwrap() < 1000);
    assert_matches_schema("ceiling", &json);
}

#[test]
fn kept_files_remain_until_the_next_run_reuses_the_directory() {
    let dir = empty_test_dir("kept");
    let flags = "ceiling --dir mine --total 64KiB --blocks 4KiB --depths 1 --rounds 1 \
                 --synced-samples 1 --synced-time 0s";
    run_bench(&dir, &format!("{flags} --keep"), 0);
    assert!(dir.join("mine/ceiling/synced").exists());
    run_bench(&dir, flags, 0);
    assert!(entry_names(&dir.join("mine")).is_empty());
}

#[test]
fn a_run_adapts_to_low_open_file_and_locked_memory_limits() {
    let script = "ulimit -n 1024 && ulimit -l 64 && \
                  exec \"$0\" run --shards 4 --total 16MiB --rounds 1 --durable-samples 5";
    let mut command = std::process::Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_corelog-bench")]);
    command.current_dir(empty_test_dir("low-limits"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", describe_output(&output));
    assert_eq!(describe_output(&output).matches("scaled to the machine").count(), 1);
}

#[test]
fn many_shards_on_one_cpu_run_with_a_warning() {
    on_one_cpu(|| {
        let dir = empty_test_dir("many-shards");
        // With epoll, the shards use none of the locked memory that concurrent tests share.
        let run = "run fsync --runtime epoll --rounds 1 --durable-samples 1 --durable-time 10ms \
                   --durable-producers 1";
        let printed = run_bench(&dir, &format!("{run} --shards 17"), 0);
        assert!(printed.contains("more shards (17) than CPUs (1)"), "{printed}");
        assert!(run_bench(&dir, &format!("{run} --shards 65"), 2).contains("lower --shards"));
    });
}

#[test]
fn the_ceiling_command_warns_of_a_busy_machine() {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    let dir = empty_test_dir("ceiling-busy");
    let flags = "ceiling --total 64KiB --blocks 4KiB --depths 1 --rounds 1 --synced-samples 0 \
                 --synced-time 0s --json a";
    on_one_cpu(|| {
        thread::spawn(|| {
            while !IS_DONE.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        });
        let output = bench_command(&dir).args(flags.split_whitespace()).output();
        IS_DONE.store(true, Ordering::Relaxed);
        let printed = describe_output(&output.unwrap());
        assert!(printed.contains("\nwarning: The machine was busy"), "{printed}");
    });
    assert!(read_json(&dir.join("a"))["doubts"].to_string().contains("was busy"));
}

/// Runs `test` on a pinned thread. The threads and processes that it starts inherit the CPU.
fn on_one_cpu(test: impl FnOnce() + Send) {
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut cpus = CpuSet::new();
            cpus.set(sched_getcpu());
            sched_setaffinity(None, &cpus).unwrap();
            test();
        });
    });
}
