//! Checks batch decoding against the test vectors. In every valid vector, each `offset_delta`
//! equals the frame's index, so the vector must pass both `verify` and the stricter `admit`.

use corelog_format::{
    Batch, BatchBuilder, FormatError, FormatErrorKind as Kind, Message, UnverifiedBatch, admit,
};

use super::vector_file::TestVector;
use super::{json, vector_file};

fn batch_test_vectors(valid: bool) -> impl Iterator<Item = TestVector> {
    vector_file::load_all()
        .into_iter()
        .filter(move |row| row.type_name == "batch" && row.expected_value.is_some() == valid)
}

#[test]
fn valid_batch_vectors_decode_to_their_expected_json() {
    let mut seen = 0;
    for row in batch_test_vectors(true) {
        let batch = UnverifiedBatch::new(&row.bytes)
            .and_then(UnverifiedBatch::verify)
            .unwrap_or_else(|error| panic!("line {}: {error}", row.line_number));
        assert_eq!(
            Some(json::batch_to_json(&batch)),
            row.expected_value,
            "line {}",
            row.line_number
        );
        assert!(batch.deltas_are_index(), "line {}", row.line_number);
        assert_eq!(batch.first_offset(), batch.header().base_offset);
        seen += 1;
    }
    assert_eq!(seen, 30, "rows of the file");
}

#[test]
fn restamping_a_batch_with_its_original_values_restores_its_header() {
    for row in batch_test_vectors(true) {
        let mut admitted =
            admit(&row.bytes).unwrap_or_else(|error| panic!("{}: {error}", row.line_number));
        let sent = *admitted.header();
        let other = admitted.stamp(7, 7, 7);
        assert_ne!(other, row.bytes[..256], "line {}", row.line_number);
        let stamped = admitted.stamp(sent.partition_id, sent.base_offset, sent.base_timestamp);
        assert_eq!(stamped, row.bytes[..256], "line {}", row.line_number);
    }
}

/// Rebuilds each batch from its messages. Two fields may differ from the vector:
/// `origin_timestamp`, which the builder always sets to the earliest message's time, and therefore
/// the batch checksum.
#[test]
fn valid_batch_vectors_can_be_rebuilt_from_their_messages() {
    for row in batch_test_vectors(true) {
        let batch = UnverifiedBatch::new(&row.bytes).and_then(UnverifiedBatch::verify);
        let batch = batch.expect("a good row");
        let sent = batch.header();

        let mut builder = BatchBuilder::new();
        for frame in batch.frames() {
            let origin = sent.origin_timestamp + u64::from(frame.timestamp_delta());
            let message = Message::new(frame.payload()).id(frame.id()).origin_timestamp(origin);
            builder.push(message.user_headers(frame.user_headers())).expect("a good message");
        }
        let mut built = builder.finish().expect("a batch of at least one message");
        let mut admitted =
            admit(&built).unwrap_or_else(|error| panic!("{}: {error}", row.line_number));
        built[..256].copy_from_slice(&admitted.stamp(
            sent.partition_id,
            sent.base_offset,
            sent.base_timestamp,
        ));

        let again = UnverifiedBatch::new(&built).and_then(UnverifiedBatch::verify);
        let again = again.expect("a stamped batch verifies");
        let mut expected = row.expected_value.expect("a good row");
        let earliest = sent.origin_timestamp
            + batch.frames().map(|frame| u64::from(frame.timestamp_delta())).min().unwrap_or(0);
        expected["origin_timestamp"] = earliest.into();
        expected["batch_checksum"] = again.header().batch_checksum.to_string().into();
        assert_eq!(json::batch_to_json(&again), expected, "line {}", row.line_number);
        let payloads =
            |of: &Batch<'_>| of.frames().map(|f| f.payload().to_vec()).collect::<Vec<_>>();
        assert_eq!(payloads(&again), payloads(&batch), "line {}", row.line_number);
    }
}

#[test]
fn invalid_batch_vectors_fail_with_the_expected_error() {
    let mut seen = 0;
    for row in batch_test_vectors(false) {
        let line = row.line_number;
        let note = &row.defect_description;
        let error = UnverifiedBatch::new(&row.bytes)
            .and_then(UnverifiedBatch::verify)
            .expect_err(&format!("line {line}: {note}"));
        assert!(error.at <= row.bytes.len() as u64, "line {line}: {error}");
        assert!(
            error_matches_described_defect(note, &error, row.bytes.len()),
            "line {line}, {note}: {error}"
        );
        assert_eq!(admit(&row.bytes).err(), Some(error), "line {line}");
        seen += 1;
    }
    assert_eq!(seen, 91, "rows of the file");
}

fn error_matches_described_defect(note: &str, error: &FormatError, length: usize) -> bool {
    match (note, error.kind) {
        ("truncated", Kind::Truncated { have, .. }) => have == length as u64,
        ("trailing byte", Kind::Trailing { extra: 1 }) => error.at == length as u64 - 1,
        ("reserved header byte", Kind::NotZero { .. }) => (52..256).contains(&error.at),
        // A flipped bit in a frame is detected by the frame checksum, and reported at the frame's
        // start.
        _ => note.strip_prefix("bit ").is_some_and(|rest| {
            let bit = rest.split(' ').next().and_then(|number| number.parse::<u64>().ok());
            bit.is_some_and(|bit| error.at <= bit / 8 || error.field.ends_with("checksum"))
        }),
    }
}
