//! Compares each command's output with the files in `tests/dump/expected`. To accept a change,
//! review it and run the tests once with `CORELOG_UPDATE=1` in the environment.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::{ScratchDir, Segment, dump, iggy_fixture_partition};

/// Runs `corelog-dump ARGS` and compares its standard output, standard error and exit code with the
/// snapshot `name`. The argument `REAL` is replaced by the path of the partition that Iggy wrote,
/// and `OURS` by `generated_dir`.
fn assert_snapshot(name: &str, generated_dir: &Path, args: &str) {
    let real = iggy_fixture_partition();
    let substitute = |arg| match arg {
        "REAL" => real.clone().into_os_string(),
        "OURS" => generated_dir.as_os_str().to_os_string(),
        arg => arg.into(),
    };
    let output = dump(args.split(' ').map(substitute));
    let mut text = format!("$ corelog-dump {args}\n{}", output.out);
    for line in output.err.lines() {
        text.push_str(&format!("stderr: {line}\n"));
    }
    text.push_str(&format!("exit code: {}\n", output.exit_code.expect("an exit code")));
    for (path, word) in [(real.as_path(), "REAL"), (generated_dir, "OURS")] {
        text = text.replace(path.to_str().expect("UTF-8"), word);
    }
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/dump/expected");
    assert_matches_file(&dir.join(format!("{name}.txt")), &text);
}

/// Asserts that `file` holds `text`. With `CORELOG_UPDATE` in the environment, writes it instead.
pub(crate) fn assert_matches_file(file: &Path, text: &str) {
    if std::env::var_os("CORELOG_UPDATE").is_some() {
        fs::write(file, text).expect("written");
    }
    let expected = fs::read_to_string(file).unwrap_or_default();
    let difference = expected.lines().zip(text.lines()).find(|(a, b)| a != b);
    assert!(text == expected, "{file:?} differs; CORELOG_UPDATE=1 rewrites it: {difference:#?}");
}

/// Writes two segments: the first sealed, the second with zeros after its last batch.
fn write_generated_partition(scratch: &ScratchDir) -> PathBuf {
    let first = Segment::new(4, 0, &[1, 2, 3]);
    first.write(scratch, "partitions/4");
    let mut second = Segment::new(4, first.next_offset, &[2]);
    second.bytes.resize(second.bytes.len() + 3000, 0);
    second.write(scratch, "partitions/4");
    scratch.join("partitions/4")
}

#[test]
fn output_for_a_segment_written_by_iggy_matches_the_snapshots() {
    let none = Path::new("/nowhere");
    for (name, args) in [
        ("real-ls", "ls REAL"),
        ("real-ls-json", "ls --json REAL"),
        ("real-show", "show REAL"),
        ("real-show-ndjson", "show --ndjson --limit 3 REAL"),
        ("real-show-messages", "show --messages --limit 3 REAL"),
        ("real-show-messages-ndjson", "show --messages --ndjson --payload hex --limit 3 REAL"),
        ("real-show-reverse", "show --messages --reverse --limit 2 REAL"),
        ("real-hex", "hex --offset 0 REAL"),
        ("real-hex-json", "hex --offset 0 --json REAL"),
        ("real-hex-colours", "hex --offset 0 --color always REAL"),
        ("real-stats", "stats REAL"),
        ("real-stats-json", "stats --json REAL"),
        ("real-extract", "extract --format ndjson --offset 0..2 REAL"),
        ("real-diff", "diff REAL REAL"),
    ] {
        assert_snapshot(name, none, args);
    }
}

#[test]
fn output_for_a_generated_partition_matches_the_snapshots() {
    let scratch = ScratchDir::new();
    let ours = write_generated_partition(&scratch);
    for (name, args) in [
        ("ours-ls", "ls OURS"),
        ("ours-ls-json", "ls --json OURS"),
        ("ours-show-reverse", "show --reverse OURS"),
        ("ours-show-offset", "show --messages --offset 2..7 OURS"),
        ("ours-follow", "follow --from start --limit 4 OURS"),
        ("ours-diff", "diff OURS REAL"),
        ("ours-diff-json", "diff --json OURS REAL"),
        ("ours-hex-nothing", "hex --offset 99 OURS"),
    ] {
        assert_snapshot(name, &ours, args);
    }
}

#[test]
fn output_for_a_damaged_segment_matches_the_snapshots() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(4, 0, &[1, 2, 3]);
    segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
    segment.write(&scratch, "partitions/4");
    let ours = scratch.join("partitions/4");
    for (name, args) in [
        ("damaged-show", "show OURS"),
        ("damaged-hex", "hex --offset 1 OURS"),
        ("damaged-stats-json", "stats --json OURS"),
        ("damaged-extract", "extract --format ndjson --payload none OURS"),
    ] {
        assert_snapshot(name, &ours, args);
    }
}

#[test]
fn help_texts_match_the_snapshots() {
    for command in ["ls", "show", "follow", "hex", "stats", "diff", "extract"] {
        assert_snapshot(
            &format!("help-{command}"),
            Path::new("/nowhere"),
            &format!("{command} --help"),
        );
    }
}
