//! The binary, run in a directory of the test's own.

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use corelog::machine::SyncMethod;
use corelog_testkit::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::schema;

/// An empty directory on the build's disk.
pub(crate) fn empty_test_dir(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("cli").join(name);
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(&path).unwrap();
    path
}

/// How many sync methods the baseline measures in `dir`, which depends on its file system.
pub(crate) fn sync_method_count(dir: &Path) -> usize {
    1 + usize::from(SyncMethod::safe_at(dir).contains(&SyncMethod::Dsync))
}

/// The binary, started in `working_dir`.
pub(crate) fn bench_command(working_dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-bench"));
    command.current_dir(working_dir);
    command
}

/// Runs it with these words; the exit status is `code`. What it printed.
pub(crate) fn run_bench(working_dir: &Path, words: &str, code: i32) -> String {
    let output = bench_command(working_dir).args(words.split_whitespace()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "`{words}`: {}", describe_output(&output));
    format!(
        "{}{}",
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap()
    )
}

/// The binary at work; it ends with this value at the latest, also where a test fails.
pub(crate) struct BenchProcess {
    child: Child,
    stderr_path: PathBuf,
}

impl BenchProcess {
    /// Starts it with these words.
    pub(crate) fn start(working_dir: &Path, words: &str) -> BenchProcess {
        BenchProcess::spawn(bench_command(working_dir), working_dir, words)
    }

    /// Like `start`, with a command that executes the binary.
    pub(crate) fn spawn(mut command: Command, working_dir: &Path, words: &str) -> BenchProcess {
        let path = working_dir.with_extension("stderr");
        command.args(words.split_whitespace()).stdout(Stdio::null());
        let child = command.stderr(fs::File::create(&path).unwrap()).spawn().unwrap();
        BenchProcess { child, stderr_path: path }
    }

    /// Like [`wait::until`], but fails with the binary's errors as soon as it has ended instead.
    #[track_caller]
    pub(crate) fn wait_until<T: Debug>(
        &mut self,
        what: &str,
        observe: impl Fn() -> T,
        accept: impl Fn(&T) -> bool,
    ) {
        let state = || (self.child.try_wait().unwrap(), observe());
        let (ended, seen) =
            wait::until(what, state, |(ended, seen)| ended.is_some() || accept(seen));
        let stderr = fs::read_to_string(&self.stderr_path).unwrap();
        assert!(
            accept(&seen),
            "it ended with {ended:?} before {what}; last seen: {seen:?}\n{stderr}"
        );
    }

    /// Whether the kernel discards this signal when it is sent to the binary.
    pub(crate) fn ignores(&self, signal: Signal) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap() >> (signal.as_raw() - 1) & 1 == 1
    }

    /// Sends SIGINT and waits for the end: the exit status.
    pub(crate) fn interrupt_and_wait(&mut self) -> Option<i32> {
        self.signal_and_wait(Signal::INT)
    }

    /// Sends a signal and waits for the exit status.
    pub(crate) fn signal_and_wait(&mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for BenchProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Asserts that a document is as the schema says that the program prints for `command`.
pub(crate) fn assert_matches_schema(command: &str, document: &Value) {
    let printed = bench_command(Path::new(".")).args(["schema", command]).output().unwrap().stdout;
    let schema: Value = serde_json::from_slice(&printed).unwrap();
    let found = schema::violations(&schema, document, command);
    assert_eq!(found, [""; 0]);
}

/// Status and everything that was printed.
pub(crate) fn describe_output(output: &Output) -> String {
    format!(
        "{:?}\n{}{}",
        output.status.code(),
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// The names in a directory.
pub(crate) fn entry_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// All segment files below a directory; one that goes meanwhile is left out.
pub(crate) fn segment_files_below(dir: &Path) -> Vec<PathBuf> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            logs.extend(segment_files_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "log") {
            logs.push(path);
        }
    }
    logs
}

/// The JSON in a file.
pub(crate) fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}
