//! Keeps the lines of reports within a fixed width, without dropping any text.

use std::fmt::{self, Display};

pub(crate) use corelog_cli::line_wrap::wrap_lines;

/// The width that tables and reports are laid out for.
pub(crate) const LINE_WIDTH_MAX: usize = 120;

/// The indentation of continuation lines. It equals the width of a report's first column, which
/// holds a verdict such as `clean` or `corrupt`.
const CONTINUATION_LINE_INDENT: usize = 10;

/// Prints as `subject: details`. If that is too wide, the details go on indented lines of their own.
/// The subject is never split, so that a path in it can be copied.
pub(crate) struct WrappedLine(pub(crate) String, pub(crate) String);

impl Display for WrappedLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WrappedLine(subject, details) = self;
        let line = format!("{subject}: {details}");
        if line.chars().count() <= LINE_WIDTH_MAX {
            return f.write_str(&line);
        }
        write!(f, "{subject}:")?;
        wrap_lines(details, LINE_WIDTH_MAX - CONTINUATION_LINE_INDENT)
            .try_for_each(|line| write!(f, "\n{:CONTINUATION_LINE_INDENT$}{line}", ""))
    }
}
