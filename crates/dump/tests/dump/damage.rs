//! Checks the verdict, the counts and the fault positions for every known kind of segment damage.
//!
//! Damage with readable batches after it is corruption. Damage with none after it is a torn tail.
//! Trailing zeros are not damage. `durable_mark.rs` tests the effect of a manifest.

use std::ops::Range;

use corelog_format::segment_file_name;
use corelog_testkit::sampled_or_all_cases;
use serde_json::{Value, json};

use crate::support::{
    ScratchDir, Segment, batch, iggy_fixture_log, run, try_run, verify_single_segment,
};

/// Verifies bytes as a segment that begins with offset 0.
fn verify_bytes(bytes: &[u8]) -> Value {
    verify_bytes_with_first_offset(0, bytes)
}

fn verify_bytes_with_first_offset(first_offset: u64, bytes: &[u8]) -> Value {
    let scratch = ScratchDir::new();
    let path = scratch.write_file(&segment_file_name(first_offset), bytes);
    let json = try_run("verify --json", &path);
    let clean = json.json()["files"][0]["verdict"] == "clean";
    verify_single_segment(&path, if clean { 0 } else { 1 })
}

fn assert_verdict(report: &Value, verdict: &str, batches: usize, fault_at: Option<usize>) {
    assert_eq!(report["verdict"], verdict, "{report}");
    assert_eq!(report["batches"], batches, "{report}");
    assert_eq!(
        report["faults"].get(0).map(|fault| &fault["position"]).cloned(),
        fault_at.map(Value::from),
        "{report}"
    );
}

fn with_bit_flipped(bytes: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 0x10;
    bytes
}

fn with_range_zeroed(bytes: &[u8], hole: Range<usize>) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[hole].fill(0);
    bytes
}

#[test]
fn a_bit_flip_in_the_middle_of_a_segment_is_corruption() {
    // Batch 3 of 20 is at position 462,659 and has offset 1021. The flipped bit is in a payload.
    let report = verify_bytes(&with_bit_flipped(&iggy_fixture_log(), 462_659 + 256 + 48 + 20));
    assert_verdict(&report, "corrupt", 19, Some(462_659));
    assert_eq!(report["messages"], 1548 - 11);
    assert_eq!(report["first_offset"], 0);
    assert_eq!(report["last_offset"], 1547);
    let fault = report["faults"][0].as_object().expect("an object");
    assert_eq!(fault["offset"], 1021);
    assert_eq!(fault["field"], "checksum");
    assert!(fault["expected"].is_string() && fault["found"].is_string());
    let names: Vec<&str> = fault.keys().map(String::as_str).collect();
    let contract = ["position", "offset", "field", "expected", "found"];
    assert_eq!(names, [&contract[..], &["detail", "resumes_at", "resumes_with"]].concat());
    assert_eq!((&fault["resumes_at"], &fault["resumes_with"]), (&json!(467_888), &json!(1032)));
    assert_eq!(report["faults"].as_array().expect("a list").len(), 1);
}

#[test]
fn damage_in_the_last_batch_is_a_torn_tail() {
    let log = iggy_fixture_log();
    let last = 695_483;
    for at in
        [last, last + 8, last + 33, last + 41, last + 48, last + 100, last + 290, log.len() - 1]
    {
        let report = verify_bytes(&with_bit_flipped(&log, at));
        assert_verdict(&report, "torn_tail", 19, Some(last));
        assert_eq!(report["last_offset"], 1525);
        assert_eq!(report["faults"][0]["offset"], 1526);
    }
}

#[test]
fn truncation_anywhere_inside_the_last_batch_is_a_torn_tail() {
    // Use partition 5: a header of partition 0 begins with zeros, so its first bytes would look
    // like a clean end.
    let segment = Segment::new(5, 0, &[2, 1, 3]);
    let last = segment.batch_ranges[2].clone();
    for len in [1, 255, 256, 300, 303, last.len() - 1] {
        let report = verify_bytes(&segment.bytes[..last.start + len]);
        assert_verdict(&report, "torn_tail", 2, Some(last.start));
    }
    let report = verify_bytes(&segment.bytes[..last.start]);
    assert_verdict(&report, "clean", 2, None);
    assert_eq!(report["last_offset"], 2);
}

#[test]
fn trailing_zeros_are_not_damage() {
    let segment = Segment::new(0, 0, &[2, 1]);
    for zeros in [1, 255, 256, 4096, 3 << 20] {
        let bytes = [&segment.bytes[..], &vec![0; zeros]].concat();
        let report = verify_bytes(&bytes);
        assert_verdict(&report, "clean", 2, None);
        assert_eq!(report["zero_tail"], zeros);
        assert_eq!(report["bytes"], bytes.len());
    }
    for len in [0, 1, 4096] {
        let report = verify_bytes(&vec![0; len]);
        assert_verdict(&report, "clean", 0, None);
        assert_eq!((&report["zero_tail"], &report["first_offset"]), (&json!(len), &Value::Null));
    }
}

#[test]
fn a_sparse_tebibyte_is_verified_without_reading_the_hole() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 1]);
    let path = segment.write(&scratch, "p");
    let file = std::fs::File::options().write(true).open(&path).expect("opened");
    file.set_len(1 << 40).expect("a sparse file");
    let report = verify_single_segment(&path, 0);
    assert_verdict(&report, "clean", 2, None);
    assert_eq!(report["zero_tail"], (1_u64 << 40) - segment.bytes.len() as u64);
    // With garbage before the hole, the search for the next valid batch does not read the hole
    // either.
    std::os::unix::fs::FileExt::write_all_at(&file, &[7; 5000], segment.bytes.len() as u64)
        .expect("written");
    let report = verify_single_segment(&path, 1);
    assert_verdict(&report, "torn_tail", 2, Some(segment.bytes.len()));
    let output = run("ls", &path, 1);
    assert!(output.out.contains(&format!("broken@{}", segment.bytes.len())), "{output:?}");
}

#[test]
fn trailing_garbage_is_a_torn_tail_even_after_zeros() {
    let segment = Segment::new(0, 0, &[2, 1]);
    let end = segment.bytes.len();
    for (zeros, rubbish) in [(0, 1), (0, 5000), (1, 1), (300, 1), (5000, 700), (2 << 20, 9)] {
        let bytes = [&segment.bytes[..], &vec![0; zeros], &vec![0xA5; rubbish]].concat();
        let report = verify_bytes(&bytes);
        assert_verdict(&report, "torn_tail", 2, Some(end));
        assert_eq!(report["zero_tail"], 0);
    }
}

#[test]
fn a_zeroed_range_loses_only_the_batches_that_it_overlaps() {
    let segment = Segment::new(0, 0, &[4, 4, 4, 4, 4, 4]);
    let at = |batch: usize, byte: usize| segment.batch_ranges[batch].start + byte;
    for (hole, lost) in [
        (at(2, 0)..at(3, 0), 2..3),
        (at(2, 0)..at(4, 0), 2..4),
        (at(2, 0)..at(2, 256), 2..3),
        (at(2, 250)..at(3, 10), 2..4),
        (at(1, 320)..at(1, 321), 1..2),
        (at(0, 0)..at(1, 0), 0..1),
        (at(0, 0)..at(4, 300), 0..5),
    ] {
        let report = verify_bytes(&with_range_zeroed(&segment.bytes, hole.clone()));
        assert_verdict(&report, "corrupt", 6 - lost.len(), Some(at(lost.start, 0)));
        assert_eq!(report["messages"], 4 * (6 - lost.len()), "{hole:?}");
        assert_eq!(report["last_offset"], 23);
        let first = if lost.start == 0 { lost.end * 4 } else { 0 };
        assert_eq!(report["first_offset"], first);
    }
    // Zeros up to the end of the file are not damage, because they look the same as a shorter log.
    let report = verify_bytes(&with_range_zeroed(&segment.bytes, at(4, 0)..segment.bytes.len()));
    assert_verdict(&report, "clean", 4, None);
}

/// Covers each byte of the batch header and of the first frame header.
#[test]
fn a_flip_in_any_header_byte_loses_only_that_batch() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[1, 2, 1, 1]);
    let damaged = segment.batch_ranges[1].start;
    for byte in 0..256 + 48 {
        let mut bad = segment.clone();
        bad.bytes[damaged + byte] ^= 1 << (byte % 8);
        let path = bad.write(&scratch, "p");
        let output = run("verify --json", &path, 1);
        assert_verdict(&output.json()["files"][0], "corrupt", 3, Some(damaged));
    }
}

/// Simulates sectors of the last write that never reached the disk (etcd issue 6515).
#[test]
fn losing_any_sectors_of_the_last_batch_is_a_torn_tail() {
    let segment = Segment::new(0, 0, &[3, 8]);
    let last = segment.batch_ranges[1].clone();
    // The sectors that hold part of the last batch and nothing of the previous batch.
    let sectors: Vec<Range<usize>> = (last.start.next_multiple_of(512)..last.end)
        .step_by(512)
        .map(|start| start..(start + 512).min(last.end))
        .collect();
    assert!(sectors.len() >= 3, "{sectors:?}");
    let scratch = ScratchDir::new();
    for subset in 1_u32..1 << sectors.len() {
        let mut torn = segment.clone();
        for (_, sector) in sectors.iter().enumerate().filter(|(i, _)| subset >> i & 1 == 1) {
            torn.bytes[sector.clone()].fill(0);
        }
        torn.bytes.resize(torn.bytes.len() + 4096, 0);
        let path = torn.write(&scratch, "p");
        let output = run("verify --json", &path, 1);
        assert_verdict(&output.json()["files"][0], "torn_tail", 1, Some(last.start));
    }
}

/// The search for the next valid batch reads one mebibyte at a time, so a header may span two
/// reads.
#[test]
fn a_batch_is_found_after_garbage_longer_than_a_search_window() {
    let segment = Segment::new(0, 0, &[2, 2, 2]);
    let (before, after) = segment.bytes.split_at(segment.batch_ranges[0].end);
    for rubbish in [-256, -255, -254, -100, -1, 0, 1, 2, 900_000, 1 << 20] {
        let rubbish = vec![0xA5; ((1 << 20) + rubbish) as usize];
        let report = verify_bytes(&[before, &rubbish, after].concat());
        assert_verdict(&report, "corrupt", 3, Some(before.len()));
    }
}

#[test]
fn two_separate_damaged_batches_are_two_faults() {
    let segment = Segment::new(0, 0, &[2, 2, 2, 2, 2, 2]);
    let bytes = with_bit_flipped(&segment.bytes, segment.batch_ranges[1].start + 320);
    let bytes = with_bit_flipped(&bytes, segment.batch_ranges[4].start + 320);
    let report = verify_bytes(&bytes);
    assert_verdict(&report, "corrupt", 4, Some(segment.batch_ranges[1].start));
    assert_eq!(report["faults"][1]["position"], segment.batch_ranges[4].start);
    assert_eq!(report["faults"][1]["offset"], 8);
    // Adjacent damaged batches count as one fault.
    let bytes = with_bit_flipped(&bytes, segment.batch_ranges[2].start + 320);
    let report = verify_bytes(&bytes);
    assert_verdict(&report, "corrupt", 3, Some(segment.batch_ranges[1].start));
    assert_eq!(report["faults"].as_array().expect("a list").len(), 2);
    // With both corruption and a torn tail, the more severe verdict is reported.
    let report = verify_bytes(&bytes[..bytes.len() - 1]);
    assert_verdict(&report, "corrupt", 2, Some(segment.batch_ranges[1].start));
}

#[test]
fn duplicate_foreign_missing_and_swapped_batches_are_damage() {
    let segment = Segment::new(0, 0, &[2, 2, 2, 2]);
    let [a, b, c, d] =
        [0, 1, 2, 3].map(|i| segment.bytes[segment.batch_ranges[i].clone()].to_vec());
    let foreign = batch(9, 2, 1_700_000_000_000_002, &[vec![1], vec![2]]);
    for (name, batches, verdict, readable, fault) in [
        ("one twice at the end", vec![&a, &b, &b], "torn_tail", 2, Some(2)),
        ("one twice in the middle", vec![&a, &b, &b, &c], "corrupt", 3, Some(2)),
        ("another partition's at the end", vec![&a, &foreign], "torn_tail", 1, Some(1)),
        ("another partition's in place of one", vec![&a, &foreign, &c, &d], "corrupt", 3, Some(1)),
        ("one missing", vec![&a, &b, &d], "corrupt", 3, Some(2)),
        ("the first missing", vec![&b, &c, &d], "corrupt", 3, Some(0)),
        ("two exchanged", vec![&a, &c, &b, &d], "corrupt", 3, Some(1)),
    ] {
        let position = fault.map(|i: usize| batches[..i].iter().map(|batch| batch.len()).sum());
        let bytes: Vec<u8> = batches.into_iter().flatten().copied().collect();
        let report = verify_bytes(&bytes);
        eprintln!("{name}");
        assert_verdict(&report, verdict, readable, position);
    }
}

#[test]
fn a_file_name_that_contradicts_the_first_offset_is_corruption() {
    let segment = Segment::new(0, 100, &[2, 2]);
    assert_verdict(&verify_bytes_with_first_offset(100, &segment.bytes), "clean", 2, None);
    for wrong in [0, 99, 101, 5000] {
        let report = verify_bytes_with_first_offset(wrong, &segment.bytes);
        assert_verdict(&report, "corrupt", 2, Some(0));
        let fault = json!({
            "position": 0, "offset": wrong, "field": "base_offset", "expected": wrong, "found": 100,
            "detail": format!("base_offset at byte 8: expected {wrong}, found 100"),
            "resumes_at": 0, "resumes_with": 100
        });
        assert_eq!(report["faults"], json!([fault]));
    }
}

/// In a log that mirrors another log, payloads hold whole batches. The search for the next valid
/// batch after damage must skip these embedded batches.
#[test]
fn batches_inside_a_damaged_payload_are_not_counted() {
    let mut segment = Segment::new(0, 0, &[1]);
    let inner = batch(0, 50, 1_700_000_000_000_500, &[vec![1; 100], vec![2; 100]]);
    segment.push_batch(0, &[[&[7; 30][..], &inner, &inner].concat()]);
    segment.push_batch(0, &[vec![3; 60]]);
    let bytes = with_bit_flipped(&segment.bytes, segment.batch_ranges[1].start + 256 + 48 + 10);
    let report = verify_bytes(&bytes);
    assert_verdict(&report, "corrupt", 2, Some(segment.batch_ranges[1].start));
    assert_eq!((&report["messages"], &report["last_offset"]), (&json!(2), &json!(2)));
}

/// Each message of one batch contains a whole batch of the same partition, with the same offset as
/// the message. Whichever part of the outer batch is damaged, reading must resume at a real batch
/// of the log.
#[test]
fn batches_embedded_in_payloads_are_never_mistaken_for_log_batches() {
    let time = 1_700_000_000_000_500;
    let mut segment = Segment::new(0, 0, &[2]);
    let embedded: Vec<Vec<u8>> = (2..6).map(|o| batch(0, o, time + o, &[vec![9; 120]])).collect();
    segment.push_batch(0, &embedded);
    for _ in 0..3 {
        segment.push_batch(0, &[vec![3; 60], vec![4; 61]]);
    }
    let [first, outer, rest @ ..] = &segment.batch_ranges[..] else { panic!("five batches") };
    let frames = outer.start + 256;
    let frame_len = 48 + embedded[0].len();
    let header = outer.start..frames;
    let after = rest[0].start..rest[0].start + 256;
    let last = frames + 3 * frame_len + 100;
    for (name, damaged, also) in [
        ("the header", header.clone(), None),
        ("its length", outer.start + 32..outer.start + 40, None),
        ("the header, and a message", header.clone(), Some(frames + 300..frames + 310)),
        ("the header, and a message's header", outer.start..frames + 48, None),
        ("a message, and the batch behind", frames + 60..frames + 61, Some(after)),
        ("the header, and the last message", header, Some(last..last + 10)),
    ] {
        let mut bytes = segment.bytes.clone();
        let also_damages_next = also.as_ref().is_some_and(|also| also.start >= rest[0].start);
        for range in [Some(damaged), also].into_iter().flatten() {
            bytes[range].iter_mut().for_each(|byte| *byte ^= 0x55);
        }
        let lost = 1 + usize::from(also_damages_next);
        let report = verify_bytes(&bytes);
        eprintln!("{name}");
        assert_verdict(&report, "corrupt", 5 - lost, Some(first.end));
        let resumes = report["faults"][0]["resumes_at"].as_u64().map(|at| at as usize);
        assert_eq!(resumes, Some(rest[lost - 1].start), "{name}: {report}");
    }
    // A tail that was torn by a crash and is followed by preallocated zeros is still a torn tail.
    for len in [300, 420, frame_len + 400, 2 * frame_len + 300, 3 * frame_len] {
        let mut bytes = segment.bytes[..frames + len].to_vec();
        bytes.resize(bytes.len() + 5000, 0);
        let report = verify_bytes(&bytes);
        assert_verdict(&report, "torn_tail", 1, Some(first.end));
    }
}

/// The last batch has whole batches in its payloads. It is torn as by a crash: truncated anywhere,
/// with or without preallocated zeros after it, or missing a sector. The embedded batches must not
/// count, whatever their offsets.
#[test]
fn a_torn_message_that_embeds_a_whole_batch_is_still_a_torn_tail() {
    let scratch = ScratchDir::new();
    let time = 1_700_000_000_000_500;
    // The embedded batch has the log's next offset, one that could follow lost batches, or an
    // unrelated one.
    for embedded in [2, 3, 4, 900] {
        let inner = batch(0, embedded, time, &[vec![9; 90]]);
        let follows = batch(0, embedded + 1, time + 1, &[vec![8; 70]]);
        let mut segment = Segment::new(0, 0, &[2]);
        let messages = [
            vec![5; 33],
            [&[7; 30][..], &inner, &follows, &[6; 900]].concat(),
            inner.clone(),
            [&inner[..], &[6; 700]].concat(),
        ];
        segment.push_batch(0, &messages);
        let last = segment.batch_ranges[1].clone();
        let torn_at = |bytes: &[u8], what: &str| {
            let path = scratch.write_file(&segment_file_name(0), bytes);
            let output = run("verify --json", &path, 1);
            eprintln!("{embedded} {what}");
            assert_verdict(&output.json()["files"][0], "torn_tail", 1, Some(last.start));
        };
        for len in sampled_or_all_cases((257..last.len()).step_by(37), 3) {
            let truncated = &segment.bytes[..last.start + len];
            torn_at(truncated, &format!("cut at {len}"));
            torn_at(&[truncated, &[0; 5000]].concat(), &format!("cut at {len}, zeros behind"));
        }
        let sectors = (last.start + 256).next_multiple_of(512)..last.end;
        for sector in sectors.step_by(512) {
            let hole = sector..(sector + 512).min(last.end);
            let with_hole = with_range_zeroed(&segment.bytes, hole);
            torn_at(&[&with_hole[..], &[0; 5000]].concat(), &format!("no sector {sector}"));
        }
    }
}

/// Inserted, duplicated or missing bytes shift the later batches. The search for the next valid
/// batch must not mistake those batches for content of the damaged batch's payloads.
#[test]
fn batches_shifted_by_inserted_or_missing_bytes_are_still_read() {
    let segment = Segment::new(0, 0, &[2, 3, 2, 1, 2]);
    let [first, second, third, fourth, _] = &segment.batch_ranges[..] else {
        panic!("five batches")
    };
    let put =
        |at: usize, bytes: &[u8]| [&segment.bytes[..at], bytes, &segment.bytes[at..]].concat();
    let without =
        |hole: Range<usize>| [&segment.bytes[..hole.start], &segment.bytes[hole.end..]].concat();
    let damaged_copy = {
        let mut copy = segment.bytes[second.clone()].to_vec();
        copy[..256].fill(0x77);
        copy
    };
    // A duplicate with a valid header and damage after the header.
    let torn_copy = with_bit_flipped(&segment.bytes[second.clone()], 300);
    let put_and_damage_the_fourth =
        |bytes: &[u8]| with_bit_flipped(&put(third.start, bytes), fourth.start + bytes.len() + 300);
    let torn_first = with_bit_flipped(&segment.bytes[first.clone()], 300);
    let headless_copy = with_bit_flipped(&segment.bytes[third.clone()], 118);
    let put_and_tear_the_end = |bytes: &[u8]| {
        let whole = put(third.start, bytes);
        whole[..whole.len() - 40].to_vec()
    };
    let twice = segment.bytes[first.clone()].to_vec();
    for (name, bytes, batches, fault) in [
        ("rubbish between", put(third.start, &[0xA5; 700]), 5, third.start),
        ("a second copy", put(third.start, &segment.bytes[second.clone()]), 5, third.start),
        ("a damaged second copy", put(third.start, &damaged_copy), 5, third.start),
        // Here the damaged batch's stated length reaches into the next batch, which must still be
        // found.
        ("the end of one is missing", without(second.end - 40..second.end), 4, second.start),
        ("the middle is missing", without(second.end - 400..second.end - 300), 4, second.start),
        ("the end of one, and the header behind", without(second.end - 40..third.start + 9), 3, {
            second.start
        }),
        (
            "one twice, and the end of the next is missing",
            [&twice[..], &without(second.end - 40..second.end)].concat(),
            4,
            first.end,
        ),
        ("a few bytes, and damage behind", put_and_damage_the_fourth(&[0xA5; 9]), 4, third.start),
        ("a torn copy, and damage behind", put_and_damage_the_fourth(&torn_copy), 4, third.start),
        // A damaged copy of the first batch is inserted before the third. The third batch's offset
        // does not follow the copy's, but it is the one that the log expects next.
        ("a torn copy of the first", put_and_damage_the_fourth(&torn_first), 4, third.start),
        // A copy of the third batch with a damaged header is inserted before the original. Walking
        // the copy's frames leads to the original, which has the offset that the log expects next.
        ("a copy ahead, its header damaged", put_and_damage_the_fourth(&headless_copy), 4, {
            third.start
        }),
        // The valid batches after the garbage do not reach the end of the file, so they could be
        // embedded in a payload. Reading resumes at them anyway, for lack of a better candidate.
        ("rubbish between, and a torn end", put_and_tear_the_end(&[0xA5; 400]), 4, third.start),
    ] {
        eprintln!("{name}");
        assert_verdict(&verify_bytes(&bytes), "corrupt", batches, Some(fault));
    }
}

#[test]
fn offsets_near_integer_limits_are_verified_correctly() {
    for first in [(1 << 32) - 3, (1 << 63) - 3, u64::MAX - 5] {
        let segment = Segment::new(0, first, &[2, 3]);
        let report = verify_bytes_with_first_offset(first, &segment.bytes);
        assert_verdict(&report, "clean", 2, None);
        assert_eq!(report["last_offset"], first + 4);
        let report = verify_bytes_with_first_offset(first, &with_bit_flipped(&segment.bytes, 300));
        assert_verdict(&report, "corrupt", 1, Some(0));
    }
    // The last message's offset would overflow u64, so the batch is invalid.
    let past = batch(0, u64::MAX - 1, 5, &[vec![1], vec![2], vec![3]]);
    assert_eq!(verify_bytes_with_first_offset(u64::MAX - 1, &past)["batches"], 0);
}

#[test]
fn without_a_manifest_a_timestamp_regression_is_reported_but_is_not_damage() {
    let mut segment = Segment::new(0, 0, &[2]);
    segment.last_timestamp -= 1000;
    segment.push_batch(0, &[vec![1; 50]]);
    let report = verify_bytes(&segment.bytes);
    assert_verdict(&report, "clean", 2, None);
    let finding = &report["findings"][0];
    assert_eq!(finding["finding"], "time_went_back");
    assert_eq!(
        (&finding["position"], &finding["offset"]),
        (&json!(segment.batch_ranges[1].start), &json!(2))
    );
}

/// The file has a fake header every 256 bytes. Each describes a long batch that fails only at its
/// checksum, so trying them all would take quadratic time. The search for the next valid batch must
/// give up and report the unchecked part.
#[test]
fn the_search_for_a_valid_batch_gives_up_on_a_file_full_of_fake_headers() {
    const FAKE_HEADER_COUNT: usize = 16_384;
    let len = FAKE_HEADER_COUNT * 256 + (FAKE_HEADER_COUNT + 1) * 48 + 256;
    let mut bytes = vec![0_u8; len];
    let mut batch_length = 0;
    for i in (0..FAKE_HEADER_COUNT).rev() {
        // Each fake batch has one frame, whose 48-byte header overlaps the next fake batch header.
        // The next batch's length is thus read as the length of the frame's user headers, which
        // makes each batch 256 + 48 bytes longer than the next.
        batch_length = if i + 1 == FAKE_HEADER_COUNT { 304 } else { 304 + batch_length };
        let at = i * 256;
        bytes[at + 8..at + 16].copy_from_slice(&(i as u64).to_le_bytes());
        bytes[at + 32..at + 40].copy_from_slice(&(batch_length as u64).to_le_bytes());
        bytes[at + 48] = 1;
    }
    // Invalidate the first header. Otherwise all the others would count as part of its batch.
    bytes[200] = 1;
    let report = verify_bytes(&bytes);
    assert_verdict(&report, "corrupt", 0, Some(0));
    let findings = report["findings"].to_string();
    assert!(findings.contains("unchecked"), "{findings}");
}

#[test]
fn a_file_of_random_bytes_is_a_torn_tail() {
    let mut random = fastrand::Rng::with_seed(1);
    for len in [1, 7, 255, 256, 257, 4096, 300_000] {
        let bytes: Vec<u8> = (0..len).map(|_| random.u8(..) | 1).collect();
        assert_verdict(&verify_bytes(&bytes), "torn_tail", 0, Some(0));
        let mostly_zeros: Vec<u8> =
            bytes.iter().map(|b| if b % 64 == 1 { *b } else { 0 }).chain([1]).collect();
        assert_verdict(&verify_bytes(&mostly_zeros), "torn_tail", 0, Some(0));
    }
}
