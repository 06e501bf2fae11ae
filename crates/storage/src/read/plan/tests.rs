//! Table-driven tests of read planning. Each row describes a log, a reader and the windows that
//! should be read.

use corelog_format::IndexEntry;

use super::*;

const KIB: u64 = 1 << 10;
const UNBOUNDED: u64 = u64::MAX;

/// An index with an entry at each of `positions`, ten messages apart.
fn index_with_entries_at(positions: &[u64]) -> SparseIndex {
    let mut index = SparseIndex::default();
    for (n, position) in positions.iter().enumerate() {
        let n = n as u64;
        index.record_batch(
            IndexEntry { base_offset: n * 10, base_timestamp: n + 1, position: *position },
            1,
        );
    }
    index
}

fn make_limits(
    size: u64,
    extended_size: u64,
    read_ahead_bytes: u64,
    until_offset: u64,
) -> WindowLimits {
    WindowLimits {
        window_bytes: size,
        window_bytes_for_large_batch: extended_size,
        read_ahead_bytes,
        until_offset,
        fixed_window_bytes: None,
        batches_fit_in_window: false,
    }
}

#[test]
fn a_poll_begins_at_the_requested_position_but_not_before_the_log_start() {
    use PollStart::{Offset, Time};
    // (requested start, log start, log end, expected start)
    let cases = [
        (From::Offset(50), 10, 100, Offset(50)),
        (From::Offset(3), 10, 100, Offset(10)),
        (From::Offset(200), 10, 100, Offset(200)),
        (From::First, 10, 100, Offset(10)),
        (From::Last(5), 10, 100, Offset(95)),
        (From::Last(0), 10, 100, Offset(100)),
        (From::Last(91), 10, 100, Offset(10)),
        (From::Last(u32::MAX), 0, 0, Offset(0)),
        (From::Timestamp(7), 10, 100, Time(7)),
    ];
    for (from, start, end, expected) in cases {
        assert_eq!(resolve_start(from, start, end), expected, "{from:?} in {start}..{end}");
    }
}

#[test]
fn an_offset_is_served_from_memory_if_cached_and_otherwise_from_its_segment() {
    use PollSource::{EndOfLog, MissingBeforeSegment, Segment, TailBuffer};
    // (offset, first offset in memory, segment, first segment, expected source). The log ends at
    // offset 100.
    let cases = [
        (100, Some(0), Some(0), 0, EndOfLog),
        (150, None, Some(0), 0, EndOfLog),
        (99, Some(80), Some(50), 0, TailBuffer),
        (80, Some(80), Some(50), 0, TailBuffer),
        (79, Some(80), Some(50), 0, Segment(50)),
        (99, None, Some(50), 0, Segment(50)),
        (9, None, None, 10, MissingBeforeSegment(10)),
        (9, Some(9), None, 10, TailBuffer),
    ];
    for (offset, memory, segment, first, expected) in cases {
        assert_eq!(
            choose_poll_source(offset, 100, memory, segment, first),
            expected,
            "{offset} {memory:?}"
        );
    }
}

#[test]
fn read_windows_end_at_batch_boundaries_where_possible() {
    let all = [0, 70_000, 140_000, 1_200_000, 9_000_000];
    let size = 128 * KIB;
    // (written end, position, minimum length, first unwanted offset, expected end, ends at a batch
    // boundary)
    let cases = [
        // The window ends at the last index entry that fits, rounded up to a block. Adjacent
        // windows share that block.
        (UNBOUNDED, 0, 0, UNBOUNDED, 70_000, true),
        (UNBOUNDED, 70_000, 0, UNBOUNDED, 140_000, true),
        // No entry fits in `window_bytes`, but the next entry is within
        // `window_bytes_for_large_batch`.
        (UNBOUNDED, 140_000, 0, UNBOUNDED, 1_200_000, true),
        // The next entry is beyond `window_bytes_for_large_batch` too, so a full window is read,
        // with slack for a batch that begins inside a block.
        (UNBOUNDED, 1_200_000, 0, UNBOUNDED, 1_196_032 + 136 * KIB, false),
        // Once the reader knows the batch's length, the window covers the whole batch.
        (UNBOUNDED, 1_200_000, 3_000_000, UNBOUNDED, 4_200_000, true),
        // After the last index entry.
        (UNBOUNDED, 9_000_000, 0, UNBOUNDED, 8_998_912 + 136 * KIB, false),
        // A window never extends beyond the written end, which is always a batch boundary.
        (50_000, 0, 0, UNBOUNDED, 50_000, true),
        (100_000, 70_000, 0, UNBOUNDED, 100_000, true),
        (9_100_000, 9_000_000, 0, UNBOUNDED, 9_100_000, true),
        (9_900_000, 9_000_000, 0, UNBOUNDED, 8_998_912 + 136 * KIB, false),
        (50_000, 0, 60_000, UNBOUNDED, 50_000, true),
        // A wrong index entry points into the middle of a batch, so the window is extended to the
        // whole batch.
        (UNBOUNDED, 0, 80_000, UNBOUNDED, 80_000, true),
        // The window ends at the first entry after the last wanted message. Entries are at offsets
        // 0, 10, 20, ...
        (UNBOUNDED, 0, 0, 5, 70_000, true),
        (UNBOUNDED, 0, 0, 10, 70_000, true),
        (UNBOUNDED, 70_000, 0, 15, 140_000, true),
    ];
    for (end, position, at_least, until, to, ends_at_batch) in cases {
        let bounds = plan_window(
            &index_with_entries_at(&all),
            end,
            position,
            at_least,
            make_limits(size, 2 << 20, 0, until),
        );
        let expected = WindowBounds {
            start_position: position,
            end_position: to,
            ends_at_batch_boundary: ends_at_batch,
        };
        assert_eq!(bounds, expected, "{at_least} at {position} to {end}, until {until}");
    }
}

#[test]
fn a_large_window_ends_at_the_index_entry_after_the_last_wanted_offset() {
    let steps: Vec<u64> = (0..100).map(|n| n * 65_000).collect();
    let end_of = |until| {
        plan_window(
            &index_with_entries_at(&steps),
            UNBOUNDED,
            0,
            0,
            make_limits(1 << 20, 8 << 20, 0, until),
        )
        .end_position
    };
    assert_eq!(
        [end_of(1), end_of(11), end_of(101), end_of(UNBOUNDED)],
        [65_000, 130_000, 715_000, 1_040_000]
    );
    assert_eq!(
        plan_window(&SparseIndex::default(), UNBOUNDED, 0, 0, make_limits(KIB << 6, 8 << 20, 0, 1))
            .end_position,
        72 * KIB
    );
}

#[test]
fn read_ahead_skips_windows_that_are_already_cached() {
    let steps: Vec<u64> = (0..40).map(|n| n * 65_000).collect();
    let index = index_with_entries_at(&steps);
    let next = |position, ahead, until, end, cached: &[(u64, u64, bool)]| {
        let cached = |at| {
            let found = cached.iter().find(|(from, to, _)| (*from..*to).contains(&at));
            found.map(|&(start_position, end_position, ends_at_batch_boundary)| WindowBounds {
                start_position,
                end_position,
                ends_at_batch_boundary,
            })
        };
        let bounds = next_read_ahead(
            &index,
            end,
            position,
            make_limits(128 * KIB, 8 << 20, ahead, until),
            cached,
        );
        bounds.map(|bounds| bounds.start_position..bounds.end_position)
    };
    assert_eq!(next(0, 300 * KIB, UNBOUNDED, UNBOUNDED, &[]), Some(0..130_000));
    let one = [(0, 130_000, true)];
    assert_eq!(next(0, 300 * KIB, UNBOUNDED, UNBOUNDED, &one), Some(130_000..195_000));
    assert_eq!(next(65_000, 300 * KIB, UNBOUNDED, UNBOUNDED, &one), Some(130_000..195_000));
    // The whole read-ahead distance is already cached.
    assert_eq!(next(0, 100 * KIB, UNBOUNDED, UNBOUNDED, &one), None);
    let two = [(0, 130_000, true), (130_000, 400_000, true)];
    assert_eq!(next(0, 300 * KIB, UNBOUNDED, UNBOUNDED, &two), None);
    // It is not known yet where the last batch of the cached window ends.
    assert_eq!(next(0, 300 * KIB, UNBOUNDED, UNBOUNDED, &[(0, 130_000, false)]), None);
    // Read-ahead stops after the last wanted message, and at the end of the log.
    assert_eq!(next(0, 300 * KIB, 20, UNBOUNDED, &one), None);
    assert_eq!(next(0, 300 * KIB, 21, UNBOUNDED, &one), Some(130_000..195_000));
    assert_eq!(next(0, 300 * KIB, UNBOUNDED, 130_000, &one), None);
    assert_eq!(next(0, 300 * KIB, UNBOUNDED, 130_001, &one), Some(130_000..130_001));
}

#[test]
fn window_size_and_read_ahead_grow_with_poll_size_and_sequential_reads() {
    let limits =
        SharedLimits { read_bytes: 1 << 20, read_ahead_bytes: 4 << 20, ..SharedLimits::default() };
    // (poll bytes, bytes to skip, bytes read sequentially, window size, read-ahead, bounded by the
    // poll's last message)
    let cases = [
        (0, 0, 0, 64 * KIB, 0, true),
        (10_000, 64 * KIB, 0, 128 * KIB, 10_000 + 64 * KIB, true),
        (2 << 20, 0, 0, 1 << 20, 2 << 20, true),
        (100 << 20, 0, 0, 1 << 20, 4 << 20, true),
        (4_000, 0, 4_000, 64 * KIB, 4_000, false),
        (4_000, 0, 300 * KIB, 512 * KIB, 300 * KIB, false),
        (4_000, 0, 50 << 20, 1 << 20, 4 << 20, false),
    ];
    for (bytes, skip_bytes, sequential_bytes, size, read_ahead_bytes, bounded) in cases {
        let actual = ReadDemand {
            reply_bytes_left: bytes,
            until_offset: 77,
            leading_bytes_to_skip_max: skip_bytes,
            sequentially_read_bytes: sequential_bytes,
            batch_bytes_max: u64::MAX,
        }
        .window_limits(&limits, 64 * KIB);
        let until_offset = if bounded { 77 } else { u64::MAX };
        let expected = WindowLimits {
            window_bytes: size,
            window_bytes_for_large_batch: 16 << 20,
            read_ahead_bytes,
            until_offset,
            fixed_window_bytes: None,
            batches_fit_in_window: false,
        };
        assert_eq!(
            actual, expected,
            "{bytes} bytes, {skip_bytes} to skip, after {sequential_bytes}"
        );
    }
    let none = SharedLimits { read_bytes: 4 << 10, read_ahead_bytes: 0, ..limits };
    let actual = ReadDemand {
        reply_bytes_left: 1 << 20,
        until_offset: 1,
        leading_bytes_to_skip_max: 0,
        sequentially_read_bytes: 1 << 30,
        batch_bytes_max: u64::MAX,
    }
    .window_limits(&none, 64 * KIB);
    assert_eq!(
        (actual.window_bytes, actual.read_ahead_bytes),
        (4 * KIB, 0),
        "small windows, nothing ahead"
    );
    let long = |sequential_bytes| {
        ReadDemand {
            reply_bytes_left: 4_000,
            until_offset: 1,
            leading_bytes_to_skip_max: 0,
            sequentially_read_bytes: sequential_bytes,
            batch_bytes_max: u64::MAX,
        }
        .window_limits(&limits, 2 << 20)
        .window_bytes_for_large_batch
    };
    assert_eq!(
        [long(0), long(300 * KIB), long(2 << 20)],
        [64 * KIB, 512 * KIB, 16 << 20],
        "long steps"
    );
}
