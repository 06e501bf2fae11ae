//! `--journal`: the engine uses it, the data is all there, and every report says so.

use std::fs;

use serde_json::{Value, json};

use crate::support::{as_its_schema_says, dir, json, ran};

/// A load that the journal takes, apart from `--total`.
const SPREAD: &str = "--rounds 1 --shards 1 --partitions 64 --in-flight 2 --batch-messages 1 \
                      --durable-samples 0 --dir here";
const JOURNAL: &str = "--journal --journal-bytes 256KiB";

fn doubts(run: &Value, words: &str) -> bool {
    run["doubts"].as_array().unwrap().iter().any(|doubt| doubt.as_str().unwrap().contains(words))
}

#[test]
fn laps_are_reported_and_polls_and_files_have_every_batch() {
    let dir = dir("journal-laps");
    let outputs = "--verify --keep --json out.json --html out.html";
    let printed = ran(&dir, &format!("run {SPREAD} {JOURNAL} --total 2M {outputs}"), 0);
    assert!(printed.contains(", journal of 256 KiB, "), "{printed}");
    assert!(printed.contains(" laps of 256 KiB per round"), "{printed}");
    let run = json(&dir.join("out.json"));
    as_its_schema_says("run", &run);
    let settings = &run["settings"];
    assert_eq!((&settings["journal"], &settings["journal_bytes"]), (&json!(true), &json!(262_144)));
    let journal = &run["append"]["usage"]["journal"];
    assert_eq!(journal["batches"], run["append"]["operations"]);
    assert!(journal["laps"].as_f64().unwrap() >= 5.0 && journal["drains"] != 0, "{journal}");
    assert!(!doubts(&run, "journal"), "{}", run["doubts"]);
    // The polls were cold: nothing waited in memory, and all of it came from the device.
    let poll = &run["poll"];
    assert_eq!(poll["usage"]["journal"]["backlog_bytes"], 0);
    assert!(poll["usage"]["process_read_bytes"].as_u64() >= poll["bytes"].as_u64(), "{poll:#}");
    assert_eq!(run["verify"]["messages"], poll["messages"]);
    let page = fs::read_to_string(dir.join("out.html")).unwrap();
    assert!(page.contains("journal laps") && page.contains(" \u{b7} journal</p>"));
    // The durable topic received nothing, and has its directory all the same.
    assert!(dir.join("here/round-0/streams/0/topics/1/partitions/0").is_dir());
    ran(&dir, "verify here", 0);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_burst_is_doubted_and_compare_names_the_journal() {
    let dir = dir("journal-compare");
    ran(&dir, &format!("run {SPREAD} --total 300K --json off.json"), 0);
    ran(
        &dir,
        &format!("run {SPREAD} --total 300K --journal --journal-bytes 8MiB --json on.json"),
        0,
    );
    let (mut off, on) = (json(&dir.join("off.json")), json(&dir.join("on.json")));
    assert!(doubts(&on, "laps of the journal") && !doubts(&off, "journal"), "{}", on["doubts"]);
    assert_eq!(off["append"]["usage"]["journal"], Value::Null);
    let printed = ran(&dir, "compare off.json on.json", 0);
    assert!(printed.contains("settings.journal "), "{printed}");
    assert!(printed.contains("on.json made fewer than 5 laps"), "{printed}");
    let printed = ran(&dir, "compare off.json,on.json off.json", 0);
    assert!(printed.contains("mixes runs with and without --journal"), "{printed}");
    // A result from before the flag is one without the journal.
    off["settings"].as_object_mut().unwrap().retain(|key, _| !key.starts_with("journal"));
    fs::write(dir.join("old.json"), off.to_string()).unwrap();
    let printed = ran(&dir, "compare old.json off.json", 0);
    assert!(!printed.contains("journal"), "{printed}");
}

#[test]
fn a_journal_that_took_nothing_is_doubted() {
    let flags = format!("run {JOURNAL} --total 8M --rounds 1 --partitions 2 --durable-samples 0");
    let printed = ran(&dir("journal-unused"), &flags, 0);
    assert!(printed.contains("journal not used"), "{printed}");
    assert!(printed.contains("No batch went through the journal"), "{printed}");
    assert!(!printed.contains("laps"), "{printed}");
}

#[test]
fn killed_writers_leave_batches_to_replay_and_lose_none() {
    let dir = dir("journal-crash");
    let flags = "crash --lives 2 --batches 300 --shards 1 --json out.json";
    let printed = ran(&dir, &format!("{flags} --journal --journal-bytes 8MiB --dir here"), 0);
    assert!(printed.contains("batches replayed from the journal"), "{printed}");
    let result = json(&dir.join("out.json"));
    as_its_schema_says("crash", &result);
    assert!(result["journal"] == true && result["replayed_batches"] != 0, "{result:#}");
}

#[test]
fn a_size_needs_the_journal_and_has_limits() {
    let dir = dir("journal-usage");
    for command in ["run", "crash"] {
        let printed = ran(&dir, &format!("{command} --journal-bytes 1MiB"), 2);
        assert!(printed.contains("required") && printed.contains("--journal\n"), "{printed}");
        for size in ["0", "255KiB", "5GiB"] {
            let printed = ran(&dir, &format!("{command} --journal --journal-bytes {size}"), 2);
            assert!(printed.contains("from 256KiB to 4GiB"), "{printed}");
        }
    }
}
