//! A running program, its output and its exit status.

use std::fmt;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::process::{Child, ExitStatus};

use rustix::fs::{MemfdFlags, OFlags, fcntl_setfl, memfd_create};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::BrokerHttpClient;
use crate::wait::until;

/// How much of the log a failed test shows.
const LOG_LINES_SHOWN_ON_FAILURE: usize = 200;

/// One process's captured output: the contents of a file from `start_position` on.
#[derive(Debug)]
pub(super) struct CapturedOutput {
    file: File,
    start_position: u64,
}

impl CapturedOutput {
    pub(super) fn in_memory() -> CapturedOutput {
        let file = memfd_create("output", MemfdFlags::CLOEXEC).expect("a memory file opens");
        fcntl_setfl(&file, OFlags::APPEND).expect("a memory file can be appended to");
        CapturedOutput::starting_at_end_of(file.into())
    }

    pub(super) fn starting_at_end_of(file: File) -> CapturedOutput {
        CapturedOutput {
            start_position: file.metadata().expect("the output has a size").len(),
            file,
        }
    }

    pub(super) fn writer(&self) -> File {
        self.file.try_clone().expect("a descriptor is free")
    }

    fn text(&self) -> String {
        let end = self.file.metadata().expect("the output has a size").len();
        let mut bytes = vec![0; (end - self.start_position) as usize];
        self.file.read_exact_at(&mut bytes, self.start_position).expect("the output is readable");
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// A running program. Dropping it kills the program, and prints the end of its log if the test has
/// panicked.
///
/// Every method that waits has a timeout, after which it panics with the last observed state.
#[derive(Debug)]
pub struct Process {
    command: String,
    /// Reaped only on drop, so that its id stays valid for signals.
    child: Child,
    stdout: CapturedOutput,
    log: CapturedOutput,
}

impl Process {
    pub(super) fn new(
        command: String,
        child: Child,
        stdout: CapturedOutput,
        log: CapturedOutput,
    ) -> Process {
        Process { command, child, stdout, log }
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// The address for clients, once the broker has printed it.
    #[track_caller]
    pub fn listen_address(&self) -> SocketAddr {
        self.try_await_listening();
        self.printed_address("listening on ").expect("the broker has started")
    }

    /// The endpoint of `--metrics`, once the broker has printed it.
    #[track_caller]
    pub fn http(&self) -> BrokerHttpClient {
        self.try_await_listening();
        BrokerHttpClient(
            self.printed_address("metrics on ").expect("the broker has started with --metrics"),
        )
    }

    /// Returns false if the program exits without listening.
    #[track_caller]
    pub(super) fn try_await_listening(&self) -> bool {
        let observe = || (self.has_exited(), self.printed_address("listening on "));
        let seen = until("the broker listens", observe, |(exited, at)| *exited || at.is_some());
        seen.1.is_some()
    }

    fn printed_address(&self, label: &str) -> Option<SocketAddr> {
        self.stdout.text().split_once(label)?.1.split_once('\n')?.0.parse().ok()
    }

    /// Standard output so far.
    pub fn stdout(&self) -> String {
        self.stdout.text()
    }

    /// Standard error so far. A log line may be written after the reply that it describes, so
    /// assert its presence with [`Process::await_log`], and its absence on the log of an
    /// [`ExitedProcess`].
    pub fn log(&self) -> String {
        self.log.text()
    }

    /// Waits until the log contains `text`, and returns the log.
    #[track_caller]
    pub fn await_log(&self, text: &str) -> String {
        let (_, log) = until(
            &format!("{text:?} in the log"),
            || (self.has_exited(), self.log()),
            |(exited, log)| *exited || log.contains(text),
        );
        assert!(log.contains(text), "the program exited without logging {text:?}");
        log
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("a child can be signalled");
    }

    /// Whether the program has ended.
    pub fn has_exited(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), options).expect("the child is not reaped").is_some()
    }

    /// Waits for the program to exit.
    #[track_caller]
    pub fn wait(mut self) -> ExitedProcess {
        until("the program exits", || self.has_exited(), |exited| *exited);
        let status = self.child.wait().expect("the child has a status");
        ExitedProcess {
            command: self.command.clone(),
            status,
            stdout: self.stdout.text(),
            log: self.log(),
        }
    }

    /// Sends SIGTERM, asserts a successful exit and returns the whole log.
    #[track_caller]
    pub fn terminate(self) -> String {
        self.signal(Signal::TERM);
        self.wait().assert_success().log
    }

    /// Sends SIGKILL and waits for the program to exit.
    #[track_caller]
    pub fn kill(self) -> ExitedProcess {
        self.signal(Signal::KILL);
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls do nothing if the child has already been reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_LINES_SHOWN_ON_FAILURE)..].join("\n");
            eprintln!("--- end of the log of {}\n{tail}", self.command);
        }
    }
}

/// How a program ended, and all that it wrote.
#[derive(Debug, Clone)]
pub struct ExitedProcess {
    command: String,
    /// The exit code or the signal.
    pub status: ExitStatus,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub log: String,
}

impl ExitedProcess {
    /// Standard output, then standard error.
    pub fn combined_output(&self) -> String {
        [&*self.stdout, &self.log].concat()
    }

    /// Asserts the exit code 0.
    #[track_caller]
    pub fn assert_success(self) -> ExitedProcess {
        self.assert_code_and_output(0, "")
    }

    /// Asserts the exit code, and that [`ExitedProcess::combined_output`] contains `part`.
    #[track_caller]
    pub fn assert_code_and_output(self, code: i32, part: &str) -> ExitedProcess {
        let is_expected = self.status.code() == Some(code) && self.combined_output().contains(part);
        assert!(is_expected, "expected exit code {code} and {part:?} from {self}");
        self
    }
}

impl fmt::Display for ExitedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})\n{}", self.command, self.status, self.combined_output())
    }
}
