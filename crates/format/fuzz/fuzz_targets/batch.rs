//! Fuzzes batches, both raw and with repaired checksums. Each verification level must imply the
//! weaker ones, `admit` must agree with `verify`, and a valid batch must survive slicing and
//! reassembly.
#![no_main]

use corelog_format::{Batch, BatchHeader, FormatError, UnverifiedBatch, admit};
use corelog_format_fuzz::{RepairOptions, repair_batch};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    assert_batch_invariants(input, 0, 0);
    if let Some((&[flags, delta, from, to], batch)) = input.split_first_chunk::<4>() {
        let mut batch = batch.to_vec();
        repair_batch(&mut batch, RepairOptions::from([flags, delta]));
        assert_batch_invariants(&batch, u32::from(from), u32::from(to));
    }
});

fn assert_batch_invariants(bytes: &[u8], from: u32, to: u32) {
    let read = || UnverifiedBatch::new(bytes);
    let strict = read().and_then(UnverifiedBatch::verify);
    let stored = read().and_then(UnverifiedBatch::verify_stored);
    let layout = read().and_then(UnverifiedBatch::verify_layout);
    let admitted = admit(bytes);
    let errors = [strict.err(), stored.err(), layout.err(), admitted.as_ref().err().copied()];
    errors.into_iter().flatten().for_each(|error| assert_error_within_input(&error, bytes));

    assert!(strict.is_err() || stored.is_ok(), "stored is weaker than strict");
    assert!(stored.is_err() || layout.is_ok(), "layout is weaker than stored");
    let as_sent = strict.is_ok_and(|batch| batch.deltas_are_index());
    assert_eq!(admitted.is_ok(), as_sent, "admission is strict, from delta 0");
    if let Ok(batch) = stored {
        let in_order = batch.frames().enumerate().all(|(index, frame)| {
            Some(frame.offset_delta()) == expected_offset_delta(&batch, index)
        });
        assert_eq!(strict.is_ok(), in_order && batch.user_headers_well_formed());
    }
    if let Ok(batch) = layout {
        assert_frames_cover_batch(&batch, bytes);
    }
    if let Ok(batch) = strict {
        assert_slice_is_valid(&batch, from, to);
    }
    if let Ok(mut admitted) = admitted {
        assert_eq!(admitted.len(), bytes.len());
        let stamped = admitted.stamp(1, 1 << 40, u64::MAX);
        let whole = [&stamped[..], &bytes[256..]].concat();
        let batch = UnverifiedBatch::new(&whole).and_then(UnverifiedBatch::verify);
        let header = *batch.expect("a stamped batch verifies").header();
        assert_eq!((header.partition_id, header.base_offset), (1, 1 << 40));
        assert_eq!(header.base_timestamp, u64::MAX);
    }
}

fn assert_error_within_input(error: &FormatError, bytes: &[u8]) {
    assert!(error.at <= bytes.len() as u64, "{error}");
}

fn expected_offset_delta(batch: &Batch<'_>, index: usize) -> Option<u32> {
    let first = batch.frames().next()?.offset_delta();
    first.checked_add(u32::try_from(index).ok()?)
}

/// Asserts that the header and the frames cover the batch exactly, without gaps or trailing bytes.
fn assert_frames_cover_batch(batch: &Batch<'_>, bytes: &[u8]) {
    assert_eq!(batch.bytes(), bytes);
    assert_eq!(batch.header().encode(), bytes[..256]);
    assert_eq!(BatchHeader::parse(bytes).as_ref(), Ok(batch.header()));
    let mut at = 256;
    for frame in batch.frames() {
        let length = frame.bytes().len();
        assert_eq!(frame.bytes(), &bytes[at..at + length]);
        assert_eq!(48 + frame.payload().len() + frame.user_headers().bytes().len(), length);
        at += length;
    }
    assert_eq!(at, bytes.len());
    assert_eq!(batch.frames().len(), batch.header().message_count as usize);

    let longer = [bytes, b"next"].concat();
    let (_, rest) = UnverifiedBatch::split_first(&longer).expect("the same batch");
    assert_eq!(rest, b"next");
}

/// Asserts that a range of frames can be sliced into a valid batch with identical frames.
fn assert_slice_is_valid(batch: &Batch<'_>, from: u32, to: u32) {
    let count = batch.header().message_count;
    let Some(slice) = batch.slice(from..to) else {
        assert!(from >= to || to > count, "{from}..{to} of {count}");
        return;
    };
    let whole = [&slice.header[..], &batch.bytes()[slice.frames.clone()]].concat();
    let part = UnverifiedBatch::new(&whole).and_then(UnverifiedBatch::verify);
    let part = part.expect("a slice verifies");
    assert_eq!(part.header().message_count, slice.message_count);
    let frames = batch.frames().skip(from as usize).take((to - from) as usize);
    assert!(part.frames().map(|frame| frame.bytes()).eq(frames.map(|frame| frame.bytes())));
    if from == 0 && to == count {
        assert_eq!(whole, batch.bytes());
    }
}
