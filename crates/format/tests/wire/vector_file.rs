//! Loads the test vectors from `tests/vectors/wire.jsonl`.

use serde_json::Value;

/// One test vector, which is one line of `wire.jsonl`.
pub(crate) struct VectorRow {
    pub(crate) line: usize,
    pub(crate) kind: String,
    pub(crate) bytes: Vec<u8>,
    /// The expected decoded value. `None` for an invalid input.
    pub(crate) value: Option<Value>,
    /// For an invalid input, a description of its defect.
    pub(crate) note: String,
}

/// All rows, in order.
pub(crate) fn all() -> Vec<VectorRow> {
    let text = include_str!("../vectors/wire.jsonl");
    text.lines().enumerate().map(|(index, line)| parse(index + 1, line)).collect()
}

/// Returns the valid rows, except for batches, which have their own tests.
pub(crate) fn valid_rows() -> impl Iterator<Item = VectorRow> {
    all().into_iter().filter(|row| row.value.is_some() && row.kind != "batch")
}

fn parse(line: usize, text: &str) -> VectorRow {
    let row: Value = serde_json::from_str(text).expect("a JSON object");
    let ok = row["ok"].as_bool().expect("ok is a bool");
    let note = row["note"].as_str().unwrap_or("").to_owned();
    assert_eq!(ok, row.get("value").is_some(), "line {line}");
    VectorRow {
        line,
        kind: row["type"].as_str().expect("type is a string").to_owned(),
        bytes: unhex(row["hex"].as_str().expect("hex is a string")),
        value: row.get("value").cloned(),
        note,
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    assert!(text.len().is_multiple_of(2), "odd number of digits");
    let digit = |index| u8::from_str_radix(&text[index..index + 2], 16).expect("hex digits");
    (0..text.len()).step_by(2).map(digit).collect()
}
