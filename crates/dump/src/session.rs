//! One run of the program: its output, its messages, and what its exit code will be.

use std::collections::{HashMap, HashSet};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;

use crate::failure::{EscapedPath, Failure};
use crate::output::rows::RowStatus;
use crate::output::style::Style;
use crate::scan::journal::set::Journals;
use crate::source::AccessOptions;
use crate::source::discover::Segment;

/// Exit codes, as `--help` states them.
const EXIT_CLEAN: u8 = 0;
const EXIT_DAMAGE: u8 = 1;
const EXIT_FAILED: u8 = 2;
const EXIT_REFUSED: u8 = 3;

/// Messages that are remembered in order to suppress their repetition.
const REMEMBERED_MESSAGES_MAX: usize = 100_000;

/// The state of a run.
pub(crate) struct Session {
    /// Standard output, or nowhere.
    pub(crate) out: BufWriter<Box<dyn Write>>,
    /// How files are opened.
    pub(crate) access: AccessOptions,
    /// Colours, or none.
    pub(crate) style: Style,
    /// The journal directories that were read.
    pub(crate) journals: HashMap<PathBuf, Rc<Journals>>,
    /// If set, collects the missing offsets of each partition, which then do not count as damage.
    pub(crate) gaps: Option<HashMap<PathBuf, HashSet<Range<u64>>>>,
    damage_found: bool,
    failed: bool,
    refused: bool,
    has_replaced_bytes: bool,
    /// What failed; `None` where it is said at once.
    failures: Option<Vec<String>>,
    /// The messages printed since repeats are suppressed.
    printed_messages: Option<HashSet<String>>,
}

impl Session {
    /// A run that has found nothing yet.
    pub(crate) fn new(access: AccessOptions, style: Style) -> Session {
        Session::with_output(Box::new(io::stdout().lock()), access, style)
    }

    /// One that prints nothing and keeps what failed.
    pub(crate) fn silent(access: AccessOptions) -> Session {
        let nowhere = Session::with_output(Box::new(io::sink()), access, Style::default());
        Session { failures: Some(Vec::new()), ..nowhere }
    }

    fn with_output(out: Box<dyn Write>, access: AccessOptions, style: Style) -> Session {
        let out = BufWriter::with_capacity(1 << 16, out);
        let (damage_found, failed, refused) = (false, false, false);
        let journals = HashMap::new();
        Session {
            out,
            access,
            style,
            journals,
            gaps: None,
            damage_found,
            failed,
            refused,
            has_replaced_bytes: false,
            failures: None,
            printed_messages: None,
        }
    }

    /// What failed and was not said.
    pub(crate) fn failures(self) -> Vec<String> {
        self.failures.unwrap_or_default()
    }

    /// Runs `work` and gives the exit code: 2 if anything could not be done, else 3 if a change was
    /// refused, else 1 if damage was found, else 0. A closed pipe does not change it.
    pub(crate) fn run(
        mut self,
        work: impl FnOnce(&mut Session) -> Result<(), Failure>,
    ) -> ExitCode {
        let done = work(&mut self).and_then(|()| self.out.flush().map_err(Failure::from));
        match done {
            Ok(()) => {}
            Err(Failure::Stdout(error)) if error.kind() == ErrorKind::BrokenPipe => {
                // What is left in the buffer has no reader; dropping it would try again.
                drop(self.out.into_parts());
            }
            Err(failure) => {
                drop(self.out.into_parts());
                return failed(&failure);
            }
        }
        ExitCode::from(match (self.failed, self.refused, self.damage_found) {
            (true, ..) => EXIT_FAILED,
            (_, true, _) => EXIT_REFUSED,
            (.., true) => EXIT_DAMAGE,
            _ => EXIT_CLEAN,
        })
    }

    /// Lets the command run to its end if the reader closes the pipe. Call it before any output.
    pub(crate) fn ignore_closed_pipe(&mut self) {
        *self.out.get_mut() = Box::new(DiscardIfClosed(io::stdout().lock()));
    }

    /// From now on, prints each message only once.
    pub(crate) fn suppress_repeats(&mut self) {
        self.printed_messages.get_or_insert_default();
    }

    /// Whether the exit code is still 0.
    pub(crate) fn is_clean(&self) -> bool {
        !(self.failed || self.refused || self.damage_found)
    }

    /// Whether something could not be done.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Damage was found.
    pub(crate) fn damage_found(&mut self) {
        self.damage_found = true;
    }

    /// The partition in `dir` lacks these offsets.
    pub(crate) fn record_gap(&mut self, dir: &Path, offsets: &Range<u64>) {
        match &mut self.gaps {
            Some(gaps) => gaps.entry(dir.to_owned()).or_default().extend([offsets.clone()]),
            None => self.damage_found(),
        }
    }

    /// Warns about the first JSON row whose `payload` differs from the stored bytes.
    pub(crate) fn warn_if_lossy(&mut self, row: RowStatus) -> Result<(), Failure> {
        match row {
            RowStatus::Lossy { offset } if !self.has_replaced_bytes => {
                self.has_replaced_bytes = true;
                self.report(format_args!(
                    "warning: --payload text: the payload at offset {offset} is not UTF-8; such \
                     messages have U+FFFD in \"payload\" and their exact bytes in \"payload_base64\""
                ))
            }
            _ => Ok(()),
        }
    }

    /// A change was refused, for this reason.
    pub(crate) fn refuse(&mut self, why: impl std::fmt::Display) -> Result<(), Failure> {
        self.refused = true;
        if let Some(failures) = &mut self.failures {
            failures.push(why.to_string());
        }
        self.report(why)
    }

    /// A message for people, on standard error, behind what was printed before it.
    pub(crate) fn report(&mut self, message: impl std::fmt::Display) -> Result<(), Failure> {
        if let Some(printed) = &mut self.printed_messages {
            if printed.len() == REMEMBERED_MESSAGES_MAX {
                printed.clear();
            }
            if !printed.insert(message.to_string()) {
                return Ok(());
            }
        }
        if self.failures.is_none() {
            let flushed = self.out.flush();
            print_to_stderr(&message);
            flushed?;
        }
        Ok(())
    }

    /// [`Session::fail`], unless the segment is gone: retention took it, and it is as if it had
    /// been listed a moment later.
    pub(crate) fn fail_segment(
        &mut self,
        segment: &Segment,
        failure: Failure,
    ) -> Result<(), Failure> {
        if segment.has_vanished(&failure) {
            return self.report(format_args!(
                "{}: deleted after it was listed",
                EscapedPath(&segment.path)
            ));
        }
        self.fail(failure)
    }

    /// One file could not be read: say so and go on with the others. A broken output ends it all.
    pub(crate) fn fail(&mut self, failure: Failure) -> Result<(), Failure> {
        if let Failure::Stdout(_) = failure {
            return Err(failure);
        }
        self.failed = true;
        if let Some(failures) = &mut self.failures {
            failures.push(failure.to_string());
        }
        self.report(&failure)
    }
}

/// Discards what is written after the reader has closed the pipe.
struct DiscardIfClosed<W>(W);

impl<W: Write> Write for DiscardIfClosed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}

/// Reports a failure that ends the program, and returns its exit code.
pub(crate) fn failed(failure: &Failure) -> ExitCode {
    print_to_stderr(failure);
    ExitCode::from(EXIT_FAILED)
}

/// Writes one line to standard error, and ignores a failure to do so.
pub(crate) fn print_to_stderr(message: &dyn std::fmt::Display) {
    let _ = writeln!(io::stderr(), "corelog-dump: {message}");
}
