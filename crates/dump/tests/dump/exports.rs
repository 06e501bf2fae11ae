//! Tests that commands accept every raw export from `extract`, and still check real segments
//! strictly.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::extract::extract_raw;
use crate::inputs::gzip;
use crate::schema::assert_matches_schema;
use crate::support::{
    ScratchDir, Segment, batch, diff, dump_command, dump_with_input, run, try_run,
};

/// Writes three partitions, each with two batches of two messages. Their timestamps are
/// interleaved.
fn write_topic(scratch: &ScratchDir) -> PathBuf {
    for id in 0..3 {
        let batches = [0, 2].map(|base| {
            let payloads = [base, base + 1].map(|offset| format!("{id}-{offset}").into_bytes());
            batch(id, base, 1_700_000_000_000_000 + 10 * base + id, &payloads)
        });
        scratch.write_file(&format!("topic/partitions/{id}/{:020}.log", 0), &batches.concat());
    }
    scratch.join("topic")
}

fn shown_payloads(flags: &str, path: &Path, code: i32) -> String {
    run(&format!("show --ndjson --payload text {flags}"), path, code).payloads()
}

#[test]
fn reading_an_export_of_several_partitions_gives_the_same_messages_as_its_source() {
    let scratch = ScratchDir::new();
    let topic = write_topic(&scratch);
    let bytes = extract_raw("", &topic);
    // An export is the plain concatenation of the batches, as in earlier releases.
    let log = |id| fs::read(topic.join(format!("partitions/{id}/{:020}.log", 0))).unwrap();
    assert!(bytes == [log(0), log(1), log(2)].concat());
    let file = scratch.write_file("export", &bytes);
    for flags in ["", "--offset 1..2", "--reverse", "--tail 5"] {
        assert_eq!(shown_payloads(flags, &file, 0), shown_payloads(flags, &topic, 0), "{flags:?}");
    }
    assert!(extract_raw("", &file) == bytes);
    let stats = |path: &Path| run("stats --json", path, 0).json();
    assert_eq!(stats(&file), stats(&topic));
    for input in [bytes.clone(), gzip(&bytes)] {
        let document = dump_with_input(["verify", "--json", "-"], &input).expect_exit(0).json();
        assert_matches_schema(&document, "verify");
        assert_eq!(document["files"][0]["messages"], 12);
    }
}

#[test]
fn an_export_with_gaps_or_repeats_is_read_whole() {
    let scratch = ScratchDir::new();
    let topic = write_topic(&scratch);
    let file = scratch.write_file("export", &extract_raw("--grep 0-2|1-0|2-3", &topic));
    assert_eq!(shown_payloads("", &file, 0), "0-2 1-0 2-3");
    assert!(run("hex --offset 0", &file, 0).out.contains("1-0"));
    let twice = scratch
        .write_file("twice", &extract_raw(&format!("--offset 2 {}", file.display()), &topic));
    assert_eq!(shown_payloads("--offset 2", &twice, 0), "0-2 0-2 1-2 2-2");
}

#[test]
fn an_export_with_the_name_of_a_segment_gets_a_marker_file() {
    let scratch = ScratchDir::new();
    let topic = write_topic(&scratch);
    let dir = scratch.join("out");
    fs::create_dir(&dir).unwrap();
    extract_raw(&format!("-o {}", dir.display()), &topic);
    let file = dir.join(format!("{:020}.log", 0));
    for path in [&dir, &file] {
        assert_eq!(shown_payloads("", path, 0), shown_payloads("", &topic, 0));
        run("verify", path, 0);
        assert!(run("repair --apply", path, 3).err.contains("export"));
    }
    // Remove the marker file to simulate an export from release 0.1.4, which did not write one.
    fs::remove_file(file.with_extension("export")).unwrap();
    for command in ["show", "verify"] {
        assert!(run(command, &file, 1).err.contains("rename it"));
    }
}

#[test]
fn damage_in_an_export_is_reported_and_skipped() {
    let scratch = ScratchDir::new();
    let mut bytes = extract_raw("", &write_topic(&scratch));
    let batch_len = bytes.len() / 6;
    let truncated = scratch.write_file("cut", &bytes[..bytes.len() - 1]);
    assert_eq!(shown_payloads("--offset 2", &truncated, 1), "0-2 1-2");
    bytes[4 * batch_len - 1] ^= 1;
    let flipped = scratch.write_file("flipped", &bytes);
    assert_eq!(shown_payloads("--offset 2", &flipped, 1), "0-2 2-2");
    assert!(run("verify", &flipped, 1).out.starts_with("corrupt"));
    // Damage the last batch header before the first change of partition.
    bytes[batch_len..2 * batch_len - 8].fill(0xff);
    assert_eq!(
        shown_payloads("--offset 0", &scratch.write_file("header", &bytes), 1),
        "0-0 1-0 2-0"
    );
}

#[test]
fn diff_index_and_show_warn_about_operations_that_do_not_apply_to_an_export() {
    let scratch = ScratchDir::new();
    let bytes = extract_raw("", &write_topic(&scratch));
    let all = scratch.write_file("all", &bytes);
    let part = scratch.write_file("part", &bytes[..bytes.len() / 3 * 2]);
    let output = diff("--shared", &all, &part, 1);
    assert!(
        output.out.starts_with("logs differ") && output.err.contains("no effect"),
        "{output:?}"
    );
    let output = try_run("index rebuild --apply", &all);
    assert!(
        output.err.contains("an export has no index") && !output.err.contains("rename"),
        "{output:?}"
    );
    assert!(try_run("show --partition 1", &all).err.contains("extract --partition 1"));
}

#[test]
fn a_segment_with_a_gap_is_not_mistaken_for_an_export() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 2, 2]);
    let gap = [0, 2].map(|number| &segment.bytes[segment.batch_ranges[number].clone()]).concat();
    let verdict = |path: &Path| -> Value {
        try_run("verify --json", path).json()["files"][0]["verdict"].clone()
    };
    assert_eq!(verdict(&scratch.write_file("plain", &gap)), "clean");
    let name = format!("{:020}", 0);
    scratch.write_file("indexed.index", &segment.index_bytes());
    scratch.write_file(&format!("partitions/0/{name}.export"), b"");
    let link = scratch.join("link");
    std::os::unix::fs::symlink(format!("{name}.log"), &link).unwrap();
    for path in [
        scratch.write_file(&format!("{name}.log"), &gap),
        link,
        scratch.write_file(&format!("{name}.log.gz"), &gzip(&gap)),
        scratch.write_file(&format!("{name}.log.0"), &gap),
        scratch.write_file(&format!("partitions/0/{name}.log"), &gap),
        scratch.write_file("indexed.log", &gap),
        scratch.write_file("preallocated", &[&gap[..], &[0; 4096]].concat()),
    ] {
        assert_eq!(verdict(&path), "corrupt", "{path:?}");
    }
    let redirected = fs::File::open(scratch.join(format!("{name}.log"))).unwrap();
    let output = dump_command().args(["verify", "-"]).stdin(redirected).output().unwrap();
    assert!(output.stdout.starts_with(b"corrupt"), "{output:?}");
}

#[test]
fn an_export_is_closed_to_other_users() {
    use std::os::unix::fs::MetadataExt;
    let scratch = ScratchDir::new();
    let topic = write_topic(&scratch);
    let export = scratch.join("export");
    run(&format!("extract -o {}", export.display()), &topic, 0);
    assert_eq!(export.metadata().unwrap().mode() & 0o007, 0);
}
