//! Tests that no output overwrites an input or a file of a data directory, and that JSON output
//! loses no payload bytes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::engine::populated_dir;
use crate::schema::assert_matches_schema;
use crate::support::{PARTITION_DIR, RunOutput, ScratchDir, Segment, command_on, run, run_in};

pub(crate) fn read_files_recursively(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = |path: PathBuf| match path.is_dir() {
        true => read_files_recursively(&path),
        false => BTreeMap::from([(path.clone(), fs::read(path).unwrap())]),
    };
    paths.flat_map(files).collect()
}

fn assert_refused(output: &RunOutput) {
    assert!(output.exit_code == Some(2) && output.err.contains("refusing to write"), "{output:?}");
}

#[test]
fn outputs_with_reserved_names_are_refused_in_input_and_data_directories() {
    let data = populated_dir(false);
    let other = ScratchDir::new();
    let partition = data.join(PARTITION_DIR);
    let segment = Segment::new(0, 0, &[2, 2]);
    for dir in ["copy", "moved", "iggy/streams/0/topics/0/partitions/0"] {
        segment.write(&other, dir);
    }
    other.write_file("moved/manifest", &segment.manifest_with_mark_at(0));
    symlink(&partition, other.join("link")).unwrap();
    symlink(&*data, other.join("data")).unwrap();
    let before = read_files_recursively(&other);
    assert_refused(&run_in(&partition, "extract -o . ."));
    assert_refused(&run_in(&partition, "stats --svg ../9 ."));
    for words in [
        "extract --offset 2.. -o link copy",
        "extract -o link/../9 copy",
        "extract --format ndjson -o data/users copy",
        "stats --svg data/streams/7 copy",
        "extract -o moved/consumer_offsets copy",
        "extract -o iggy/LOCK copy",
        "extract -o iggy/streams/0/topics/1 copy",
        "extract -o copy/manifest copy",
        "extract --offset 2.. -o copy moved",
        "extract --offset 2.. -o copy copy/00000000000000000000.log",
    ] {
        assert_refused(&run_in(&other, words));
    }
    assert!(read_files_recursively(&other) == before);
    // These output paths only pass through a protected directory, or add a harmless file beside a
    // copied segment, so they are allowed.
    for words in ["extract -o moved/../x moved", "extract -o copy/x copy/00000000000000000000.log"]
    {
        let output = run_in(&other, words).expect_exit(0);
        assert!(!output.err.starts_with("corelog-dump: warning"), "{words}: {output:?}");
    }
    // No engine uses these names and earlier releases allowed them, so they only cause a warning.
    for words in ["stats --svg data/x.svg data", "extract -o copy/y copy"] {
        assert!(run_in(&other, words).expect_exit(0).err.starts_with("corelog-dump: warning"));
    }
}

#[test]
fn standard_output_may_not_be_an_input_or_a_file_of_a_partition() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 2]);
    let log = segment.write(&scratch, "copy");
    let other = segment.write(&scratch, PARTITION_DIR);
    let link = scratch.join("copy.link");
    let copy = scratch.join("copy");
    fs::hard_link(&log, &link).unwrap();
    let appending = |command: &str, input: &Path, to: &Path| {
        let to = File::options().create(true).append(true).open(to).unwrap();
        RunOutput::from(command_on(command, input).stdout(to).output().unwrap())
    };
    for command in ["extract", "show", "verify"] {
        for (input, to) in [(&log, &log), (&log, &link), (&copy, &link), (&log, &other)] {
            assert_refused(&appending(command, input, to));
            assert!(fs::read(to).unwrap() == segment.bytes);
        }
    }
    // Redirecting to a file with an unreserved name causes only a warning: the shell has already
    // created the file, and the engine ignores it.
    let output = appending("verify", &log, &other.with_file_name("report.txt"));
    assert!(output.expect_exit(0).err.starts_with("corelog-dump: warning"));
}

#[test]
fn json_keeps_the_bytes_of_a_payload_that_is_not_utf8() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &["\u{fffd}".into(), b"a\xff".to_vec(), b"\xc3".to_vec()]);
    let log = segment.write(&scratch, "p");
    for command in [
        "show --ndjson",
        "show --json",
        "extract --format ndjson",
        "follow --json --from start --limit 3",
    ] {
        let output = run(&format!("{command} --payload text"), &log, 0);
        let rows = match command {
            "show --json" => output.json()["messages"].as_array().unwrap().clone(),
            _ => output.json_lines(),
        };
        assert_eq!(rows[0].get("payload_base64"), None);
        assert_eq!(rows[1]["payload"], "a\u{fffd}");
        assert!(rows[1]["payload_base64"] == "Yf8=" && rows[2]["payload_base64"] == "ww==");
        assert_matches_schema(&rows[1], "show-message");
        assert_eq!(output.err.matches("not UTF-8").count(), 1, "{output:?}");
    }
}
