//! Checks the filters of `show` by comparing with the filtered full output, including when the
//! index is incorrect.

use std::fs;
use std::path::Path;

use corelog_format::{IndexEntry, segment_file_name};
use corelog_testkit::{sample_or_full_size, selected_sample_index};
use serde_json::Value;

use crate::support::{
    RunOutput, ScratchDir, Segment, batch, command_on, iggy_fixture_partition, run, run_with_ulimit,
};

/// Returns the rows of `show --ndjson` with these flags.
fn show(path: &Path, flags: &str) -> Vec<Value> {
    run(&format!("show --ndjson {flags}"), path, 0).json_lines()
}

fn shown_messages(path: &Path, flags: &str) -> Vec<Value> {
    show(path, &format!("--messages {flags}"))
}

fn u64_field(line: &Value, name: &str) -> u64 {
    line[name].as_u64().expect("a number")
}

#[test]
fn offset_ranges_are_half_open_and_select_overlapping_batches() {
    let real = iggy_fixture_partition();
    let all = shown_messages(&real, "");
    for (flag, range) in
        [("10..20", 10..20), ("0..1", 0..1), ("1540..", 1540..1548), ("..3", 0..3), ("77", 77..78)]
    {
        let some = shown_messages(&real, &format!("--offset {flag}"));
        assert_eq!(some, all[range.clone()], "{flag}");
        let batches = show(&real, &format!("--offset {flag}"));
        let overlaps = |line: &&Value| {
            let first = u64_field(line, "base_offset");
            first < range.end as u64
                && first + u64_field(line, "message_count") > range.start as u64
        };
        let every = show(&real, "");
        let expected: Vec<&Value> = every.iter().filter(overlaps).collect();
        assert_eq!(batches.iter().collect::<Vec<_>>(), expected, "{flag}");
    }
    assert!(shown_messages(&real, "--offset 1548..").is_empty());
    assert!(shown_messages(&real, "--offset 5..5").is_empty());
}

#[test]
fn the_time_filter_uses_the_server_timestamp() {
    let real = iggy_fixture_partition();
    let all = shown_messages(&real, "");
    let times: Vec<u64> = all.iter().map(|line| u64_field(line, "base_timestamp")).collect();
    let from = times[300];
    let to = times[900];
    let expected: Vec<&Value> =
        all.iter().filter(|line| (from..to).contains(&u64_field(line, "base_timestamp"))).collect();
    let some = shown_messages(&real, &format!("--time {from}..{to}"));
    assert_eq!(some.iter().collect::<Vec<_>>(), expected);
    // Times may also be given as dates, or relative to the present.
    let day = shown_messages(&real, "--time 2026-11-29T20:22:24Z..2026-11-29T21:22:27+01:00");
    assert_eq!(day.len(), 1548);
    assert!(shown_messages(&real, "--time ..2026-11-29").is_empty());
    assert!(shown_messages(&real, "--time -1us..").is_empty());
}

#[test]
fn id_key_and_grep_filters_select_the_matching_messages() {
    let real = iggy_fixture_partition();
    let all = shown_messages(&real, "--payload hex");
    let id = all[5]["id"].as_str().expect("text");
    let by_id = shown_messages(&real, &format!("--id {id} --payload hex"));
    assert_eq!(by_id, [all[5].clone()]);

    let key = |line: &Value, at: usize| -> (String, String) {
        let header = &line["user_headers"][at];
        let value = match &header["value"] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        (header["key"].as_str().expect("a key").to_string(), value)
    };
    let with_key = |key: &str| {
        let output = command_on("show --ndjson --payload hex", &real).args(["--key", key]).output();
        RunOutput::from(output.unwrap()).expect_exit(0).json_lines()
    };
    let with = all.iter().find(|line| line["user_headers"][0].is_object()).expect("headers");
    for at in 0..with["user_headers"].as_array().expect("a list").len() {
        let (name, value) = key(with, at);
        let has = |line: &&Value, value: Option<&str>| {
            let count = line["user_headers"].as_array().expect("a list").len();
            (0..count).any(|at| {
                let pair = key(line, at);
                pair.0 == name && value.is_none_or(|value| pair.1 == value)
            })
        };
        for (flag, value) in [(name.clone(), None), (format!("{name}={value}"), Some(&value[..]))] {
            let expected: Vec<&Value> = all.iter().filter(|line| has(line, value)).collect();
            let some = with_key(&flag);
            assert_eq!(some.iter().collect::<Vec<_>>(), expected, "{flag}");
            assert!(!some.is_empty(), "{flag}");
        }
        // An existing key with a different value does not match.
        let other = format!("{name}={value}77777");
        assert!(with_key(&other).is_empty(), "{other}");
    }
    assert!(with_key("no such key").is_empty());

    // A pattern of a payload's own bytes finds it. A batch is shown if any of its messages matches.
    let payload = all[700]["payload"].as_str().expect("hex");
    let escaped: String =
        (0..payload.len()).step_by(2).map(|at| format!("\\x{}", &payload[at..at + 2])).collect();
    let pattern = format!("(?-u)^{escaped}$");
    let found = shown_messages(&real, &format!("--grep {pattern} --payload hex"));
    assert!(found.iter().any(|line| line["offset"] == 700) && found.len() < 1548);
    assert!(found.iter().all(|line| line["payload"] == payload));
    let others = shown_messages(&real, &format!("--not-grep {pattern} --payload hex"));
    assert!(others.iter().all(|line| line["payload"] != payload));
    assert_eq!(found.len() + others.len(), 1548);
    let batches = show(&real, &format!("--grep {pattern}"));
    let holds_700 = |line: &Value| {
        let first = u64_field(line, "base_offset");
        (first..first + u64_field(line, "message_count")).contains(&700)
    };
    assert!(batches.iter().any(holds_700));
    assert!(batches.len() <= found.len());
}

#[test]
fn payloads_are_printed_as_hex_base64_or_escaped_text() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &[b"a\x1b\xffz".to_vec(), Vec::new()]);
    let path = segment.write(&scratch, "p");
    let payload = |shape: &str| -> Vec<Value> {
        let lines = shown_messages(&path, &format!("--payload {shape}"));
        assert!(lines.iter().all(|line| line["payload_encoding"] == shape));
        lines.into_iter().map(|mut line| line["payload"].take()).collect()
    };
    assert_eq!(payload("hex"), ["611bff7a", ""]);
    assert_eq!(payload("base64"), ["YRv/eg==", ""]);
    assert_eq!(payload("text"), ["a\u{1b}\u{fffd}z", ""]);
    let text = run("show --messages --payload text", &path, 0);
    assert!(text.out.contains(r#" "a\u{1b}"#) && !text.out.contains('\u{1b}'), "{text:?}");
    assert_eq!(run("show --payload text", &path, 0).out, text.out);
}

#[test]
fn reverse_prints_the_same_rows_backwards_for_any_selection() {
    let scratch = ScratchDir::new();
    let mut next = 0;
    for batches in [&[3, 1, 4][..], &[1, 5], &[], &[9, 2, 6]] {
        let segment = Segment::new(0, next, batches);
        next = segment.next_offset;
        segment.write(&scratch, "p");
    }
    let ours = scratch.join("p");
    for path in [ours, iggy_fixture_partition()] {
        for flags in [
            "",
            "--messages",
            "--messages --offset 3..17",
            "--offset 5",
            "--offset ..4",
            "--messages --id 7",
            "--time 1700000000000003.. --messages",
        ] {
            let forwards = show(&path, flags);
            let mut backwards = show(&path, &format!("{flags} --reverse"));
            // `--skip` and `--limit` count in the reversed order.
            let some = show(&path, &format!("{flags} --reverse --skip 2 --limit 3"));
            assert_eq!(some, Vec::from_iter(backwards.iter().skip(2).take(3).cloned()));
            backwards.reverse();
            assert_eq!(forwards, backwards, "{flags:?}");
        }
    }
}

#[test]
fn reverse_merges_more_partitions_than_it_may_open_files() {
    const PARTITIONS: u64 = 300;
    let scratch = ScratchDir::new();
    for id in 0..PARTITIONS {
        Segment::new(id, 0, &[1; 3])
            .write(&scratch, &format!("streams/0/topics/0/partitions/{id}"));
    }
    let output =
        run_with_ulimit("-n 200", &["show", "--ndjson", "--reverse"], &scratch).expect_exit(0);
    let shown = Vec::from_iter(
        output.numbers("base_offset").into_iter().zip(output.numbers("partition_id")),
    );
    let expected = (0..3).flat_map(|offset| (0..PARTITIONS).map(move |id| (offset, id)));
    assert_eq!(shown, expected.rev().collect::<Vec<_>>());
}

#[test]
fn show_reverse_skips_a_damaged_batch_and_reports_it_once() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2, 2, 2]);
    segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
    let path = segment.write(&scratch, "p");
    let output = run("show --ndjson --messages --reverse", &path, 1);
    assert_eq!(output.numbers("offset"), [7, 6, 5, 4, 1, 0]);
    assert_eq!(output.err.matches("damage at").count(), 1, "{output:?}");
}

/// A log of 41 batches, one of which has whole batches embedded in a payload, as when it mirrors
/// another log. The offsets of the embedded batches end where those of the next real batch begin.
/// `index_entries_of_embedded_batches` are incorrect index entries that point to the embedded
/// batches.
struct LogWithEmbeddedBatches {
    segment: Segment,
    index_entries_of_embedded_batches: Vec<IndexEntry>,
}

impl LogWithEmbeddedBatches {
    fn new() -> LogWithEmbeddedBatches {
        let mut segment = Segment::new(5, 0, &[3; 20]);
        let outer = segment.next_offset;
        let time = segment.last_timestamp;
        let mut chain = Vec::new();
        let mut starts = Vec::new();
        for number in 0..4 {
            starts.push((chain.len(), outer - 8 + 3 * number));
            let payloads = [b"not".to_vec(), b"this".to_vec(), b"log".to_vec()];
            chain.extend_from_slice(&batch(5, outer - 8 + 3 * number, time + number, &payloads));
        }
        // The last embedded batch ends where the outer batch ends, so the next real batch appears
        // to follow the embedded one.
        let position = segment.bytes.len();
        segment.push_batch(5, &[b"x".to_vec(), b"y".to_vec(), b"z".to_vec(), chain.clone()]);
        let inside = segment.bytes.len() - chain.len();
        assert!(inside > position);
        let embedded_entries = starts
            .iter()
            .zip(0..)
            .map(|((at, base_offset), number)| IndexEntry {
                base_offset: *base_offset,
                base_timestamp: time + number,
                position: (inside + at) as u64,
            })
            .collect();
        for _ in 0..20 {
            segment.push_batch(5, &[b"behind".to_vec(), b"it".to_vec()]);
        }
        LogWithEmbeddedBatches { segment, index_entries_of_embedded_batches: embedded_entries }
    }
}

/// Whatever the index contains, every query has the same result as without an index.
#[test]
fn an_incorrect_index_does_not_change_query_results() {
    let LogWithEmbeddedBatches { segment, index_entries_of_embedded_batches: embedded_entries } =
        LogWithEmbeddedBatches::new();
    let correct = segment.index.clone();
    let changed = |change: &dyn Fn(&mut Vec<IndexEntry>)| {
        let mut entries = correct.clone();
        change(&mut entries);
        entries
    };
    let each =
        |change: &dyn Fn(&mut IndexEntry)| changed(&|entries| entries.iter_mut().for_each(change));
    let indexes = [
        ("honest", correct.clone()),
        ("every third", correct.iter().step_by(3).copied().collect()),
        ("one inside a payload", changed(&|e| e[20] = embedded_entries[2])),
        ("all inside a payload", embedded_entries.clone()),
        ("honest, then inside", [&correct[..18], &embedded_entries].concat()),
        ("inside, then honest", [&embedded_entries, &correct[21..]].concat()),
        ("positions up", each(&|e| e.position += 1)),
        ("positions down", each(&|e| e.position = e.position.saturating_sub(256))),
        ("offsets down", each(&|e| e.base_offset = e.base_offset.saturating_sub(3))),
        ("offsets up", each(&|e| e.base_offset += 3)),
        ("times", each(&|e| e.base_timestamp += 1)),
        ("reversed", changed(&|e| e.reverse())),
        (
            "shifted",
            changed(&|e| {
                for at in (1..e.len()).rev() {
                    e[at].position = e[at - 1].position;
                }
            }),
        ),
        (
            "the last for all",
            changed(&|e| {
                let last = e[e.len() - 1];
                e.iter_mut().for_each(|entry| *entry = IndexEntry { base_offset: 0, ..last });
            }),
        ),
        ("far away", each(&|e| e.position = u64::MAX)),
        ("zeros", each(&|e| *e = IndexEntry { base_offset: 0, base_timestamp: 0, position: 0 })),
    ];
    let scratch = ScratchDir::new();
    let name = segment_file_name(0);
    let log = scratch.write_file(&format!("partitions/5/{name}"), &segment.bytes);
    // This manifest shows that an engine wrote every batch, so timestamps increase and the index is
    // also used for time lookups.
    scratch.write_file("partitions/5/manifest", &segment.manifest_with_mark_at(0));
    let queries = build_queries(&segment);
    fs::write(log.with_extension("index"), b"").expect("written");
    let results: Vec<String> = queries.iter().map(|q| run_query(&log, q)).collect();
    assert!(results.iter().any(|result| result.is_empty()) && results[0].lines().count() > 60);
    let stride = sample_or_full_size(3, 1);
    for (case_number, (case, entries)) in indexes.into_iter().enumerate() {
        let bytes: Vec<u8> = entries.iter().flat_map(IndexEntry::encode).collect();
        fs::write(log.with_extension("index"), bytes).expect("written");
        let first = (case_number + selected_sample_index(stride)) % stride;
        let sampled = queries.iter().zip(&results).skip(first).step_by(stride);
        for (query, result) in sampled {
            assert_eq!(&run_query(&log, query), result, "{case}: {query:?}");
        }
    }
}

fn run_query(log: &Path, query: &str) -> String {
    run(&format!("show --ndjson --messages {query}"), log, 0).out
}

fn build_queries(segment: &Segment) -> Vec<String> {
    let mut queries = vec!["--reverse".to_string()];
    let offsets = [0, 1, 3, 50, 52, 53, 55, 58, 59, 60, 61, 63, 64, 65, 66, 90, 102, 103, 104, 200];
    for offset in offsets {
        queries.extend([format!("--offset {offset}"), format!("--offset ..{offset} --reverse")]);
    }
    for number in [0, 1, 17, 19, 20, 21, 22, 39, 40] {
        let time = segment.index.get(number).map_or(u64::MAX, |entry| entry.base_timestamp);
        queries.extend([format!("--time {time}.."), format!("--time ..{time} --reverse")]);
    }
    queries
}

/// An Iggy server's timestamps can decrease. For a log that it may have written, the index is
/// therefore not used for time lookups, and the scan does not stop at a batch that is later than
/// the requested range.
#[test]
fn the_time_filter_finds_batches_with_unordered_timestamps() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    for time in [100, 300, 50, 200, 400] {
        segment.last_timestamp = time - 1;
        segment.push_batch(0, &[b"x".to_vec()]);
    }
    let path = segment.write(&scratch, "p");
    let at =
        |time| run(&format!("show --ndjson --messages --time {time}"), &path, 0).numbers("offset");
    assert_eq!(at("..150"), [0, 2]);
    assert_eq!(at("200.."), [1, 3, 4]);
    assert_eq!(at("150..250"), [3]);
}

#[test]
fn an_invalid_flag_value_is_a_usage_error() {
    let real = iggy_fixture_partition();
    for flags in [
        "--offset 9..3",
        "--offset x",
        "--time tomorrow..",
        "--time 5",
        "--id x1",
        "--key =x",
        "--grep (",
        "--payload yaml",
        "--color blue",
    ] {
        let output = run(&format!("show {flags}"), &real, 2);
        let (flag, _) = flags.split_once(' ').unwrap();
        assert!(output.out.is_empty() && output.err.contains(flag), "{output:?}");
    }
}

#[test]
fn piped_output_is_coloured_only_on_request() {
    let real = iggy_fixture_partition();
    let coloured = |flags| run(&format!("show --limit 1 {flags}"), &real, 0).out.contains('\u{1b}');
    assert!(!coloured(""));
    assert!(coloured("--color always"));
    assert!(!coloured("--color never"));
}
