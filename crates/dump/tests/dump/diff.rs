//! `diff`: logs are equal however they are split into files, and the first difference is
//! identified.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use corelog::{PartitionId, TopicConfig};
use corelog_format::{Manifest, Mark, TieredManifest, gap_file_name, segment_file_name};
use corelog_testkit::wait::until;
use serde_json::{Value, json};

use crate::engine::{append_to, populated_engine};
use crate::schema::assert_matches_schema;
use crate::support::{
    RunOutput, ScratchDir, Segment, diff, dump_command, iggy_fixture_log, iggy_fixture_partition,
    lock, run,
};

fn expect_difference(a: &Path, b: &Path) -> Value {
    let text = diff("", a, b, 1).out;
    assert!(text.starts_with("logs differ"), "{text}");
    let document = diff("--json", a, b, 1).json();
    assert_eq!((&document["schema"], &document["equal"]), (&1.into(), &false.into()));
    document
}

#[test]
fn the_same_log_is_equal_however_it_is_split_or_padded() {
    let scratch = ScratchDir::new();
    let whole = Segment::new(0, 0, &[2, 3, 1, 4]);
    let a = whole.write(&scratch, "a");
    let split = whole.batch_ranges[2].start;
    scratch.write_file("b/00000000000000000000.log", &whole.bytes[..split]);
    scratch.write_file("b/00000000000000000005.log", &whole.bytes[split..]);
    let mut zeros = whole.clone();
    zeros.bytes.resize(whole.bytes.len() + 70_000, 0);
    let c = zeros.write(&scratch, "c");
    // Zeros at the end of a segment that is not the last one.
    scratch.write_file("d/00000000000000000000.log", &[&whole.bytes[..split], &[0; 9000]].concat());
    scratch.write_file("d/00000000000000000005.log", &whole.bytes[split..]);
    let b = scratch.join("b");
    let d = scratch.join("d");
    for one in [&a, &b, &c, &d] {
        for other in [&a, &b, &c, &d] {
            let document = diff("--json", one, other, 0).json();
            assert_eq!(document["equal"], true);
            assert_eq!(document["bytes"], whole.bytes.len());
        }
    }
    assert!(diff("", &a, &b, 0).out.starts_with("identical"));
}

#[test]
fn a_changed_byte_is_reported_with_its_position_and_field() {
    let scratch = ScratchDir::new();
    let good = iggy_fixture_log();
    let log = |bytes: &[u8]| scratch.write_file("00000000000000000000.log", bytes);
    // Bytes of the second batch: in its header, in the header of frame 0, and in a payload.
    let positions =
        [(426 + 18, "base_timestamp", 1), (426 + 256 + 9, "id", 4), (9549, "payload", 20)];
    for (at, field, offset) in positions {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        let document = expect_difference(&iggy_fixture_partition(), &log(&bytes));
        let a = &document["a"];
        let b = &document["b"];
        assert_eq!((&a["position"], &b["position"]), (&at.into(), &at.into()));
        assert_eq!(document["bytes"], at);
        if field != "id" {
            assert_eq!((&a["field"], &a["offset"]), (&field.into(), &offset.into()));
        } else {
            assert_eq!(a["field"], field);
        }
        // The changed batch does not verify, so side B has no field name.
        assert!(
            b["field"].is_null()
                && b["hex"].as_str().expect("hex")[..2] != a["hex"].as_str().expect("hex")[..2]
        );
    }
}

#[test]
fn a_longer_log_differs_where_the_shorter_one_ends() {
    let scratch = ScratchDir::new();
    let long = Segment::new(0, 0, &[2, 2, 2]);
    let mut short = long.clone();
    short.bytes.truncate(long.batch_ranges[2].start);
    let a = long.write(&scratch, "a");
    let b = short.write(&scratch, "b");
    let document = expect_difference(&a, &b);
    assert_eq!((&document["a"]["ended"], &document["b"]["ended"]), (&false.into(), &true.into()));
    assert_eq!(document["a"]["offset"], 4);
    // The result is the same if the shorter log is padded with zeros.
    short.bytes.resize(200_000, 0);
    let c = short.write(&scratch, "c");
    assert_eq!(expect_difference(&c, &a)["b"]["offset"], 4);
    let empty = scratch.write_file("e/00000000000000000000.log", b"");
    assert_eq!(expect_difference(&empty, &a)["b"]["offset"], 0);
}

#[test]
fn mismatched_or_missing_paths_are_an_error() {
    let scratch = ScratchDir::new();
    let a = Segment::new(0, 0, &[1]).write(&scratch, "streams/0/topics/0/partitions/0");
    Segment::new(1, 0, &[1]).write(&scratch, "streams/0/topics/0/partitions/1");
    assert!(diff("--json", &scratch, &a, 2).err.contains("one on each side"));
    diff("--json", &a, &scratch.join("missing.log"), 2);
}

#[test]
fn recreated_or_purged_partitions_are_not_compared_with_their_older_backup() {
    let (data, engine) = populated_engine(false);
    let backup = ScratchDir::new();
    let client = engine.client();
    let catalog = engine.client().catalog();
    client.backup(&*backup).wait().unwrap();
    let config = || TopicConfig { partitions: 2, ..TopicConfig::default() };
    catalog.delete_topic("shop", "orders").wait().unwrap();
    catalog.create_topic("shop", "refunds", config()).wait().unwrap();
    catalog.purge_topic("shop", "0").wait().unwrap();
    catalog.remove_partitions("lab", "runs", 1).wait().unwrap();
    catalog.add_partitions("lab", "runs", 1).wait().unwrap();
    catalog.delete_topic("lab", "orders").wait().unwrap();
    catalog.create_topic("lab", "orders", config()).wait().unwrap();
    for (stream, topic) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        append_to(&engine, PartitionId::new(stream, topic, 1), b"new");
    }
    let document = diff("--shared --json", &data, &backup, 0).json();
    assert_matches_schema(&document, "diff");
    let partitions = document["partitions"].as_array().unwrap();
    let topics = "different_topics";
    let purged = "purged";
    assert_eq!(
        Value::from_iter(partitions.iter().map(|it| it["skipped"].clone())),
        json!([topics, topics, purged, purged, null, "different_partitions", topics, topics])
    );
    let text = "different topics with the same id, shop/refunds in A and shop/orders in B";
    for level in ["", "streams/0/topics/0/partitions/1"] {
        let a = data.join(level);
        let b = backup.join(level);
        assert!(diff("--shared", &a, &b, 0).out.contains(text));
        assert!(diff("", &a, &b, 1).out.contains(text));
    }

    // Another broker's data and a misplaced partition directory are real differences.
    let (other, _engine) = populated_engine(false);
    assert!(diff("--shared", &other, &backup, 1).out.contains("differ in 8 of 8"));
    let partition = |topic| backup.join(format!("streams/1/topics/{topic}/partitions/0"));
    for name in ["manifest", &segment_file_name(0)] {
        fs::remove_file(partition(0).join(name)).unwrap();
        fs::copy(partition(1).join(name), partition(0).join(name)).unwrap();
    }
    assert!(diff("--shared", &data, &backup, 1).out.contains("0 to 0 differ"));
}

pub(crate) const GAPPED_LOG_END_OFFSET: u64 = 179;

/// Stores a manifest for [`write_log_with_gaps`].
pub(crate) fn store_manifest(dir: &Path, incarnation: u64, log_start: u64, first_offset: u64) {
    let mark = Mark {
        segment: GAPPED_LOG_END_OFFSET - 1,
        next_offset: GAPPED_LOG_END_OFFSET,
        ..Mark::default()
    };
    let local = Manifest { sequence: 1, incarnation, first_offset, adopted_end: 0, mark };
    let slot = TieredManifest { local, log_start }.encode();
    fs::write(dir.join("new"), slot.repeat(2)).unwrap();
    fs::rename(dir.join("new"), dir.join("manifest")).unwrap();
}

/// Writes a log in which every odd offset is an accepted loss, so that reading it prints many notices.
pub(crate) fn write_log_with_gaps(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for base in (0..GAPPED_LOG_END_OFFSET).step_by(2) {
        fs::write(dir.join(segment_file_name(base)), Segment::new(0, base, &[1]).bytes).unwrap();
    }
    fs::write(dir.join(gap_file_name(&(0..GAPPED_LOG_END_OFFSET))), "").unwrap();
    store_manifest(dir, 1, 0, 0);
}

/// Runs a command on a log from [`write_log_with_gaps`], and calls `meanwhile` while the command is
/// blocked on its standard error in the middle of that log.
pub(crate) fn run_paused_midway(words: &str, dir: &Path, meanwhile: impl FnOnce()) -> RunOutput {
    let (mut reader, writer) = std::io::pipe().unwrap();
    rustix::pipe::fcntl_setpipe_size(&writer, 4096).unwrap();
    let child = dump_command()
        .current_dir(dir)
        .args(words.split(' '))
        .stdout(Stdio::piped())
        .stderr(writer)
        .spawn()
        .unwrap();
    // With less room than for two notices, the command cannot get ahead of `meanwhile`.
    until("a full pipe", || rustix::io::ioctl_fionread(&reader).unwrap(), |len| *len > 4096 - 128);
    meanwhile();
    let mut err = String::new();
    reader.read_to_string(&mut err).unwrap();
    RunOutput { err, ..child.wait_with_output().unwrap().into() }
}

#[test]
fn segments_that_are_removed_during_the_comparison_are_not_a_difference() {
    fn remove_leading_segments(dir: &Path, log_start: u64) {
        store_manifest(dir, 1, log_start, 140);
        let paths = (0..140).step_by(2).map(|base| dir.join(segment_file_name(base)));
        paths.for_each(|path| fs::remove_file(path).unwrap());
    }
    type PartitionDirChange = fn(&Path);
    let cases: [(PartitionDirChange, i32, &str); 5] = [
        (
            |dir| remove_leading_segments(dir, 140),
            0,
            "138 to 138 are only in B (A no longer retains them)",
        ),
        (
            |dir| remove_leading_segments(dir, 0),
            0,
            "0 to 139 were not compared: A has them only in its bucket",
        ),
        (|dir| fs::remove_dir_all(dir).unwrap(), 0, "deleted during the comparison"),
        (
            |dir| {
                remove_leading_segments(dir, 140);
                store_manifest(dir, 2, 0, 0);
            },
            0,
            "deleted during the comparison",
        ),
        (
            |dir| {
                remove_leading_segments(dir, 140);
                fs::remove_file(dir.join(segment_file_name(150))).unwrap();
            },
            1,
            "offsets 150 to 150 are only in B\n",
        ),
    ];
    let scratch = ScratchDir::new();
    write_log_with_gaps(&scratch.join("b/partitions/0"));
    for (number, (change, code, text)) in cases.into_iter().enumerate() {
        let dir = scratch.join(format!("{number}/partitions/0"));
        write_log_with_gaps(&dir);
        let words = format!("diff --shared {number} b");
        let output = run_paused_midway(&words, &scratch, || change(&dir));
        assert!(
            output.exit_code == Some(code) && output.out.contains(text),
            "{number}: {output:?}"
        );
    }
}

#[test]
fn the_shared_flag_compares_only_the_offsets_that_both_files_contain() {
    let scratch = ScratchDir::new();
    let whole = Segment::new(0, 0, &[2, 3, 1]);
    let a = scratch.write_file("a.log", &whole.bytes[..whole.batch_ranges[2].start]);
    let b = scratch.write_file("b.log", &whole.bytes[whole.batch_ranges[1].start..]);
    assert!(diff("--shared", &a, &b, 0).out.contains("all 3 compared messages match"));
    assert_eq!(diff("--shared --json", &a, &a, 0).json()["shared_equal"], true);
    let other = scratch.write_file("c.log", &Segment::new(0, 2, &[2]).bytes);
    let out = diff("--shared --color always", &a, &other, 1).out;
    assert!(out.contains("\x1b[1;31mlogs differ in 1 of 1"), "{out}");
}

#[test]
fn a_blank_partition_without_a_manifest_is_tolerated_only_while_an_engine_runs() {
    let (data, engine) = populated_engine(false);
    let backup = ScratchDir::new();
    engine.client().backup(&*backup).wait().unwrap();
    engine.close_blocking().unwrap();
    let partition = data.join("streams/0/topics/0/partitions/0");
    fs::remove_dir_all(&partition).unwrap();
    fs::create_dir(&partition).unwrap();
    fs::write(partition.join(segment_file_name(0)), "").unwrap();
    assert!(diff("--shared", &data, &backup, 1).out.contains("differ in 1 of 8"));
    let _lock = lock(&data.join("LOCK"));
    diff("--shared", &data, &backup, 0);
    run("index check", &data, 0);
}
