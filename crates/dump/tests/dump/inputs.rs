//! Files on the command line are identified by their content: any name, gzip, pipes and standard
//! input.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::schema::run_json;
use crate::support::{ScratchDir, Segment, dump, dump_command, dump_with_input, run};

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn plain_gzipped_and_piped_segments_give_the_same_output() {
    let scratch = ScratchDir::new();
    // This partition id begins with the gzip signature.
    let mut segment = Segment::new(0x08_8b1f, 5, &[2, 3, 1]);
    segment.bytes.resize(1 << 20, 0);
    let (front, back) = segment.bytes.split_at(700);
    let forms = [segment.bytes.clone(), gzip(&segment.bytes), [gzip(front), gzip(back)].concat()];
    let plain = scratch.write_file("plain.log", &segment.bytes);
    let diff = format!("diff {}", plain.display());
    for args in [
        "show --messages --reverse",
        "ls --json",
        "verify --direct",
        "stats --json",
        "hex --offset 7",
        "extract",
        &diff,
    ] {
        let expected = run(args, &plain, 0).stdout_without_line_wraps();
        let expected = |name: &str| expected.replace(plain.to_str().unwrap(), name);
        for bytes in &forms {
            let path = scratch.write_file("any name", bytes);
            assert_eq!(
                run(args, &path, 0).stdout_without_line_wraps(),
                expected(path.to_str().unwrap())
            );
            for name in ["-", "/dev/stdin"] {
                let output = dump_with_input(args.split(' ').chain([name]), bytes).expect_exit(0);
                assert_eq!(output.stdout_without_line_wraps(), expected(name), "{args:?}");
            }
        }
    }
}

#[test]
fn quarantined_files_can_be_read() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 3, 1]);
    segment.bytes[..300].fill(0xA5);
    segment.write(&scratch, "p");
    run("repair --apply", &scratch.join("p"), 0);
    let kept = |kind| scratch.join(format!("p/quarantine/{:020}.{kind}.0", 0));
    for path in [kept("log"), scratch.write_file("renamed", &segment.bytes)] {
        assert_eq!(run("show --ndjson", &path, 1).json_lines().len(), 2);
    }
    assert_eq!(run("index show", &kept("index"), 0).out.lines().count(), 3);
}

#[test]
fn text_archives_and_other_formats_are_refused_with_a_reason() {
    let scratch = ScratchDir::new();
    let text = "12:00:01 started\n".repeat(100).into_bytes();
    let tar = [&[0; 257][..], b"ustar", &[0; 250], &Segment::new(0, 0, &[1]).bytes].concat();
    for (name, bytes, cause) in [
        ("server.log", &text[..], "text"),
        ("00000000000000000000.log", &text, "text"),
        ("server.log.gz", &gzip(&text), "text"),
        ("junk.log", &[0xA5; 1000], "no batch header"),
        ("a.zst", b"\x28\xb5\x2f\xfd\0\0", "zstd -dc"),
        ("a.tgz", &gzip(&tar), "tar archive"),
        ("entries", &Segment::new(0, 0, &[1, 1]).index_bytes(), "index show"),
    ] {
        let output = run("verify", &scratch.write_file(name, bytes), 2);
        assert!(output.err.contains("not a segment: ") && output.err.contains(cause), "{output:?}");
        assert_eq!(output.out, "");
    }
}

#[test]
fn an_endless_pipe_of_text_is_refused() {
    let mut command = dump_command();
    command.args(["verify", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let megabyte = vec![b'y'; 1 << 20];
    assert!(
        (0..200).any(|_| stdin.write_all(&megabyte).is_err()),
        "the command never stopped reading"
    );
    let output = child.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("it contains text"), "{output:?}");
}

#[test]
fn a_truncated_gzip_is_read_as_far_as_it_goes() {
    let packed = gzip(&Segment::new(0, 0, &[2, 3]).bytes);
    let output = dump_with_input(["show", "-"], &packed[..packed.len() - 4]).expect_exit(2);
    assert!(
        output.err.contains("cannot decompress") && output.out.lines().count() == 2,
        "{output:?}"
    );
}

#[test]
fn unusable_pipes_and_compressed_inputs_report_the_cause() {
    let scratch = ScratchDir::new();
    let bytes = Segment::new(0, 0, &[2]).bytes;
    let packed = scratch.write_file("00000000000000000000.log", &gzip(&bytes));
    for args in ["repair --apply", "index rebuild --apply", "follow"] {
        assert!(run(args, &packed, 2).err.contains("compressed"));
        assert!(run(args, Path::new("-"), 2).err.contains("standard input"));
    }
    assert!(dump_with_input(["diff", "-", "-"], &bytes).expect_exit(2).err.contains("only once"));
    assert!(dump(["verify", "-"]).expect_exit(0).err.contains("empty"));
    let output = dump_command().arg("ls").arg(&packed).env("TMPDIR", scratch.join("no")).output();
    assert!(String::from_utf8_lossy(&output.unwrap().stderr).contains("set TMPDIR"));
    let fifo = scratch.join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    assert!(run("ls", &fifo, 2).err.contains("nothing writes"));
}

#[test]
fn index_commands_accept_an_index_file() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 3, 1]);
    let log = segment.write(&scratch, "p");
    let index = log.with_extension("index");
    assert!(run("index check", &index, 0).out.starts_with("ok"));
    let expected = run("index show", &log, 0).out;
    fs::remove_file(log).unwrap();
    assert_eq!(run("index show", &index, 0).out, expected);
    let piped = dump_with_input(["index", "show", "-"], &gzip(&segment.index_bytes()));
    assert_eq!(piped.expect_exit(0).out, expected);
    let document = run_json("index show", &index, 0);
    assert_eq!(document["entries"][2]["base_offset"], 5);
}

#[test]
fn extract_writes_to_standard_output_if_the_output_path_is_a_dash() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 3]);
    let log = segment.write(&scratch, "p");
    let mut command = dump_command();
    command.args(["extract", "-o", "-"]).arg(log).current_dir(&*scratch);
    assert_eq!(command.output().unwrap().stdout, segment.bytes);
    assert!(!scratch.join("-").exists());
}
