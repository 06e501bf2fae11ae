//! Wraps the lines of text reports.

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
        let line: Vec<_> =
            line.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect();
        let padding = line.windows(2).take(LABEL_WIDTH_MAX).rposition(|pair| pair == [' ', ' ']);
        let indent = padding.map_or(0, |at| at + 2) + 2;
        let (mut rest, mut width) = (&line[..], columns);
        while let Some(at) = break_point(rest, width) {
            wrapped.extend(&rest[..at]);
            wrapped.push('\n');
            wrapped.push_str(&" ".repeat(indent));
            (rest, width) = (&rest[at + 1..], columns - indent);
        }
        wrapped.extend(rest);
        wrapped.push('\n');
    }
    wrapped
}

/// The space at which to break a line that is longer than `width`. The end of a clause is
/// preferred, which keeps a number with its unit.
fn break_point(line: &[char], width: usize) -> Option<usize> {
    if line.len() <= width {
        return None;
    }
    let is_space = |at: &usize| line[*at] == ' ';
    let clause = (width / 2..=width).rfind(|at| is_space(at) && ",;:.".contains(line[at - 1]));
    clause.or_else(|| (1..=width).rfind(is_space)).or_else(|| (width..line.len()).find(is_space))
}
