//! `corelog-dump hex`: the requested message is found whether intact or damaged, and invalid fields
//! are marked.

use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;

use crate::support::{
    RunOutput, ScratchDir, Segment, command_on, iggy_fixture_partition, run, set_len,
};

fn run_hex(flags: &str, path: &Path, code: i32) -> RunOutput {
    run(&format!("hex {flags}"), path, code)
}

pub(crate) fn fields_named<'a>(document: &'a Value, name: &str) -> Vec<&'a Value> {
    let fields = document["fields"].as_array().expect("a list");
    fields.iter().filter(|field| field["field"] == name).collect()
}

#[test]
fn a_message_is_found_by_offset_or_by_byte_position() {
    let real = iggy_fixture_partition();
    let shown = run("show --messages --ndjson --offset 23", &real, 0);
    let message = shown.json_lines().remove(0);
    for all in ["", "--all"] {
        let document = run_hex(&format!("--json --offset 23 {all}"), &real, 0).json();
        assert_eq!(document["schema"], 1);
        assert_eq!(document["position"], message["batch_position"]);
        let ids: Vec<&str> = fields_named(&document, "id")
            .iter()
            .map(|id| id["value"].as_str().expect("text"))
            .collect();
        let id = message["id"].as_str().expect("text");
        match all.is_empty() {
            true => assert_eq!(ids, [id]),
            false => assert!(ids.len() == 1000 && ids.contains(&id)),
        }
        assert!(
            document["fields"].as_array().expect("a list").iter().all(|f| f["wrong"].is_null())
        );
    }
    // The position of a byte in its payload finds the same message.
    let document = run_hex("--json --offset 23", &real, 0).json();
    let at = fields_named(&document, "payload")[0]["position"].as_u64().expect("a number") + 1;
    let by_byte = run_hex(&format!("--json --at {at}"), &real, 0);
    assert_eq!(by_byte.json(), document);
}

#[test]
fn the_hex_dump_of_a_damaged_batch_marks_the_invalid_field() {
    let scratch = ScratchDir::new();
    let good = Segment::new(3, 100, &[2, 2, 2]);
    let second = good.batch_ranges[1].clone();
    let assert_marked = |change: &dyn Fn(&mut [u8]), field_name: &str| {
        let mut segment = good.clone();
        change(&mut segment.bytes[second.clone()]);
        let path = segment.write(&scratch, "partitions/3");
        for flag in ["--offset 102", &format!("--at {}", second.start)] {
            let output = run_hex(&format!("--json {flag}"), &path, 1);
            assert!(output.err.contains("damage at"), "{output:?}");
            let document = output.json();
            assert_eq!(document["position"], second.start as u64);
            let marked = fields_named(&document, field_name);
            assert!(
                marked.iter().any(|field| field["wrong"].is_string()),
                "{field_name}: {output:?}"
            );
        }
    };
    // Damage to header fields, checksums and reserved bytes.
    assert_marked(&|batch| batch[0] ^= 1, "batch_checksum");
    assert_marked(&|batch| batch[8] ^= 1, "batch_checksum");
    assert_marked(&|batch| batch[33] ^= 0x40, "batch_length");
    assert_marked(&|batch| batch[39] ^= 0x80, "batch_length");
    assert_marked(&|batch| batch[40] ^= 1, "batch_checksum");
    assert_marked(&|batch| batch[48] ^= 1, "message_count");
    assert_marked(&|batch| batch[60] ^= 1, "reserved");
    assert_marked(&|batch| batch[52] ^= 1, "idempotent_producer");
    assert_marked(&|batch| batch[256] ^= 1, "checksum");
    assert_marked(&|batch| batch[310] ^= 1, "checksum");
    assert_marked(&|batch| batch[296] ^= 1, "reserved");
    // An intact batch of another partition replaces the expected batch.
    let mut misplaced = good.clone();
    let other = crate::support::batch(9, 102, 1, &[b"x".to_vec()]);
    drop(misplaced.bytes.splice(second.clone(), other));
    let path = misplaced.write(&scratch, "partitions/3");
    let document = run_hex("--json --offset 102", &path, 1).json();
    let wrong = fields_named(&document, "partition_id")[0]["wrong"].as_str().expect("marked");
    assert!(wrong.contains("expected 3, found 9"), "{wrong}");
    assert_marked(&|batch| batch.fill(0xA5), "batch_length");
    // The text output marks damage with carets, even without colours.
    let text = run_hex(&format!("--at {}", second.start), &scratch.join("partitions/3"), 1);
    assert!(text.out.contains("^^ ^^ ^^ ^^ ^^ ^^ ^^ ^^"));
}

/// The requested batch is located through the lengths in the headers of the damaged batches before
/// it.
#[test]
fn the_requested_batch_is_shown_among_several_damaged_ones() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(3, 100, &[2, 2, 2, 2]);
    let batches = segment.batch_ranges.clone();
    for batch in &batches[1..3] {
        segment.bytes[batch.start + 310] ^= 1;
    }
    let path = segment.write(&scratch, "partitions/3");
    for (batch, offsets) in [(&batches[1], [102, 103]), (&batches[2], [104, 105])] {
        let by_offset = offsets.map(|offset| ["--offset".to_string(), offset.to_string()]);
        let by_byte = [batch.start, batch.end - 1].map(|at| ["--at".to_string(), at.to_string()]);
        for [flag, value] in by_offset.into_iter().chain(by_byte) {
            let output = run_hex(&format!("--json {flag} {value}"), &path, 1);
            assert!(output.err.contains(&format!("damage at {}", batches[1].start)), "{output:?}");
            let document = output.json();
            assert_eq!(document["position"], batch.start as u64, "{flag} {value}");
            assert!(
                fields_named(&document, "checksum").iter().any(|field| field["wrong"].is_string())
            );
        }
    }
}

#[test]
fn a_missing_out_of_range_or_ambiguous_offset_or_position_argument_is_an_error() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 2]);
    let path = segment.write(&scratch, "p");
    for (flag, value) in [("--offset", "4"), ("--at", "1000000")] {
        let output = run_hex(&format!("{flag} {value}"), &path, 2);
        assert!(output.out.is_empty() && output.err.contains(value), "{output:?}");
    }
    // With two segments, a byte position is ambiguous.
    Segment::new(0, 4, &[1]).write(&scratch, "p");
    assert!(run_hex("--at 0", &scratch.join("p"), 2).err.contains("a single segment file"));
    run_hex("--offset 4", &scratch.join("p"), 0);
    for args in ["", "--offset 1 --at 1"] {
        assert!(run_hex(args, &path, 2).err.contains("--offset"));
    }
}

#[test]
fn index_entries_and_manifest_slots_are_annotated() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 2, 2]);
    let index = segment.write(&scratch, "p").with_extension("index");
    let document = run_hex("--json --at 47", &index, 0).json();
    assert_eq!(document["position"], 24);
    assert_eq!(fields_named(&document, "base_offset")[0]["value"], "2");
    assert_eq!(
        fields_named(&document, "position")[0]["value"],
        segment.batch_ranges[1].start.to_string()
    );
    let manifest = scratch.write_file("p/manifest", &segment.manifest_with_mark_at(77));
    let document = run_hex("--json --at 0", &manifest, 0).json();
    assert_eq!(fields_named(&document, "mark_position")[0]["value"], "77");
    run_hex("--at 9999", &manifest, 2);
}

/// The batch is read before it is printed, so truncating the file meanwhile causes neither zeros in
/// the output nor an error.
#[test]
fn truncation_during_printing_does_not_change_the_output() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &[vec![0xA7; 400_000], vec![0xB8; 400_000]]);
    let path = segment.write(&scratch, "p");
    let undisturbed = run("hex --all --offset 1", &path, 0);
    let mut child = command_on("hex --all --offset 1", &path)
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut out = child.stdout.take().expect("a pipe");
    // The output exceeds the pipe and the output buffer, so the program blocks in the middle of the
    // batch.
    let mut text = vec![0; 1000];
    out.read_exact(&mut text).expect("it prints");
    set_len(&path, 0);
    out.read_to_end(&mut text).expect("it goes on");
    assert_eq!(child.wait().expect("it ends").code(), Some(0));
    assert!(text == undisturbed.out.as_bytes(), "{} bytes", text.len());
}
