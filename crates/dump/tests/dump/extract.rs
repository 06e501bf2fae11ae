//! Tests the outputs of `extract`: a valid segment, the same rows as `show`, or payloads piped to a
//! command.

use std::fs;
use std::path::Path;

use crate::support::{
    RunOutput, ScratchDir, Segment, command_on, dump, iggy_fixture_log, iggy_fixture_partition,
    run, run_with_ulimit, verify_single_segment,
};

fn extract(flags: &str, path: &Path, code: i32) -> RunOutput {
    run(&format!("extract {flags}"), path, code)
}

pub(crate) fn extract_raw(flags: &str, path: &Path) -> Vec<u8> {
    let output = command_on(&format!("extract {flags}"), path).output().expect("it runs");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    output.stdout
}

#[test]
fn extracted_batches_form_a_valid_segment() {
    let real = iggy_fixture_partition();
    assert!(extract_raw("", &real) == iggy_fixture_log());
    let scratch = ScratchDir::new();
    let dir = scratch.join("out");
    fs::create_dir(&dir).expect("created");
    let name = dir.to_str().expect("UTF-8");
    let output = extract(&format!("--offset 30..1100 -o {name}"), &real, 0);
    // The file is named after the first offset.
    let path = dir.join("00000000000000000030.log");
    assert!(output.out.is_empty() && output.err.contains("00000000000000000030.log"), "{output:?}");
    let report = verify_single_segment(&path, 0);
    assert_eq!(report["first_offset"], 30);
    assert_eq!(report["last_offset"], 1099);
    assert!(fs::read(&path).expect("read") == extract_raw("--offset 30..1100", &real));
    // An existing file is never overwritten.
    let before = fs::read(&path).expect("read");
    extract(&format!("--offset 30..31 -o {name}"), &real, 2);
    extract(&format!("-o {}", path.display()), &real, 2);
    assert!(fs::read(&path).expect("read") == before);
    // An empty selection creates no file.
    let none = scratch.join("none.log");
    extract(&format!("--offset 5000.. -o {}", none.display()), &real, 0);
    assert!(!none.exists());
}

#[test]
fn gaps_between_extracted_batches_are_reported() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 2, 2, 2]);
    let path = segment.write(&scratch, "p");
    let output =
        command_on("extract --id 0 --id 1 --id 6 --id 7", &path).output().expect("it runs");
    assert_eq!(output.status.code(), Some(0));
    let first = segment.batch_ranges[0].clone();
    let last = segment.batch_ranges[3].clone();
    assert!(output.stdout == [&segment.bytes[first], &segment.bytes[last]].concat());
    assert!(String::from_utf8_lossy(&output.stderr).contains("do not follow"));
}

/// The messages that `extract` selects, with all their fields except their position in the file.
fn extracted_messages(flags: &str, path: &Path, code: i32) -> Vec<serde_json::Value> {
    let mut rows = extract(&format!("--format ndjson {flags}"), path, code).json_lines();
    rows.iter_mut().for_each(|row| row["batch_position"] = 0.into());
    rows
}

#[test]
fn a_raw_export_holds_exactly_the_selected_messages() {
    let real = iggy_fixture_partition();
    let scratch = ScratchDir::new();
    for flags in ["--offset 30..1100", "--grep a", "--not-grep a", "--tail 3"] {
        let selected = extracted_messages(flags, &real, 0);
        let export = scratch.write_file("export", &extract_raw(flags, &real));
        assert!(
            !selected.is_empty() && extracted_messages("", &export, 0) == selected,
            "{flags:?}"
        );
        verify_single_segment(&export, 0);
    }
}

#[test]
fn the_intact_messages_of_damaged_batches_are_exported() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    for batch in 0..4 {
        segment.push_batch(0, &[0, 1, 2].map(|n| format!("<{}>", 3 * batch + n).into_bytes()));
    }
    let mut expected = extracted_messages("", &segment.write(&scratch, "p"), 0);
    for payload in [b"<4>", b"<6>"] {
        let at = segment.bytes.windows(3).position(|it| it == payload).expect("it is stored");
        segment.bytes[at] ^= 1;
    }
    expected.retain(|row| row["offset"] != 4 && row["offset"] != 6);
    let log = segment.write(&scratch, "p");
    let dir = log.parent().expect("a directory");
    let export = scratch.join("export");
    let output = extract(&format!("-o {}", export.display()), dir, 1);
    assert!(output.err.contains("4 to 4 are") && output.err.contains("6 to 6 are"), "{output:?}");
    assert_eq!(extracted_messages("", &export, 0), expected);
    assert_eq!(extracted_messages("", dir, 1), expected);

    // The offsets and times of messages depend on their batch's header.
    segment.bytes[segment.batch_ranges[1].start + 16] ^= 1;
    let rows = extracted_messages("--offset 3..6", &segment.write(&scratch, "p"), 1);
    assert!(rows.is_empty(), "{rows:?}");
}

#[test]
fn ndjson_output_equals_the_output_of_show() {
    let real = iggy_fixture_partition();
    let lines = extract("--format ndjson --offset 100..300", &real, 0).out;
    assert_eq!(
        lines,
        run("show --ndjson --messages --payload base64 --offset 100..300", &real, 0).out
    );
    assert_eq!(lines.lines().count(), 200);
}

#[test]
fn payloads_are_piped_through_a_command() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &[b"one".to_vec(), b"two".to_vec(), Vec::new()]);
    segment.push_batch(0, &[b"three\nlines\n".to_vec()]);
    let path = segment.write(&scratch, "p");
    let pipe = |command: &str, flags: &str, code| {
        let output =
            command_on(&format!("extract {flags}"), &path).args(["--pipe", command]).output();
        RunOutput::from(output.unwrap()).expect_exit(code)
    };
    assert_eq!(pipe("cat", "", 0).out, "one\ntwo\n\nthree\nlines\n\n");
    assert_eq!(pipe("tr a-z A-Z", "--grep ^t", 0).out, "TWO\nTHREE\nLINES\n\n");
    let framed = pipe("od -An -v -tx1 | tr -d ' \\n'", "--framing length --offset ..3", 0);
    assert_eq!(framed.out, "030000006f6e650300000074776f00000000");
    // A command that stops reading early is not an error. A command that fails is, and its output
    // is kept.
    assert_eq!(pipe("head -n 1", "", 0).out, "one\n");
    let output = pipe("cat; exit 3", "", 2);
    assert!(output.out.starts_with("one") && output.err.contains("exit code 3"), "{output:?}");
    assert!(pipe("kill -9 $$", "", 2).err.contains("signal 9"));
    assert!(pipe("no-such-command-anywhere", "", 2).err.contains("exit code 127"));
    pipe("cat", "-o x", 2);
}

/// Payloads are not buffered for a command that reads slowly or not at all: 64 MiB pass under a 24
/// MiB data limit.
#[test]
fn piping_to_a_command_uses_bounded_memory() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    while segment.bytes.len() < 64 << 20 {
        segment.push_batch(0, &vec![vec![b'x'; 60_000]; 8]);
    }
    let path = segment.write(&scratch, "p");
    let pipe_to = |command| {
        run_with_ulimit("-d 24576", &["extract", "--no-mmap", "--pipe", command], &path)
            .expect_exit(0)
    };
    assert_eq!(pipe_to("wc -c").out.trim(), (segment.next_offset * 60_001).to_string());
    pipe_to("sleep 0.1");
}

/// The error must be reported once, and not as a problem of each input segment.
#[test]
fn failure_to_create_the_output_ends_the_command() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("p");
    for (first, batches) in [(0, [2, 2]), (4, [2, 2])] {
        Segment::new(0, first, &batches).write(&scratch, "p");
    }
    let output = scratch.join("missing/out");
    let dir = dir.to_str().expect("UTF-8");
    let output = output.to_str().expect("UTF-8");
    let run_output = dump(["extract", dir, "--output", output]).expect_exit(2);
    assert_eq!(run_output.err.lines().count(), 1, "{run_output:?}");
    assert!(
        run_output.err.contains(output) && run_output.err.contains("cannot create"),
        "{run_output:?}"
    );
}
