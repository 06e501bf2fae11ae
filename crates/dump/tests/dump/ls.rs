//! `ls`: message bytes, preallocated bytes and the summary by topic.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use corelog::{Ack, Message, PartitionId, TopicConfig};
use corelog_format::tier::MANIFEST_COPY_FILE;
use serde_json::{Value, json};
use unicode_width::UnicodeWidthStr;

use crate::bucket::unpack_tiered_fixture;
use crate::diff::{run_paused_midway, write_log_with_gaps};
use crate::names::{populated_engine, run_dump_on};
use crate::schema::assert_matches_schema;
use crate::support::{RunOutput, ScratchDir, Segment, dump, with_path};

fn parse_ls_summary(output: RunOutput) -> Value {
    let document = output.expect_exit(0).json();
    assert_matches_schema(&document, "ls");
    document["summary"].clone()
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
        fs::File::options().write(true).open(&log).unwrap().set_len(used + zeros).unwrap();
        let out = run_dump_on(&scratch, "ls").expect_exit(0).out;
        let row = words(out.lines().last());
        assert_eq!([row[4], row[8]], [&used.to_string(), shown], "{out}");
        let document = run_dump_on(&scratch, "ls --json --summary").expect_exit(0).json();
        let row = &document["segments"][0];
        let total = &document["summary"]["total"];
        assert_eq!([&row["bytes"], &row["message_bytes"]], [used + zeros, used]);
        assert_eq!([&total["message_bytes"], &total["preallocated_bytes"]], [used, zeros]);
    }
    // A hole takes no space, and a directory that is named twice counts once.
    let file = parse_ls_summary(dump(with_path(&["ls", "--json", "--summary"], &log)));
    assert_eq!(file["total"]["disk_bytes"], log.metadata().unwrap().blocks() * 512);
    let twice = ["ls", "--json", "--summary", scratch.path().to_str().unwrap()];
    assert_eq!(parse_ls_summary(dump(with_path(&twice, scratch.path())))["total"]["messages"], 5);
}

#[test]
fn the_summary_shows_which_topic_fills_the_disk() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        let client = engine.client();
        client.catalog().create_topic("lab", "unused", TopicConfig::default()).wait().unwrap();
        let all = parse_ls_summary(run_dump_on(&scratch, "ls --summary --json"));
        let total = &all["total"];
        assert_eq!([&total["partitions"], &total["messages"]], [9, 8]);
        assert_eq!(total["message_bytes"], 8 * (256 + 48 + 3));
        assert_eq!(total["journaled_messages"], if has_journal { 8 } else { 0 });
        assert_eq!(all["shared"][0]["path"].as_str().unwrap().ends_with("journal"), has_journal);

        let large = vec![b'x'; 1 << 20];
        let runs = PartitionId::new(1, 0, 1);
        client.append_messages(runs, [Message::new(&large)], Ack::Durable).wait().unwrap();
        engine.close_blocking().unwrap();
        let out = run_dump_on(&scratch, "ls --summary").expect_exit(0).out;
        let first = words(out.lines().nth(1));
        assert_eq!(first[..6], ["lab/runs", "2", "2", "3", "1.05", "MB"], "{out}");
        assert_eq!(words(out.lines().nth(6))[0], "total", "{out}");
        assert!(!out.contains("JOURNALED") && !out.contains("EVICTED"), "{out}");

        let before = parse_ls_summary(run_dump_on(&scratch, "ls --summary --json --topic runs"));
        scratch.write_file("streams/1/topics/0/partitions/0/quarantine/copy", &large);
        let after = parse_ls_summary(run_dump_on(&scratch, "ls --summary --json --topic runs"));
        let [before, after] = [before, after].map(|it| it["total"]["disk_bytes"].as_u64().unwrap());
        assert!(after > before, "the quarantine counts");
        let out = run_dump_on(&scratch, "ls --summary --wide --topic runs").expect_exit(0).out;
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
    let out = run_dump_on(&scratch, "ls --summary").expect_exit(0).out;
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
    let dir = scratch.path().join("closed/streams/0/topics/0/partitions/0");
    let total =
        || parse_ls_summary(dump(with_path(&["ls", "--summary", "--json"], &dir)))["total"].clone();
    let stored = dump(with_path(&["bucket", "--json"], &bucket)).expect_exit(0).json();
    let evicted = |total: Value| json!([total["evicted_messages"], total["evicted_bytes"]]);
    assert_eq!(evicted(total()), json!([8, stored["partitions"][0]["bytes"]]));
    assert_eq!(total()["messages"], 3);
    fs::remove_file(dir.join(MANIFEST_COPY_FILE)).unwrap();
    assert_eq!(evicted(total()), json!([8, null]));
}

#[test]
fn a_partition_that_is_deleted_while_it_is_listed_is_not_damage() {
    let scratch = ScratchDir::new();
    let dir = scratch.path().join("partitions/0");
    write_log_with_gaps(&dir);
    let output = run_paused_midway("ls .", scratch.path(), || fs::remove_dir_all(&dir).unwrap());
    assert!(
        output.expect_exit(0).err.ends_with("not listed; it was just created, purged or deleted\n")
    );
}

#[test]
fn the_summary_accounts_for_everything_in_the_data_directory() {
    let (scratch, engine) = populated_engine(true);
    engine.close_blocking().unwrap();
    let large = vec![b'x'; 1 << 20];
    let copy = scratch.write_file("saved/monday/copy", &large);
    fs::hard_link(scratch.path().join("catalog.redb"), copy.with_file_name("link")).unwrap();
    scratch.write_file("streams/1/topics/0/partitions/0.kept-1/manifest", &large[..300_000]);
    scratch.write_file("catalog.redb.old-1", &large[..100_000]);
    std::os::unix::fs::symlink(scratch.path(), scratch.path().join("loop")).unwrap();

    let summary = parse_ls_summary(run_dump_on(&scratch, "ls --summary --json"));
    let du = Command::new("du").args(["-s", "-B1"]).arg(scratch.path()).output().unwrap().stdout;
    let du = String::from_utf8(du).unwrap();
    assert_eq!(summary["all_disk_bytes"].to_string(), words(Some(&du))[0], "{summary:#}");
    for (row, name) in ["/saved", "/0.kept-1", "/catalog.redb.old-1"].iter().enumerate() {
        assert!(summary["other"][row]["path"].as_str().unwrap().ends_with(name), "{summary:#}");
    }
    let out = run_dump_on(&scratch, "ls --summary").expect_exit(0).out.replace(":\n  ", ": ");
    assert!(out.contains("other files, not in the total: saved 1.0"), "{out}");
}
