//! The state of one run of the program: its output, its diagnostics and its exit code.

use std::collections::{HashMap, HashSet};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;

use corelog_cli::progress;

use crate::failure::{EscapedPath, Failure};
use crate::output::rows::PayloadUtf8Status;
use crate::output::style::Style;
use crate::scan::journal::directory::Journals;
use crate::source::AccessOptions;
use crate::source::discover::Segment;

/// The exit codes, as documented in `--help`.
const EXIT_CLEAN: u8 = 0;
const EXIT_DAMAGE: u8 = 1;
const EXIT_FAILED: u8 = 2;
const EXIT_REPAIR_REFUSED: u8 = 3;

/// The maximum number of printed diagnostics that are remembered in order to suppress duplicates.
const DEDUPLICATED_DIAGNOSTICS_MAX: usize = 100_000;

/// The output streams, options and results of one run of `corelog-dump`.
pub(crate) struct Session {
    /// Standard output, or a sink if the session is silent.
    pub(crate) out: BufWriter<Box<dyn Write>>,
    /// How files are opened.
    pub(crate) file_access: AccessOptions,
    /// How text output is styled.
    pub(crate) style: Style,
    /// A cache of the journal directories that were read, by path.
    pub(crate) journal_cache: HashMap<PathBuf, Rc<Journals>>,
    /// If set, collects the missing offsets of each partition, which then do not count as damage.
    pub(crate) offset_gaps_by_partition: Option<HashMap<PathBuf, HashSet<Range<u64>>>>,
    damage_found: bool,
    has_failed: bool,
    has_refused_repair: bool,
    has_warned_of_non_utf8_payload: bool,
    /// Collects failure messages in a silent session. `None` if they are printed immediately.
    collected_failures: Option<Vec<String>>,
    /// The messages printed so far. `None` unless duplicates are being suppressed.
    printed_diagnostics: Option<HashSet<String>>,
}

impl Session {
    pub(crate) fn new(access: AccessOptions, style: Style) -> Session {
        Session::with_output(progress::stdout(), access, style)
    }

    /// Creates a session that prints nothing and collects its failures.
    pub(crate) fn silent(access: AccessOptions) -> Session {
        let session = Session::with_output(Box::new(io::sink()), access, Style::default());
        Session { collected_failures: Some(Vec::new()), ..session }
    }

    fn with_output(out: Box<dyn Write>, access: AccessOptions, style: Style) -> Session {
        Session {
            out: BufWriter::with_capacity(1 << 16, out),
            file_access: access,
            style,
            journal_cache: HashMap::new(),
            offset_gaps_by_partition: None,
            damage_found: false,
            has_failed: false,
            has_refused_repair: false,
            has_warned_of_non_utf8_payload: false,
            collected_failures: None,
            printed_diagnostics: None,
        }
    }

    /// Returns the failure messages that a silent session has collected.
    pub(crate) fn into_failure_messages(self) -> Vec<String> {
        self.collected_failures.unwrap_or_default()
    }

    /// Runs `work` and returns the exit code: 2 if any operation failed, else 3 if a change was
    /// refused, else 1 if damage was found, else 0. A closed pipe does not affect the code.
    pub(crate) fn run(
        mut self,
        work: impl FnOnce(&mut Session) -> Result<(), Failure>,
    ) -> ExitCode {
        let done = work(&mut self).and_then(|()| self.out.flush().map_err(Failure::from));
        match done {
            Ok(()) => {}
            Err(Failure::Stdout(error)) if error.kind() == ErrorKind::BrokenPipe => {
                // Discard the buffered bytes. Dropping the `BufWriter` itself would try to write
                // them again.
                drop(self.out.into_parts());
            }
            Err(failure) => {
                drop(self.out.into_parts());
                return report_fatal_failure(&failure);
            }
        }
        ExitCode::from(match (self.has_failed, self.has_refused_repair, self.damage_found) {
            (true, ..) => EXIT_FAILED,
            (_, true, _) => EXIT_REPAIR_REFUSED,
            (.., true) => EXIT_DAMAGE,
            _ => EXIT_CLEAN,
        })
    }

    /// Lets the command run to its end if the reader closes the pipe. Call it before any output.
    pub(crate) fn ignore_closed_pipe(&mut self) {
        *self.out.get_mut() = Box::new(IgnoreBrokenPipe(progress::stdout()));
    }

    /// From now on, prints each message only once.
    pub(crate) fn suppress_duplicate_diagnostics(&mut self) {
        self.printed_diagnostics.get_or_insert_default();
    }

    /// Whether the exit code is still 0.
    pub(crate) fn is_exit_code_zero(&self) -> bool {
        !(self.has_failed || self.has_refused_repair || self.damage_found)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Records that damage was found, for the exit code.
    pub(crate) fn record_damage(&mut self) {
        self.damage_found = true;
    }

    /// Records that the partition in `dir` lacks these offsets.
    pub(crate) fn record_offset_gap(&mut self, dir: &Path, offsets: &Range<u64>) {
        match &mut self.offset_gaps_by_partition {
            Some(gaps) => gaps.entry(dir.to_owned()).or_default().extend([offsets.clone()]),
            None => self.record_damage(),
        }
    }

    /// Warns about the first JSON row whose `payload` differs from the stored bytes.
    pub(crate) fn warn_if_payload_is_not_utf8(
        &mut self,
        row: PayloadUtf8Status,
    ) -> Result<(), Failure> {
        match row {
            PayloadUtf8Status::InvalidUtf8Replaced { offset }
                if !self.has_warned_of_non_utf8_payload =>
            {
                self.has_warned_of_non_utf8_payload = true;
                self.print_diagnostic(format_args!(
                    "warning: --payload text: the payload at offset {offset} is not UTF-8; such \
                     messages have U+FFFD in \"payload\" and their exact bytes in \"payload_base64\""
                ))
            }
            _ => Ok(()),
        }
    }

    /// Reports that a change was refused, and records that for the exit code.
    pub(crate) fn report_refused_repair(
        &mut self,
        why: impl std::fmt::Display,
    ) -> Result<(), Failure> {
        self.has_refused_repair = true;
        if let Some(failures) = &mut self.collected_failures {
            failures.push(why.to_string());
        }
        self.print_diagnostic(why)
    }

    /// Prints a message on standard error. Standard output is flushed first, to keep the two in
    /// order.
    pub(crate) fn print_diagnostic(
        &mut self,
        message: impl std::fmt::Display,
    ) -> Result<(), Failure> {
        if let Some(printed) = &mut self.printed_diagnostics {
            if printed.len() == DEDUPLICATED_DIAGNOSTICS_MAX {
                printed.clear();
            }
            if !printed.insert(message.to_string()) {
                return Ok(());
            }
        }
        if self.collected_failures.is_none() {
            let flushed = self.out.flush();
            print_to_stderr(&message);
            flushed?;
        }
        Ok(())
    }

    /// Like [`Session::report_failure`], except that a segment that retention has deleted since it
    /// was listed causes only a notice.
    pub(crate) fn report_segment_failure(
        &mut self,
        segment: &Segment,
        failure: Failure,
    ) -> Result<(), Failure> {
        if segment.has_vanished(&failure) {
            return self.print_diagnostic(format_args!(
                "{}: deleted after it was listed",
                EscapedPath(&segment.path)
            ));
        }
        self.report_failure(failure)
    }

    /// Reports and records a failure, so that the command can continue with other files. A failure
    /// to write standard output is returned instead, which ends the command.
    pub(crate) fn report_failure(&mut self, failure: Failure) -> Result<(), Failure> {
        if let Failure::Stdout(_) = failure {
            return Err(failure);
        }
        self.has_failed = true;
        if let Some(failures) = &mut self.collected_failures {
            failures.push(failure.to_string());
        }
        self.print_diagnostic(&failure)
    }
}

/// A writer that discards its output once the reader has closed the pipe.
struct IgnoreBrokenPipe<W>(W);

impl<W: Write> Write for IgnoreBrokenPipe<W> {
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
pub(crate) fn report_fatal_failure(failure: &Failure) -> ExitCode {
    print_to_stderr(failure);
    ExitCode::from(EXIT_FAILED)
}

/// Writes one line to standard error, and ignores a failure to do so.
pub(crate) fn print_to_stderr(message: &dyn std::fmt::Display) {
    let _ = progress::hide_while(|| writeln!(io::stderr(), "corelog-dump: {message}"));
}
