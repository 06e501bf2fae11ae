//! Scans of damaged segments. Each must return all intact batches before the damage, then one
//! `Torn`, `Corrupt` or `End`. The cases come from failures of other logs; the REC numbers refer to
//! `crates/storage/tests/known-failures.md`.

use corelog_format::{Expect, FormatErrorKind as Kind, Step, scan};
use corelog_io::sim::Rng;

use super::fixtures::{self, put_u32, put_u64, recompute_checksums};

/// Returns a segment of `count` batches, and the positions of its batch boundaries, including the
/// end of the last batch.
pub(crate) fn random_segment_and_boundaries(
    random: &mut Rng,
    count: u64,
    messages_max: u64,
) -> (Vec<u8>, Vec<usize>) {
    let mut file = Vec::new();
    let mut starts = vec![0];
    let mut offset = 100;
    for index in 0..count {
        let batch = fixtures::stamp_batch(
            fixtures::random_batch(random, messages_max),
            3,
            offset,
            1000 + index,
        );
        offset += u64::from(fixtures::u32_at(&batch, 48));
        file.extend_from_slice(&batch);
        starts.push(file.len());
    }
    (file, starts)
}

pub(crate) fn segment_start_expectations() -> Expect {
    Expect { partition_id: Some(3), next_offset: Some(100), ..Expect::default() }
}

/// Scans `file` and asserts the general invariants: batches are contiguous from byte 0, and exactly
/// one final step follows. Returns the number of batches and the final step.
fn scan_batch_count_and_final_step(file: &[u8], durable_to: u64) -> (usize, Step<'_>) {
    let steps: Vec<Step<'_>> = scan(file, durable_to, segment_start_expectations()).collect();
    let (last, batches) = steps.split_last().expect("a final step");
    let mut end = 0;
    for step in batches {
        let Step::Batch { at, batch, .. } = step else { panic!("{step:?} before the final step") };
        assert_eq!(*at, end);
        assert_eq!(batch.bytes(), &file[end as usize..][..batch.bytes().len()]);
        end += batch.bytes().len() as u64;
    }
    let (Step::Torn { at, .. } | Step::Corrupt { at, .. } | Step::End { at }) = last else {
        panic!("{last:?} cannot be the final step");
    };
    assert_eq!(*at, end, "the final step is at the end of the last batch");
    (batches.len(), *last)
}

/// The last batch spans several pages, and any subset of them was not written. Tested with and
/// without preallocated zeros after it. See REC-5 and REC-26 in `known-failures.md`.
#[test]
fn any_missing_pages_of_the_last_batch_are_a_torn_tail() {
    let mut random = Rng::new(5);
    let (head, starts) = random_segment_and_boundaries(&mut random, 2, 8);
    let mut builder = corelog_format::BatchBuilder::new();
    for _ in 0..10 {
        let payload: Vec<u8> = random.bytes(1800).into_iter().map(|byte| byte | 1).collect();
        builder.push(corelog_format::Message::new(&payload)).expect("it fits");
    }
    let offset = 100
        + u64::from(fixtures::u32_at(&head, 48))
        + u64::from(fixtures::u32_at(&head[starts[1]..], 48));
    let last = fixtures::stamp_batch(builder.finish().expect("ten messages"), 3, offset, 2000);
    let start = head.len();
    let whole = [&head[..], &last[..]].concat();
    assert_eq!(scan_batch_count_and_final_step(&whole, 0).0, 3);

    for page in [4096, 512] {
        let pages = start / page..whole.len().div_ceil(page);
        assert!(pages.len() >= 5, "the batch spans several pages");
        let subsets = if page == 4096 { 1 << pages.len() } else { 4000 };
        for subset in 1..subsets {
            let lost = if page == 4096 { subset } else { random.next_u64() | 1 << (subset % 36) };
            let mut file = whole.clone();
            for (index, page_index) in pages.clone().enumerate() {
                if lost >> index & 1 == 1 {
                    let end = ((page_index + 1) * page).min(file.len());
                    // The part of the page before this batch was already durable, or was rewritten
                    // unchanged.
                    file[(page_index * page).max(start)..end].fill(0);
                }
            }
            let intact = file == whole;
            for zeros in [0, 3 * 4096 - whole.len() % 4096] {
                file.resize(whole.len() + zeros, 0);
                let (batches, last) = scan_batch_count_and_final_step(&file, start as u64);
                if intact {
                    assert_eq!(batches, 3, "nothing was lost");
                } else if file[start..].iter().all(|&byte| byte == 0) {
                    assert_eq!((batches, clean_end_position(last)), (2, Some(start as u64)));
                } else {
                    assert_eq!(batches, 2, "{page} {lost:b}");
                    assert!(matches!(last, Step::Torn { .. }), "{page} {lost:b}: {last:?}");
                }
                file.truncate(whole.len());
            }
        }
    }
}

fn clean_end_position(step: Step<'_>) -> Option<u64> {
    match step {
        Step::End { at } => Some(at),
        _ => None,
    }
}

/// The lengths include values with the top bit set. Each is tested with the original and with a
/// recomputed batch checksum. See REC-8 and REC-14 in `known-failures.md`.
#[test]
fn a_garbage_length_in_the_last_batch_is_reported_as_a_torn_tail() {
    let (head, starts) = random_segment_and_boundaries(&mut Rng::new(8), 2, 6);
    let start = starts[1];
    let real_length = (head.len() - start) as u64;
    let lengths = [
        0,
        1,
        255,
        256,
        303,
        real_length - 1,
        real_length + 1,
        0x7fff_ffff,
        0xffff_ffff,
        1 << 31,
        1 << 32,
        head.len() as u64 + 1,
        64 << 20,
        (64 << 20) + 1,
        1 << 63,
        (1 << 63) | real_length,
        u64::MAX,
        u64::MAX - start as u64,
        u64::MAX - start as u64 + 1,
    ];
    for length in lengths {
        for right_checksum in [false, true] {
            let mut file = head.clone();
            put_u64(&mut file, start + 32, length);
            if right_checksum {
                recompute_checksums(&mut file[start..]);
            }
            let (batches, last) = scan_batch_count_and_final_step(&file, start as u64);
            assert_eq!(batches, 1, "{length}");
            assert!(matches!(last, Step::Torn { .. }), "{length}: {last:?}");
        }
    }
}

/// The message count must be checked against the batch length before it is used. See REC-8 in
/// `known-failures.md`.
#[test]
fn a_garbage_message_count_in_the_last_batch_is_reported_as_a_torn_tail() {
    let (head, starts) = random_segment_and_boundaries(&mut Rng::new(9), 2, 6);
    let start = starts[1];
    let count = fixtures::u32_at(&head, start + 48);
    for found in [0, count - 1, count + 1, 0x7fff_ffff, 1 << 31, u32::MAX] {
        let mut file = head.clone();
        put_u32(&mut file, start + 48, found);
        recompute_checksums(&mut file[start..]);
        let (batches, last) = scan_batch_count_and_final_step(&file, start as u64);
        assert_eq!(batches, 1, "{found}");
        assert!(matches!(last, Step::Torn { .. }), "{found}: {last:?}");
    }
}

/// The smallest valid batch is accepted, and a batch without messages is treated as a torn tail.
/// See REC-34 in `known-failures.md`.
#[test]
fn a_batch_without_messages_is_invalid_but_an_empty_message_is_valid() {
    let mut builder = corelog_format::BatchBuilder::new();
    builder.push(corelog_format::Message::new(b"")).expect("it fits");
    let smallest = fixtures::stamp_batch(builder.finish().expect("one message"), 3, 100, 1);
    assert_eq!(smallest.len(), 256 + 48);
    assert_eq!(scan_batch_count_and_final_step(&smallest, 0).0, 1);

    let mut empty = smallest[..256].to_vec();
    put_u64(&mut empty, 32, 256);
    put_u32(&mut empty, 48, 0);
    recompute_checksums(&mut empty);
    let mut next = smallest.clone();
    put_u64(&mut next, 8, 101);
    put_u64(&mut next, 16, 2);
    recompute_checksums(&mut next);
    for (file, batches) in [
        (empty.clone(), 0),
        ([&smallest[..], &empty].concat(), 1),
        ([&smallest[..], &empty, &next].concat(), 1),
        ([&smallest[..], &next].concat(), 2),
    ] {
        let (found, last) = scan_batch_count_and_final_step(&file, 0);
        assert_eq!(found, batches);
        assert_eq!(matches!(last, Step::Torn { .. }), file.len() > batches * smallest.len());
    }
}

/// The file is truncated at every byte, with and without zeros after the truncation point. See
/// REC-35 in `known-failures.md`.
#[test]
fn a_file_truncated_at_any_byte_keeps_its_complete_batches() {
    let (file, starts) = random_segment_and_boundaries(&mut Rng::new(35), 3, 3);
    for truncated_at in 0..=file.len() {
        let whole = starts.iter().filter(|&&start| start <= truncated_at).count() - 1;
        let (batches, last) = scan_batch_count_and_final_step(&file[..truncated_at], 0);
        assert_eq!(batches, whole, "cut at {truncated_at}");
        assert_eq!(
            clean_end_position(last).is_some(),
            starts.contains(&truncated_at),
            "cut at {truncated_at}: {last:?}"
        );

        let mut padded = file[..truncated_at].to_vec();
        padded.resize(truncated_at + 700, 0);
        let rest_is_zero = file[starts[whole]..truncated_at].iter().all(|&byte| byte == 0);
        let (batches, last) = scan_batch_count_and_final_step(&padded, 0);
        // If only zeros were truncated from a batch, the zero padding makes it complete again.
        let batches_expected = starts.iter().filter(|&&start| {
            start <= truncated_at || file[truncated_at..start].iter().all(|&byte| byte == 0)
        });
        assert_eq!(batches, batches_expected.count() - 1, "cut at {truncated_at}, padded");
        if batches == whole {
            assert_eq!(
                clean_end_position(last).is_some(),
                rest_is_zero,
                "cut at {truncated_at}, padded: {last:?}"
            );
        }
    }
}

/// Data after zeros means that the log did not end cleanly. The torn tail begins at the first zero.
#[test]
fn zeros_followed_by_data_are_a_torn_tail() {
    let (file, _) = random_segment_and_boundaries(&mut Rng::new(4), 2, 3);
    for zeros in [1, 255, 256, 257, 4096, 300_000] {
        for trailing_data in [&[1][..], &file] {
            let mut bytes = file.clone();
            bytes.resize(file.len() + zeros, 0);
            bytes.extend_from_slice(trailing_data);
            let (batches, last) = scan_batch_count_and_final_step(&bytes, 0);
            let Step::Torn { at, why } = last else { panic!("{zeros}: {last:?}") };
            assert_eq!((batches, at), (2, file.len() as u64));
            if zeros >= 256 {
                let first =
                    trailing_data.iter().position(|&byte| byte != 0).expect("not only zeros");
                assert_eq!(why.field, "zero_tail");
                assert_eq!(why.at, (file.len() + zeros + first) as u64);
            }
            bytes.truncate(file.len() + zeros);
            assert_eq!(
                clean_end_position(scan_batch_count_and_final_step(&bytes, 0).1),
                Some(file.len() as u64)
            );
        }
    }
}

/// Damage below the durable position is corruption. At or above it, the damage is a torn tail.
#[test]
fn the_durable_position_distinguishes_corrupt_from_torn() {
    let (file, starts) = random_segment_and_boundaries(&mut Rng::new(6), 4, 5);
    let damaged = starts[2];
    let mut broken = file.clone();
    broken[damaged + 256 + 8] ^= 1;
    for (durable_to, corrupt) in [
        (0, false),
        (damaged as u64, false),
        (damaged as u64 + 1, true),
        (file.len() as u64, true),
        (u64::MAX, true),
    ] {
        let (batches, last) = scan_batch_count_and_final_step(&broken, durable_to);
        assert_eq!(batches, 2);
        let (Step::Torn { why, .. } | Step::Corrupt { why, .. }) = last else { panic!("{last:?}") };
        assert_eq!(matches!(last, Step::Corrupt { .. }), corrupt, "durable to {durable_to}");
        assert!(matches!(why.kind, Kind::Checksum { .. }));
        assert_eq!(why.at, damaged as u64 + 256, "positions are the file's: {why}");
    }
}

/// A log that ends below the durable position is corrupt, whether its tail was truncated or zeroed.
#[test]
fn missing_durable_data_is_reported_as_corrupt() {
    let (file, starts) = random_segment_and_boundaries(&mut Rng::new(6), 4, 5);
    let truncated_at = starts[2];
    let mut zeroed = file[..truncated_at].to_vec();
    zeroed.resize(file.len(), 0);
    for (bytes, durable_to, corrupt) in [
        (&file[..truncated_at], truncated_at as u64, false),
        (&file[..truncated_at], truncated_at as u64 + 1, true),
        (&file[..truncated_at], file.len() as u64, true),
        // `u64::MAX` means that the file is durable up to its current length, so nothing is
        // missing.
        (&file[..truncated_at], u64::MAX, false),
        (&zeroed, truncated_at as u64, false),
        (&zeroed, truncated_at as u64 + 1, true),
        (&zeroed, u64::MAX, true),
        (&file[..0], 0, false),
        (&file[..0], 1, true),
    ] {
        let (_, last) = scan_batch_count_and_final_step(bytes, durable_to);
        assert_eq!(matches!(last, Step::Corrupt { .. }), corrupt, "{durable_to}: {last:?}");
        assert_eq!(clean_end_position(last).is_some(), !corrupt, "{durable_to}: {last:?}");
    }
}

/// Damages random bytes near the end of a file. The scan must not panic or loop, and must return
/// every batch before the damage. See REC-22 in `known-failures.md`.
#[test]
fn random_damage_never_loses_earlier_batches() {
    let mut random = Rng::new(22);
    let mut torn = 0;
    for round in 0..10_000 {
        let (mut file, starts) = random_segment_and_boundaries(&mut random, 1 + round % 4, 3);
        let from = file.len() - random.below(file.len().min(8192) as u64 + 1) as usize;
        let length = 1 + random.below(512) as usize;
        let to = (from + length).min(file.len());
        if random.below(2) == 0 {
            let noise = random.bytes(to - from);
            file[from..to].copy_from_slice(&noise);
        } else {
            file[from..to].iter_mut().for_each(|byte| *byte ^= 1 << (length % 8));
        }
        let untouched = starts.iter().filter(|&&start| start <= from).count() - 1;
        let (batches, last) = scan_batch_count_and_final_step(&file, 0);
        assert!(batches >= untouched, "round {round}: {batches} of {untouched}");
        torn += u64::from(matches!(last, Step::Torn { .. }));
    }
    assert!(torn > 9_000, "{torn} of 10,000 files were damaged");
}
