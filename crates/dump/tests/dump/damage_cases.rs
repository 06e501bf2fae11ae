//! A collection of damaged partitions, one for each kind of damage. The tests compare the output of
//! `verify --json` with the snapshot in `zoo.txt`, and check the invariants of every repair.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;

use corelog_format::layout::{Field, batch_header, frame_header};
use corelog_format::{Manifest, Mark, index_file_name, segment_file_name};
use serde_json::Value;

use crate::schema::{assert_matches_schema, run_json};
use crate::snapshots::assert_matches_file;
use crate::support::{ScratchDir, Segment, batch, run, try_run};

const PARTITION_ID: u64 = 7;
/// The path ends in the partition id, so `verify` checks the batches against it.
const PARTITION_DIR: &str = "streams/0/topics/0/partitions/7";

/// A function that writes one damaged partition.
type CaseBuilder = Box<dyn Fn(&ScratchDir)>;

/// The builder of each case, by name.
struct DamageCases(BTreeMap<String, CaseBuilder>);

impl DamageCases {
    fn add(&mut self, name: impl Into<String>, make: impl Fn(&ScratchDir) + 'static) {
        let before = self.0.insert(name.into(), Box::new(make));
        assert!(before.is_none(), "duplicate case name");
    }

    /// Adds a case that modifies a single segment of three batches.
    fn add_segment_case(
        &mut self,
        name: impl Into<String>,
        change: impl Fn(&mut Segment) + 'static,
    ) {
        self.add(name, move |scratch| {
            let mut segment = three_batches();
            change(&mut segment);
            segment.write(scratch, PARTITION_DIR);
        });
    }
}

/// Returns a segment of three batches with two messages each.
fn three_batches() -> Segment {
    Segment::new(PARTITION_ID, 0, &[2, 2, 2])
}

fn flip_bit_in_batch(segment: &mut Segment, number: usize, at: usize) {
    let start = segment.batch_ranges[number].start;
    segment.bytes[start + at] ^= 0x10;
}

/// Adds a bit flip in each field of the batch and frame headers, in the middle batch and in the
/// last.
fn add_field_bit_flip_cases(cases: &mut DamageCases) {
    let mut each = |record: &str, base: usize, fields: &[Field]| {
        for field in fields {
            for (location, number) in [("middle", 1), ("last", 2)] {
                let at = base + field.at;
                let name = format!("field/{record}.{}/{location}", field.name);
                cases.add_segment_case(name, move |segment| flip_bit_in_batch(segment, number, at));
            }
        }
    };
    each("batch", 0, &batch_header::FIELDS);
    each("frame", batch_header::LEN, &frame_header::FIELDS);
    cases.add_segment_case("field/payload/middle", |s| {
        flip_bit_in_batch(s, 1, batch_header::LEN + frame_header::LEN + 5)
    });
    cases.add_segment_case("field/payload/last", |s| {
        flip_bit_in_batch(s, 2, batch_header::LEN + frame_header::LEN + 5)
    });
}

/// Adds truncations of the last batch at each boundary, with and without preallocated zeros after
/// it.
fn add_torn_cases(cases: &mut DamageCases) {
    let len = three_batches().batch_ranges[2].len();
    for kept_bytes in [0, 1, 52, 255, 256, 257, 303, 304, 305, len / 2 + 99, len - 1] {
        let keep = move |segment: &mut Segment| {
            let start = segment.batch_ranges[2].start;
            segment.bytes.truncate(start + kept_bytes);
        };
        cases.add_segment_case(format!("torn/{kept_bytes:03}"), keep);
        cases.add_segment_case(format!("torn/{kept_bytes:03}/zeros"), move |segment| {
            keep(segment);
            let len = segment.bytes.len() + 5000;
            segment.bytes.resize(len, 0);
        });
    }
    cases.add_segment_case("torn/rubbish", |s| s.bytes.extend_from_slice(&[0xA5; 700]));
}

fn add_zeroed_cases(cases: &mut DamageCases) {
    let clear = |from: usize, len: usize| {
        move |segment: &mut Segment| segment.bytes[from..from + len].fill(0)
    };
    let batches = three_batches().batch_ranges;
    for (location, number) in [("first", 0), ("middle", 1), ("last", 2)] {
        let range = batches[number].clone();
        cases.add_segment_case(format!("zeros/header/{location}"), clear(range.start, 256));
        cases.add_segment_case(format!("zeros/batch/{location}"), clear(range.start, range.len()));
        cases.add_segment_case(
            format!("zeros/frames/{location}"),
            clear(range.start + 256, range.len() - 256),
        );
    }
    cases.add_segment_case("zeros/all", |s| s.bytes.fill(0));
    cases.add_segment_case("zeros/empty", |s| s.bytes.clear());
    cases.add_segment_case("zeros/then_a_byte", |s| {
        s.bytes.resize(s.bytes.len() + 5000, 0);
        s.bytes.push(1);
    });
}

/// Adds duplicated, foreign, missing and misordered batches and segments.
fn add_misplaced_data_cases(cases: &mut DamageCases) {
    let insert = |segment: &mut Segment, at: usize, bytes: Vec<u8>| {
        segment.bytes.splice(at..at, bytes);
    };
    cases.add_segment_case("duplicate/middle", move |s| {
        let range = s.batch_ranges[1].clone();
        insert(s, range.end, s.bytes[range].to_vec());
    });
    cases.add_segment_case("duplicate/last", move |s| {
        let range = s.batch_ranges[2].clone();
        insert(s, range.end, s.bytes[range].to_vec());
    });
    cases.add_segment_case("duplicate/all", |s| s.bytes.extend_from_within(..));
    let payloads = || vec![vec![3; 80], vec![4; 80]];
    cases.add_segment_case("foreign/between", move |s| {
        let at = s.batch_ranges[1].start;
        let time = s.last_timestamp;
        insert(s, at, batch(8, 2, time, &payloads()));
    });
    cases.add_segment_case("foreign/instead", move |s| {
        let range = s.batch_ranges[1].clone();
        let time = s.index[1].base_timestamp;
        s.bytes.splice(range, batch(8, 2, time, &payloads()));
    });
    cases.add_segment_case("foreign/last", move |s| {
        let offset = s.next_offset;
        let time = s.last_timestamp + 1;
        s.bytes.extend(batch(8, offset, time, &payloads()));
    });
    cases.add("foreign/all", |scratch| {
        Segment::new(8, 0, &[2, 2]).write(scratch, PARTITION_DIR);
    });
    cases.add("foreign/offsets", |scratch| {
        let bytes = Segment::new(PARTITION_ID, 50, &[2, 2]).bytes;
        scratch.write_file(&format!("{PARTITION_DIR}/{}", segment_file_name(0)), &bytes);
    });
    cases.add_segment_case("hole/middle", |s| {
        let range = s.batch_ranges[1].clone();
        s.bytes.drain(range);
    });
    cases.add_segment_case("hole/first", |s| {
        let range = s.batch_ranges[0].clone();
        s.bytes.drain(range);
    });
    cases.add("hole/segment", |scratch| {
        three_batches().write(scratch, PARTITION_DIR);
        Segment::new(PARTITION_ID, 10, &[2]).write(scratch, PARTITION_DIR);
    });
    cases.add("overlap/segment", |scratch| {
        three_batches().write(scratch, PARTITION_DIR);
        Segment::new(PARTITION_ID, 4, &[2, 2]).write(scratch, PARTITION_DIR);
    });
    cases.add("swapped/segments", |scratch| {
        let first = three_batches();
        let second = Segment::new(PARTITION_ID, 6, &[2, 2]);
        scratch.write_file(&format!("{PARTITION_DIR}/{}", segment_file_name(0)), &second.bytes);
        scratch.write_file(&format!("{PARTITION_DIR}/{}", segment_file_name(6)), &first.bytes);
    });
}

/// Adds each kind of incorrect index.
fn add_index_cases(cases: &mut DamageCases) {
    cases.add_segment_case("index/position", |s| s.index[1].position += 1);
    cases.add_segment_case("index/offset", |s| s.index[1].base_offset += 1);
    cases.add_segment_case("index/time", |s| s.index[1].base_timestamp += 1);
    cases.add_segment_case("index/order", |s| s.index.swap(0, 1));
    cases.add_segment_case("index/twice", |s| s.index.insert(1, s.index[1]));
    cases.add_segment_case("index/ahead", |s| {
        let mut last = s.index[2];
        (last.position, last.base_offset) = (last.position + 9_000, last.base_offset + 40);
        s.index.push(last);
    });
    cases.add_segment_case("index/empty", |s| s.index.clear());
    let bytes = |name: &'static str, change: fn(&mut Vec<u8>)| {
        let name = format!("index/{name}");
        (name, move |scratch: &ScratchDir| {
            let segment = three_batches();
            segment.write(scratch, PARTITION_DIR);
            let mut index = segment.index_bytes();
            change(&mut index);
            scratch.write_file(&format!("{PARTITION_DIR}/{}", index_file_name(0)), &index);
        })
    };
    for (name, make) in [
        bytes("padded", |index| index.resize(4096, 0)),
        bytes("cut", |index| index.truncate(60)),
        bytes("rubbish", |index| index.fill(0x5A)),
    ] {
        cases.add(name, make);
    }
    cases.add("index/missing", |scratch| {
        let path = three_batches().write(scratch, PARTITION_DIR);
        fs::remove_file(path.with_extension("index")).expect("it is there");
    });
    cases.add("index/directory", |scratch| {
        let path = three_batches().write(scratch, PARTITION_DIR).with_extension("index");
        fs::remove_file(&path).expect("it is there");
        fs::create_dir(&path).expect("the name is free");
    });
}

/// Adds cases for the files other than segments: manifests, consumer offsets and unknown names.
fn add_metadata_cases(cases: &mut DamageCases) {
    let marked = |position: usize, damage: fn(&mut Vec<u8>)| {
        move |scratch: &ScratchDir| {
            let segment = three_batches();
            segment.write(scratch, PARTITION_DIR);
            let mut manifest = segment.manifest_with_mark_at(position);
            damage(&mut manifest);
            scratch.write_file(&format!("{PARTITION_DIR}/manifest"), &manifest);
        }
    };
    let end = three_batches().bytes.len();
    let inside = three_batches().batch_ranges[1].start + 5;
    cases.add("manifest/fine", marked(end, |_| {}));
    cases.add("manifest/mark_inside_a_batch", marked(inside, |_| {}));
    cases.add("manifest/mark_behind_the_end", marked(end + 900, |_| {}));
    cases.add("manifest/one_slot_damaged", marked(end, |bytes| bytes[4096] = 1));
    cases.add("manifest/both_damaged", marked(end, |bytes| bytes.fill(1)));
    cases.add("manifest/empty", marked(end, Vec::clear));
    cases.add("manifest/other_segment_missing", |scratch| {
        three_batches().write(scratch, PARTITION_DIR);
        let mark = Mark { segment: 6, position: 700, next_offset: 9, last_timestamp: 1 };
        let manifest =
            Manifest { sequence: 4, incarnation: 1, first_offset: 0, adopted_end: 0, mark };
        let bytes = [manifest.encode(), [0; 4096]].concat();
        scratch.write_file(&format!("{PARTITION_DIR}/manifest"), &bytes);
    });
    cases.add("offsets/damaged", |scratch| {
        three_batches().write(scratch, PARTITION_DIR);
        scratch.write_file(&format!("{PARTITION_DIR}/consumer_offsets"), &[3; 8192]);
        scratch.write_file(&format!("{PARTITION_DIR}/offsets/groups/1"), &[3; 16]);
    });
    cases.add("offsets/beyond_the_end", |scratch| {
        three_batches().write(scratch, PARTITION_DIR);
        scratch.write_file(&format!("{PARTITION_DIR}/offsets/consumers/1"), &77_u64.to_le_bytes());
    });
    cases.add("names", |scratch| {
        three_batches().write(scratch, PARTITION_DIR);
        for name in ["00000000000000000006.log.gz", "00000000000000000006.log.tmp", "x.log"] {
            scratch.write_file(&format!("{PARTITION_DIR}/{name}"), b"none");
        }
        fs::create_dir(scratch.join(PARTITION_DIR).join(segment_file_name(9))).expect("created");
    });
}

fn all_cases() -> DamageCases {
    let mut cases = DamageCases(BTreeMap::new());
    for part in [
        add_field_bit_flip_cases,
        add_torn_cases,
        add_zeroed_cases,
        add_misplaced_data_cases,
        add_index_cases,
        add_metadata_cases,
    ] {
        part(&mut cases);
    }
    cases
}

/// Runs `verify --json` and returns its document, with the temporary path replaced by ".".
fn run_verify_json(scratch: &ScratchDir) -> Value {
    let path = scratch.to_str().expect("UTF-8");
    let output = try_run("verify --json", scratch);
    let document = output.json();
    assert_matches_schema(&document, "verify");
    let is_clean = document["files"].as_array().expect("a list").iter();
    let is_clean = is_clean.into_iter().all(|file| file["verdict"] == "clean");
    let partition = &document["partitions"][0];
    let is_clean = is_clean
        && partition["manifest"]["state"] != "damaged"
        && !partition["findings"].to_string().contains("consumer_offsets_damaged");
    assert_eq!(output.exit_code, Some(i32::from(!is_clean)), "{document}");
    serde_json::from_str(&document.to_string().replace(path, ".")).expect("JSON")
}

#[test]
fn verify_output_for_every_kind_of_damage_matches_the_snapshot() {
    let mut text = String::new();
    for (name, make) in all_cases().0 {
        let scratch = ScratchDir::new();
        make(&scratch);
        let document = run_verify_json(&scratch);
        writeln!(text, "{name}").expect("a String grows");
        for list in ["files", "partitions"] {
            for item in document[list].as_array().expect("a list") {
                writeln!(text, "    {item}").expect("a String grows");
            }
        }
    }
    assert_matches_file(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/dump/zoo.txt"), &text);
}

/// Returns the total number of valid batches in a `verify` document.
fn readable_batch_count(document: &Value) -> u64 {
    let files = document["files"].as_array().expect("a list").iter();
    files.map(|file| file["batches"].as_u64().expect("a number")).sum()
}

/// A repair keeps one copy of every readable batch and is idempotent. The only remaining faults are
/// gaps in the offsets.
#[test]
fn repairs_keep_readable_batches_and_leave_no_fault_except_offset_gaps() {
    let mut repaired = 0;
    for (name, make) in all_cases().0 {
        let scratch = ScratchDir::new();
        make(&scratch);
        eprintln!("{name}");
        let before = run_verify_json(&scratch);
        let plan = try_run("repair --json", &scratch).json();
        assert_eq!(before, run_verify_json(&scratch), "{name}: a plan changed something");
        assert_matches_schema(&plan, "repair");
        let done = run_json("repair --apply", &scratch, 0);
        assert_eq!(done["partitions"][0]["actions"], plan["partitions"][0]["actions"], "{name}");
        let actions = plan["partitions"][0]["actions"].as_array().expect("a list").len();
        repaired += u32::from(actions > 0);
        let again = run("repair", &scratch, 0);
        assert!(again.out.contains("nothing to repair"), "{name}: {again:?}");
        let after = run_verify_json(&scratch);
        // The number of readable batches may change where batches are duplicated, or where whole
        // files overlap or are swapped.
        let twice =
            ["duplicate/", "swapped/", "overlap/"].iter().any(|kind| name.starts_with(kind));
        assert!(
            twice || readable_batch_count(&after) == readable_batch_count(&before),
            "{name}: {before}\n{after}"
        );
        for file in after["files"].as_array().expect("a list") {
            // A repair does not change another partition's log, or logs whose names are swapped.
            let is_left = ["foreign/all", "swapped/segments"].contains(&name.as_str());
            assert!(is_left || file["index"] == "ok" || file["batches"] == 0, "{name}: {file}");
            for fault in file["faults"].as_array().expect("a list") {
                let field = fault["field"].as_str().expect("a name");
                let is_hole = ["next_segment", "segment"].contains(&field);
                assert!(is_hole || is_left, "{name}: {file}");
            }
        }
    }
    assert!(repaired > 60, "{repaired}");
}
