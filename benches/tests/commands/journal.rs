//! Tests that with `--journal` the engine uses the journal, no data is lost, and every report
//! mentions it.

use std::fs;

use serde_json::{Value, json};

use crate::support::{assert_matches_schema, empty_test_dir, read_json, run_bench, unwrap_lines};

/// Flags for small batches on many partitions, a load that uses the journal. Tests add `--total`.
const JOURNALLED_LOAD_FLAGS: &str = "--rounds 1 --shards 1 --partitions 64 --in-flight 2 --batch-messages 1 \
                      --durable-samples 0 --dir here";
const SMALL_JOURNAL_FLAGS: &str = "--journal --journal-bytes 256KiB";

fn has_warning(run: &Value, text: &str) -> bool {
    run["doubts"].as_array().unwrap().iter().any(|warning| warning.as_str().unwrap().contains(text))
}

#[test]
fn a_journalled_run_reports_journal_wraparounds_and_loses_no_batches() {
    let dir = empty_test_dir("journal-laps");
    let outputs = "--verify --keep --json out.json --html out.html --verbose";
    let printed = run_bench(
        &dir,
        &format!("run {JOURNALLED_LOAD_FLAGS} {SMALL_JOURNAL_FLAGS} --total 2M {outputs}"),
        0,
    );
    let printed = unwrap_lines(&printed);
    assert!(printed.contains(", journal of 256 KiB, "), "{printed}");
    assert!(printed.contains(" laps of 256 KiB per round"), "{printed}");
    let run = read_json(&dir.join("out.json"));
    assert_matches_schema("run", &run);
    let settings = &run["settings"];
    assert_eq!((&settings["journal"], &settings["journal_bytes"]), (&json!(true), &json!(262_144)));
    let journal = &run["append"]["usage"]["journal"];
    assert_eq!(journal["batches"], run["append"]["operations"]);
    assert!(journal["laps"].as_f64().unwrap() >= 5.0 && journal["drains"] != 0, "{journal}");
    assert!(!has_warning(&run, "journal"), "{}", run["doubts"]);
    // The polls were cold: the journal had no backlog, and all data was read from the device.
    let poll = &run["poll"];
    assert_eq!(poll["usage"]["journal"]["backlog_bytes"], 0);
    assert!(poll["usage"]["process_read_bytes"].as_u64() >= poll["bytes"].as_u64(), "{poll:#}");
    assert_eq!(run["verify"]["messages"], poll["messages"]);
    let page = fs::read_to_string(dir.join("out.html")).unwrap();
    assert!(page.contains("journal laps") && page.contains(" \u{b7} journal</p>"));
    // The durable topic received no appends, but its partition directory still exists.
    assert!(dir.join("here/round-0/streams/0/topics/1/partitions/0").is_dir());
    run_bench(&dir, "verify here", 0);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn too_few_journal_wraparounds_cause_a_warning_in_run_and_compare() {
    let dir = empty_test_dir("journal-compare");
    run_bench(&dir, &format!("run {JOURNALLED_LOAD_FLAGS} --total 300K --json off.json"), 0);
    run_bench(
        &dir,
        &format!(
            "run {JOURNALLED_LOAD_FLAGS} --total 300K --journal --journal-bytes 8MiB --json on.json"
        ),
        0,
    );
    let mut off = read_json(&dir.join("off.json"));
    let on = read_json(&dir.join("on.json"));
    assert!(
        has_warning(&on, "laps of the journal") && !has_warning(&off, "journal"),
        "{}",
        on["doubts"]
    );
    assert_eq!(off["append"]["usage"]["journal"], Value::Null);
    let printed = run_bench(&dir, "compare off.json on.json", 0);
    assert!(printed.contains("settings.journal "), "{printed}");
    assert!(printed.contains("on.json made fewer than 5 laps"), "{printed}");
    let printed = run_bench(&dir, "compare off.json,on.json off.json", 0);
    assert!(printed.contains("mixes runs with and without --journal"), "{printed}");
    // A result from before `--journal` existed is treated as a run without the journal.
    off["settings"].as_object_mut().unwrap().retain(|key, _| !key.starts_with("journal"));
    fs::write(dir.join("old.json"), off.to_string()).unwrap();
    let printed = run_bench(&dir, "compare old.json off.json", 0);
    assert!(!printed.contains("journal"), "{printed}");
}

#[test]
fn an_unused_journal_causes_a_warning() {
    let flags = format!(
        "run {SMALL_JOURNAL_FLAGS} --total 8M --rounds 1 --partitions 2 --durable-samples 0 -v"
    );
    let printed = run_bench(&empty_test_dir("journal-unused"), &flags, 0);
    assert!(printed.contains("journal not used"), "{printed}");
    assert!(printed.contains("No batch went through the journal"), "{printed}");
    assert!(!printed.contains("laps"), "{printed}");
}

#[test]
fn the_crash_command_replays_journalled_batches_and_loses_none() {
    let dir = empty_test_dir("journal-crash");
    let flags = "crash --lives 2 --batches 300 --shards 1 --json out.json";
    let printed = run_bench(&dir, &format!("{flags} --journal --journal-bytes 8MiB --dir here"), 0);
    assert!(printed.contains("batches replayed from the journal"), "{printed}");
    let result = read_json(&dir.join("out.json"));
    assert_matches_schema("crash", &result);
    assert!(result["journal"] == true && result["replayed_batches"] != 0, "{result:#}");
}

#[test]
fn journal_bytes_requires_the_journal_flag_and_a_size_in_range() {
    let dir = empty_test_dir("journal-usage");
    for command in ["run", "crash"] {
        let printed = run_bench(&dir, &format!("{command} --journal-bytes 1MiB"), 2);
        assert!(printed.contains("required") && printed.contains("--journal\n"), "{printed}");
        for size in ["0", "255KiB", "5GiB"] {
            let printed =
                run_bench(&dir, &format!("{command} --journal --journal-bytes {size}"), 2);
            assert!(printed.contains("from 256KiB to 4GiB"), "{printed}");
        }
    }
}
