//! Huge and changing files: sparse files of a tebibyte, and files that shrink while mapped.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::{RunOutput, ScratchDir, Segment, command_on, diff, run, set_len};

/// Commands that cover every way of reading a file.
const COMMANDS: [&str; 9] = [
    "ls --json",
    "show --messages --ndjson",
    "show --reverse",
    "show --offset 3",
    "stats",
    "extract",
    "hex --offset 3",
    "hex --at 100",
    "verify",
];

/// Runs the program after the shell commands in `setup`, and asserts that it did not read the hole.
/// Reading a tebibyte would show up in the bytes read or, with mmap, as over 500,000 page faults
/// even with huge pages.
fn run_and_assert_holes_not_read(setup: &str, args: &str, path: &Path) -> RunOutput {
    // The shell's counters include those of the children that it has waited for.
    let script = format!(
        "({setup} exec \"$@\"); code=$?
         awk '/^rchar/ {{ print $2 }}' /proc/$$/io >&2
         awk '{{ print $11 + $13 }}' /proc/$$/stat >&2
         exit $code"
    );
    let output = Command::new("sh")
        .args(["-c", &script, "sh", env!("CARGO_BIN_EXE_corelog-dump")])
        .args(args.split_whitespace())
        .arg(path)
        .output()
        .expect("it runs");
    let run_output = RunOutput::from(output);
    let mut counts =
        run_output.err.lines().rev().map(|line| line.parse::<u64>().expect(&run_output.err));
    let faults = counts.next().expect("faults");
    let bytes = counts.next().expect("bytes");
    assert!(faults < 100_000 && bytes < 1 << 30, "{args:?}: {faults} faults, {bytes} bytes read");
    run_output
}

#[test]
fn a_trailing_hole_of_a_tebibyte_is_not_read() {
    let scratch = ScratchDir::new();
    let path = Segment::new(0, 0, &[2, 2]).write(&scratch, "p");
    set_len(&path, 1 << 40);
    for command in COMMANDS {
        for flags in ["", "--no-mmap", "--direct"] {
            // A mapping needs a tebibyte of address space, so the limit applies only without mmap.
            let setup = if flags.is_empty() { "" } else { "ulimit -v 65536 &&" };
            let output = run_and_assert_holes_not_read(setup, &format!("{command} {flags}"), &path);
            assert_eq!(output.exit_code, Some(0), "{command:?} {flags:?}: {output:?}");
            assert!(!output.out.is_empty());
        }
    }
    assert!(diff("", &path, &path, 0).out.starts_with("identical"));
}

/// The search for a valid batch after the garbage must not scan the whole tebibyte.
#[test]
fn garbage_before_a_tebibyte_hole_is_reported_as_damage() {
    let scratch = ScratchDir::new();
    let path = scratch.write_file("00000000000000000000.log", &[0xA5; 5000]);
    set_len(&path, 1 << 40);
    for command in COMMANDS {
        run(command, &path, 1);
    }
    assert!(diff("", &path, &path, 0).out.starts_with("identical"));
}

/// The hole itself must not be read.
#[test]
fn a_batch_after_a_huge_hole_is_found() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2, 2]);
    let path = segment.write(&scratch, "p");
    let later_batch = Segment::new(0, 4, &[2]).bytes;
    let file = File::options().write(true).open(&path).expect("opened");
    std::os::unix::fs::FileExt::write_all_at(&file, &later_batch, 1 << 39).expect("written");
    file.set_len(1 << 40).expect("sparse");
    for command in COMMANDS {
        let output = run_and_assert_holes_not_read("", command, &path);
        // A command that reaches the hole reports it as damage.
        assert!(
            output.exit_code < Some(2) && !output.err.contains("panicked"),
            "{command:?}: {output:?}"
        );
    }
    let output = run("show --ndjson", &path, 1);
    assert_eq!(output.json_lines().len(), 3, "{output:?}");
}

/// The file is truncated while the program is blocked on its output.
#[test]
fn a_file_truncated_mid_read_is_an_error_with_mmap_and_reported_as_damage_without() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    while segment.bytes.len() < 8 << 20 {
        segment.push_batch(0, &vec![vec![b'x'; 100]; 10]);
    }
    for flags in ["", "--no-mmap", "--direct"] {
        let path = segment.write(&scratch, "p");
        let mut child = command_on(&format!("show --messages --ndjson {flags}"), &path)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut out = child.stdout.take().expect("a pipe");
        // The program has started and will block, because the pipe holds only a small part of the
        // output.
        let mut front = [0; 1000];
        out.read_exact(&mut front).expect("lines");
        set_len(&path, 3 << 20);
        let mut lines = front.to_vec();
        out.read_to_end(&mut lines).expect("lines");
        let output = child.wait_with_output().expect("it ends");
        let err = String::from_utf8_lossy(&output.stderr);
        if flags.is_empty() {
            assert_eq!(output.status.code(), Some(2), "{err}");
            assert!(err.contains("shrank") && !err.contains("damage"), "{err}");
            continue;
        }
        // Without mmap, the read resumes in the truncated file. The partial batch at its end is
        // damage, and no message is printed twice.
        assert_eq!(output.status.code(), Some(1), "{flags:?}: {err}");
        assert_eq!(err.matches("damage at").count(), 1, "{flags:?}: {err}");
        let whole = segment.batch_ranges.iter().filter(|batch| batch.end <= 3 << 20).count();
        let out = String::from_utf8(lines).expect("UTF-8");
        let offsets = RunOutput { out, ..output.into() }.numbers("offset");
        assert!(offsets.iter().copied().eq(0..10 * whole as u64), "{flags:?}: {}", offsets.len());
    }
}

#[test]
fn output_is_the_same_with_and_without_o_direct() {
    let scratch = ScratchDir::new();
    let path = Segment::new(0, 0, &[2, 3, 4, 5]).write(&scratch, "p");
    for command in COMMANDS {
        let plain = run(command, &path, 0);
        let direct = run(&format!("{command} --direct"), &path, 0);
        assert_eq!(plain.out, direct.out, "{command:?}");
    }
}
