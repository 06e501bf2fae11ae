//! A life as a process: started, listened to, killed.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use crate::ledger::{Entry, Event, Ledger};

use super::plan::KillPoint;
use super::writer::Life;

/// A life that says nothing for so long hangs.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(60);
/// One that offers nothing more (it has used up its bytes) is killed although the moment did not
/// come: so long after it was heard last.
const IDLE_TIMEOUT: Duration = Duration::from_millis(300);
const SIGKILL: i32 = 9;

/// How a life went.
#[derive(Debug)]
pub(super) struct RunResult {
    /// All that it said, as it said it.
    pub(super) output: String,
    /// The same, parsed.
    pub(super) ledger: Ledger,
    /// What was wrong with the process itself: it died or hung by itself.
    pub(super) process_error: Option<String>,
    /// The engine was open when it was killed.
    pub(super) had_opened: bool,
}

/// Kills and reaps the process, whatever happens to us.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Both fail only where it is dead already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `life` by the program `exe` and ends it at `moment`.
///
/// # Errors
/// The process cannot be started.
pub(super) fn run(exe: &Path, writer: &Life, kill_point: KillPoint) -> std::io::Result<RunResult> {
    let mut command = Command::new(exe);
    command.arg("life").args(writer.to_args()).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = KillOnDrop(command.spawn()?);
    let out = child.0.stdout.take().expect("it is piped");
    let (send, lines) = channel();
    let reader = std::thread::spawn(move || {
        let mut out = BufReader::new(out);
        let mut line = Vec::new();
        while out.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
            if send.send(std::mem::take(&mut line)).is_err() {
                return;
            }
        }
    });

    let mut monitor =
        LedgerMonitor { lines, kill_point, acks: 0, changes: 0, output: Vec::new(), opened: false };
    let end = monitor.wait_for_kill_point();
    let (had_opened, killed) = (monitor.opened, matches!(end, WaitOutcome::KillPointReached));
    if killed || matches!(end, WaitOutcome::Hung) {
        child.0.kill()?;
    }
    let status = child.0.wait()?;
    // What was in the pipe when it died counts: it was answered.
    while let Ok(line) = monitor.lines.recv() {
        monitor.output.extend(line);
    }
    reader.join().expect("it only reads");

    let output = String::from_utf8_lossy(&monitor.output).into_owned();
    let (ledger, process_error) = match Ledger::parse(&output) {
        Ok(ledger) => (ledger, None),
        Err(error) => (Ledger::default(), Some(error.to_string())),
    };
    let process_error = process_error.or_else(|| describe_unexpected_exit(&end, status, &ledger));
    Ok(RunResult { output, ledger, process_error, had_opened })
}

enum WaitOutcome {
    /// The moment has come.
    KillPointReached,
    /// It said nothing for too long.
    Hung,
    /// It ended by itself.
    Exited,
}

struct LedgerMonitor {
    lines: Receiver<Vec<u8>>,
    kill_point: KillPoint,
    acks: u64,
    changes: u64,
    output: Vec<u8>,
    opened: bool,
}

impl LedgerMonitor {
    fn wait_for_kill_point(&mut self) -> WaitOutcome {
        let mut deadline = None;
        loop {
            let idle = if self.may_idle() { IDLE_TIMEOUT } else { HANG_TIMEOUT };
            let wait =
                deadline.map_or(idle, |at: Instant| at.saturating_duration_since(Instant::now()));
            match self.lines.recv_timeout(wait) {
                Ok(line) => {
                    if let Some(after) = self.process_line(&line) {
                        deadline.get_or_insert(Instant::now() + after);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return WaitOutcome::Exited,
                Err(RecvTimeoutError::Timeout) if deadline.is_some() || self.may_idle() => {
                    return WaitOutcome::KillPointReached;
                }
                Err(RecvTimeoutError::Timeout) => return WaitOutcome::Hung,
            }
            if deadline.is_some_and(|at| at <= Instant::now()) {
                return WaitOutcome::KillPointReached;
            }
        }
    }

    /// Whether silence is fine: it is open, and nobody closes it.
    fn may_idle(&self) -> bool {
        self.opened && self.kill_point.close_after().is_none()
    }

    /// Takes a line in; where the moment is a time after it, that time.
    fn process_line(&mut self, line: &[u8]) -> Option<Duration> {
        self.output.extend_from_slice(line);
        let entry: Entry = std::str::from_utf8(line).ok()?.trim_end().parse().ok()?;
        match (entry.event, self.kill_point) {
            (Event::Violation(_), _) => Some(Duration::ZERO),
            (Event::Opening, KillPoint::Opening(after)) => Some(after),
            (Event::Opened, kill_point) => {
                self.opened = true;
                if let KillPoint::Running(after) = kill_point { Some(after) } else { None }
            }
            (Event::Acked { .. }, KillPoint::Answer(nth, after)) => {
                self.acks += 1;
                (self.acks == nth).then_some(after)
            }
            (Event::Changing(change), KillPoint::Change(nth, after))
                if change.is_catalog_change() =>
            {
                self.changes += 1;
                (self.changes == nth).then_some(after)
            }
            (Event::Closing, KillPoint::Closing(_, after)) => Some(after),
            _ => None,
        }
    }
}

/// What is wrong with how the process ended, if anything.
fn describe_unexpected_exit(
    end: &WaitOutcome,
    status: ExitStatus,
    ledger: &Ledger,
) -> Option<String> {
    let closed = ledger.entries.iter().any(|entry| entry.event == Event::Closed);
    match end {
        WaitOutcome::Hung => Some("the writer hung".to_owned()),
        _ if status.signal() == Some(SIGKILL) && matches!(end, WaitOutcome::KillPointReached) => {
            None
        }
        _ if status.success() && closed => None,
        _ => Some(format!("the writer exited unexpectedly: {status}")),
    }
}
