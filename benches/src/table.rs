//! Lays out the tables of text reports.

use comfy_table::{CellAlignment, Table, presets};

/// Formats a table without borders, and without a final line break. The first column and the last
/// `text_columns` are aligned to the left, and the others to the right.
pub(crate) fn format_table<const COLUMNS: usize>(
    heading: [&str; COLUMNS],
    text_columns: usize,
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(heading).add_rows(rows);
    for (number, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 3));
        if (1..COLUMNS - text_columns).contains(&number) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}
