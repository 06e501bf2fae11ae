//! Test helpers: temporary directories, segments that tests can damage, and running the binary.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use corelog_format::{
    BatchBuilder, IndexEntry, Manifest, Mark, Message, admit, index_file_name, segment_file_name,
};
use serde_json::Value;

/// The directory of the first partition of a data directory.
pub(crate) const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";

/// A temporary directory for one test, removed on drop.
pub(crate) struct ScratchDir(tempfile::TempDir);

impl ScratchDir {
    pub(crate) fn new() -> ScratchDir {
        let dir = tempfile::Builder::new().prefix("dump-").tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        ScratchDir(dir.expect("a directory for the test"))
    }

    /// Writes a file, creating its parent directories.
    pub(crate) fn write_file(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
        fs::write(&path, bytes).expect("written");
        path
    }
}

impl Deref for ScratchDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

/// The exit code and output of one run of the binary.
#[derive(Debug)]
pub(crate) struct RunOutput {
    pub(crate) exit_code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for RunOutput {
    fn from(output: Output) -> RunOutput {
        RunOutput {
            exit_code: output.status.code(),
            // Lossy, because `extract` writes raw batches. All other output is UTF-8.
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8(output.stderr).expect("UTF-8"),
        }
    }
}

impl RunOutput {
    /// The number `name` of each line of JSON.
    pub(crate) fn numbers(&self, name: &str) -> Vec<u64> {
        self.json_lines().iter().map(|row| row[name].as_u64().expect("a number")).collect()
    }

    /// The payloads of the lines of JSON, separated by spaces.
    pub(crate) fn payloads(&self) -> String {
        let rows = self.json_lines();
        Vec::from_iter(rows.iter().map(|row| row["payload"].as_str().expect("text"))).join(" ")
    }

    /// Standard output as one JSON value.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// Standard output as one JSON value on each line.
    pub(crate) fn json_lines(&self) -> Vec<Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        self.out.lines().map(parse).collect()
    }

    /// Returns standard output with wrapped lines rejoined, because wrapping depends on the length
    /// of a path.
    pub(crate) fn stdout_without_line_wraps(&self) -> String {
        self.out.replace(":\n          ", ": ")
    }

    /// Asserts that the run exited with `code` and did not panic.
    #[track_caller]
    pub(crate) fn expect_exit(self, code: i32) -> RunOutput {
        assert_eq!(self.exit_code, Some(code), "{self:?}");
        assert!(!self.err.contains("panicked"), "{self:?}");
        self
    }
}

/// The binary under test.
pub(crate) fn dump_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-dump"));
    // `COLUMNS` would change the width of the help text.
    command.env_remove("COLUMNS");
    command
}

/// The binary with the space-separated `words` and then `path` as its arguments.
pub(crate) fn command_on(words: &str, path: &Path) -> Command {
    let mut command = dump_command();
    command.args(words.split_whitespace()).arg(path).stdin(Stdio::null());
    command
}

/// Runs [`command_on`], whatever its exit code is.
pub(crate) fn try_run(words: &str, path: &Path) -> RunOutput {
    command_on(words, path).output().expect("the binary starts").into()
}

/// Runs [`command_on`], and asserts its exit code.
#[track_caller]
pub(crate) fn run(words: &str, path: &Path, code: i32) -> RunOutput {
    try_run(words, path).expect_exit(code)
}

/// Runs the binary in the working directory `dir`.
pub(crate) fn run_in(dir: &Path, words: &str) -> RunOutput {
    dump_command().current_dir(dir).args(words.split_whitespace()).output().unwrap().into()
}

/// Runs `diff` with `flags`, and asserts its exit code.
#[track_caller]
pub(crate) fn diff(flags: &str, a: &Path, b: &Path, code: i32) -> RunOutput {
    let output = command_on(&format!("diff {flags}"), a).arg(b).output();
    RunOutput::from(output.expect("the binary starts")).expect_exit(code)
}

/// Runs the binary under a limit that the shell's `ulimit` sets.
pub(crate) fn run_with_ulimit(limit: &str, args: &[&str], path: &Path) -> RunOutput {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh"])
        .arg(dump_command().get_program());
    shell.args(args).arg(path).output().expect("it runs").into()
}

/// Opens `path` and locks it as an engine does, until the file is dropped.
pub(crate) fn lock(path: &Path) -> fs::File {
    let file = fs::File::open(path).expect("opened");
    file.lock().expect("locked");
    file
}

pub(crate) fn set_len(path: &Path, len: u64) {
    fs::File::options().write(true).open(path).and_then(|it| it.set_len(len)).expect("resized");
}

pub(crate) fn flip_last_byte(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Unpacks the fixture `name` of another crate's tests.
pub(crate) fn unpack_fixture(crate_name: &str, name: &str) -> ScratchDir {
    let scratch = ScratchDir::new();
    let file = format!("../{crate_name}/tests/fixtures/{name}.tar.gz");
    corelog_testkit::archive::extract(&Path::new(env!("CARGO_MANIFEST_DIR")).join(file), &scratch);
    scratch
}

/// Runs the binary without input.
pub(crate) fn dump<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> RunOutput {
    dump_with_input(args, b"")
}

/// Runs the binary with bytes on standard input.
pub(crate) fn dump_with_input<A: AsRef<OsStr>>(
    args: impl IntoIterator<Item = A>,
    input: &[u8],
) -> RunOutput {
    let mut child = dump_command()
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    let input = input.to_vec();
    // Write the input in another thread while the output is read, because either pipe may fill up.
    let feeder = std::thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().expect("it ends");
    let _ = feeder.join().expect("the feeder ends");
    output.into()
}

/// For each log that a running program has open, whether it is open with O_DIRECT.
pub(crate) fn o_direct_flags_of_open_logs(child: &Child) -> Vec<bool> {
    let proc = PathBuf::from(format!("/proc/{}", child.id()));
    let mut all = Vec::new();
    for fd in fs::read_dir(proc.join("fd")).into_iter().flatten().flatten() {
        let is_log = |path: PathBuf| path.extension().is_some_and(|e| e == "log");
        let info = fs::read_to_string(proc.join("fdinfo").join(fd.file_name()));
        if let (true, Ok(info)) = (fs::read_link(fd.path()).is_ok_and(is_log), info) {
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
            let flags = flags.expect("flags").trim();
            let flags = u32::from_str_radix(flags, 8).expect("octal");
            all.push(flags & rustix::fs::OFlags::DIRECT.bits() != 0);
        }
    }
    all
}

/// Runs `verify --json` on a path with and without mmap, asserts that the outputs are equal, and
/// returns the file reports.
pub(crate) fn verify(path: &Path, expected_exit_code: i32) -> Vec<Value> {
    let mapped = run("verify --json", path, expected_exit_code);
    assert_eq!(mapped.out, try_run("verify --json --no-mmap", path).out);
    let document = mapped.json();
    assert_eq!(document["schema"], 1);
    document["files"].as_array().expect("a list").clone()
}

/// Runs `verify` on a path with a single segment and returns its report.
pub(crate) fn verify_single_segment(path: &Path, code: i32) -> Value {
    let mut files = verify(path, code);
    assert_eq!(files.len(), 1, "{files:?}");
    files.remove(0)
}

/// A segment as the engine writes it, with the byte range of each batch.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) first_offset: u64,
    pub(crate) bytes: Vec<u8>,
    pub(crate) batch_ranges: Vec<Range<usize>>,
    pub(crate) index: Vec<IndexEntry>,
    pub(crate) next_offset: u64,
    pub(crate) last_timestamp: u64,
}

impl Segment {
    /// Builds a segment that starts at `first_offset`. `batches` has the message count of each
    /// batch.
    pub(crate) fn new(partition_id: u64, first_offset: u64, batches: &[u32]) -> Segment {
        let mut segment = Segment {
            first_offset,
            bytes: Vec::new(),
            batch_ranges: Vec::new(),
            index: Vec::new(),
            next_offset: first_offset,
            // Derived from the offset, so that timestamps ascend across the segments of a
            // partition.
            last_timestamp: 1_700_000_000_000_000 + first_offset % (1 << 40),
        };
        for count in batches {
            let payloads: Vec<Vec<u8>> = (0..*count).map(|i| payload(i, *count)).collect();
            segment.push_batch(partition_id, &payloads);
        }
        segment
    }

    /// Appends one batch with these payloads, and an index entry for it.
    pub(crate) fn push_batch(&mut self, partition_id: u64, payloads: &[Vec<u8>]) {
        let timestamp = self.last_timestamp + 1;
        let batch = batch(partition_id, self.next_offset, timestamp, payloads);
        let position = self.bytes.len();
        self.index.push(IndexEntry {
            base_offset: self.next_offset,
            base_timestamp: timestamp,
            position: position as u64,
        });
        self.bytes.extend_from_slice(&batch);
        self.batch_ranges.push(position..self.bytes.len());
        self.next_offset += payloads.len() as u64;
        self.last_timestamp = timestamp;
    }

    /// The index file's bytes.
    pub(crate) fn index_bytes(&self) -> Vec<u8> {
        self.index.iter().flat_map(IndexEntry::encode).collect()
    }

    /// Writes the log and index into `dir` (relative to the scratch directory), and returns the
    /// log's path.
    pub(crate) fn write(&self, scratch: &ScratchDir, dir: &str) -> PathBuf {
        let name = |file: String| format!("{dir}/{file}");
        scratch.write_file(&name(index_file_name(self.first_offset)), &self.index_bytes());
        scratch.write_file(&name(segment_file_name(self.first_offset)), &self.bytes)
    }

    /// Encodes a manifest whose durable mark is at `position` in this segment.
    pub(crate) fn manifest_with_mark_at(&self, position: usize) -> Vec<u8> {
        let mark = Mark {
            segment: self.first_offset,
            position: position as u64,
            next_offset: self.next_offset,
            last_timestamp: self.last_timestamp,
        };
        manifest_file(0, mark)
    }
}

/// Encodes a manifest file whose second slot is unused.
pub(crate) fn manifest_file(first_offset: u64, mark: Mark) -> Vec<u8> {
    let manifest = Manifest { sequence: 1, incarnation: 1, first_offset, adopted_end: 0, mark };
    [manifest.encode(), [0; 4096]].concat()
}

/// Encodes a batch with this partition id, base offset and base timestamp.
pub(crate) fn batch(
    partition_id: u64,
    base_offset: u64,
    base_timestamp: u64,
    payloads: &[Vec<u8>],
) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for (i, payload) in payloads.iter().enumerate() {
        let message = Message::new(payload)
            .id(u128::from(base_offset) + i as u128)
            .origin_timestamp(1_600_000_000_000_000 + i as u64);
        builder.push(message).expect("a message that fits");
    }
    let mut bytes = builder.finish().expect("a batch");
    let header =
        admit(&bytes).expect("our own batch").stamp(partition_id, base_offset, base_timestamp);
    bytes[..header.len()].copy_from_slice(&header);
    bytes
}

/// A payload without runs of zeros, of a length that differs from message to message.
fn payload(message_index: u32, count: u32) -> Vec<u8> {
    let len = 40 + (message_index * 37 + count * 11) % 300;
    (0..len)
        .map(|b| (b.wrapping_mul(2_654_435_761).wrapping_add(message_index) >> 13) as u8 | 1)
        .collect()
}

/// The path of the checked-in partition that an Iggy server wrote.
pub(crate) fn iggy_fixture_partition() -> PathBuf {
    vectors_dir().join("iggy-0.11/partition-0")
}

/// The content of the log file in [`iggy_fixture_partition`].
pub(crate) fn iggy_fixture_log() -> Vec<u8> {
    fs::read(iggy_fixture_partition().join(segment_file_name(0))).expect("the recorded segment")
}

/// The directory of the test vectors in this repository.
pub(crate) fn vectors_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../format/tests/vectors")
}
