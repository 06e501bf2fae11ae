//! Tests of the commands' output: result files, comparisons, `doctor` and the HTML page.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::support::{self, assert_matches_schema, read_json as read};
use serde_json::{Value, json};

fn report_test_dir(name: &str) -> PathBuf {
    support::empty_test_dir(&format!("reports-{name}"))
}

fn run_with_args(working_dir: &Path, args: &str) -> Output {
    support::bench_command(working_dir).args(args.split_whitespace()).output().unwrap()
}

/// Runs the binary and asserts its exit status. Returns stderr if the status is 2, and otherwise
/// stdout.
fn run_and_capture(working_dir: &Path, status: i32, args: &str) -> String {
    let output = run_with_args(working_dir, args);
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(status), "`{args}`:\n{stdout}{stderr}");
    if status == 2 { stderr } else { stdout }
}

fn sorted_entry_names(dir: &Path) -> Vec<String> {
    let mut names = support::entry_names(dir);
    names.sort();
    names
}

const SMALL_RUN_COMMAND: &str = "run --total 1MiB --producers 2 --partitions 2 --shards 1 --batch-messages 20 \
                   --message-size 500 --rounds 2 --durable-samples 5";

#[test]
fn a_run_writes_the_requested_output_files_and_nothing_else() {
    let dir = report_test_dir("run");
    let flags = format!("{SMALL_RUN_COMMAND} --json a.json --hdr a.hlog --csv a.csv --html a.html");
    let text = run_and_capture(&dir, 0, &flags);
    assert!(text.lines().nth(1).unwrap().starts_with("append with the final sync"), "{text}");
    assert_eq!(sorted_entry_names(&dir), ["a.csv", "a.hlog", "a.html", "a.json"]);

    let run = read(&dir.join("a.json"));
    assert_eq!((&run["schema"], &run["ended"]), (&json!(2), &json!("complete")));
    // The tests run on a real disk, so the resource usage must be available.
    for key in ["cpu_percent", "process_written_bytes", "context_switches_voluntary"] {
        assert!(run["append"]["usage"][key].as_f64().unwrap() > 0.0, "{key}");
    }
    assert_eq!(run["append"]["rounds"].as_array().unwrap().len(), 2);
    assert_matches_schema("run", &run);

    let csv = fs::read_to_string(dir.join("a.csv")).unwrap();
    let appended: u64 = csv
        .lines()
        .filter(|line| line.starts_with("append,"))
        .map(|line| line.split(',').nth(4).unwrap().parse::<u64>().unwrap())
        .sum();
    assert_eq!(Some(appended), run["append"]["bytes"].as_u64(), "{csv}");

    let log = fs::read_to_string(dir.join("a.hlog")).unwrap();
    let lines: Vec<_> = log.lines().filter(|line| line.starts_with("Tag=durable,")).collect();
    assert_eq!(lines.len(), 2, "{log}");

    // `run --html` and `report --html` produce the same page.
    run_and_capture(&dir, 0, "report a.json --html b.html");
    let pages = ["a.html", "b.html"].map(|name| fs::read_to_string(dir.join(name)).unwrap());
    assert_eq!(pages[0], pages[1]);
    assert!(pages[0].starts_with("<!DOCTYPE html>"));
}

#[test]
fn json_to_stdout_suppresses_all_other_output() {
    let dir = report_test_dir("stdout");
    let output = run_with_args(&dir, &format!("{SMALL_RUN_COMMAND} --json -"));
    assert_eq!(output.status.code(), Some(0));
    let run: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(run["schema"], 2);
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(sorted_entry_names(&dir).is_empty());
}

#[test]
fn a_quiet_run_prints_nothing_and_writes_its_results() {
    let dir = report_test_dir("quiet");
    let raw_io = "ceiling --total 64KiB --blocks 4KiB --depths 1 --rounds 1 --synced-samples 1 \
                   --synced-time 0s";
    for command in [SMALL_RUN_COMMAND, raw_io] {
        let words = format!("{command} --quiet --json a.json");
        let output = run_with_args(&dir, &words);
        assert_eq!(output.status.code(), Some(0));
        let printed = [output.stdout, output.stderr].concat();
        assert!(printed.is_empty(), "{}", String::from_utf8_lossy(&printed));
        assert_eq!(read(&dir.join("a.json"))["ended"], "complete");
    }
}

#[test]
fn an_unusable_output_path_is_refused_before_the_run() {
    let dir = report_test_dir("outputs");
    for (flags, words) in [
        ("--json none/a", "cannot write none/a"),
        ("--csv none/a", "cannot write none/a"),
        ("--html none/a", "cannot write none/a"),
        ("--hdr -", "only --json"),
        ("--hdr a --csv a", "both go to a"),
    ] {
        let error = run_and_capture(&dir, 2, &format!("{SMALL_RUN_COMMAND} {flags}"));
        assert!(error.contains(words), "{flags}: {error}");
    }
    assert!(sorted_entry_names(&dir).is_empty());
}

/// Writes a result with nine append rounds of about `median_mb_per_s` MB/s.
fn write_result_with_throughput(path: &Path, median_mb_per_s: f64) {
    let value = |n: i32| median_mb_per_s * (1.0 + f64::from(n - 4) / 1000.0);
    let rounds: Vec<Value> = (0..9).map(|n| json!({"mb_per_s": value(n)})).collect();
    let run = json!({"schema": 2, "phases": ["append"], "machine": {"kernel": "6.18"},
                     "append": {"mb_per_s": median_mb_per_s, "rounds": rounds}});
    fs::write(path, run.to_string()).unwrap();
}

#[test]
fn compare_reports_changes_and_fails_when_a_fail_if_condition_holds() {
    let dir = report_test_dir("compare");
    write_result_with_throughput(&dir.join("a"), 1000.0);
    write_result_with_throughput(&dir.join("b"), 900.0);
    let text = run_and_capture(&dir, 0, "compare a b");
    assert!(text.contains("append with the final sync") && text.contains("worse"), "{text}");
    assert!(run_and_capture(&dir, 0, "compare a a").contains("no difference"));
    assert!(run_and_capture(&dir, 0, "compare b a").contains("better"));
    let text = run_and_capture(&dir, 1, "compare a b --fail-if append.mb_per_s<-5%");
    assert!(text.contains("FAIL  append.mb_per_s<-5%"), "{text}");
    run_and_capture(&dir, 0, "compare a b --fail-if append.mb_per_s<-20%");
    run_and_capture(
        &dir,
        1,
        "compare a b --fail-if append.mb_per_s<-20% --fail-if append.mb_per_s<-1",
    );
    let json: Value =
        serde_json::from_str(&run_and_capture(&dir, 0, "compare a b --json")).unwrap();
    assert_eq!(json["rows"][0]["verdict"], "worse");
    assert_matches_schema("compare", &json);
    let words = "compare a b --json --fail-if append.mb_per_s<-5%";
    let json: Value = serde_json::from_str(&run_and_capture(&dir, 1, words)).unwrap();
    assert_eq!(json["fail_if"][0]["holds"], true);
    assert_matches_schema("compare", &json);

    let mut other = read(&dir.join("b"));
    other["machine"]["kernel"] = json!("6.1");
    fs::write(dir.join("c"), other.to_string()).unwrap();
    let found: Value =
        serde_json::from_str(&run_and_capture(&dir, 0, "compare b c --json")).unwrap();
    assert_eq!(found["differences"][0]["b"], "6.1");
    assert_matches_schema("compare", &found);
    let text = run_and_capture(&dir, 0, "compare b c");
    assert!(text.contains("environments differ") && text.contains("machine.kernel"), "{text}");
}

#[test]
fn compare_fails_on_invalid_inputs_or_conditions() {
    let dir = report_test_dir("compare-wrong");
    write_result_with_throughput(&dir.join("a"), 1000.0);
    fs::write(dir.join("text"), "not a result").unwrap();
    fs::write(dir.join("newer"), "{\"schema\": 3}").unwrap();
    fs::write(dir.join("quoted"), r#"{"schema": "1"}"#).unwrap();
    fs::write(dir.join("empty"), "{\"schema\": 1, \"phases\": []}").unwrap();
    fs::write(dir.join("other"), "{\"schema\": 1, \"killed\": 20}").unwrap();
    for (words, what) in [
        ("compare a", "<B>"),
        ("compare a none", "cannot read none"),
        ("compare a text", "is not valid JSON"),
        ("compare quoted a", "no schema"),
        ("compare newer a", "has schema 3"),
        ("compare empty empty", "neither side contains `run` metrics"),
        ("compare a other", "other is not a result of `run`"),
        ("report other --html page", "other is not a result of `run`"),
        ("compare a a --fail-if faster", "missing < or >"),
        ("compare a a --fail-if append.mb<5%", "neither result has append.mb"),
        ("compare a a --confidence 2", "a percentage"),
    ] {
        let error = run_and_capture(&dir, 2, words);
        assert!(error.contains(what), "`{words}`: {error}");
    }
}

#[test]
fn comparing_micro_benchmark_results_exits_with_1_if_one_regressed() {
    let dir = report_test_dir("moved");
    let result = |folder: &str, middle: f64| {
        let rounds: Vec<f64> = (0..15).map(|n| middle + f64::from(n % 3)).collect();
        let row = json!({"what": "1 KB", "unit": "MB/s", "ratio": null,
                         "rounds": {"engine": rounds, "beside": []}});
        let result = json!({"schema": 1, "bench": "append", "quick": false, "allocator": "own",
                            "tables": [{"title": "t", "rows": [row]}]});
        fs::create_dir_all(dir.join(folder)).unwrap();
        fs::write(dir.join(folder).join("append.json"), result.to_string()).unwrap();
    };
    result("old", 1000.0);
    result("new", 1001.0);
    result("slow", 800.0);
    result("fast", 1200.0);
    assert!(run_and_capture(&dir, 0, "moved old new").contains("1 unchanged"));
    assert!(run_and_capture(&dir, 1, "moved old slow").starts_with("worse   append: t: 1 KB"));
    assert!(run_and_capture(&dir, 0, "moved old/append.json fast").starts_with("better"));
    run_and_capture(&dir, 0, "moved old slow --least 30");
    let json: Value =
        serde_json::from_str(&run_and_capture(&dir, 1, "moved old slow --json")).unwrap();
    assert_eq!((&json["worse"], &json["rows"][0]["verdict"]), (&json!(true), &json!("worse")));
    assert_matches_schema("moved", &json);

    fs::create_dir(dir.join("empty")).unwrap();
    assert!(run_and_capture(&dir, 2, "moved old empty").contains("contains no results"));
    assert!(run_and_capture(&dir, 2, "moved none new").contains("cannot read none"));
    fs::write(dir.join("run.json"), "{\"schema\": 1}").unwrap();
    assert!(
        run_and_capture(&dir, 2, "moved run.json new").contains("not a micro-benchmark result")
    );
}

#[test]
fn doctor_reports_its_checks_and_leaves_no_files() {
    let dir = report_test_dir("doctor");
    fs::write(dir.join("somebodys"), "x").unwrap();
    let text = run_and_capture(&dir, 0, "doctor");
    for thing in ["io_uring", "O_DIRECT", "locked memory", "file system", "engine", "is suitable"] {
        assert!(text.contains(thing), "no {thing}:\n{text}");
    }
    let json: Value =
        serde_json::from_str(&run_and_capture(&dir, 0, "doctor --dir . --json")).unwrap();
    assert_eq!((&json["schema"], &json["fit"]), (&json!(1), &json!(true)));
    assert!(json["checks"].as_array().unwrap().len() > 10);
    assert_matches_schema("doctor", &json);
    assert_eq!(sorted_entry_names(&dir), ["somebodys"]);
    assert!(run_and_capture(&dir, 2, "doctor --dir none").contains("none is not a directory"));
}

#[test]
fn the_schema_command_prints_the_schema_of_each_document() {
    let dir = report_test_dir("schema");
    let schema =
        |words: &str| serde_json::from_str::<Value>(&run_and_capture(&dir, 0, words)).unwrap();
    assert_eq!(schema("schema"), schema("schema run"));
    for of in ["run", "ceiling", "compare", "crash", "doctor", "moved", "verify"] {
        let schema = schema(&format!("schema {of}"));
        assert_eq!(schema["properties"]["schema"]["const"], if of == "run" { 2 } else { 1 });
        assert!(schema["title"].as_str().unwrap().contains(&format!("corelog-bench {of}")), "{of}");
    }
    assert!(run_and_capture(&dir, 2, "schema report").contains("possible values"));
}

#[test]
fn the_scale_preset_reports_and_charts_throughput_per_shard() {
    let dir = report_test_dir("scale");
    let text = run_and_capture(
        &dir,
        0,
        "run scale --shards 3 --total 24M --rounds 1 --json out --html page",
    );
    let table =
        text.lines().skip_while(|it| !it.starts_with("runtime")).take_while(|it| !it.is_empty());
    assert_eq!((text.matches("per shard").count(), table.count()), (2, 5), "{text}");
    let points: Value = serde_json::from_slice(&fs::read(dir.join("out")).unwrap()).unwrap();
    for shards in 1..=3 {
        let point = &points[shards - 1];
        assert!(point["shards"] == shards && point["partitions"] == 4 * shards, "{point}");
        for phase in ["append", "poll"] {
            let of = |key: &str| point[phase][key].as_f64().unwrap();
            assert_eq!((of("mb_per_s") / of("mb_per_s_per_shard")).round(), shards as f64);
        }
    }
    let page = fs::read_to_string(dir.join("page")).unwrap();
    assert_eq!(page.matches("<circle").count(), 6 * 2 * 3);
}

#[test]
fn the_sweep_preset_reports_and_charts_every_run() {
    let dir = report_test_dir("sweep");
    let line = "run sweep --total 8M --partitions 4 --json - --html sweep.html";
    let output = run_with_args(&dir, line);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let points: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let readers: Vec<_> = points.iter().map(|point| point["readers"].clone()).collect();
    assert_eq!(readers, [1, 4, 1, 4, 1, 4]);
    assert!(points.iter().all(|point| point["poll"]["mb_per_s"].as_f64() > Some(0.0)));
    let page = std::fs::read_to_string(dir.join("sweep.html")).unwrap();
    assert_eq!(page.matches("<circle").count(), 4 * points.len());
}

#[test]
fn reports_show_the_workload_matched_baseline_and_bottleneck_only_if_the_json_has_them() {
    fn remove_keys(value: &mut Value, keys: &[&str]) {
        match value {
            Value::Object(map) => {
                map.retain(|key, _| !keys.contains(&key.as_str()));
                map.values_mut().for_each(|value| remove_keys(value, keys));
            }
            Value::Array(all) => all.iter_mut().for_each(|value| remove_keys(value, keys)),
            _ => {}
        }
    }
    let dir = report_test_dir("matched");
    let text = run_and_capture(
        &dir,
        0,
        &format!("{SMALL_RUN_COMMAND} --ceiling-block 64KiB --json new --html page --verbose"),
    );
    let page = || fs::read_to_string(dir.join("page")).unwrap();
    for (shown, limit) in [(support::unwrap_lines(&text), "; limit: "), (page(), "Limit: ")] {
        assert_eq!(shown.matches("% of matched (").count(), 2, "{shown}");
        assert_eq!(shown.matches(limit).count(), 3, "{shown}");
    }
    let mut run = read(&dir.join("new"));
    assert_eq!(run["ceiling"]["matched_files"], 2);
    for phase in ["append", "poll"] {
        let rounds = run[phase]["rounds"].as_array().unwrap();
        assert!(
            rounds.iter().all(|round| round["matched_mb_per_s"].as_f64() > Some(0.0)),
            "{phase}"
        );
    }

    remove_keys(
        &mut run,
        &["matched_mb_per_s", "matched_files", "limit", "read_iops", "write_iops"],
    );
    remove_keys(&mut run, &["device_reads", "device_operations_per_s"]);
    fs::write(dir.join("old"), run.to_string()).unwrap();
    assert!(run_and_capture(&dir, 0, "compare old new -v").contains("ratio.append"));
    run_and_capture(&dir, 0, "report old --html page");
    assert!(!page().contains("% of matched") && !page().contains("Limit: "));
}
