//! Tests of slices: the new header and the unchanged frames together must form a valid batch.

use corelog_format::{BATCH_HEADER_LEN, Batch, BatchBuilder, Message, UnverifiedBatch};
use corelog_io::sim::Rng;

use super::fixtures::{self, SECOND_FRAME_START, put_u32, recompute_checksums};

fn verified_batch(bytes: &[u8]) -> Batch<'_> {
    UnverifiedBatch::new(bytes).and_then(UnverifiedBatch::verify).expect("a good batch")
}

#[test]
fn every_frame_range_slices_into_a_valid_batch() {
    let mut random = Rng::new(3);
    for _ in 0..6 {
        let stored = fixtures::stamp_batch(fixtures::random_batch(&mut random, 12), 5, 1000, 77);
        let batch = verified_batch(&stored);
        let frames: Vec<_> = batch.frames().collect();
        let count = batch.header().message_count;
        for start in 0..count {
            for end in start + 1..=count {
                let slice = batch.slice(start..end).expect("a good range");
                let together = [&slice.header[..], &stored[slice.frames.clone()]].concat();
                let view = verified_batch(&together);
                assert_eq!(view.header().message_count, end - start);
                assert_eq!(slice.message_count, end - start);
                assert_eq!(view.first_offset(), 1000 + u64::from(start));
                assert_eq!(view.deltas_are_index(), start == 0);
                let selected = &frames[start as usize..end as usize];
                assert!(
                    view.frames().map(|frame| frame.bytes()).eq(selected.iter().map(|f| f.bytes()))
                );
                let was = batch.header();
                let is = view.header();
                assert_eq!(
                    (is.partition_id, is.base_offset, is.base_timestamp, is.origin_timestamp),
                    (was.partition_id, was.base_offset, was.base_timestamp, was.origin_timestamp),
                );
            }
        }
        let whole = batch.slice(0..count).expect("a good range");
        assert_eq!(whole.header, stored[..BATCH_HEADER_LEN]);
        assert_eq!(whole.frames, BATCH_HEADER_LEN..stored.len());
    }
}

#[test]
fn slicing_a_slice_equals_slicing_the_original_batch() {
    let stored = fixtures::stamp_batch(fixtures::random_batch(&mut Rng::new(11), 40), 5, 1000, 77);
    let count = verified_batch(&stored).header().message_count;
    assert!(count > 6, "the seed gives a batch that is long enough");
    let outer = verified_batch(&stored).slice(2..count).expect("a good range");
    let view = [&outer.header[..], &stored[outer.frames.clone()]].concat();
    let inner = verified_batch(&view).slice(1..3).expect("a good range");
    let direct = verified_batch(&stored).slice(3..5).expect("a good range");
    assert_eq!(inner.header, direct.header);
    assert_eq!(view[inner.frames], stored[direct.frames]);
}

#[test]
#[expect(clippy::reversed_empty_ranges, reason = "that is what is refused")]
fn slicing_with_an_empty_or_out_of_bounds_range_returns_none() {
    let small = fixtures::small_batch();
    let batch = verified_batch(&small);
    for range in [0..0, 1..1, 2..2, 1..0, 0..3, 2..3, u32::MAX..u32::MAX, 0..u32::MAX] {
        assert_eq!(batch.slice(range.clone()), None, "{range:?}");
    }
}

/// The expected values were computed from the specification, with an independent implementation of
/// the hash.
#[test]
fn a_slice_header_matches_the_test_vector() {
    let mut builder = BatchBuilder::new();
    let origin = 1_700_000_000_000_000;
    builder.push(Message::new(b"hello").id(1).origin_timestamp(origin)).expect("it fits");
    builder.push(Message::new(b"world!").id(2).origin_timestamp(origin + 250)).expect("it fits");
    let sent = builder.finish().expect("two messages");
    let stored = fixtures::stamp_batch(sent, 3, 42, 1_700_000_000_000_500);
    let slice = verified_batch(&stored).slice(1..2).expect("a good range");
    let together = [&slice.header[..], &stored[slice.frames]].concat();
    let header = *verified_batch(&together).header();
    assert_eq!((header.batch_length, header.message_count, header.base_offset), (310, 1, 42));
    assert_eq!(header.batch_checksum, 0x991f_bfe0_53e0_2a07);
}

#[test]
fn verify_requires_consecutive_offset_deltas() {
    let mut stored = fixtures::small_batch();
    put_u32(&mut stored, 256 + 24, 5);
    put_u32(&mut stored, SECOND_FRAME_START + 24, 7);
    recompute_checksums(&mut stored);
    let unverified = || UnverifiedBatch::new(&stored).expect("whole");
    let error = unverified().verify().expect_err("5, 7");
    assert_eq!((error.at as usize, error.field), (SECOND_FRAME_START + 24, "offset_delta"));
    // `verify_stored` accepts and flags such deltas, because segments of the Iggy server may
    // contain them.
    let batch = unverified().verify_stored().expect("no damage");
    assert!(!batch.deltas_are_index());
    assert_eq!(batch.first_offset(), 5);

    put_u32(&mut stored, SECOND_FRAME_START + 24, 6);
    recompute_checksums(&mut stored);
    let view = UnverifiedBatch::new(&stored).and_then(UnverifiedBatch::verify);
    assert_eq!(view.expect("5, 6").first_offset(), 5);
}

/// A delta of 0 does not count as the successor of `u32::MAX`.
#[test]
fn verify_rejects_offset_deltas_that_wrap_around() {
    let mut stored = fixtures::small_batch();
    put_u32(&mut stored, 256 + 24, u32::MAX);
    put_u32(&mut stored, SECOND_FRAME_START + 24, 0);
    recompute_checksums(&mut stored);
    let view = UnverifiedBatch::new(&stored).and_then(UnverifiedBatch::verify);
    assert_eq!(view.expect_err("wrapped").field, "offset_delta");
}
