//! Helpers that run the `corelog-bench` binary in a separate directory for each test.

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use corelog::internal::SyncMethod;
use corelog_testkit::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::schema;

/// Creates an empty directory under `target`.
pub(crate) fn empty_test_dir(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("cli").join(name);
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(&path).unwrap();
    path
}

/// Returns the number of sync methods that the baseline measures in `dir`, which depends on its
/// file system.
pub(crate) fn sync_method_count(dir: &Path) -> usize {
    1 + usize::from(SyncMethod::safe_at(dir).contains(&SyncMethod::Dsync))
}

/// Returns a command that runs the binary in `working_dir`.
pub(crate) fn bench_command(working_dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-bench"));
    command.current_dir(working_dir);
    command
}

/// Runs the binary with the whitespace-separated `args`, and asserts that it exits with `code`.
/// Returns stdout followed by stderr.
pub(crate) fn run_bench(working_dir: &Path, args: &str, code: i32) -> String {
    let output = bench_command(working_dir).args(args.split_whitespace()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "`{args}`: {}", describe_output(&output));
    format!(
        "{}{}",
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap()
    )
}

/// Joins the lines of `text` that were wrapped. Rows that only have an indented label are joined too.
pub(crate) fn unwrap_lines(text: &str) -> String {
    text.split("\n ").map(str::trim_start).collect::<Vec<_>>().join(" ")
}

/// A running `corelog-bench` process. It is killed on drop, so it does not outlive a failed test.
pub(crate) struct BenchProcess {
    child: Child,
    stderr_path: PathBuf,
}

impl BenchProcess {
    /// Starts the binary with the whitespace-separated `args`.
    pub(crate) fn start(working_dir: &Path, args: &str) -> BenchProcess {
        BenchProcess::spawn(bench_command(working_dir), working_dir, args)
    }

    /// Like `start`, but the caller supplies the command that executes the binary.
    pub(crate) fn spawn(mut command: Command, working_dir: &Path, args: &str) -> BenchProcess {
        let path = working_dir.with_extension("stderr");
        command.args(args.split_whitespace()).stdout(Stdio::null());
        let child = command.stderr(fs::File::create(&path).unwrap()).spawn().unwrap();
        BenchProcess { child, stderr_path: path }
    }

    /// Like [`wait::until`], but fails immediately with the process's stderr if the process exits
    /// first.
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

    /// Sends SIGINT and waits for the exit status.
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

/// Asserts that `document` conforms to the schema that `corelog-bench schema` prints for `command`.
pub(crate) fn assert_matches_schema(command: &str, document: &Value) {
    let printed = bench_command(Path::new(".")).args(["schema", command]).output().unwrap().stdout;
    let schema: Value = serde_json::from_slice(&printed).unwrap();
    let found = schema::violations(&schema, document, command);
    assert_eq!(found, [""; 0]);
}

/// Formats the exit status, stdout and stderr of a process.
pub(crate) fn describe_output(output: &Output) -> String {
    format!(
        "{:?}\n{}{}",
        output.status.code(),
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// Returns the names of the entries in `dir`.
pub(crate) fn entry_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Returns all segment files below `dir`. Files that are deleted during the scan may be omitted.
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

/// Reads and parses a JSON file.
pub(crate) fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}
