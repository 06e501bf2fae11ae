//! Loads the test vectors from `tests/vectors/wire.jsonl`.

use serde_json::Value;

/// One test vector, which is one line of `wire.jsonl`.
pub(crate) struct TestVector {
    pub(crate) line_number: usize,
    pub(crate) type_name: String,
    pub(crate) bytes: Vec<u8>,
    /// The expected decoded value. `None` for an invalid input.
    pub(crate) expected_value: Option<Value>,
    /// For an invalid input, a description of its defect.
    pub(crate) defect_description: String,
}

/// All rows, in order.
pub(crate) fn load_all() -> Vec<TestVector> {
    let text = include_str!("../vectors/wire.jsonl");
    text.lines().enumerate().map(|(index, line)| parse(index + 1, line)).collect()
}

/// Returns the valid rows, except for batches, which have their own tests.
pub(crate) fn valid_non_batch_vectors() -> impl Iterator<Item = TestVector> {
    load_all().into_iter().filter(|row| row.expected_value.is_some() && row.type_name != "batch")
}

fn parse(line: usize, text: &str) -> TestVector {
    let row: Value = serde_json::from_str(text).expect("a JSON object");
    let ok = row["ok"].as_bool().expect("ok is a bool");
    let note = row["note"].as_str().unwrap_or("").to_owned();
    assert_eq!(ok, row.get("value").is_some(), "line {line}");
    TestVector {
        line_number: line,
        type_name: row["type"].as_str().expect("type is a string").to_owned(),
        bytes: unhex(row["hex"].as_str().expect("hex is a string")),
        expected_value: row.get("value").cloned(),
        defect_description: note,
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
