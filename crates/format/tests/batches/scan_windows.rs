//! Checks that a scan gives the same results for any window sizes as for the whole file at once.

use corelog_format::{BATCH_BYTES_MAX, Findings, FormatError, FormatErrorKind, Scan, Step, scan};
use corelog_io::sim::Rng;

use super::damage::{random_segment_and_boundaries, segment_start_expectations};
use super::fixtures::put_u64;

/// An owned copy of a `Step`.
#[derive(Debug, PartialEq)]
enum OwnedStep {
    Batch { position: u64, bytes: Vec<u8>, irregularities: Findings },
    Torn(u64, FormatError),
    Corrupt(u64, FormatError),
    End(u64),
}

fn to_owned_step(step: Step<'_>) -> Option<OwnedStep> {
    Some(match step {
        Step::Batch { at, batch, findings } => OwnedStep::Batch {
            position: at,
            bytes: batch.bytes().to_vec(),
            irregularities: findings,
        },
        Step::Torn { at, why } => OwnedStep::Torn(at, why),
        Step::Corrupt { at, why } => OwnedStep::Corrupt(at, why),
        Step::End { at } => OwnedStep::End(at),
        Step::NeedBytes { .. } => return None,
    })
}

/// Scans `file` in windows. `choose` receives the number of bytes requested and returns the next
/// window's length.
fn scan_in_windows(
    file: &[u8],
    durable_to: u64,
    mut choose: impl FnMut(u64) -> u64,
) -> Vec<OwnedStep> {
    let mut scan = Scan::new(0, file.len() as u64, durable_to, segment_start_expectations());
    let mut all = Vec::new();
    let mut need = 0;
    for _ in 0..100_000 {
        let from = scan.position();
        let length = choose(need);
        let to = (from + length).min(file.len() as u64);
        let window = &file[from as usize..to as usize];
        let step = scan.next(window);
        if let Step::NeedBytes { len } = step {
            let moved = scan.position() > from;
            assert!(moved || len > window.len() as u64, "the scan made no progress");
            assert!(len <= file.len() as u64 - scan.position(), "request beyond the file's end");
            assert!(len <= BATCH_BYTES_MAX);
            need = len;
            continue;
        }
        need = 0;
        let is_final = !matches!(step, Step::Batch { .. });
        all.extend(to_owned_step(step));
        if is_final {
            // The final step must repeat, whatever window is passed next.
            let again = [scan.next(&[]), scan.next(file)].map(to_owned_step);
            assert!(again.iter().all(|repeated| repeated.as_ref() == all.last()), "{again:?}");
            return all;
        }
    }
    panic!("the scan does not end");
}

/// Returns a random segment as a crash might leave it: clean, truncated, zero-padded, damaged, or
/// followed by garbage.
fn random_crashed_segment(random: &mut Rng) -> Vec<u8> {
    let count = random.below(5);
    let (mut file, starts) = random_segment_and_boundaries(random, count, 6);
    match random.below(7) {
        0 => {}
        1 => file.truncate(random.below(file.len() as u64 + 1) as usize),
        2 => file.resize(file.len() + random.below(1_000_000) as usize, 0),
        3 => {
            file.resize(file.len() + random.below(600_000) as usize, 0);
            file.push(1);
        }
        4 if !file.is_empty() => {
            let position = random.below(file.len() as u64) as usize;
            file[position] ^= 1 << random.below(8);
        }
        5 if count > 0 => {
            let start = starts[random.below(count) as usize];
            let length = random.next_u64() >> random.below(64);
            put_u64(&mut file, start + 32, length);
        }
        _ => {
            let noise = random.bytes(700);
            file.extend_from_slice(&noise);
        }
    }
    file
}

#[test]
fn scanning_in_random_window_sizes_gives_the_same_results_as_scanning_the_whole_file() {
    let mut random = Rng::new(0x77);
    let mut ends = [0; 3];
    for round in 0..1_500 {
        let file = random_crashed_segment(&mut random);
        let durable_to = match random.below(3) {
            0 => u64::MAX,
            1 => 0,
            _ => random.below(file.len() as u64 + 1),
        };
        let whole: Vec<OwnedStep> = scan(&file, durable_to, segment_start_expectations())
            .filter_map(to_owned_step)
            .collect();
        match whole.last() {
            Some(OwnedStep::Torn(..)) => ends[0] += 1,
            Some(OwnedStep::Corrupt(..)) => ends[1] += 1,
            Some(OwnedStep::End(_)) => ends[2] += 1,
            other => panic!("{other:?}"),
        }
        assert_eq!(
            scan_in_windows(&file, durable_to, |need| need),
            whole,
            "round {round}, as asked"
        );
        let mut sizes = Rng::new(round + 1);
        let most = 1 + sizes.below(20_000);
        let some = scan_in_windows(&file, durable_to, |need| need.max(sizes.below(most)));
        assert_eq!(some, whole, "round {round}, at least what was asked");
        // Sometimes supply fewer bytes than requested, so that the scan must request them again.
        let less = scan_in_windows(&file, durable_to, |need| match sizes.below(3) {
            0 => sizes.below(need + 1),
            _ => need + sizes.below(300),
        });
        assert_eq!(less, whole, "round {round}, at times less than was asked");
    }
    assert!(ends.iter().all(|&count| count > 100), "torn, corrupt, end: {ends:?}");
}

/// The scan requests the header first, and trusts its length only if the batch fits in the file.
#[test]
fn requested_windows_never_exceed_the_file_length() {
    let (mut file, _) = random_segment_and_boundaries(&mut Rng::new(2), 1, 4);
    let length = file.len() as u64;
    let mut scan = Scan::new(0, length, 0, segment_start_expectations());
    assert!(matches!(scan.next(&[]), Step::NeedBytes { len: 256 }));
    assert!(matches!(scan.next(&file[..255]), Step::NeedBytes { len: 256 }));
    assert!(matches!(scan.next(&file[..256]), Step::NeedBytes { len } if len == length));
    assert!(matches!(scan.next(&file[..file.len() - 1]), Step::NeedBytes { len } if len == length));
    assert!(matches!(scan.next(&file), Step::Batch { at: 0, .. }));

    for too_long in [length + 1, BATCH_BYTES_MAX, BATCH_BYTES_MAX + 1, u64::MAX] {
        put_u64(&mut file, 32, too_long);
        let mut scan = Scan::new(0, length, 0, segment_start_expectations());
        // The header alone shows that the batch cannot be complete.
        assert!(matches!(scan.next(&file[..256]), Step::Torn { at: 0, .. }), "{too_long}");
    }
}

/// A scan that starts in the middle of a file, as from an index entry, still reports positions
/// relative to the file.
#[test]
fn a_scan_may_begin_at_any_batch() {
    let (file, starts) = random_segment_and_boundaries(&mut Rng::new(12), 4, 4);
    for (index, &start) in starts.iter().enumerate() {
        let mut scan = Scan::new(start as u64, file.len() as u64, 0, Default::default());
        for &expected in &starts[index..starts.len() - 1] {
            let step = scan.next(&file[scan.position() as usize..]);
            assert!(matches!(step, Step::Batch { at, .. } if at == expected as u64), "{step:?}");
        }
        let window = &file[scan.position() as usize..];
        assert!(matches!(scan.next(window), Step::End { at } if at == file.len() as u64));
    }
}

/// Window bytes beyond the file's length are ignored, and a scan that starts beyond it ends at
/// once.
#[test]
fn window_bytes_beyond_the_file_length_are_ignored() {
    let (file, starts) = random_segment_and_boundaries(&mut Rng::new(13), 2, 4);
    let mut scan = Scan::new(0, starts[1] as u64, 0, segment_start_expectations());
    assert!(matches!(scan.next(&file), Step::Batch { .. }));
    let rest = &file[starts[1]..];
    assert!(matches!(scan.next(rest), Step::End { at } if at == starts[1] as u64));

    // A header that crosses the end of the file is truncated, even though the window has more
    // bytes.
    let truncated_at = starts[1] as u64 + 100;
    let mut scan = Scan::new(starts[1] as u64, truncated_at, 0, Default::default());
    let Step::Torn { why, .. } = scan.next(rest) else { panic!("a cut header") };
    assert_eq!(why.kind, FormatErrorKind::Truncated { needed: 256, have: 100 });

    // Zeros up to the end of the file end the log, even if the window has data after that.
    let mut zeros = vec![0; 1000];
    zeros.push(1);
    for length in [1, 255, 256, 257, 1000] {
        let mut scan = Scan::new(0, length, 0, segment_start_expectations());
        assert!(matches!(scan.next(&zeros), Step::End { at: 0 }), "{length}");
    }

    let mut beyond = Scan::new(1_000, 999, 0, segment_start_expectations());
    assert!(matches!(beyond.next(&file), Step::End { at: 1_000 }));
}
