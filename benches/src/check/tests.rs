//! Tests of the checker against a hand-built log that is split, damaged and reordered.

use corelog_format::{UnverifiedBatch, admit};

use super::*;
use crate::content::{Outbox, Sizes};

const BENCHMARK_ROUND: u32 = 2;
const PARTITION: u32 = 5;

/// Returns a batch in the form in which the log stores it.
fn stored_batch(content: &Content, producer: u16, sequence: u32, base_offset: u64) -> Vec<u8> {
    let id = BatchId { round: BENCHMARK_ROUND, producer, partition: PARTITION, sequence };
    let batch = Outbox::new(content).batch(id);
    let time = 1_000_000 + base_offset;
    let header = admit(&batch).unwrap().stamp(u64::from(PARTITION), base_offset, time);
    [&header, &batch[BATCH_HEADER_LEN..]].concat()
}

fn message_count(batch: &[u8]) -> u32 {
    BatchHeader::parse(batch).unwrap().message_count
}

/// Returns three consecutive batches from two producers.
fn sample_log(content: &Content) -> Vec<u8> {
    let order = [(0, 0), (1, 0), (0, 1)];
    let mut base_offset = 0;
    let batches = order.map(|(producer, sequence)| {
        let stored = stored_batch(content, producer, sequence, base_offset);
        base_offset += u64::from(message_count(&stored));
        stored
    });
    batches.concat()
}

fn check_log(content: &Content, pieces: &[&[u8]]) -> Result<(), Mismatch> {
    let mut checker = PartitionChecker::new(content, BENCHMARK_ROUND, PARTITION, 2);
    for piece in pieces {
        checker.feed(piece)?;
    }
    checker.check_reply_end(checker.next_offset())?;
    checker.check_log_end(&[2, 1])
}

#[test]
fn the_checker_accepts_a_valid_log_split_at_any_byte() {
    for (messages, payload) in [(1, 0), (2, 7), (9, 40)] {
        let content = Content::new(1, messages, payload).unwrap();
        let log = sample_log(&content);
        check_log(&content, &[&log]).unwrap();
        let bytes: Vec<&[u8]> = log.chunks(1).collect();
        check_log(&content, &bytes).unwrap();
        for cut in 1..log.len() {
            let (front, back) = log.split_at(cut);
            check_log(&content, &[front, back]).unwrap();
        }
    }
}

#[test]
fn batches_of_random_sizes_pass_and_any_flipped_byte_is_detected() {
    let content = Content::of(1, &Sizes { messages: 1..6, payload: 0..30 }).unwrap();
    let log = sample_log(&content);
    check_log(&content, &[&log]).unwrap();
    for at in 0..log.len() {
        check_log(&content, &[&log[..at], &log[at..]]).unwrap();
        let mut damaged = log.clone();
        damaged[at] ^= 1;
        assert!(check_log(&content, &[&damaged]).is_err(), "byte {at} of {}", log.len());
    }
}

#[test]
fn the_checker_accepts_a_trimmed_log_that_starts_at_any_batch() {
    let content = Content::new(1, 2, 7).unwrap();
    let log = sample_log(&content);
    let batch = log.len() / 3;
    for deleted in 0..3 {
        let mut checker =
            PartitionChecker::with_unknown_start_offset(&content, BENCHMARK_ROUND, PARTITION, 2)
                .recording_completed_batches();
        checker.feed(&log[deleted * batch..]).unwrap();
        assert_eq!(
            (checker.next_offset(), checker.take_completed_batches().len()),
            (6, 3 - deleted)
        );
        checker.check_log_end(&[2, 1]).unwrap();
        assert!(checker.check_log_end(&[3, 1]).is_err());
    }
    // A batch that is missing from the middle is an error.
    let mut checker =
        PartitionChecker::with_unknown_start_offset(&content, BENCHMARK_ROUND, PARTITION, 2);
    checker.feed(&log[..batch]).unwrap();
    assert!(checker.feed(&log[2 * batch..]).is_err());
    // A gap is allowed if retention may delete during the read, but the batches after it are still
    // checked.
    let mut checker =
        PartitionChecker::with_unknown_start_offset(&content, BENCHMARK_ROUND, PARTITION, 2)
            .allowing_offset_gaps();
    checker.feed(&log[..batch]).unwrap();
    checker.feed(&log[2 * batch..]).unwrap();
    checker.check_log_end(&[2, 1]).unwrap();
    let mut checker =
        PartitionChecker::with_unknown_start_offset(&content, BENCHMARK_ROUND, PARTITION, 2)
            .allowing_offset_gaps();
    checker.feed(&log[..batch]).unwrap();
    // Deletion by retention would leave a gap in the offsets. A skipped sequence number without
    // such a gap is therefore an error.
    let early = stored_batch(&content, 0, 2, 2);
    assert!(matches!(checker.feed(&early).unwrap_err().kind, MismatchKind::OutOfOrder { .. }));
    // An empty log is valid only if nothing was appended.
    let checker =
        PartitionChecker::with_unknown_start_offset(&content, BENCHMARK_ROUND, PARTITION, 1);
    assert!(checker.check_log_end(&[0]).is_ok() && checker.check_log_end(&[1]).is_err());
}

#[test]
fn after_a_crash_unacked_batches_may_survive_but_acked_batches_must_not_be_lost() {
    let content = Content::new(1, 2, 7).unwrap();
    let mut checker = PartitionChecker::new(&content, BENCHMARK_ROUND, PARTITION, 2);
    checker.feed(&sample_log(&content)).unwrap();
    assert_eq!(checker.check_log_end_after_crash(&[1, 1]), Ok(()));
    assert_eq!(checker.check_log_end_after_crash(&[2, 0]), Ok(()));
    let lost = checker.check_log_end_after_crash(&[2, 2]).unwrap_err();
    assert_eq!(
        lost.kind,
        MismatchKind::LostBatch { producer: 1, acked_batches: 2, found_batches: 1 }
    );
    // After a restart, appends continue at the offset and the sequence numbers that follow the
    // recovered batches.
    let offset = checker.next_offset();
    let sequences = checker.next_sequence_by_producer();
    let mut resumed =
        PartitionChecker::starting_at(&content, BENCHMARK_ROUND, PARTITION, offset, &sequences);
    resumed.feed(&stored_batch(&content, 1, 1, 6)).unwrap();
    assert_eq!(resumed.check_log_end(&[2, 2]), Ok(()));
}

#[test]
fn a_flipped_bit_in_any_byte_is_detected() {
    for (messages, payload) in [(1, 0), (3, 11)] {
        let content = Content::new(1, messages, payload).unwrap();
        let log = sample_log(&content);
        for at in 0..log.len() {
            let mut damaged = log.clone();
            damaged[at] ^= 0x10;
            assert!(check_log(&content, &[&damaged]).is_err(), "byte {at} of {}", log.len());
        }
    }
}

#[test]
fn sliced_batches_must_continue_where_the_previous_poll_ended() {
    // The frames differ in length, so a slice's length depends on which frames it contains.
    let sizes = Sizes { payload: 0..60, ..Sizes::fixed(5, 1) };
    let content = Content::of(1, &sizes).unwrap();
    let batch = stored_batch(&content, 0, 0, 0);
    let batch = UnverifiedBatch::new(&batch).unwrap().verify().unwrap();
    let slice = |frames: std::ops::Range<u32>| {
        let slice = batch.slice(frames).unwrap();
        [&slice.header, &batch.bytes()[slice.frames]].concat()
    };
    let run = |parts: &[Vec<u8>]| {
        let mut checker = PartitionChecker::new(&content, BENCHMARK_ROUND, PARTITION, 1);
        for part in parts {
            checker.feed(part)?;
            checker.check_reply_end(checker.next_offset())?;
        }
        checker.check_log_end(&[1]).map(|()| checker.next_offset())
    };
    assert_eq!(run(&[slice(0..2), slice(2..3), slice(3..5)]), Ok(5));
    // A slice that repeats or skips a message is an error.
    for wrong in [1..3, 3..4, 0..2] {
        let error = run(&[slice(0..2), slice(wrong.clone())]).unwrap_err();
        assert_eq!(error.offset, 2, "{wrong:?}: {error}");
    }
}

#[test]
fn repeated_or_skipped_batches_and_batches_of_other_rounds_or_producers_are_errors() {
    let content = Content::new(1, 2, 8).unwrap();
    let first = stored_batch(&content, 0, 0, 0);
    let again = stored_batch(&content, 0, 0, 2);
    let skipped = stored_batch(&content, 0, 2, 2);
    for (next, found) in [(again, 0), (skipped, 2)] {
        let error = check_log(&content, &[&first, &next]).unwrap_err();
        assert_eq!(
            error.kind,
            MismatchKind::OutOfOrder { producer: 0, expected_sequence: 1, found_sequence: found }
        );
        assert_eq!(error.offset, 2);
    }
    // A batch from another round at the expected offset, as if an old file had been reused.
    let mut checker = PartitionChecker::new(&content, BENCHMARK_ROUND + 1, PARTITION, 2);
    assert!(matches!(checker.feed(&first).unwrap_err().kind, MismatchKind::UnknownBatch { .. }));
    // A batch from an unknown producer.
    let mut checker = PartitionChecker::new(&content, BENCHMARK_ROUND, PARTITION, 0);
    assert!(matches!(checker.feed(&first).unwrap_err().kind, MismatchKind::UnknownBatch { .. }));
}

#[test]
fn missing_messages_and_truncated_replies_are_errors() {
    let content = Content::new(1, 2, 8).unwrap();
    let log = sample_log(&content);
    let error = check_log(&content, &[&log[..log.len() / 3]]).unwrap_err();
    assert_eq!(error.kind, MismatchKind::MissingMessages { appended_messages: 6 });
    let error = check_log(&content, &[&log[..log.len() - 1]]).unwrap_err();
    assert_eq!((error.kind, error.offset), (MismatchKind::TruncatedReply, 4));
    let mut checker = PartitionChecker::new(&content, BENCHMARK_ROUND, PARTITION, 2);
    checker.feed(&log).unwrap();
    assert_eq!(
        checker.check_reply_end(5).unwrap_err().kind,
        MismatchKind::WrongNextOffset { reported: 5 }
    );
    assert_eq!(checker.check_reply_end(6), Ok(()));
}

#[test]
fn a_mismatch_reports_the_first_differing_byte() {
    let content = Content::new(1, 2, 8).unwrap();
    let mut log = sample_log(&content);
    let at = stored_batch(&content, 0, 0, 0).len() + BATCH_HEADER_LEN + 70;
    let expected = log[at];
    log[at] = !expected;
    // Later differences, in the same frame and in the next batch, must not be the ones reported.
    for later in [at + 1, at + 20, at + BATCH_HEADER_LEN + 60] {
        log[later] ^= 1;
    }
    let error = check_log(&content, &[&log]).unwrap_err();
    assert_eq!(
        error.kind,
        MismatchKind::WrongFrameByte { position: 70, expected, found: !expected }
    );
    assert_eq!(error.offset, 2);
    assert!(error.to_string().starts_with("partition 5, offset 2: byte 70 of"), "{error}");
}
