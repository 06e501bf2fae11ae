//! `ls`: message bytes, preallocated bytes and the summary by topic.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use corelog::{PartitionId, TopicConfig};
use corelog_format::tier::MANIFEST_COPY_FILE;
use serde_json::{Value, json};
use unicode_width::UnicodeWidthStr;

use crate::bucket::unpack_tiered_fixture;
use crate::diff::{run_paused_midway, write_log_with_gaps};
use crate::engine::{append_to, populated_dir, populated_engine};
use crate::schema::run_json;
use crate::support::{ScratchDir, Segment, run, set_len};

fn summary(flags: &str, path: &Path) -> Value {
    run_json(&format!("ls --summary {flags}"), path, 0)["summary"].take()
}

fn words(line: Option<&str>) -> Vec<&str> {
    line.unwrap().split_whitespace().collect()
}

#[test]
fn message_bytes_are_listed_apart_from_preallocated_bytes() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 3]);
    let used = segment.bytes.len() as u64;
    let log = segment.write(&scratch, "partitions/0");
    for (zeros, shown) in [(68_032, "68032"), (1 << 30, "1.07GB")] {
        set_len(&log, used + zeros);
        let out = run("ls", &scratch, 0).out;
        let row = words(out.lines().last());
        assert_eq!([row[4], row[8]], [&used.to_string(), shown], "{out}");
        let document = run("ls --json --summary", &scratch, 0).json();
        let row = &document["segments"][0];
        let total = &document["summary"]["total"];
        assert_eq!([&row["bytes"], &row["message_bytes"]], [used + zeros, used]);
        assert_eq!([&total["message_bytes"], &total["preallocated_bytes"]], [used, zeros]);
    }
    // A hole takes no space, and a directory that is named twice counts once.
    let file = summary("", &log);
    assert_eq!(file["total"]["disk_bytes"], log.metadata().unwrap().blocks() * 512);
    assert_eq!(summary(scratch.to_str().unwrap(), &scratch)["total"]["messages"], 5);
}

#[test]
fn the_summary_shows_which_topic_fills_the_disk() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        let client = engine.client();
        client.catalog().create_topic("lab", "unused", TopicConfig::default()).wait().unwrap();
        let all = summary("", &scratch);
        let total = &all["total"];
        assert_eq!([&total["partitions"], &total["messages"]], [9, 8]);
        assert_eq!(total["message_bytes"], 8 * (256 + 48 + 3));
        assert_eq!(total["journaled_messages"], if has_journal { 8 } else { 0 });
        assert_eq!(all["shared"][0]["path"].as_str().unwrap().ends_with("journal"), has_journal);

        let large = vec![b'x'; 1 << 20];
        append_to(&engine, PartitionId::new(1, 0, 1), &large);
        engine.close_blocking().unwrap();
        let out = run("ls --summary", &scratch, 0).out;
        let first = words(out.lines().nth(1));
        assert_eq!(first[..6], ["lab/runs", "2", "2", "3", "1.05", "MB"], "{out}");
        assert_eq!(words(out.lines().nth(6))[0], "total", "{out}");
        assert!(!out.contains("JOURNALED") && !out.contains("EVICTED"), "{out}");

        let before = summary("--topic runs", &scratch);
        scratch.write_file("streams/1/topics/0/partitions/0/quarantine/copy", &large);
        let after = summary("--topic runs", &scratch);
        let [before, after] = [before, after].map(|it| it["total"]["disk_bytes"].as_u64().unwrap());
        assert!(after > before, "the quarantine counts");
        let out = run("ls --summary --wide --topic runs", &scratch, 0).out;
        let row = words(out.lines().nth(1));
        assert!(row[1].ends_with("streams/1/topics/0"), "{out}");
        assert_eq!(row.last(), Some(&&*after.to_string()), "{out}");
    }
}

#[test]
fn the_summary_fits_80_columns_and_stays_aligned_with_any_name() {
    let (scratch, engine) = populated_engine(true);
    let client = engine.client();
    let names = ["注文", "cafe\u{301}", "\x1b[2J\n", &"long".repeat(60), &"語".repeat(80)];
    for name in names {
        client.catalog().create_topic("lab", name, TopicConfig::default()).wait().unwrap();
    }
    scratch.write_file(&"控".repeat(50), b"another file");
    let out = run("ls --summary", &scratch, 0).out;
    assert!(out.lines().all(|line| line.width() <= 80 && !line.contains('\x1b')), "{out}");
    let titles = out.lines().next().unwrap();
    assert!(titles.starts_with("STREAM/TOPIC ") && titles.ends_with(" JOURNALED"), "{out}");
    // Each topic and the total have one line of numbers, which ends where the titles do.
    let table = out.lines().take_while(|line| !line.starts_with("on disk"));
    let rows = Vec::from_iter(table.filter(|line| line.ends_with('B')));
    assert_eq!(rows.len(), 4 + names.len() + 1, "{out}");
    assert!(rows.iter().all(|row| row.width() == titles.width()), "{out}");
    assert!(rows.iter().any(|row| row.starts_with("lab/注文 ")), "{out}");
    let unwrapped = out.replace('\n', "");
    assert!(names[3..].iter().all(|name| unwrapped.contains(name)), "{out}");
}

#[test]
fn evicted_messages_are_counted_separately() {
    let (scratch, bucket) = unpack_tiered_fixture();
    let dir = scratch.join("closed/streams/0/topics/0/partitions/0");
    let total = || summary("", &dir)["total"].clone();
    let stored = run("bucket --json", &bucket, 0).json();
    let evicted = |total: Value| json!([total["evicted_messages"], total["evicted_bytes"]]);
    assert_eq!(evicted(total()), json!([8, stored["partitions"][0]["bytes"]]));
    assert_eq!(total()["messages"], 3);
    fs::remove_file(dir.join(MANIFEST_COPY_FILE)).unwrap();
    assert_eq!(evicted(total()), json!([8, null]));
}

#[test]
fn a_partition_that_is_deleted_while_it_is_listed_is_not_damage() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    write_log_with_gaps(&dir);
    let output = run_paused_midway("ls .", &scratch, || fs::remove_dir_all(&dir).unwrap());
    assert!(
        output.expect_exit(0).err.ends_with("not listed; it was just created, purged or deleted\n")
    );
}

#[test]
fn the_summary_accounts_for_everything_in_the_data_directory() {
    let scratch = populated_dir(true);
    let large = vec![b'x'; 1 << 20];
    let copy = scratch.write_file("saved/monday/copy", &large);
    fs::hard_link(scratch.join("catalog.redb"), copy.with_file_name("link")).unwrap();
    scratch.write_file("streams/1/topics/0/partitions/0.kept-1/manifest", &large[..300_000]);
    scratch.write_file("catalog.redb.old-1", &large[..100_000]);
    std::os::unix::fs::symlink(&*scratch, scratch.join("loop")).unwrap();

    let summary = summary("", &scratch);
    let du = Command::new("du").args(["-s", "-B1"]).arg(&*scratch).output().unwrap().stdout;
    let du = String::from_utf8(du).unwrap();
    assert_eq!(summary["all_disk_bytes"].to_string(), words(Some(&du))[0], "{summary:#}");
    for (row, name) in ["/saved", "/0.kept-1", "/catalog.redb.old-1"].iter().enumerate() {
        assert!(summary["other"][row]["path"].as_str().unwrap().ends_with(name), "{summary:#}");
    }
    let out = run("ls --summary", &scratch, 0).out.replace(":\n  ", ": ");
    assert!(out.contains("other files, not in the total: saved 1.0"), "{out}");
}
