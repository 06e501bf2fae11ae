//! Tests of the continuity checks: a batch with valid checksums is still rejected if it does not
//! continue the log.

use corelog_format::{Expect, Findings, FormatErrorKind as Kind, Step, scan};

use super::fixtures::{self, put_u32, recompute_checksums};

/// The small batch (two messages) as stored at this partition, offset and time.
fn stamped_batch(partition: u64, offset: u64, time: u64) -> Vec<u8> {
    fixtures::stamp_batch(fixtures::small_batch(), partition, offset, time)
}

fn collect_scan_steps(file: &[u8], expect: Expect) -> Vec<Step<'_>> {
    scan(file, 0, expect).collect()
}

/// Asserts that the scan ended with `Torn` at byte `at`. Returns the error's position in that
/// batch, its field and its kind.
#[track_caller]
fn expect_torn_at(steps: &[Step<'_>], at: usize) -> (u64, &'static str, Kind) {
    match steps.last() {
        Some(Step::Torn { at: found, why }) if *found == at as u64 => {
            (why.at - *found, why.field, why.kind)
        }
        last => panic!("{last:?}"),
    }
}

#[test]
fn the_first_batch_must_match_the_expected_partition_offset_and_time() {
    let file = stamped_batch(3, 42, 1000);
    let good = Expect {
        partition_id: Some(3),
        next_offset: Some(42),
        after_timestamp: Some(999),
        time_may_go_back: false,
    };
    let mismatch = |expected, found| Kind::Mismatch { expected, found };
    assert!(matches!(collect_scan_steps(&file, good)[..], [Step::Batch { .. }, Step::End { .. }]));
    assert!(matches!(
        collect_scan_steps(&file, Expect::default())[..],
        [Step::Batch { .. }, Step::End { .. }]
    ));

    let other = Expect { partition_id: Some(4), ..good };
    assert_eq!(
        expect_torn_at(&collect_scan_steps(&file, other), 0),
        (0, "partition_id", mismatch(4, 3))
    );
    for offset in [0, 41, 43, 44] {
        let other = Expect { next_offset: Some(offset), ..good };
        assert_eq!(
            expect_torn_at(&collect_scan_steps(&file, other), 0),
            (8, "base_offset", mismatch(offset, 42))
        );
    }
    for time in [1000, 1001] {
        let other = Expect { after_timestamp: Some(time), ..good };
        let expected = (16, "base_timestamp", mismatch(time + 1, 1000));
        assert_eq!(expect_torn_at(&collect_scan_steps(&file, other), 0), expected);
    }
}

/// With default expectations, the first batch determines the partition, offset and time for the
/// following ones.
#[test]
fn each_batch_must_continue_the_previous_one() {
    let first = stamped_batch(3, 42, 1000);
    let at = first.len();
    let mismatch = |expected, found| Kind::Mismatch { expected, found };
    let cases = [
        (stamped_batch(4, 44, 1001), (0, "partition_id", mismatch(3, 4))),
        (stamped_batch(3, 43, 1001), (8, "base_offset", mismatch(44, 43))),
        (stamped_batch(3, 45, 1001), (8, "base_offset", mismatch(44, 45))),
        (stamped_batch(3, 42, 1001), (8, "base_offset", mismatch(44, 42))),
        (stamped_batch(3, 44, 1000), (16, "base_timestamp", mismatch(1001, 1000))),
        (stamped_batch(3, 44, 5), (16, "base_timestamp", mismatch(1001, 5))),
    ];
    for (second, expected) in cases {
        let file = [&first[..], &second].concat();
        assert_eq!(expect_torn_at(&collect_scan_steps(&file, Expect::default()), at), expected);
    }
    let good = [&first[..], &stamped_batch(3, 44, 1001), &stamped_batch(3, 46, 1002)].concat();
    assert_eq!(collect_scan_steps(&good, Expect::default()).len(), 4);
}

/// Checksums are verified before continuity, because the header of a damaged batch cannot be
/// trusted.
#[test]
fn a_damaged_partition_id_is_reported_as_a_checksum_error_and_not_as_a_wrong_partition() {
    let mut file = stamped_batch(3, 42, 1000);
    file[0] ^= 1;
    let expect = Expect { partition_id: Some(3), ..Expect::default() };
    let (_, field, kind) = expect_torn_at(&collect_scan_steps(&file, expect), 0);
    assert_eq!(field, "batch_checksum");
    assert!(matches!(kind, Kind::Checksum { .. }));
}

fn irregularities_per_batch(steps: &[Step<'_>]) -> Vec<Findings> {
    let found = steps.iter().filter_map(|step| match step {
        Step::Batch { findings, .. } => Some(*findings),
        _ => None,
    });
    found.collect()
}

#[test]
fn a_scan_configured_to_allow_non_increasing_timestamps_accepts_and_flags_them() {
    let times = [1000, 900, 900, 950, 2000];
    let file: Vec<u8> =
        (0..).zip(times).flat_map(|(index, time)| stamped_batch(3, 2 * index, time)).collect();
    let expect = Expect { after_timestamp: Some(10), time_may_go_back: true, ..Expect::default() };
    let steps = collect_scan_steps(&file, expect);
    let back: Vec<bool> =
        irregularities_per_batch(&steps).iter().map(|found| found.time_went_back).collect();
    assert_eq!(back, [false, true, true, false, false]);
    assert!(matches!(steps.last(), Some(Step::End { .. })));
}

#[test]
fn wrong_offset_deltas_and_malformed_user_headers_are_flagged_but_accepted() {
    let mut odd_deltas = stamped_batch(3, 0, 1000);
    put_u32(&mut odd_deltas, 256 + 24, 77);
    recompute_checksums(&mut odd_deltas);
    let mut odd_headers = stamped_batch(3, 2, 1001);
    odd_headers[256 + 48 + 17] = 0;
    recompute_checksums(&mut odd_headers);
    let file = [&odd_deltas[..], &odd_headers, &stamped_batch(3, 4, 1002)].concat();
    let steps = collect_scan_steps(&file, Expect::default());
    let none = Findings::default();
    let expected = [
        Findings { deltas_not_index: true, ..none },
        Findings { user_headers_malformed: true, ..none },
        none,
    ];
    assert_eq!(irregularities_per_batch(&steps), expected);
    let Step::Batch { batch, .. } = steps[1] else { panic!("{:?}", steps[1]) };
    let odd = batch.frames().next().expect("two frames").user_headers();
    assert!(odd.iter().any(|header| header.is_err()), "reading them says what is wrong");
}

/// A batch whose end offset would overflow a u64 is rejected, because no batch could follow it.
#[test]
fn a_batch_whose_end_offset_overflows_is_rejected() {
    for (offset, good) in [(u64::MAX - 2, true), (u64::MAX - 1, false), (u64::MAX, false)] {
        let file = stamped_batch(3, offset, 1000);
        let steps = collect_scan_steps(&file, Expect::default());
        assert_eq!(matches!(steps[0], Step::Batch { .. }), good, "{offset}");
        if !good {
            let kind = Kind::OutOfRange { found: offset, min: 0, max: u64::MAX - 2 };
            assert_eq!(expect_torn_at(&steps, 0), (8, "base_offset", kind));
        }
    }
}
