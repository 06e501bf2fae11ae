//! The layout of `ls --summary`: a name and then right-aligned numbers in each row.

use std::io;

use unicode_width::UnicodeWidthStr;

use crate::output::json::DynWriter;
use crate::output::line_wrap::wrap_lines;
use crate::output::style::{Colour, Style};

/// The terminal columns that the summary may take without `--wide`.
pub(super) const NARROW_WIDTH: usize = 80;
const NOTE_INDENT: &str = "  ";

pub(super) struct Row {
    pub(super) name: String,
    /// ASCII text, with the same number of cells in each row.
    pub(super) cells: Vec<String>,
}

/// Prints within `width` terminal columns.
pub(super) struct SummaryTable<'a> {
    pub(super) out: DynWriter<'a>,
    pub(super) style: Style,
    pub(super) width: usize,
}

impl SummaryTable<'_> {
    /// Prints `rows`, of which the first has the titles and the last the total. A name that does
    /// not fit beside its numbers goes above them, so that no name is shortened.
    pub(super) fn print_rows(&mut self, rows: &[Row]) -> io::Result<()> {
        let Some(titles) = rows.first() else { return Ok(()) };
        let widths = Vec::from_iter(
            (0..titles.cells.len())
                .map(|column| rows.iter().map(|row| row.cells[column].len()).max().unwrap_or(0)),
        );
        let left_for_names =
            |gap: usize| self.width.saturating_sub(widths.iter().map(|it| gap + it).sum());
        let gap = if left_for_names(2) >= titles.name.len() { 2 } else { 1 };
        let names = rows.iter().map(|row| row.name.width());
        let name_width = names.filter(|it| *it <= left_for_names(gap)).max().unwrap_or(0);
        for (index, Row { name, cells }) in rows.iter().enumerate() {
            let is_bold = index == 0 || index == rows.len() - 1;
            let style = if is_bold { self.style } else { Style::default() };
            let mut line = String::new();
            if name.width() <= name_width {
                line += name;
            } else {
                for part in wrap(name, self.width) {
                    writeln!(self.out, "{}", style.paint(Colour::Title, part))?;
                }
            }
            line += &" ".repeat(name_width - line.width());
            line.extend(
                cells.iter().zip(&widths).map(|(cell, it)| format!("{cell:>0$}", gap + it)),
            );
            writeln!(self.out, "{}", style.paint(Colour::Title, line.trim_end()))?;
        }
        Ok(())
    }

    /// Prints `subject: details` below the table, with the details on indented lines if necessary.
    pub(super) fn print_note(&mut self, subject: &str, details: &str) -> io::Result<()> {
        let line = format!("{subject}: {details}");
        if line.width() <= self.width {
            return writeln!(self.out, "{line}");
        }
        wrap(&format!("{subject}:"), self.width).try_for_each(|it| writeln!(self.out, "{it}"))?;
        wrap(details, self.width - NOTE_INDENT.len())
            .try_for_each(|it| writeln!(self.out, "{NOTE_INDENT}{it}"))
    }
}

/// Splits `text` into lines of at most `width` terminal columns. A character takes up to two.
fn wrap(text: &str, width: usize) -> impl Iterator<Item = &str> {
    wrap_lines(text, width).flat_map(move |line| {
        wrap_lines(line, if line.width() > width { width / 2 } else { width })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_columns_with_large_numbers_fit() {
        let row = |name: &str, cells: &str| Row {
            name: name.to_owned(),
            cells: cells.split(',').map(String::from).collect(),
        };
        let numbers = "100000,9999999,999999999999,99.9 TB,99.9 GB,99.9 TB,99.9 MB,unknown";
        let titles = "PARTS,SEGS,MESSAGES,MSG BYTES,PREALLOC,ON DISK,JOURNALED,EVICTED";
        let rows =
            [row("STREAM/TOPIC", titles), row("shop/orders", numbers), row("total", numbers)];
        let mut out = Vec::new();
        let mut table =
            SummaryTable { out: &mut out, style: Style::default(), width: NARROW_WIDTH };
        table.print_rows(&rows).expect("written");
        let expected = "\
STREAM/TOPIC
       PARTS    SEGS     MESSAGES MSG BYTES PREALLOC ON DISK JOURNALED EVICTED
shop/orders
      100000 9999999 999999999999   99.9 TB  99.9 GB 99.9 TB   99.9 MB unknown
total 100000 9999999 999999999999   99.9 TB  99.9 GB 99.9 TB   99.9 MB unknown
";
        assert_eq!(String::from_utf8(out).expect("ASCII"), expected);
    }
}
