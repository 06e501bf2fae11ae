//! Tests of admission: accepted and rejected batches, the reported errors, and stamping.

use corelog_format::{
    Admitted, FormatError, FormatErrorKind as Kind, UnverifiedBatch, admit, admit_with,
};
use corelog_io::sim::Rng;

use super::fixtures::{
    self, SECOND_FRAME_START as FRAME_1, frame_starts, put_u32, put_u64, recompute_checksums,
};

/// A modification of the small test batch, and the error that it must cause.
struct RejectionCase {
    description: &'static str,
    corrupt_batch: fn(&mut Vec<u8>),
    expected_error: FormatError,
}

fn rejection_case(
    description: &'static str,
    change: fn(&mut Vec<u8>),
    error: (u64, &'static str, Kind),
) -> RejectionCase {
    RejectionCase {
        description,
        corrupt_batch: change,
        expected_error: FormatError::new(error.0, error.1, error.2),
    }
}

fn rejection_cases() -> Vec<RejectionCase> {
    header_rejection_cases().into_iter().chain(frame_rejection_cases()).collect()
}

fn header_rejection_cases() -> Vec<RejectionCase> {
    let range = |found, min, max| Kind::OutOfRange { found, min, max };
    vec![
        rejection_case(
            "reserved header byte",
            |b| b[100] = 1,
            (100, "reserved", Kind::NotZero { found: 1 }),
        ),
        rejection_case(
            "newer producer",
            |b| b[52..60].fill(3),
            (52, "idempotent_producer", Kind::NotZero { found: 3 }),
        ),
        rejection_case("no messages", |b| put_u32(b, 48, 0), (48, "message_count", range(0, 1, 3))),
        rejection_case(
            "too many for the bytes",
            |b| put_u32(b, 48, 4),
            (48, "message_count", range(4, 1, 3)),
        ),
        rejection_case(
            "one frame fewer",
            |b| put_u32(b, 48, 1),
            (FRAME_1 as u64, "message_count", Kind::Trailing { extra: 54 }),
        ),
        rejection_case(
            "one frame more",
            |b| put_u32(b, 48, 3),
            (403, "frame_header", Kind::Truncated { needed: 48, have: 0 }),
        ),
        rejection_case(
            "shorter than it says",
            |b| put_u64(b, 32, 404),
            (32, "batch_length", Kind::Truncated { needed: 404, have: 403 }),
        ),
        rejection_case(
            "longer than it says",
            |b| put_u64(b, 32, 402),
            (402, "batch_length", Kind::Trailing { extra: 1 }),
        ),
    ]
}

fn frame_rejection_cases() -> Vec<RejectionCase> {
    let range = |found, min, max| Kind::OutOfRange { found, min, max };
    let delta = |expected, found| Kind::Mismatch { expected, found };
    vec![
        rejection_case(
            "payload leaves the batch",
            |b| put_u32(b, FRAME_1 + 36, 7),
            (FRAME_1 as u64 + 36, "payload_length", range(7, 0, 6)),
        ),
        rejection_case(
            "payload of 4 GiB",
            |b| put_u32(b, 256 + 36, u32::MAX),
            (256 + 36, "payload_length", range(u64::from(u32::MAX), 0, 99)),
        ),
        rejection_case(
            "headers leave the batch",
            |b| put_u32(b, FRAME_1 + 32, 1),
            (FRAME_1 as u64 + 32, "user_headers_length", range(1, 0, 0)),
        ),
        rejection_case(
            "reserved frame byte",
            |b| b[256 + 47] = 9,
            (256 + 47, "reserved", Kind::NotZero { found: 9 }),
        ),
        rejection_case(
            "first delta",
            |b| put_u32(b, 256 + 24, 1),
            (256 + 24, "offset_delta", delta(0, 1)),
        ),
        rejection_case(
            "second delta",
            |b| put_u32(b, FRAME_1 + 24, 7),
            (FRAME_1 as u64 + 24, "offset_delta", delta(1, 7)),
        ),
        rejection_case(
            "header kind 0",
            |b| b[256 + 48 + 17] = 0,
            (256 + 48 + 17, "key kind", Kind::UnknownCode { found: 0 }),
        ),
        rejection_case(
            "payload counted as headers",
            |b| (put_u32(b, FRAME_1 + 32, 6), put_u32(b, FRAME_1 + 36, 0)).0,
            (FRAME_1 as u64 + 48 + 1, "key length", range(0x646c_726f, 1, 255)),
        ),
    ]
}

#[test]
fn the_small_batch_fixture_is_valid_and_has_the_expected_length_and_frame_positions() {
    let small = fixtures::small_batch();
    assert_eq!(small.len(), 403);
    assert_eq!(frame_starts(&small), [256, FRAME_1]);
    assert!(admit(&small).is_ok());
}

#[test]
fn each_invalid_batch_is_rejected_with_its_field_and_position() {
    for RejectionCase { description, corrupt_batch: change, expected_error: error } in
        rejection_cases()
    {
        let mut batch = fixtures::small_batch();
        change(&mut batch);
        // Recompute the checksums, so that only the rule under test can reject the batch.
        recompute_checksums(&mut batch);
        assert_eq!(admit(&batch).map(|_| ()), Err(error), "{description}");
    }
}

#[test]
fn checksum_errors_report_their_field_and_position() {
    let small = fixtures::small_batch();
    for position in [256, FRAME_1 + 8, FRAME_1 + 52] {
        let mut batch = small.clone();
        batch[position] ^= 0x40;
        let error = admit(&batch).expect_err("a frame was changed");
        let frame = if position < FRAME_1 { 256 } else { FRAME_1 };
        assert_eq!((error.at, error.field), (frame as u64, "checksum"), "byte {position}");
        assert!(matches!(error.kind, Kind::Checksum { .. }), "{error}");
    }
    for position in [0, 8, 16, 24, 40] {
        let mut batch = small.clone();
        batch[position] ^= 0x40;
        let error = admit(&batch).expect_err("the header was changed");
        assert_eq!((error.at, error.field), (40, "batch_checksum"), "byte {position}");
    }
}

#[test]
fn truncated_input_and_trailing_bytes_are_rejected() {
    let small = fixtures::small_batch();
    for length in 0..small.len() {
        let error = admit(&small[..length]).map(|_| ()).expect_err("cut");
        assert!(matches!(error.kind, Kind::Truncated { .. }), "{length}: {error}");
    }
    let longer = [&small[..], &[0]].concat();
    let error = admit(&longer).map(|_| ()).expect_err("a byte too many");
    assert_eq!(error.kind, Kind::Trailing { extra: 1 });
}

#[test]
fn stamping_overwrites_the_producers_partition_offset_and_timestamp() {
    let clean = fixtures::small_batch();
    let mut dirty = clean.clone();
    for (at, value) in [(0, 77), (8, u64::MAX), (16, 5)] {
        put_u64(&mut dirty, at, value);
    }
    assert!(admit(&dirty).is_err(), "the batch checksum has to agree with what was sent");
    recompute_checksums(&mut dirty);
    let mut admitted = admit(&dirty).expect("stamped fields may have any value");
    assert_eq!(admitted.header().base_offset, u64::MAX);
    let expected = admit(&clean).expect("a good batch").stamp(3, 42, 99);
    assert_eq!(admitted.stamp(3, 42, 99), expected);
}

#[test]
fn a_stamped_batch_verifies_and_keeps_its_frames() {
    let mut random = Rng::new(1);
    for round in 0..100 {
        let sent = fixtures::random_batch(&mut random, 100);
        let mut admitted = admit(&sent).expect("a good batch");
        assert_eq!(admitted.len(), sent.len());
        let header = admitted.stamp(round, round << 40, 1_700_000_000_000_000 + round);
        let stored = [&header[..], &sent[256..]].concat();
        let batch = UnverifiedBatch::new(&stored).and_then(UnverifiedBatch::verify);
        let batch = batch.expect("a stamped batch");
        assert_eq!(batch.header(), admitted.header());
        assert_eq!(batch.header().base_offset, round << 40);
        assert_eq!(batch.header().message_count, admitted.message_count());
        assert!(batch.deltas_are_index());
        // A second stamp completely replaces the first.
        assert_eq!(admitted.stamp(9, 9, 9), admit(&sent).expect("good").stamp(9, 9, 9));
    }
}

/// The expected values were computed from the specification, with an independent implementation of
/// the hash.
#[test]
fn a_built_and_stamped_batch_matches_the_test_vector() {
    use corelog_format::{BatchBuilder, Message};
    let mut builder = BatchBuilder::new();
    let origin = 1_700_000_000_000_000;
    builder.push(Message::new(b"hello").id(1).origin_timestamp(origin)).expect("it fits");
    builder.push(Message::new(b"world!").id(2).origin_timestamp(origin + 250)).expect("it fits");
    let sent = builder.finish().expect("two messages");

    let mut frame_0 = vec![0x8e, 0x5c, 0xa5, 0x9e, 0xdb, 0xbd, 0xbf, 0xb9, 1];
    frame_0.resize(8 + 16 + 12, 0);
    frame_0.extend_from_slice(&[5, 0, 0, 0]);
    frame_0.resize(48, 0);
    frame_0.extend_from_slice(b"hello");
    assert_eq!(sent[256..309], frame_0);
    assert_eq!(sent[309..317], 0x894d_5fd4_f246_4a6b_u64.to_le_bytes());

    let mut admitted = admit(&sent).expect("a good batch");
    assert_eq!(admitted.header().batch_length, 363);
    assert_eq!(admitted.header().batch_checksum, 0xb6f4_7b10_d645_be6b);
    let header = admitted.stamp(3, 42, 1_700_000_000_000_500);
    let mut expected = [0; 256];
    let expected_hex = [
        "0300000000000000",
        "2a00000000000000",
        "f4411e18240a0600",
        "00401e18240a0600",
        "6b01000000000000",
        "c4e9eb96f35c942a",
        "02000000",
    ]
    .concat();
    for (position, byte) in expected.iter_mut().take(52).enumerate() {
        *byte = u8::from_str_radix(&expected_hex[2 * position..2 * position + 2], 16).expect("hex");
    }
    assert_eq!(header, expected);
}

#[test]
fn validating_with_a_reused_scratch_buffer_gives_the_same_stamped_header() {
    let mut random = Rng::new(7);
    let mut scratch = Vec::new();
    for _ in 0..50 {
        let sent = fixtures::random_batch(&mut random, 60);
        let mut fresh = admit(&sent).expect("good");
        let mut reused = admit_with(&sent, scratch).expect("good");
        assert_eq!(reused.stamp(1, 2, 3), fresh.stamp(1, 2, 3));
        scratch = reused.into_scratch();
    }
}

#[test]
fn an_admitted_batch_can_be_sent_to_another_thread() {
    fn assert_send<T: Send + 'static>() {}
    assert_send::<Admitted>();
}
