//! Tests of how `Walk` searches a streamed segment for the batches that follow damage.

use std::ops::Range;

use corelog_format::tier::{Found, Walk};
use corelog_format::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchBuilder, FRAME_HEADER_LEN, IndexEntry, Message, admit,
};

/// The combined size of a batch header and its first frame header. If both are destroyed, only a
/// search can find the next batch.
const BATCH_AND_FRAME_HEADER_LEN: usize = BATCH_HEADER_LEN + FRAME_HEADER_LEN;

fn stamped_batch(offset: u64, payload: &[u8]) -> Vec<u8> {
    let mut batch = BatchBuilder::build([Message::new(payload)]).unwrap();
    let header = admit(&batch).unwrap().stamp(1, offset, offset + 1);
    batch[..BATCH_HEADER_LEN].copy_from_slice(&header);
    batch
}

fn build_batches(offsets: Range<u64>) -> Vec<u8> {
    offsets.flat_map(|offset| stamped_batch(offset, &vec![7; 90 * offset as usize])).collect()
}

/// Runs a `Walk` over `log`, which should hold the offsets `0..end`. Asserts that each offset is
/// reported, in a batch or as lost, and that the result is the same for every chunk size in
/// `chunks`.
fn verify_segment_in_chunks(
    log: &[u8],
    end: u64,
    hints: &[IndexEntry],
    chunks: &[usize],
) -> Vec<Found> {
    let in_chunks = |len| {
        let mut found = Vec::new();
        let mut walk = Walk::new(1, 0..end, 0..log.len() as u64, hints.to_vec());
        log.chunks(len).for_each(|chunk| walk.feed(chunk, &mut |it| found.push(it)));
        walk.finish(&mut |it| found.push(it));
        found
    };
    let whole = in_chunks(log.len());
    for len in chunks {
        assert_eq!(in_chunks(*len), whole, "chunks of {len}");
    }
    let reached = whole.iter().try_fold(0, |next, found| match found {
        Found::Batch(header, _) => (header.base_offset == next).then_some(next + 1),
        Found::Lost(lost) => (lost.offsets.start == next).then_some(lost.offsets.end),
    });
    assert_eq!(reached, Some(end), "{whole:?}");
    whole
}

fn lost_offset_ranges(found: &[Found]) -> Vec<(u64, u64)> {
    let offsets = |found: &Found| match found {
        Found::Lost(lost) => Some((lost.offsets.start, lost.offsets.end)),
        Found::Batch(..) => None,
    };
    found.iter().filter_map(offsets).collect()
}

#[test]
fn verifying_a_damaged_segment_gives_the_same_result_for_any_chunk_size() {
    let intact = build_batches(0..12);
    let hint = IndexEntry {
        base_offset: 6,
        base_timestamp: 7,
        position: build_batches(0..6).len() as u64,
    };
    for at in (0..intact.len()).step_by(61) {
        for (len, byte) in [(1, 0xff), (BATCH_AND_FRAME_HEADER_LEN, 0), (700, 0xa5), (5_000, 0)] {
            let mut log = intact.clone();
            log[at..intact.len().min(at + len)].fill(byte);
            log[at * 7 % intact.len()] ^= 1;
            // Append zeros, as in a preallocated file.
            log.resize(intact.len() + at % 3 * 200, 0);
            for hints in [&[][..], &[hint]] {
                verify_segment_in_chunks(&log, 12, hints, &[1, 47, 255, 256, 257, 4_096, at + 1]);
            }
        }
    }
}

#[test]
fn all_batches_after_damage_in_a_long_segment_are_found_without_an_index() {
    let payload = vec![7; 1 << 20];
    let end = (BATCH_BYTES_MAX >> 20) + 8;
    for zeroed in [BATCH_HEADER_LEN, BATCH_AND_FRAME_HEADER_LEN] {
        let len = end * (BATCH_AND_FRAME_HEADER_LEN + payload.len()) as u64;
        let mut walk = Walk::new(1, 0..end, 0..len, Vec::new());
        let mut found = Vec::new();
        for offset in 0..end {
            let mut batch = stamped_batch(offset, &payload);
            if offset == 1 {
                batch[..zeroed].fill(0);
            }
            if offset == end - 1 {
                assert_eq!(
                    found.len() as u64,
                    offset,
                    "a run longer than any payload is not held back"
                );
            }
            batch.chunks(300_000).for_each(|chunk| walk.feed(chunk, &mut |it| found.push(it)));
        }
        walk.finish(&mut |it| found.push(it));
        assert_eq!((lost_offset_ranges(&found), found.len() as u64), (vec![(1, 2)], end));
    }
}

/// Zeroes the headers of batch 1, whose payload contains batches with the `embedded` offsets
/// followed by `padding`. Asserts that only batch 1 is lost and that no embedded batch is reported.
fn assert_embedded_batches_are_skipped(embedded: Range<u64>, padding: &[u8]) {
    let payload = [&[7; 2_000][..], &build_batches(embedded.clone()), padding].concat();
    let intact = [build_batches(0..1), stamped_batch(1, &payload), build_batches(2..6)].concat();
    for zeroed in [BATCH_HEADER_LEN, BATCH_AND_FRAME_HEADER_LEN] {
        let mut log = intact.clone();
        log[build_batches(0..1).len()..][..zeroed].fill(0);
        let found = verify_segment_in_chunks(&log, 6, &[], &[1, 300]);
        assert_eq!(lost_offset_ranges(&found), [(1, 2)], "{embedded:?}");
        assert_eq!(found[2..], verify_segment_in_chunks(&intact, 6, &[], &[])[2..], "{embedded:?}");
    }
}

#[test]
fn a_batch_inside_a_payload_is_not_reported() {
    for embedded in [0..1, 1..2, 2..3, 2..5, 2..6, 5..6, 9..10] {
        assert_embedded_batches_are_skipped(embedded.clone(), &[]);
        assert_embedded_batches_are_skipped(embedded, &[7; 300]);
    }
}

#[test]
fn zeros_inside_a_payload_are_not_mistaken_for_the_segment_end() {
    assert_embedded_batches_are_skipped(5..6, &[0; 300]);
}

#[test]
fn batches_embedded_in_a_payload_with_too_high_offsets_do_not_hide_later_real_batches() {
    assert_embedded_batches_are_skipped(4..8, &[]);
}

/// Returns this thread's user CPU time. Unlike elapsed time, it does not depend on other processes.
fn cpu_seconds() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let ticks = stat.rsplit_once(") ").unwrap().1.split(' ').nth(11).unwrap();
    ticks.parse::<u64>().unwrap() / 100
}

/// Each false header declares a frame of 8 MiB. Verifying all of them would hash half a tebibyte.
#[test]
fn many_false_headers_do_not_stall_the_search() {
    let mut log = stamped_batch(1, &vec![7; 8 << 20])[..BATCH_AND_FRAME_HEADER_LEN].repeat(100_000);
    let hint = IndexEntry { base_offset: 2, base_timestamp: 3, position: log.len() as u64 };
    log.extend(build_batches(2..6));
    let before = cpu_seconds();
    assert_eq!(lost_offset_ranges(&verify_segment_in_chunks(&log, 6, &[hint], &[4_096])), [(0, 2)]);
    verify_segment_in_chunks(&log, 6, &[], &[]);
    let used = cpu_seconds() - before;
    assert!(used < 30, "{used} s of CPU time");
}
