//! Allocation tests for batches. False lengths in the input must not cause large allocations, and
//! reused buffers must avoid allocation altogether (SEC-2 in
//! `crates/storage/tests/known-failures.md`).

mod counting;

use std::hint::black_box;

use corelog_format::{
    BatchBuilder, Expect, Message, Scan, Step, UnverifiedBatch, admit, admit_with, scan,
};
use counting::measure_allocations;

/// Returns a valid batch with the given number of 100-byte messages.
fn build_batch(messages: u32) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    push_messages(&mut builder, messages);
    builder.finish().expect("not empty")
}

fn push_messages(builder: &mut BatchBuilder, messages: u32) {
    for id in 0..messages {
        builder.push(Message::new(&[7; 100]).id(id.into())).expect("it fits");
    }
}

/// Returns batches whose length and count fields are false, including maximum and boundary values.
fn batches_with_forged_lengths() -> Vec<Vec<u8>> {
    let lengths = [0, 255, 1 << 20, 64 << 20, 0x7fff_ffff, 0xffff_ffff, 1 << 63, u64::MAX];
    let counts = [0, 1, 10, 0x7fff_ffff, u32::MAX];
    let mut all = Vec::new();
    for (length, count) in lengths.into_iter().flat_map(|l| counts.map(|c| (l, c))) {
        for keep_real_length in [false, true] {
            let mut bytes = build_batch(3);
            if !keep_real_length {
                bytes[32..40].copy_from_slice(&length.to_le_bytes());
            }
            bytes[48..52].copy_from_slice(&count.to_le_bytes());
            all.push(bytes);
        }
    }
    for field in [32, 36] {
        let mut bytes = build_batch(3);
        bytes[256 + field..256 + field + 4].copy_from_slice(&u32::MAX.to_le_bytes());
        all.push(bytes);
    }
    all
}

#[test]
fn forged_length_and_count_fields_cause_no_large_allocation() {
    for bytes in batches_with_forged_lengths() {
        let admitting = measure_allocations(|| assert!(admit(black_box(&bytes)).is_err()));
        // At most one allocation is allowed, and it is bounded by the real input size.
        assert!(admitting.count <= 1 && admitting.bytes <= bytes.len() as u64, "{admitting:?}");
        let reading = measure_allocations(|| {
            let verified = UnverifiedBatch::split_first(black_box(&bytes))
                .and_then(|(batch, _)| batch.verify());
            assert!(verified.is_err());
            let mut steps = scan(&bytes, 0, Expect::default());
            assert!(matches!(steps.next(), Some(Step::Torn { at: 0, .. })));
            let mut streamed = Scan::new(0, u64::MAX, 0, Expect::default());
            black_box(streamed.next(&bytes));
        });
        assert_eq!(reading.count, 0);
    }
}

#[test]
fn reading_a_batch_allocates_nothing() {
    let bytes = build_batch(500);
    let reading = measure_allocations(|| {
        for _ in 0..3 {
            let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify);
            let batch = batch.expect("a good batch");
            assert_eq!(batch.frames().map(|frame| frame.payload().len()).sum::<usize>(), 50_000);
            black_box(batch.slice(100..400).expect("a good range"));
        }
    });
    assert_eq!(reading.count, 0);
}

#[test]
fn validating_a_batch_allocates_once_or_not_at_all_with_a_reused_buffer() {
    let bytes = build_batch(500);
    let mut scratch = Vec::new();
    let fresh = measure_allocations(|| {
        let mut admitted = admit(&bytes).expect("a good batch");
        black_box(admitted.stamp(1, 2, 3));
        scratch = admitted.into_scratch();
    });
    assert_eq!(fresh.count, 1);
    assert_eq!(fresh.bytes, 44 + 8 * 500, "header fields and one checksum per message");
    let again = measure_allocations(|| {
        let admitted = admit_with(&bytes, std::mem::take(&mut scratch)).expect("a good batch");
        scratch = admitted.into_scratch();
    });
    assert_eq!(again.count, 0);
}

#[test]
fn a_reused_builder_allocates_once_per_batch_or_not_at_all_with_a_reused_output_buffer() {
    let mut builder = BatchBuilder::new();
    push_messages(&mut builder, 300);
    black_box(builder.finish().expect("not empty"));
    let second = measure_allocations(|| {
        push_messages(&mut builder, 300);
        black_box(builder.finish().expect("not empty"));
    });
    assert_eq!(second.count, 1, "the memory of the next batch");

    let mut out = Vec::new();
    for round in 0..3 {
        let swapped = measure_allocations(|| {
            push_messages(&mut builder, 300);
            builder.finish_into(&mut out).expect("not empty");
        });
        // The first two rounds grow both buffers to their final size.
        assert!(round < 2 || swapped.count == 0, "round {round}: {swapped:?}");
    }
}

#[test]
fn a_builder_that_is_used_once_allocates_only_its_batch() {
    let once = measure_allocations(|| {
        let mut builder = BatchBuilder::new();
        push_messages(&mut builder, 1);
        black_box(builder.finish().expect("not empty"));
    });
    assert_eq!(once.count, 1);
}
