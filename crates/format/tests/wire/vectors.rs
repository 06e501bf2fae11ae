//! Tests of the wire vectors: valid inputs must decode to the expected value and round-trip, and
//! invalid inputs must give the expected error.

use corelog_format::{FormatError, FormatErrorKind as Kind};

use super::{codecs, vector_file};

#[test]
fn valid_vectors_decode_to_their_value_and_round_trip() {
    let mut seen = 0;
    for row in vector_file::valid_non_batch_vectors() {
        let codec = codecs::for_type_name(&row.type_name);
        let value = (codec.decode_to_json)(&row.bytes);
        assert_eq!(value.ok(), row.expected_value, "line {}, {}", row.line_number, row.type_name);
        assert_eq!(
            (codec.reencode)(&row.bytes).ok().as_ref(),
            Some(&row.bytes),
            "line {}",
            row.line_number
        );
        seen += 1;
    }
    assert_eq!(seen, 242, "rows of the file");
}

#[test]
fn invalid_vectors_fail_with_the_expected_error() {
    let mut seen = 0;
    for row in vector_file::load_all() {
        if row.expected_value.is_some() || row.type_name == "batch" {
            continue;
        }
        let error = (codecs::for_type_name(&row.type_name).decode_to_json)(&row.bytes).expect_err(
            &format!("line {}, {}: {}", row.line_number, row.type_name, row.defect_description),
        );
        assert!(error.at <= row.bytes.len() as u64, "line {}: {error}", row.line_number);
        assert!(
            error_matches_described_defect(&row.defect_description, &error),
            "line {}, {}: {error}",
            row.line_number,
            row.defect_description
        );
        seen += 1;
    }
    assert_eq!(seen, 186, "rows of the file");
}

/// Whether the error matches the defect described in the vector's note.
fn error_matches_described_defect(note: &str, error: &FormatError) -> bool {
    let field = error.field;
    match (note, error.kind) {
        ("truncated" | "no length" | "truncated key", Kind::Truncated { .. }) => true,
        // A zero byte after a block is parsed as the kind of another key.
        ("trailing byte", Kind::UnknownCode { found: 0 }) => field == "key kind",
        ("duplicate key", Kind::DuplicateKey) => field == "key",
        ("odd field count", Kind::KeyWithoutValue) => true,
        ("not UTF-8" | "key not UTF-8", Kind::NotUtf8) => true,
        ("key kind not string", Kind::KeyNotString { found: 1 }) => field == "key kind",
        ("key kind 0", Kind::UnknownCode { found: 0 }) => field == "key kind",
        ("value kind 0", Kind::UnknownCode { found: 0 }) => field == "value kind",
        ("kind 0", Kind::UnknownCode { found: 0 }) => field.ends_with("kind"),
        ("kind 3", Kind::UnknownCode { found: 3 }) => field.ends_with("kind"),
        ("kind 4", Kind::UnknownCode { found: 4 }) => field.ends_with("kind"),
        ("kind 6", Kind::UnknownCode { found: 6 }) => field.ends_with("kind"),
        ("kind 255", Kind::UnknownCode { found: 255 }) => field.ends_with("kind"),
        ("flag 2", Kind::UnknownCode { found: 2 }) => field.ends_with("flag"),
        ("flag 0 with a value", Kind::Mismatch { expected: 0, .. }) => field == "partition_id",
        (
            "numeric length 3" | "partition id length 3",
            Kind::Mismatch { expected: 4, found: 3 },
        ) => field.ends_with("length"),
        ("numeric length 5", Kind::Mismatch { expected: 4, found: 5 }) => field.ends_with("length"),
        ("balanced with a value", Kind::Mismatch { expected: 0, found: 1 }) => {
            field.ends_with("length")
        }
        (
            "empty" | "empty string" | "empty key" | "length 0",
            Kind::OutOfRange { found: 0, .. },
        ) => field.ends_with("length"),
        ("length 256", Kind::OutOfRange { found: 256, .. }) => field == "value length",
        ("length 2^32-1", Kind::OutOfRange { found: 4_294_967_295, .. }) => field == "value length",
        ("1025 entries", Kind::OutOfRange { found: 1025, max: 1024, .. }) => {
            field == "options entries"
        }
        ("over 100000 bytes", Kind::OutOfRange { max: 100_000, .. }) => field == "options length",
        _ => false,
    }
}
