//! Checks that zero is an ordinary value in every field of a batch, including checksums, and never
//! means "absent" (REC-13 in `crates/storage/tests/known-failures.md`).

use corelog_format::checksum::xxh3;
use corelog_format::{BatchBuilder, Expect, Message, Step, UnverifiedBatch, admit, scan};

use super::fixtures::{self, recompute_checksums};
use super::zero_hash::{XXH3_SECRET_PREFIX, force_zero_hash};

/// Returns a batch with one message, whose id is chosen to make the frame checksum 0.
fn batch_with_zero_frame_checksum() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.push(Message::new(&[0; 24])).expect("it fits");
    let mut batch = builder.finish().expect("one message");
    force_zero_hash(&mut batch, 256 + 8, XXH3_SECRET_PREFIX, |batch| xxh3(&batch[256 + 8..]));
    recompute_checksums(&mut batch);
    assert_eq!(batch[256..264], [0; 8]);
    batch
}

/// Like `batch_with_zero_frame_checksum`, but the partition id and base offset are chosen to make
/// the batch checksum 0 too.
fn batch_with_both_checksums_zero() -> Vec<u8> {
    let mut batch = batch_with_zero_frame_checksum();
    force_zero_hash(&mut batch, 0, XXH3_SECRET_PREFIX, |batch| {
        xxh3(&[&batch[..40], &batch[48..52], &batch[256..264]].concat())
    });
    recompute_checksums(&mut batch);
    assert_eq!(batch[40..48], [0; 8]);
    batch
}

fn scan_steps(file: &[u8]) -> Vec<Step<'_>> {
    scan(file, 0, Expect::default()).collect()
}

#[test]
fn a_batch_whose_correct_checksum_is_zero_is_accepted() {
    for batch in [batch_with_zero_frame_checksum(), batch_with_both_checksums_zero()] {
        assert!(admit(&batch).is_ok());
        let verified = UnverifiedBatch::new(&batch).and_then(UnverifiedBatch::verify);
        assert_eq!(verified.expect("good").frames().next().expect("one frame").checksum(), 0);
        for zeros in [0, 100, 10_000] {
            let mut file = batch.clone();
            file.resize(batch.len() + zeros, 0);
            let steps = scan_steps(&file);
            let end = batch.len() as u64;
            assert!(
                matches!(steps[..], [Step::Batch { at: 0, .. }, Step::End { at }] if at == end),
                "{steps:?}"
            );
        }
    }
}

/// A stored checksum of 0 is compared like any other.
#[test]
fn a_zeroed_checksum_does_not_disable_verification() {
    let mut batch = fixtures::small_batch();
    batch[40..48].fill(0);
    assert!(admit(&batch).is_err());
    let mut batch = fixtures::small_batch();
    batch[256..264].fill(0);
    assert!(UnverifiedBatch::new(&batch).and_then(UnverifiedBatch::verify).is_err());
}

#[test]
fn a_batch_with_zero_ids_offsets_and_timestamps_is_valid() {
    let mut builder = BatchBuilder::new();
    for _ in 0..3 {
        builder.push(Message::new(b"").id(0).origin_timestamp(0)).expect("it fits");
    }
    let stored = fixtures::stamp_batch(builder.finish().expect("three messages"), 0, 0, 0);
    assert_eq!(stored[..32], [0; 32]);
    let mut file = stored.clone();
    file.resize(stored.len() + 4096, 0);
    let steps = scan_steps(&file);
    assert!(matches!(steps[..], [Step::Batch { .. }, Step::End { .. }]), "{steps:?}");
}
