//! Checks that every single-bit error in a batch is detected: each byte is covered by a checksum or
//! must be zero.

use corelog_format::{Expect, FormatError, Step, UnverifiedBatch, admit, scan};

use super::fixtures;

/// Calls `check` with every batch that differs from `batch` in one bit.
fn for_each_bit_flip(batch: &[u8], mut check: impl FnMut(&[u8], usize)) {
    let mut flipped = batch.to_vec();
    for bit in 0..batch.len() * 8 {
        flipped[bit / 8] ^= 1 << (bit % 8);
        check(&flipped, bit);
        flipped[bit / 8] ^= 1 << (bit % 8);
    }
}

fn verify(bytes: &[u8]) -> Result<(), FormatError> {
    UnverifiedBatch::new(bytes).and_then(UnverifiedBatch::verify).map(drop)
}

fn verify_stored(bytes: &[u8]) -> Result<(), FormatError> {
    UnverifiedBatch::new(bytes).and_then(UnverifiedBatch::verify_stored).map(drop)
}

#[test]
fn verification_detects_every_flipped_bit() {
    let stored = fixtures::stamp_batch(fixtures::small_batch(), 3, 42, 1_700_000_000_000_500);
    verify(&stored).expect("unchanged");
    verify_stored(&stored).expect("unchanged");
    for_each_bit_flip(&stored, |bytes, bit| {
        assert!(verify(bytes).is_err(), "bit {bit}");
        assert!(verify_stored(bytes).is_err(), "bit {bit}");
    });
}

#[test]
fn admission_detects_every_flipped_bit() {
    for_each_bit_flip(&fixtures::small_batch(), |bytes, bit| {
        assert!(admit(bytes).is_err(), "bit {bit}")
    });
}

#[test]
fn a_scan_detects_every_flipped_bit() {
    let stored = fixtures::stamp_batch(fixtures::small_batch(), 3, 42, 1_700_000_000_000_500);
    for_each_bit_flip(&stored, |bytes, bit| {
        let steps: Vec<_> = scan(bytes, 0, Expect::default()).collect();
        assert!(matches!(steps[..], [Step::Torn { at: 0, .. }]), "bit {bit}: {steps:?}");
    });
}
