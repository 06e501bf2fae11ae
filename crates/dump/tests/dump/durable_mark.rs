//! The effect of a partition's manifest: any damage below its durable mark is corruption.

use corelog_format::{Manifest, Mark, segment_file_name};
use serde_json::{Value, json};

use crate::support::{
    ScratchDir, Segment, manifest_file, run, set_len, try_run, verify, verify_single_segment,
};

/// Writes a partition with one segment of three batches, a manifest, and damage in the last batch.
fn partition_with_damaged_tail(
    mark: impl Fn(&Segment) -> usize,
) -> (ScratchDir, std::path::PathBuf) {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2, 2]);
    scratch.write_file("p/manifest", &segment.manifest_with_mark_at(mark(&segment)));
    let last = segment.batch_ranges[2].clone();
    segment.bytes[last.start + 310] ^= 1;
    let path = segment.write(&scratch, "p");
    (scratch, path)
}

#[test]
fn tail_damage_is_corrupt_below_the_mark_and_torn_above() {
    for (below, verdict) in [(false, "torn_tail"), (true, "corrupt")] {
        let (scratch, path) = partition_with_damaged_tail(|s| {
            if below { s.bytes.len() } else { s.batch_ranges[2].start }
        });
        // The result is the same for the segment file and for its directory.
        for path in [path, scratch.join("p")] {
            let report = verify_single_segment(&path, 1);
            assert_eq!((&report["verdict"], &report["batches"]), (&json!(verdict), &json!(2)));
        }
    }
}

/// A log that is truncated exactly between two batches looks intact. Only the durable mark reveals
/// the loss.
#[test]
fn a_log_that_ends_before_its_mark_is_corrupt() {
    for tail in [0, 5000, 8 << 20] {
        let scratch = ScratchDir::new();
        let mut segment = Segment::new(0, 0, &[2, 2, 2]);
        scratch.write_file("p/manifest", &segment.manifest_with_mark_at(segment.bytes.len()));
        segment.bytes.truncate(segment.batch_ranges[2].start);
        segment.index.truncate(2);
        let path = segment.write(&scratch, "p");
        // Extend the file with unwritten zeros, which are a hole if the file system supports that.
        set_len(&path, (segment.bytes.len() + tail) as u64);
        let report = verify_single_segment(&path, 1);
        assert_eq!((&report["verdict"], &report["batches"]), (&json!("corrupt"), &json!(2)));
        assert_eq!(report["faults"][0]["offset"], 4);
    }
}

#[test]
fn segments_before_the_marks_segment_are_durable_and_later_ones_are_not() {
    let scratch = ScratchDir::new();
    let first = Segment::new(0, 0, &[2, 2]);
    let second = Segment::new(0, 4, &[2]);
    let third = Segment::new(0, 6, &[1, 1]);
    scratch.write_file("p/manifest", &second.manifest_with_mark_at(second.bytes.len()));
    for segment in [&first, &second, &third] {
        segment.write(&scratch, "p");
    }
    let verdicts = |code| -> Vec<Value> {
        verify(&scratch.join("p"), code).iter().map(|r| r["verdict"].clone()).collect()
    };
    assert_eq!(verdicts(0), ["clean", "clean", "clean"]);
    // When only the first file is verified, no batch follows its damage, so it looks torn. It is
    // corrupt nevertheless, because the durable mark is in a later segment.
    let mut torn = first.clone();
    torn.bytes.truncate(first.bytes.len() - 1);
    let path = torn.write(&scratch, "p");
    assert_eq!(verify_single_segment(&path, 1)["verdict"], "corrupt");
    first.write(&scratch, "p");
    let mut torn = third.clone();
    torn.bytes.truncate(third.bytes.len() - 1);
    torn.write(&scratch, "p");
    assert_eq!(verdicts(1), ["clean", "clean", "torn_tail"]);
}

#[test]
fn a_directory_in_place_of_a_durable_segment_is_corruption() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2]);
    scratch.write_file("p/manifest", &segment.manifest_with_mark_at(segment.bytes.len()));
    let path = segment.write(&scratch, "p");
    std::fs::remove_file(&path).expect("it is there");
    std::fs::create_dir(&path).expect("the name is free");
    let reports = verify(&scratch.join("p"), 1);
    assert_eq!((&reports[0]["verdict"], &reports[0]["batches"]), (&json!("corrupt"), &json!(0)));
}

/// The mark is in a later segment. The manifest's first offset shows that a segment is missing.
#[test]
fn a_missing_first_segment_is_reported() {
    let scratch = ScratchDir::new();
    let second = Segment::new(0, 4, &[2]);
    let stored = second.manifest_with_mark_at(second.bytes.len());
    scratch.write_file("p/manifest", &stored);
    second.write(&scratch, "p");
    let reports = verify(&scratch.join("p"), 1);
    let verdicts: Vec<_> = reports.iter().map(|report| report["verdict"].clone()).collect();
    assert_eq!(verdicts, ["clean", "corrupt"]);
    assert_eq!(reports[1]["faults"][0]["offset"], 0);
    // A segment that was trimmed is not reported as missing.
    let picked = Manifest::pick(&stored[..4096], &stored[4096..]).expect("a valid manifest");
    let trimmed = Manifest { first_offset: 4, ..picked.expect("it is there").0 };
    scratch.write_file("p/manifest", &[trimmed.encode(), [0; 4096]].concat());
    assert_eq!(verify_single_segment(&scratch.join("p"), 0)["verdict"], "clean");
}

#[test]
fn a_missing_durable_segment_is_reported() {
    let scratch = ScratchDir::new();
    let first = Segment::new(0, 0, &[2]);
    let second = Segment::new(0, 2, &[2]);
    scratch.write_file("p/manifest", &second.manifest_with_mark_at(second.bytes.len()));
    first.write(&scratch, "p");
    let files = verify(&scratch.join("p"), 1);
    assert_eq!(files.len(), 2);
    assert_eq!((&files[0]["verdict"], &files[1]["verdict"]), (&json!("clean"), &json!("corrupt")));
    let path = files[1]["path"].as_str().expect("a path");
    assert!(path.ends_with(&segment_file_name(2)), "{path}");
    assert_eq!(files[1]["faults"][0]["found"], "missing");
}

/// The mark is at the start of a segment, so everything before that segment was durable. This holds
/// whether the segment is empty or missing.
#[test]
fn a_log_that_ends_before_the_marks_segment_is_corrupt() {
    let mark = Mark { segment: 6, position: 0, next_offset: 6, last_timestamp: 0 };
    for (batches, ends, exists) in
        [(&[2, 2, 2][..], 6, false), (&[2, 2], 4, false), (&[2, 2], 4, true), (&[], 0, true)]
    {
        let scratch = ScratchDir::new();
        scratch.write_file("p/manifest", &manifest_file(0, mark));
        Segment::new(0, 0, batches).write(&scratch, "p");
        if exists {
            Segment::new(0, 6, &[]).write(&scratch, "p");
        }
        let dir = scratch.join("p");
        let code = i32::from(ends < 6);
        let document = run("verify --json", &dir, code).json();
        let holes = &document["partitions"][0]["holes"];
        let lost = try_run("repair --json", &dir).json()["partitions"][0]["lost"].clone();
        let file = &document["files"][0];
        if ends == 6 {
            assert_eq!((&file["verdict"], holes, &lost), (&json!("clean"), &json!([]), &json!([])));
            continue;
        }
        assert_eq!(file["verdict"], "corrupt", "{ends} {exists}");
        let fault = &file["faults"][0];
        assert_eq!((&fault["field"], &fault["offset"]), (&json!("next_segment"), &json!(ends)));
        assert_eq!(holes, &json!([{ "from": ends, "to": 6 }]), "{exists}");
        assert_eq!(&lost, holes, "{exists}");
    }
}

#[test]
fn the_newer_manifest_slot_is_used_unless_it_is_torn() {
    let mark = |sequence, position| {
        let mark = Mark { segment: 0, position, next_offset: 6, last_timestamp: 1 };
        Manifest { sequence, incarnation: 1, first_offset: 0, adopted_end: 0, mark }.encode()
    };
    let (scratch, path) = partition_with_damaged_tail(|_| 0);
    let slots = |a: &[u8], b: &[u8]| scratch.write_file("p/manifest", &[a, b].concat());
    let verdict = || verify_single_segment(&path, 1)["verdict"].clone();
    slots(&mark(1, 0), &mark(2, 1 << 20));
    assert_eq!(verdict(), "corrupt");
    slots(&mark(3, 0), &mark(2, 1 << 20));
    assert_eq!(verdict(), "torn_tail");
    let mut torn = mark(3, 0);
    torn[100] ^= 1;
    slots(&torn, &mark(2, 1 << 20));
    assert_eq!(verdict(), "corrupt");
}

#[test]
fn an_empty_manifest_is_ignored_and_a_damaged_one_is_reported() {
    let (scratch, path) = partition_with_damaged_tail(|s| s.bytes.len());
    let manifest = scratch.join("p/manifest");
    // A manifest that was never written is treated as missing.
    for empty in [&[][..], &[0; 8192]] {
        std::fs::write(&manifest, empty).expect("written");
        let output = run("verify --json", &path, 1);
        assert!(output.err.is_empty() && output.out.contains("torn_tail"), "{output:?}");
    }
    // With both slots damaged there is no durable mark, as in recovery.
    std::fs::write(&manifest, [7; 8192]).expect("written");
    let output = run("verify --json", &path, 1);
    assert!(output.err.contains("manifest") && output.out.contains("torn_tail"), "{output:?}");
}

#[test]
fn a_manifest_of_a_newer_version_is_an_error() {
    let (scratch, path) = partition_with_damaged_tail(|s| s.bytes.len());
    let mut slot = std::fs::read(scratch.join("p/manifest")).expect("read");
    // The version is a u32 at byte 16. The u64 checksum at byte 8 covers the rest of the slot.
    slot[16] = 5;
    let sum = corelog_format::checksum::xxh3(&slot[16..4096]);
    slot[8..16].copy_from_slice(&sum.to_le_bytes());
    std::fs::write(scratch.join("p/manifest"), slot).expect("written");
    let output = run("verify", &path, 2);
    assert!(output.err.contains("manifest") && output.err.contains("version 5"), "{output:?}");
}

#[test]
fn leftover_segments_below_the_first_retained_offset_are_reported_but_not_damage() {
    let scratch = ScratchDir::new();
    let first = Segment::new(0, 0, &[2]);
    let second = Segment::new(0, 2, &[2]);
    let mark = Mark { segment: 2, position: 0, next_offset: 2, last_timestamp: 1 };
    scratch.write_file("p/manifest", &manifest_file(2, mark));
    first.write(&scratch, "p");
    second.write(&scratch, "p");
    let files = verify(&scratch.join("p"), 0);
    assert_eq!(files[0]["findings"][0]["finding"], "not_retained");
    assert_eq!(files[1]["findings"], json!([]));
}

/// Recovery refuses both cases: a durable mark inside a batch, and a decreasing base timestamp in
/// batches that the engine wrote.
#[test]
fn a_mark_inside_a_batch_or_a_timestamp_regression_above_it_is_corruption() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2]);
    segment.last_timestamp -= 1000;
    segment.push_batch(0, &[vec![1; 50]]);
    segment.push_batch(0, &[vec![1; 50]]);
    let path = segment.write(&scratch, "p");
    let second = segment.batch_ranges[1].clone();
    for (mark, verdict, fault) in [
        // Batches below the mark may have been written by an Iggy server, whose timestamps can
        // decrease.
        (segment.bytes.len(), "clean", None),
        (segment.batch_ranges[3].start, "clean", None),
        (second.end, "corrupt", Some(("base_timestamp", second.end))),
        (second.start, "corrupt", Some(("base_timestamp", second.end))),
        (second.start + 1, "corrupt", Some(("durable_mark", second.start))),
        (second.end - 1, "corrupt", Some(("durable_mark", second.start))),
    ] {
        scratch.write_file("p/manifest", &segment.manifest_with_mark_at(mark));
        let report = verify_single_segment(&path, i32::from(verdict != "clean"));
        assert_eq!(
            (&report["verdict"], &report["batches"]),
            (&json!(verdict), &json!(4)),
            "{mark}"
        );
        let found = report["faults"].get(0).map(|f| (f["field"].as_str(), f["position"].as_u64()));
        assert_eq!(found, fault.map(|(field, at)| (Some(field), Some(at as u64))), "{mark}");
        let back = report["findings"].to_string().contains("time_went_back");
        assert!(back, "{report}");
    }
}
