//! Runs a process on a recorded device, and tags each line of its output with the trace position at
//! which the line was read. A guarantee stated in a line must hold for every cut from that position
//! on.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::device::{FileSystem, RecordedLoopDevice};
use super::image::DiskImage;
use super::recording_device::DeviceRecording;
use super::trace::DeviceTrace;
use super::verify::CHECKPOINT_END_LINE;
use crate::campaign::Failure;
use crate::ledger::{Entry, Event, Ledger};
use crate::runtime;

/// A child process that runs for this long is considered hung.
pub(super) const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);

/// A process's parsed standard output. Each entry's `timestamp_us` holds a trace position instead
/// of a time.
#[derive(Debug, Clone, Default)]
pub struct ProcessOutput {
    /// The entries, in order.
    pub ledger_entries: Vec<Entry>,
    /// For each checkpoint marker, the number of entries before it and its trace position.
    checkpoints: Vec<(usize, u64)>,
    /// The lines that are not ledger entries.
    pub non_ledger_lines: Vec<String>,
}

impl ProcessOutput {
    fn record_line(&mut self, line: String, position: u64) {
        match line.parse::<Entry>() {
            Ok(entry) => self.ledger_entries.push(Entry { timestamp_us: position, ..entry }),
            Err(_) if line == CHECKPOINT_END_LINE => {
                self.checkpoints.push((self.ledger_entries.len(), position))
            }
            Err(_) => self.non_ledger_lines.push(line),
        }
    }

    /// Returns the ledger that a cut at `position` is checked against. Later acknowledgements are
    /// omitted. Submissions, rejections and failures are always included, because their lines may
    /// have been read late.
    pub fn ledger_for_power_cut_at(&self, position: usize) -> Ledger {
        let is_included = |entry: &&Entry| match entry.event {
            Event::AppendSubmitted { .. }
            | Event::AdminChangeRequested(_)
            | Event::Refused { .. }
            | Event::AppendOutcomeUnknown { .. } => true,
            _ => entry.timestamp_us <= position as u64,
        };
        Ledger { entries: self.ledger_entries.iter().filter(is_included).cloned().collect() }
    }

    /// Returns the ledger for a cut at `position` during a checker's run: its last checkpoint
    /// before the cut (or `before` if there is none), plus all of its submissions.
    pub fn checker_ledger_for_power_cut_at(&self, position: usize, before: &Ledger) -> Ledger {
        let until = self.checkpoints.iter().rposition(|(_, at)| *at <= position as u64);
        let mut entries = match until {
            None => before.entries.clone(),
            Some(known) => {
                let from = known.checked_sub(1).map_or(0, |before| self.checkpoints[before].0);
                self.ledger_entries[from..self.checkpoints[known].0].to_vec()
            }
        };
        let submission = |entry: &Entry| match entry.event {
            Event::AppendSubmitted { partition, key, .. } => Some((partition, key)),
            _ => None,
        };
        let mut submitted: HashSet<_> = entries.iter().filter_map(submission).collect();
        for entry in &self.ledger_entries {
            if submission(entry).is_some_and(|new| submitted.insert(new)) {
                entries.push(entry.clone());
            }
        }
        Ledger { entries }
    }

    /// Returns the trace positions of all acknowledgements and checkpoints.
    pub fn ack_trace_positions(&self) -> Vec<usize> {
        let acks = self.ledger_entries.iter().filter(|entry| {
            matches!(
                entry.event,
                Event::AppendAcked { .. }
                    | Event::AdminChangeAcked { .. }
                    | Event::AckLevelReached { .. }
                    | Event::PollServed { .. }
            )
        });
        let checkpoints = self.checkpoints.iter().map(|(_, position)| *position);
        acks.map(|entry| entry.timestamp_us)
            .chain(checkpoints)
            .map(|position| position as usize)
            .collect()
    }
}

/// The limits at which a child process is killed.
#[derive(Debug, Clone, Copy)]
pub struct ChildProcessLimits {
    /// How long the process may run after it has opened its engine.
    pub max_time_after_open: Option<Duration>,
    /// The number of bytes that may be written to the device.
    pub max_bytes_written: u64,
}

impl ChildProcessLimits {
    /// The process must end by itself.
    pub(super) const NONE: Self = Self { max_time_after_open: None, max_bytes_written: u64::MAX };
}

/// Returns a command that runs this program on the same runtime.
pub(super) fn child_command() -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(runtime::command_line_flag());
    Ok(command)
}

/// Mounts `image` below `work`, and runs this program with `args` and the mount point until it exits
/// or reaches one of the limits. A process that fails or hangs counts as a violation.
pub(super) fn run_on_image(
    image: &DiskImage,
    fs: FileSystem,
    seed: u64,
    work: &Path,
    args: &[&OsStr],
    limits: ChildProcessLimits,
) -> Result<(DeviceTrace, ProcessOutput), Failure> {
    let mut device = RecordedLoopDevice::attach(image.clone(), work, seed)?;
    let point = device.mount(fs)?;
    let recording = device.recording();
    let result =
        child_command().and_then(|mut it| supervise(it.args(args).arg(&point), &recording, limits));
    let output = result
        .map_err(|error| Failure::io("run a process on", &point, error))?
        .map_err(|how| Failure::Violation(format!("seed {seed} on {}: {how}", fs.name())))?;
    device.detach()?;
    Ok((recording.trace(), output))
}

/// Returns the process's output, or else how it has failed and its standard error.
fn supervise(
    command: &mut Command,
    recording: &DeviceRecording,
    limits: ChildProcessLimits,
) -> io::Result<Result<ProcessOutput, String>> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let (opened, has_opened) = std::sync::mpsc::channel();
    let reader_recording = recording.clone();
    let stdout_reader = thread::spawn(move || {
        let mut output = ProcessOutput::default();
        for line in stdout.into_iter().flat_map(|out| BufReader::new(out).lines()) {
            let Ok(line) = line else { break };
            let position = reader_recording.trace_position() as u64;
            output.record_line(line, position);
            if output.ledger_entries.last().is_some_and(|entry| entry.event == Event::EngineOpened)
            {
                let _ = opened.send(());
            }
        }
        output
    });
    let stderr_reader = thread::spawn(move || stderr.and_then(|it| io::read_to_string(it).ok()));
    let failure = wait_or_kill(&mut child, recording, limits, &has_opened)?;
    let output = stdout_reader.join().expect("the thread only reads");
    let stderr = stderr_reader.join().expect("the thread only reads").unwrap_or_default();
    Ok(failure.map_or(Ok(output), |how| Err(format!("the process {how}\n{}", stderr.trim_end()))))
}

/// Returns how the process has failed, unless it succeeds or is killed at a limit.
fn wait_or_kill(
    child: &mut Child,
    recording: &DeviceRecording,
    limits: ChildProcessLimits,
    has_opened: &std::sync::mpsc::Receiver<()>,
) -> io::Result<Option<String>> {
    let began = Instant::now();
    let mut opened = None;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok((!status.success()).then(|| format!("ended with {status}")));
        }
        if opened.is_none() && has_opened.try_recv().is_ok() {
            opened = Some(Instant::now());
        }
        let hung = began.elapsed() > PROCESS_TIMEOUT;
        let long = opened
            .zip(limits.max_time_after_open)
            .is_some_and(|(since, long)| since.elapsed() > long);
        if hung || long || recording.bytes_written() > limits.max_bytes_written {
            child.kill()?;
            child.wait()?;
            return Ok(hung.then(|| format!("did not end within {PROCESS_TIMEOUT:?}")));
        }
        thread::sleep(Duration::from_millis(1));
    }
}

#[cfg(test)]
mod tests {
    use corelog::{Ack, Appended, PartitionId};

    use super::*;
    use crate::batch_generator::BatchKey;

    const PARTITION: PartitionId = PartitionId::new(0, 0, 0);

    fn submitted_event(nth: u32) -> Event {
        Event::AppendSubmitted {
            partition: PARTITION,
            key: BatchKey::new(0, 0, nth),
            level: Ack::Durable,
        }
    }

    fn acked_event(nth: u32) -> Event {
        let appended = Appended { base_offset: nth.into(), base_timestamp: 1, message_count: 1 };
        let partition = PARTITION;
        let key = BatchKey::new(0, 0, nth);
        Event::AppendAcked { partition, key, level: Ack::Durable, appended }
    }

    fn record_events_at(output: &mut ProcessOutput, position: u64, events: &[Event]) {
        for event in events {
            // The line's own timestamp is ignored, and replaced by the trace position.
            output.record_line(
                Entry { timestamp_us: 99, event: event.clone() }.to_string(),
                position,
            );
        }
    }

    fn events(ledger: &Ledger) -> Vec<Event> {
        ledger.entries.iter().map(|entry| entry.event.clone()).collect()
    }

    #[test]
    fn the_ledger_for_a_power_cut_has_all_submissions_but_only_earlier_acknowledgements() {
        let mut output = ProcessOutput::default();
        record_events_at(
            &mut output,
            10,
            &[Event::EngineOpened, submitted_event(0), acked_event(0)],
        );
        record_events_at(&mut output, 20, &[submitted_event(1), acked_event(1)]);
        output.record_line("verdict 1 2 3 4".to_owned(), 21);
        assert_eq!(
            events(&output.ledger_for_power_cut_at(9)),
            [submitted_event(0), submitted_event(1)]
        );
        assert_eq!(
            events(&output.ledger_for_power_cut_at(10)),
            [Event::EngineOpened, submitted_event(0), acked_event(0), submitted_event(1)],
            "an acknowledgement read at position 10 applies to cuts from 10 on"
        );
        assert_eq!(output.ledger_for_power_cut_at(20).entries.len(), 5);
        assert_eq!(
            (output.ack_trace_positions(), output.non_ledger_lines),
            (vec![10, 20], vec!["verdict 1 2 3 4".into()])
        );
    }

    #[test]
    fn a_power_cut_while_the_checker_runs_is_verified_against_its_last_checkpoint() {
        let mut output = ProcessOutput::default();
        let before = Ledger { entries: vec![Entry { timestamp_us: 3, event: submitted_event(7) }] };
        record_events_at(&mut output, 10, &[submitted_event(0), acked_event(0)]);
        output.record_line(CHECKPOINT_END_LINE.to_owned(), 11);
        record_events_at(
            &mut output,
            20,
            &[submitted_event(0), submitted_event(5), acked_event(0)],
        );
        output.record_line(CHECKPOINT_END_LINE.to_owned(), 21);
        let at = |position| events(&output.checker_ledger_for_power_cut_at(position, &before));
        assert_eq!(
            at(10),
            [submitted_event(7), submitted_event(0), submitted_event(5)],
            "no checkpoint was complete yet"
        );
        assert_eq!(at(11), [submitted_event(0), acked_event(0), submitted_event(5)]);
        assert_eq!(at(21), [submitted_event(0), submitted_event(5), acked_event(0)]);
    }
}
