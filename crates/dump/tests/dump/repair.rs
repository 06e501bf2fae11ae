//! The guarantees of `repair` and `index`: they refuse to change files while an engine runs, report
//! that in the exit code, and never overwrite an original file.

use std::fs;

use crate::support::{ScratchDir, Segment, batch, lock, run, try_run};

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/7";

#[test]
fn changes_are_refused_while_an_engine_holds_a_lock() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(7, 0, &[2, 2]);
    segment.bytes.extend_from_slice(&[0xA5; 300]);
    segment.index[1].position += 1;
    let log = segment.write(&scratch, PARTITION_DIR);
    Segment::new(8, 0, &[2]).write(&scratch, "streams/0/topics/0/partitions/8");
    let lock_file = scratch.write_file("LOCK", b"");
    let path = &*scratch;
    for held in [&lock_file, &log] {
        let _engine = lock(held);
        for args in ["repair", "repair --apply"] {
            let output = run(args, path, 3);
            assert_eq!(
                output.err.matches("held by another process").count(),
                1,
                "{args:?}: {output:?}"
            );
        }
        run("index rebuild --apply", path, 3);
        assert_eq!(fs::read(&log).expect("read"), segment.bytes);
        assert!(!log.with_file_name("quarantine").exists());
    }
}

#[test]
fn a_rebuild_keeps_the_old_index_in_quarantine() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(7, 0, &[2, 2]);
    segment.index[1].position += 1;
    let log = segment.write(&scratch, PARTITION_DIR);
    let path = &*scratch;
    run("index rebuild", path, 1);
    run("index rebuild --apply", path, 0);
    let kept = log.with_file_name("quarantine").join(format!("{:020}.index.0", 0));
    assert_eq!(fs::read(kept).expect("kept"), segment.index_bytes());
    run("index check", path, 0);
}

/// The first batch is lost, so the repaired log gets a new name. The old index would be wrong for a
/// later file with the old name, so both old files are moved to the quarantine.
#[test]
fn a_repair_that_renames_a_log_also_quarantines_its_index() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(7, 0, &[2, 2]);
    segment.bytes[300] ^= 1;
    let log = segment.write(&scratch, PARTITION_DIR);
    run("repair --apply", &scratch, 0);
    let dir = log.parent().expect("a directory");
    let name = |first: u64, kind: &str| dir.join(format!("{first:020}.{kind}"));
    assert!(!name(0, "log").exists() && !name(0, "index").exists(), "the old names");
    assert_eq!(
        fs::read(name(2, "log")).expect("kept"),
        segment.bytes[segment.batch_ranges[1].clone()]
    );
    assert!(name(2, "index").exists());
    let kept = |kind: &str| dir.join(format!("quarantine/{:020}.{kind}.0", 0));
    assert_eq!(fs::read(kept("log")).expect("kept"), segment.bytes);
    assert_eq!(fs::read(kept("index")).expect("kept"), segment.index_bytes());
}

/// A copied segment that is alone in its directory counts as a whole log, so it is truncated,
/// salvaged and indexed.
#[test]
fn a_segment_alone_in_its_directory_is_repaired() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(7, 40, &[2, 2, 2]);
    let whole = segment.bytes.clone();
    segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
    segment.bytes.extend_from_slice(&[0xA5; 300]);
    let log = segment.write(&scratch, "copy");
    let path = &*log;
    let plan = run("repair --json", path, 1).json();
    assert_eq!(plan["partitions"][0]["actions"][0]["action"], "salvage");
    assert_eq!(fs::read(&log).expect("read"), segment.bytes, "a plan changes nothing");
    let done = run("repair --apply", path, 0);
    assert!(done.out.contains("offsets 42 to 43 cannot be recovered"), "{done:?}");
    let [first, _, last] = &segment.batch_ranges[..] else { panic!("three batches") };
    assert_eq!(fs::read(&log).expect("read"), whole[first.clone()]);
    let second = log.with_file_name(format!("{:020}.log", 44));
    assert_eq!(fs::read(&second).expect("read"), whole[last.clone()]);
    for log in [&log, &second] {
        run("verify", log, 0);
        run("index check", log, 0);
    }
    let kept = log.with_file_name("quarantine").join(format!("{:020}.log.0", 40));
    assert_eq!(fs::read(kept).expect("kept"), segment.bytes);
    // The repair left two files, which can now only be repaired together.
    run("repair", path, 3);
    run(&format!("repair {}", path.display()), &second, 0);
}

/// The right repair depends on the other files of the log, so the command refuses and explains what
/// to do instead.
#[test]
fn repair_refuses_a_single_segment_file_that_may_be_part_of_a_larger_log() {
    let scratch = ScratchDir::new();
    let mut torn = Segment::new(7, 0, &[2, 2]);
    torn.bytes.pop();
    let beside_manifest = torn.write(&scratch, "a");
    scratch.write_file("a/manifest", &torn.manifest_with_mark_at(0));
    let beside_another = torn.write(&scratch, "b");
    Segment::new(7, 4, &[1]).write(&scratch, "b");
    let unnamed = scratch.write_file("c/copy.log", &torn.bytes);
    let nothing = scratch.write_file("d/copy.log", &torn.bytes[..200]);
    let linked = scratch.join("e/00000000000000000000.log");
    fs::create_dir(scratch.join("e")).expect("created");
    std::os::unix::fs::symlink(&unnamed, &linked).expect("linked");
    for (path, expected_message) in [
        (&beside_manifest, "its partition has a manifest"),
        (&beside_another, "00000000000000000004.log is in the same directory"),
        (&unnamed, "rename it to 00000000000000000000.log"),
        (&nothing, "its first batch is unreadable"),
        (&linked, "it is a link"),
    ] {
        for args in ["repair", "repair --apply"] {
            let output = run(args, path, 3);
            let path = path.to_str().expect("UTF-8");
            assert!(
                output.err.contains(path) && output.err.contains(expected_message),
                "{output:?}"
            );
            assert_eq!(output.err.lines().count(), 1, "{output:?}");
        }
        assert!(!path.with_file_name("quarantine").exists());
    }
    assert_eq!(fs::read(&unnamed).expect("read"), torn.bytes);
    let _engine = lock(&torn.write(&scratch, "f"));
    let held = scratch.join("f/00000000000000000000.log");
    let output = run("repair --apply", &held, 3);
    assert!(output.err.contains("held by another process"), "{output:?}");
    // An index can be rebuilt only for a log whose name states its first offset.
    let output = run("index rebuild --apply", &unnamed, 1);
    assert!(output.err.contains("rename it to"), "{output:?}");
}

/// In a log that mirrors another, a repair keeps the log's own batches and none that are embedded
/// in messages.
#[test]
fn a_repair_does_not_salvage_batches_embedded_in_a_message_payload() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(7, 0, &[2]);
    let time = segment.last_timestamp;
    let embedded = |offset| batch(7, offset, time + offset, &[vec![5; 90]]);
    segment.push_batch(7, &[embedded(2), embedded(3), embedded(4)]);
    segment.push_batch(7, &[vec![6; 70]]);
    // Destroy the batch header, so that the batch's length is unknown.
    let start = segment.batch_ranges[1].start;
    segment.bytes[start..start + 256].fill(0xA5);
    let log = segment.write(&scratch, PARTITION_DIR);
    let done = try_run("repair --json --apply", &scratch);
    let lost = &done.expect_exit(0).json()["partitions"][0]["lost"];
    assert_eq!(*lost, serde_json::json!([{"from": 2, "to": 5}]));
    let second = log.with_file_name(format!("{:020}.log", 5));
    assert_eq!(fs::read(second).expect("read"), segment.bytes[segment.batch_ranges[2].clone()]);
}

#[test]
fn swapped_segments_at_the_end_of_the_log_are_left_to_the_operator() {
    let scratch = ScratchDir::new();
    let first = Segment::new(7, 0, &[2, 2]);
    let second = Segment::new(7, 4, &[2]);
    let logs = [&first, &second].map(|segment| segment.write(&scratch, PARTITION_DIR));
    let manifest = second.manifest_with_mark_at(second.bytes.len());
    let manifest_path = scratch.write_file(&format!("{PARTITION_DIR}/manifest"), &manifest);
    fs::write(&logs[0], &second.bytes).expect("written");
    fs::write(&logs[1], &first.bytes).expect("written");
    let path = &*scratch;
    let out = run("repair --apply", path, 1).out;
    assert!(
        out.contains("depends on a misplaced file") && out.contains("exchange the names"),
        "{out}"
    );
    assert_eq!(fs::read(manifest_path).expect("read"), manifest);

    let spare = scratch.join("spare");
    for (from, to) in [(&logs[0], &spare), (&logs[1], &logs[0]), (&spare, &logs[1])] {
        fs::rename(from, to).expect("renamed");
    }
    run("repair --apply", path, 0);
    run("verify", path, 0);
    assert_eq!(fs::read(&logs[0]).expect("read"), first.bytes);
    assert_eq!(fs::read(&logs[1]).expect("read"), second.bytes);
}
