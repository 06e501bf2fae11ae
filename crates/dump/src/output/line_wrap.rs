//! Keeps the lines of reports within a fixed width, without dropping any text.

use std::fmt::{self, Display};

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

/// Splits `text` into lines of at most `width` characters, if possible after a clause or a word.
pub(crate) fn wrap_lines(text: &str, width: usize) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((limit, _)) = text.char_indices().nth(width) else { return Some(text) };
        let space_in = |gap: &str| Some(text[..limit].rfind(gap)? + gap.len() - 1);
        let space = ["; ", ", ", " "].into_iter().find_map(space_in);
        rest = Some(&text[space.map_or(limit, |at| at + 1)..]);
        Some(&text[..space.unwrap_or(limit)])
    })
}
