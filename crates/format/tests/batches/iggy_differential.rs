//! Differential tests against the Iggy reference implementation. Valid batches are mutated, and
//! their checksums are recomputed so that the later checks are reached. Both implementations must
//! agree, except that Iggy also accepts batches without messages, any `offset_delta`, malformed
//! user headers, and trailing bytes.

use corelog_format::{Batch, FormatError, UnverifiedBatch};
use corelog_io::sim::Rng;
use iggy_binary_protocol::batch::{
    BatchIntegrity, BatchRef, decode_batch_slice, decode_batch_slice_with,
};

use super::fixtures::{self, frame_starts, put_u32, put_u64, recompute_checksums, u32_at};

/// Whether a batch that the reference implementation accepts violates the specification. This
/// parses the bytes independently, and relies on the reference having validated the lengths.
fn violates_specification(bytes: &[u8]) -> bool {
    let length = u64::from_le_bytes(bytes[32..40].try_into().expect("eight bytes"));
    let batch = &bytes[..length as usize];
    let starts = frame_starts(batch);
    let deltas: Vec<u64> = starts.iter().map(|at| u64::from(u32_at(batch, at + 24))).collect();
    bytes.len() as u64 != length
        || starts.is_empty()
        || deltas.windows(2).any(|pair| pair[0] + 1 != pair[1])
        || starts.iter().any(|&at| {
            let payload_end = at + 48 + u32_at(batch, at + 36) as usize;
            let end = payload_end + u32_at(batch, at + 32) as usize;
            !user_headers_are_well_formed(&batch[payload_end..end])
        })
}

fn user_headers_are_well_formed(mut block: &[u8]) -> bool {
    let mut fields = 0;
    while !block.is_empty() {
        if block.len() < 6 || block[0] == 0 {
            return false;
        }
        let length = u32_at(block, 1) as usize;
        if length == 0 || length > 255 || block.len() < 5 + length {
            return false;
        }
        block = &block[5 + length..];
        fields += 1;
    }
    fields % 2 == 0
}

fn verify_with_corelog(bytes: &[u8]) -> Result<Batch<'_>, FormatError> {
    UnverifiedBatch::new(bytes).and_then(UnverifiedBatch::verify)
}

fn assert_same_content(ours: &Batch<'_>, theirs: &BatchRef<'_>) {
    let a = ours.header();
    let b = &theirs.header;
    assert_eq!(a.partition_id, b.partition_id);
    assert_eq!(a.base_offset, b.base_offset);
    assert_eq!(a.base_timestamp, b.base_timestamp);
    assert_eq!(a.origin_timestamp, b.origin_timestamp);
    assert_eq!(a.batch_length, b.batch_length);
    assert_eq!(a.batch_checksum, b.batch_checksum);
    assert_eq!(a.message_count, b.message_count);
    assert_eq!(ours.frames().len(), theirs.iter().count());
    for (frame, message) in ours.frames().zip(theirs.iter()) {
        assert_eq!(frame.checksum(), message.header.checksum);
        assert_eq!(frame.id(), message.header.id);
        assert_eq!(frame.offset_delta(), message.header.offset_delta);
        assert_eq!(frame.timestamp_delta(), message.header.timestamp_delta);
        assert_eq!(frame.payload(), message.payload);
        assert_eq!(frame.user_headers().bytes(), message.user_headers);
    }
}

/// Applies one random change of the kind that a hostile or faulty peer could make.
fn mutate(batch: &mut Vec<u8>, random: &mut Rng) {
    let starts = frame_starts(batch);
    let pick = |random: &mut Rng| match starts.len() as u64 {
        0 => 256,
        count => starts[random.below(count) as usize],
    };
    let near = |value: u32, random: &mut Rng| match random.below(6) {
        0 => 0,
        1 => u32::MAX,
        2 => value.wrapping_add(1),
        3 => value.wrapping_sub(1),
        4 => value ^ (1 << random.below(32)),
        _ => random.next_u64() as u32,
    };
    if batch.len() < 304 {
        batch.extend_from_slice(&random.bytes(304));
        return;
    }
    match random.below(12) {
        0 => {
            let count = near(u32_at(batch, 48), random);
            put_u32(batch, 48, count);
        }
        1 => {
            let length = near(u32_at(batch, 32), random);
            put_u64(batch, 32, u64::from(length) << (32 * random.below(2)));
        }
        2 => {
            let field = [0, 8, 16, 24][random.below(4) as usize];
            put_u64(batch, field, random.next_u64());
        }
        3 => batch[52 + random.below(204) as usize] = random.below(2) as u8,
        4..=6 => {
            // One of `offset_delta`, `timestamp_delta`, `user_headers_length`, `payload_length` or
            // the reserved bytes.
            let field = pick(random) + 24 + 4 * random.below(6) as usize;
            if field + 4 <= batch.len() {
                let value = near(u32_at(batch, field), random);
                put_u32(batch, field, value);
            }
        }
        7 => move_bytes_between_payload_and_headers(batch, pick(random), random),
        8 => batch.truncate(random.below(batch.len() as u64 + 1) as usize),
        9 => {
            let extra = random.below(60) as usize;
            let bytes = random.bytes(extra);
            batch.extend_from_slice(&bytes);
        }
        10 => {
            let index = random.below(batch.len() as u64) as usize;
            batch[index] ^= 1 << random.below(8);
        }
        _ => drop_or_repeat_a_frame(batch, pick(random), random),
    }
}

/// Moves the boundary between a frame's payload and its user headers, keeping the frame's total
/// length.
fn move_bytes_between_payload_and_headers(batch: &mut [u8], frame: usize, random: &mut Rng) {
    if frame + 48 > batch.len() {
        return;
    }
    let body = u64::from(u32_at(batch, frame + 32)) + u64::from(u32_at(batch, frame + 36));
    let headers = random.below(body + 1);
    put_u32(batch, frame + 32, headers as u32);
    put_u32(batch, frame + 36, (body - headers) as u32);
}

/// Removes or duplicates a frame. In half of the cases, the header's count and length are updated
/// to match.
fn drop_or_repeat_a_frame(batch: &mut Vec<u8>, frame: usize, random: &mut Rng) {
    let starts = frame_starts(batch);
    let Some(index) = starts.iter().position(|&start| start == frame) else { return };
    let end = starts.get(index + 1).copied().unwrap_or(batch.len());
    let copy = batch[frame..end].to_vec();
    let count = u32_at(batch, 48);
    let count = if random.below(2) == 0 {
        batch.drain(frame..end);
        count.wrapping_sub(1)
    } else {
        batch.splice(end..end, copy);
        count.wrapping_add(1)
    };
    if random.below(2) == 0 {
        put_u32(batch, 48, count);
        let length = batch.len() as u64;
        put_u64(batch, 32, length);
    }
}

#[test]
fn corelog_and_iggy_agree_on_mutated_batches() {
    let mut random = Rng::new(0x5eed);
    let mut accepted = 0;
    let mut refused = 0;
    let mut accepted_only_by_iggy = 0;
    for round in 0..40_000_u64 {
        let sent = fixtures::random_batch(&mut random, 4);
        let mut batch = fixtures::stamp_batch(sent, random.below(9), random.below(1 << 40), round);
        for _ in 0..=random.below(3) {
            mutate(&mut batch, &mut random);
        }
        if round % 8 != 0 {
            recompute_checksums(&mut batch);
        }
        let theirs = decode_batch_slice(&batch);
        match (verify_with_corelog(&batch), &theirs) {
            (Ok(ours), Ok(theirs)) => {
                assert!(!violates_specification(&batch), "round {round}: we let it through too");
                assert_same_content(&ours, theirs);
                accepted += 1;
            }
            (Err(_), Err(_)) => refused += 1,
            (Err(error), Ok(_)) => {
                assert!(
                    violates_specification(&batch),
                    "round {round}: we refuse a good batch: {error}"
                );
                accepted_only_by_iggy += 1;
            }
            (Ok(_), Err(error)) => panic!("round {round}: we accept what they refuse: {error}"),
        }
        assert_layout_checks_agree(&batch, round);
    }
    // Each of the three outcomes must occur often, or the test proves nothing.
    let least = accepted.min(refused).min(accepted_only_by_iggy);
    assert!(
        least > 2_000,
        "accepted {accepted}, refused {refused}, let through {accepted_only_by_iggy}"
    );
}

/// Asserts that the layout-only checks of both implementations agree, except that Iggy accepts a
/// batch without messages.
fn assert_layout_checks_agree(batch: &[u8], round: u64) {
    let ours = UnverifiedBatch::split_first(batch).and_then(|(batch, _)| batch.verify_layout());
    let theirs = decode_batch_slice_with(batch, BatchIntegrity::LayoutOnly);
    match (ours, theirs) {
        (Ok(ours), Ok(theirs)) => assert_same_content(&ours, &theirs),
        (Err(_), Err(_)) => {}
        (Err(error), Ok(theirs)) => {
            assert_eq!(theirs.message_count(), 0, "round {round}: only we refuse: {error}");
        }
        (Ok(_), Err(error)) => panic!("round {round}: only they refuse: {error}"),
    }
}

#[test]
fn corelog_and_iggy_decode_slices_identically() {
    let mut random = Rng::new(21);
    for _ in 0..200 {
        let stored = fixtures::stamp_batch(fixtures::random_batch(&mut random, 20), 1, 500, 9);
        let batch = verify_with_corelog(&stored).expect("a good batch");
        let count = u64::from(batch.header().message_count);
        let start = random.below(count);
        let end = start + 1 + random.below(count - start);
        let slice = batch.slice(start as u32..end as u32).expect("a good range");
        let view = [&slice.header[..], &stored[slice.frames]].concat();
        let theirs = decode_batch_slice(&view).expect("they accept it");
        assert_same_content(&verify_with_corelog(&view).expect("we accept it"), &theirs);
    }
}
