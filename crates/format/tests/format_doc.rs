//! Checks that the field tables in `FORMAT.md` match the definitions in `layout`.

use corelog_format::layout::{self, Field};

const DOCUMENT: &str = include_str!("../FORMAT.md");

/// The name and the fields of each documented record. In the document, the line `<!-- fields: NAME
/// -->` precedes the record's table.
const TABLES: [(&str, &[Field]); 11] = [
    ("batch_header", &layout::batch_header::FIELDS),
    ("frame_header", &layout::frame_header::FIELDS),
    ("index_entry", &layout::index_entry::FIELDS),
    ("offset_record", &layout::offset_record::FIELDS),
    ("manifest", &layout::manifest::FIELDS),
    ("clock_record", &layout::clock_record::FIELDS),
    ("offset_table", &layout::offset_table::FIELDS),
    ("offset_entry", &layout::offset_entry::FIELDS),
    ("journal_head", &layout::journal_head::FIELDS),
    ("journal_group", &layout::journal_group::FIELDS),
    ("journal_record", &layout::journal_record::FIELDS),
];

fn render_table(fields: &[Field]) -> String {
    let head = "| Offset | Size | Field | Type | Meaning |\n| --- | --- | --- | --- | --- |\n";
    let row = |field: &Field| {
        let Field { at, size, name, kind, meaning } = field;
        format!("| {at} | {size} | {name} | {kind} | {meaning} |\n")
    };
    fields.iter().map(row).fold(head.to_owned(), |table, row| table + &row)
}

/// Returns the table after the line `<!-- fields: NAME -->`, up to the next blank line.
fn documented_table(name: &str) -> String {
    let marker = format!("<!-- fields: {name} -->\n");
    let mut parts = DOCUMENT.split(&marker);
    let (_, Some(after), None) = (parts.next(), parts.next(), parts.next()) else {
        panic!("FORMAT.md must hold the line {marker:?} once");
    };
    after.lines().take_while(|line| !line.is_empty()).map(|line| format!("{line}\n")).collect()
}

#[test]
fn documented_field_tables_match_the_code() {
    for (name, fields) in TABLES {
        let expected = render_table(fields);
        let found = documented_table(name);
        assert!(found == expected, "FORMAT.md, {name}: make the table this:\n{expected}");
    }
}

#[test]
fn every_field_table_in_the_format_document_has_a_layout_in_the_code() {
    for line in DOCUMENT.lines().filter(|line| line.starts_with("<!-- fields:")) {
        let checked = TABLES.iter().any(|(name, _)| line == format!("<!-- fields: {name} -->"));
        assert!(checked, "{line} names no table of layout.rs");
    }
}
