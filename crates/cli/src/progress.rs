//! The progress line of a long command, on standard error if that is a terminal.
//!
//! A program holds a [`ProgressLine`] while a command runs. The code that does the work calls
//! [`report`] or [`watch`], which do nothing without a line, so a library may call them too.
//! Other output goes through [`hide_while`], [`Stderr`] or [`stdout`], which clear the line first.
//!
//! Drawing waits for a stalled terminal, and so do these functions. A server must hold no line.
//!
//! The line holds only the program's own words and numbers, never a name or a path.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, IsTerminal, LineWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{FormattedDuration, ProgressBar, ProgressDrawTarget, ProgressStyle};
use rustix::process::getpgrp;

use crate::units::HumanBytes;

/// How often the line is drawn, and a [`watch`] takes a sample.
const INTERVAL: Duration = Duration::from_millis(250);
/// The line appears only after this long without other output, so a short command shows none.
const QUIET_TIME: Duration = Duration::from_millis(500);
/// The rate is the average over this period.
const RATE_PERIOD: Duration = Duration::from_secs(20);
/// A longer estimate of the time left says nothing, and is omitted.
const TIME_LEFT_MAX: Duration = Duration::from_secs(1000 * 24 * 3600);
/// A longer line of standard output is written in parts.
const OUTPUT_LINE_BYTES_MAX: usize = 1 << 16;

/// The line of this process, if it has one.
static LINE: Mutex<Option<Line>> = Mutex::new(None);

fn line() -> MutexGuard<'static, Option<Line>> {
    LINE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How far a command has come. The default shows only the elapsed time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The work that is done.
    pub amount: Amount,
    /// A remark, which is shown below the line.
    pub note: String,
}

impl From<Amount> for Status {
    fn from(amount: Amount) -> Status {
        Status { amount, note: String::new() }
    }
}

/// An amount of work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Amount {
    /// Nothing is counted.
    #[default]
    Unknown,
    /// Bytes, which are shown with their rate and the time left.
    Bytes {
        /// The bytes that are done.
        done: u64,
        /// An estimate of all bytes, or 0 if there is none.
        total: u64,
    },
    /// Other things.
    Items {
        /// The number that are done.
        done: usize,
        /// The number of all.
        total: usize,
        /// The words after the numbers, such as "partitions opened".
        name: &'static str,
    },
}

/// Shows the progress line until it is dropped. A process has at most one at a time.
#[derive(Debug)]
#[must_use = "dropping it clears the line"]
pub struct ProgressLine {
    _redraw: Repetition,
}

impl ProgressLine {
    /// Starts the line of `command`. Returns `None` unless standard error is a terminal that can
    /// erase a line.
    pub fn start(command: &'static str) -> Option<ProgressLine> {
        if ProgressDrawTarget::stderr().is_hidden() {
            return None;
        }
        let redraw = Repetition::start(|| line().iter_mut().for_each(Line::draw))?;
        *line() = Some(Line::new(command, Instant::now()));
        Some(ProgressLine { _redraw: redraw })
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        *line() = None;
    }
}

/// Whether the process has a progress line.
pub fn is_shown() -> bool {
    line().is_some()
}

/// Replaces the status on the line.
pub fn report(status: impl Into<Status>) {
    if let Some(line) = &mut *line() {
        line.set_status(status.into(), Instant::now());
    }
}

/// Samples the status until it is dropped: see [`watch`].
#[derive(Debug)]
#[must_use = "dropping it ends the sampling"]
pub struct Watch {
    _sampling: Repetition,
}

/// Reports what `sample` returns, several times a second. It runs on its own thread, so neither
/// the work nor the elapsed time waits for it. Returns `None` without a line.
pub fn watch(mut sample: impl FnMut() -> Status + Send + 'static) -> Option<Watch> {
    let number = line().as_ref()?.watches_ended;
    let sampling = Repetition::start(move || {
        let status = sample();
        if let Some(line) = line().as_mut().filter(|line| line.watches_ended == number) {
            line.set_status(status, Instant::now());
        }
    })?;
    Some(Watch { _sampling: sampling })
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(line) = &mut *line() {
            line.watches_ended += 1;
            line.set_status(Status::default(), Instant::now());
        }
    }
}

/// Clears the line, and keeps it away while `print` writes whole lines or prompts the user.
/// `print` must not use this module.
pub fn hide_while<T>(print: impl FnOnce() -> T) -> T {
    let mut guard = line();
    let Some(line) = &mut *guard else {
        drop(guard);
        return print();
    };
    line.drawn = None;
    let result = print();
    line.last_output = Instant::now();
    result
}

/// Standard error, for a writer of whole lines. It clears the progress line first.
#[derive(Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        hide_while(|| io::stderr().write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Locks standard output, and keeps it apart from the current progress line.
///
/// The first write to a pipe ends the line for good, because the reader, such as `less` or `grep`,
/// may then use the terminal at any time.
pub fn stdout() -> Box<dyn Write> {
    let out = io::stdout().lock();
    if !is_shown() {
        return Box::new(out);
    }
    if out.is_terminal() {
        return Box::new(LineWriter::with_capacity(OUTPUT_LINE_BYTES_MAX, TerminalOutput(out)));
    }
    let metadata = out.as_fd().try_clone_to_owned().and_then(|it| File::from(it).metadata());
    match metadata.map(|it| it.file_type()) {
        Ok(kind) if kind.is_fifo() || kind.is_socket() => Box::new(PipeOutput(out)),
        _ => Box::new(out),
    }
}

struct TerminalOutput(io::StdoutLock<'static>);

impl Write for TerminalOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let set_within_line = |is_within| {
            line().iter_mut().for_each(|line| line.is_output_within_line = is_within);
        };
        let Some(last) = bytes.last() else { return Ok(0) };
        set_within_line(true);
        hide_while(|| self.0.write_all(bytes))?;
        set_within_line(*last != b'\n');
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

struct PipeOutput(io::StdoutLock<'static>);

impl Write for PipeOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        *line() = None;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A thread that runs a job at every [`INTERVAL`] until this is dropped.
#[derive(Debug)]
struct Repetition {
    _stop: mpsc::Sender<()>,
}

impl Repetition {
    /// Returns `None` if no thread can be started. The command then runs without progress.
    fn start(mut job: impl FnMut() + Send + 'static) -> Option<Repetition> {
        let (stop, stopped) = mpsc::channel();
        let repeat = move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                job();
            }
        };
        thread::Builder::new().name("progress".to_owned()).spawn(repeat).ok()?;
        Some(Repetition { _stop: stop })
    }
}

struct Line {
    command: &'static str,
    started: Instant,
    status: Status,
    /// The bytes done at recent times, oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// Identifies the current [`Watch`], so that a late sample of an earlier one is ignored.
    watches_ended: u64,
    last_output: Instant,
    /// Whether other output has ended within a line, which drawing would erase.
    is_output_within_line: bool,
    drawn: Option<Drawn>,
}

/// What is on the terminal. Dropping it clears that.
struct Drawn(ProgressBar);

impl Drop for Drawn {
    fn drop(&mut self) {
        // After a move to the background, the last lines are no longer this command's.
        if is_background_job() {
            self.0.set_draw_target(ProgressDrawTarget::hidden());
        }
    }
}

fn is_background_job() -> bool {
    rustix::termios::tcgetpgrp(io::stderr()).is_ok_and(|group| group != getpgrp())
}

impl Line {
    fn new(command: &'static str, now: Instant) -> Line {
        Line {
            command,
            started: now,
            status: Status::default(),
            samples: VecDeque::new(),
            watches_ended: 0,
            last_output: now,
            is_output_within_line: false,
            drawn: None,
        }
    }

    fn set_status(&mut self, status: Status, now: Instant) {
        match status.amount {
            Amount::Bytes { done, .. } => {
                // A count that has gone back belongs to work that has started again.
                self.samples.retain(|&(at, bytes)| now - at <= RATE_PERIOD && bytes <= done);
                self.samples.push_back((now, done));
            }
            _ => self.samples.clear(),
        }
        self.status = status;
    }

    fn bytes_per_second(&self) -> Option<f64> {
        let &(from, before) = self.samples.front()?;
        let &(to, after) = self.samples.back()?;
        (to > from).then(|| (after - before) as f64 / (to - from).as_secs_f64())
    }

    fn text(&self, now: Instant) -> String {
        let mut text = format!("{}: ", self.command);
        let mut left = None;
        // Writing to a string does not fail.
        match self.status.amount {
            Amount::Unknown => {}
            Amount::Items { done, total, name } => _ = write!(text, "{done} of {total} {name}, "),
            Amount::Bytes { done, total } => {
                _ = write!(text, "{}", HumanBytes(done));
                if total > 0 && done <= total {
                    let percent = u128::from(done) * 100 / u128::from(total);
                    _ = write!(text, " of {} ({percent}%)", HumanBytes(total));
                }
                text.push_str(", ");
                if let Some(rate) = self.bytes_per_second() {
                    _ = write!(text, "{}/s, ", HumanBytes(rate as u64));
                    let seconds = (total.saturating_sub(done) as f64 / rate).ceil();
                    left = Duration::try_from_secs_f64(seconds).ok();
                }
            }
        }
        _ = write!(text, "{} elapsed", FormattedDuration(now - self.started));
        if let Some(left) = left.filter(|left| !left.is_zero() && *left <= TIME_LEFT_MAX) {
            _ = write!(text, ", {} left", FormattedDuration(left));
        }
        text
    }

    fn draw(&mut self) {
        let now = Instant::now();
        if self.is_output_within_line || now - self.last_output < QUIET_TIME {
            return;
        }
        // A background job would draw over the prompt, or over another command's output.
        if is_background_job() {
            self.drawn = None;
            return;
        }
        let text = format!("{}\n{}", self.text(now), self.status.note);
        let Drawn(bar) = self.drawn.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{msg}").expect("the template is valid");
            Drawn(ProgressBar::no_length().with_style(style))
        });
        bar.set_message(text.trim_end().to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the text after each amount was reported at its second.
    fn text_after(reports: &[(u64, Amount)]) -> String {
        let started = Instant::now();
        let mut line = Line::new("scrub", started);
        let mut now = started;
        for &(second, amount) in reports {
            now = started + Duration::from_secs(second);
            line.set_status(amount.into(), now);
        }
        line.text(now)
    }

    fn megabytes(done: u64, total: u64) -> Amount {
        Amount::Bytes { done: done * 1_000_000, total: total * 1_000_000 }
    }

    #[test]
    fn the_line_shows_what_is_known() {
        assert_eq!(text_after(&[(3, Amount::Unknown)]), "scrub: 00:00:03 elapsed");
        assert_eq!(
            text_after(&[(3, Amount::Items { done: 1, total: 9, name: "partitions opened" })]),
            "scrub: 1 of 9 partitions opened, 00:00:03 elapsed"
        );
        assert_eq!(
            text_after(&[(1, megabytes(10, 0)), (2, megabytes(30, 0))]),
            "scrub: 30.0 MB, 20.0 MB/s, 00:00:02 elapsed"
        );
        assert_eq!(
            text_after(&[(90, megabytes(1800, 100_000)), (100, megabytes(2000, 100_000))]),
            "scrub: 2.00 GB of 100 GB (2%), 20.0 MB/s, 00:01:40 elapsed, 01:21:40 left"
        );
    }

    #[test]
    fn the_rate_forgets_old_samples_and_work_that_started_again() {
        for first in [(1, megabytes(0, 90)), (58, megabytes(80, 90))] {
            assert_eq!(
                text_after(&[first, (59, megabytes(40, 90)), (60, megabytes(45, 90))]),
                "scrub: 45.0 MB of 90.0 MB (50%), 5.00 MB/s, 00:01:00 elapsed, 00:00:09 left"
            );
        }
    }

    #[test]
    fn a_stall_or_an_exceeded_estimate_shows_no_time_left() {
        assert_eq!(
            text_after(&[(1, megabytes(1, 4)), (2, megabytes(1, 4))]),
            "scrub: 1.00 MB of 4.00 MB (25%), 0 B/s, 00:00:02 elapsed"
        );
        assert_eq!(
            text_after(&[(1, megabytes(4, 4)), (2, megabytes(5, 4))]),
            "scrub: 5.00 MB, 1.00 MB/s, 00:00:02 elapsed"
        );
    }
}
