//! Wraps the lines of text reports.

use corelog_cli::line_wrap::{LongWords, split_line};

use crate::report::Detail;

/// The width of a default terminal, which the reports of `run` and `compare` fit.
pub(super) const NARROW: usize = 80;
/// The width of tables with many columns, and of all other output.
pub(super) const WIDE: usize = 120;
/// A run of spaces within this many leading columns separates a label from its text. Continuation
/// lines are indented past the label.
const LABEL_WIDTH_MAX: usize = 40;

/// Returns the width of a report whose table has more columns when it is shown in full.
pub(super) fn table_width(detail: Detail) -> usize {
    match detail {
        Detail::Brief => NARROW,
        Detail::Full => WIDE,
    }
}

/// Breaks lines that exceed `columns` at spaces and indents their continuations. A word that is too long for a line,
/// such as a path, stays whole. Control characters are replaced, because the text may contain names
/// from untrusted result files.
pub(super) fn wrap(text: &str, columns: usize) -> String {
    let mut wrapped = String::new();
    for line in text.lines() {
        let line = line.replace(char::is_control, "\u{fffd}");
        let start: Vec<_> = line.chars().take(LABEL_WIDTH_MAX + 1).collect();
        let indent = start.windows(2).rposition(|pair| pair == [' ', ' ']).map_or(2, |at| at + 4);
        let mut split = split_line(&line, columns, LongWords::Keep);
        while let (first, Some(rest)) = split {
            wrapped += &format!("{first}\n{:indent$}", "");
            split = split_line(rest, columns - indent, LongWords::Keep);
        }
        wrapped += &format!("{}\n", split.0);
    }
    wrapped
}
