//! Starts a writer process, reads its ledger, and kills it at the planned point.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use crate::ledger::{Entry, Event, Ledger, to_json};
use crate::runtime;

use super::plan::KillPoint;
use super::writer::WriterRun;

/// A writer that prints nothing for this long is considered hung.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(60);
/// A writer that has used up its byte budget may never reach its kill point, so it is killed after
/// this much silence.
const KILL_IDLE_WRITER_AFTER: Duration = Duration::from_millis(300);

/// The result of one run of the writer.
#[derive(Debug)]
pub(super) struct WriterRunResult {
    /// The writer's raw standard output.
    pub(super) output: String,
    /// The ledger parsed from the output.
    pub(super) ledger: Ledger,
    /// Set if the process hung, exited unexpectedly or printed an invalid ledger.
    pub(super) process_error: Option<String>,
    /// Whether the engine had finished opening when the process was killed.
    pub(super) engine_had_opened: bool,
}

/// Kills and reaps the child process when dropped, also during a panic.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Both calls only fail if the process is already dead.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `writer` as a child process of this program, and kills it at `kill_point`.
///
/// # Errors
/// The process cannot be started.
pub(super) fn run_writer_until_kill_point(
    writer: &WriterRun,
    kill_point: KillPoint,
) -> std::io::Result<WriterRunResult> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["life", &runtime::command_line_flag(), &to_json(writer)]);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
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

    let mut monitor = WriterOutputMonitor {
        lines,
        kill_point,
        trigger_count: 0,
        output: Vec::new(),
        engine_has_opened: false,
    };
    let end = monitor.wait_for_kill_point();
    let had_opened = monitor.engine_has_opened;
    let killed = matches!(end, WaitOutcome::KillPointReached);
    if killed || matches!(end, WaitOutcome::Hung) {
        child.0.kill()?;
    }
    let status = child.0.wait()?;
    // Lines still in the pipe count too: their acknowledgements arrived before the kill.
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
    Ok(WriterRunResult { output, ledger, process_error, engine_had_opened: had_opened })
}

enum WaitOutcome {
    /// It is time to kill the process.
    KillPointReached,
    /// The process printed nothing for too long.
    Hung,
    /// The process exited by itself.
    Exited,
}

struct WriterOutputMonitor {
    lines: Receiver<Vec<u8>>,
    kill_point: KillPoint,
    /// The acknowledgements or catalog changes so far, whichever the kill point counts.
    trigger_count: u64,
    output: Vec<u8>,
    engine_has_opened: bool,
}

impl WriterOutputMonitor {
    fn wait_for_kill_point(&mut self) -> WaitOutcome {
        let mut deadline = None;
        loop {
            let idle =
                if self.writer_may_be_idle() { KILL_IDLE_WRITER_AFTER } else { HANG_TIMEOUT };
            let wait =
                deadline.map_or(idle, |at: Instant| at.saturating_duration_since(Instant::now()));
            match self.lines.recv_timeout(wait) {
                Ok(line) => {
                    if let Some(after) = self.record_line_and_get_kill_delay(&line) {
                        deadline.get_or_insert(Instant::now() + after);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return WaitOutcome::Exited,
                Err(RecvTimeoutError::Timeout)
                    if deadline.is_some() || self.writer_may_be_idle() =>
                {
                    return WaitOutcome::KillPointReached;
                }
                Err(RecvTimeoutError::Timeout) => return WaitOutcome::Hung,
            }
            if deadline.is_some_and(|at| at <= Instant::now()) {
                return WaitOutcome::KillPointReached;
            }
        }
    }

    /// Whether the writer may be silent: its engine is open, and no shutdown is planned.
    fn writer_may_be_idle(&self) -> bool {
        self.engine_has_opened && self.kill_point.acks_before_shutdown().is_none()
    }

    /// Records a ledger line. If the line triggers the kill, returns the delay until the kill.
    fn record_line_and_get_kill_delay(&mut self, line: &[u8]) -> Option<Duration> {
        self.output.extend_from_slice(line);
        let entry: Entry = std::str::from_utf8(line).ok()?.trim_end().parse().ok()?;
        match (entry.event, self.kill_point) {
            (Event::Violation(_), _) => Some(Duration::ZERO),
            (Event::EngineOpening, KillPoint::Opening(after)) => Some(after),
            (Event::EngineOpened, kill_point) => {
                self.engine_has_opened = true;
                if let KillPoint::Running(after) = kill_point { Some(after) } else { None }
            }
            (Event::AppendAcked { .. }, KillPoint::AfterAcks(nth, after)) => {
                self.trigger_count += 1;
                (self.trigger_count == nth).then_some(after)
            }
            (Event::AdminChangeRequested(change), KillPoint::DuringChange(nth, after))
                if change.is_catalog_change() =>
            {
                self.trigger_count += 1;
                (self.trigger_count == nth).then_some(after)
            }
            (Event::EngineClosing, KillPoint::Closing(_, after)) => Some(after),
            _ => None,
        }
    }
}

/// Returns an error message if the process hung, or ended other than by our kill or a clean
/// shutdown.
fn describe_unexpected_exit(
    end: &WaitOutcome,
    status: ExitStatus,
    ledger: &Ledger,
) -> Option<String> {
    let closed = ledger.entries.iter().any(|entry| entry.event == Event::EngineClosed);
    match end {
        WaitOutcome::Hung => Some("the writer hung".to_owned()),
        _ if status.signal() == Some(libc::SIGKILL)
            && matches!(end, WaitOutcome::KillPointReached) =>
        {
            None
        }
        _ if status.success() && closed => None,
        _ => Some(format!("the writer exited unexpectedly: {status}")),
    }
}
