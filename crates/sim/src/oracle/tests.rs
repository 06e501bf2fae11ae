//! Violates each guarantee once, to show that the oracle detects it.

use corelog_io::sim::Rng;
use corelog_storage::{Ack, Appended, ConsumerKey, From};

use super::{
    CorruptionReport, Crash, OffsetValue, OpenMode, Oracle, PollBounds, PollRequest, PollResponse,
    Violation,
};
use crate::batches::{BatchSizes, ProducerBatch};

const SINGLE_MESSAGE_BATCH_SIZES: BatchSizes =
    BatchSizes { max_messages: 1, max_bytes: 100, large_one_in: 1_000_000 };

/// Returns an oracle with three unacknowledged appends of one message each, at the levels `acks`.
fn oracle_with_pending_appends(acks: [Ack; 3]) -> Oracle {
    let mut oracle = Oracle::new(7, false);
    for (number, ack) in acks.into_iter().enumerate() {
        let batch = ProducerBatch::random(
            number as u64,
            SINGLE_MESSAGE_BATCH_SIZES,
            &mut Rng::new(number as u64),
        );
        assert_eq!(oracle.record_append(batch, ack), number);
    }
    oracle
}

fn single_message_ack(base_offset: u64, base_timestamp: u64) -> Appended {
    Appended { base_offset, base_timestamp, message_count: 1 }
}

/// Batch `number` as a poll serves it at `base`.
fn served_batch(number: u64, base: u64, time: u64) -> PollResponse {
    let batch = ProducerBatch::random(number, SINGLE_MESSAGE_BATCH_SIZES, &mut Rng::new(number));
    let mut admitted = corelog_format::admit(&batch.bytes).unwrap();
    let mut bytes = admitted.stamp(7, base, time).to_vec();
    bytes.extend_from_slice(&batch.bytes[256..]);
    PollResponse { bytes, messages: 1, first_offset: Some(base), next_offset: base + 1 }
}

fn poll_bounds_up_to(end: u64) -> PollBounds {
    PollBounds { start: 0, required_end: end, allowed_end: end }
}

fn poll_request(from: From) -> PollRequest {
    PollRequest {
        from,
        max_messages: 10,
        max_bytes: 1_000,
        stored_offset: None,
        before: poll_bounds_up_to(3),
    }
}

/// Returns an oracle with three acknowledged batches at offsets 0, 1 and 2, with timestamps 10, 11
/// and 12.
fn oracle_with_acked_appends(acks: [Ack; 3]) -> Oracle {
    let mut oracle = oracle_with_pending_appends(acks);
    for call in 0..3 {
        oracle.record_ack(call, single_message_ack(call as u64, 10 + call as u64)).unwrap();
    }
    oracle
}

#[test]
fn contradictory_acknowledgements_are_rejected() {
    let ack_second = |second: Appended| {
        let mut oracle = oracle_with_pending_appends([Ack::Appended; 3]);
        oracle.record_ack(0, single_message_ack(5, 10)).unwrap();
        oracle.record_ack(1, second)
    };
    ack_second(single_message_ack(6, 11)).unwrap();
    ack_second(single_message_ack(9, 11)).unwrap();
    ack_second(single_message_ack(5, 11)).unwrap_err();
    ack_second(single_message_ack(4, 11)).unwrap_err();
    ack_second(single_message_ack(6, 10)).unwrap_err();
    ack_second(Appended { message_count: 2, ..single_message_ack(6, 11) }).unwrap_err();
}

#[test]
fn the_ack_level_determines_which_batches_must_survive_a_crash() {
    use Ack::{Appended, Durable, Written};
    // The lowest end offset that the log may have after recovery.
    let least = |acks, crash| {
        let check_end = |end: u64| {
            let mut oracle = oracle_with_acked_appends(acks);
            oracle.record_crash(crash);
            oracle.check_recovered_end_offset(end)
        };
        (0..=3).find(|end| check_end(*end).is_ok()).unwrap()
    };
    assert_eq!(least([Appended; 3], Crash::Kill), 0);
    assert_eq!(least([Durable, Written, Appended], Crash::Kill), 2);
    assert_eq!(least([Durable, Written, Appended], Crash::PowerCut), 1);
    assert_eq!(least([Appended, Appended, Durable], Crash::PowerCut), 3);
    let mut oracle = oracle_with_acked_appends([Appended; 3]);
    oracle.record_flush(Durable, 2);
    oracle.record_crash(Crash::PowerCut);
    oracle.check_recovered_end_offset(1).unwrap_err();
    oracle.check_recovered_end_offset(2).unwrap();
}

#[test]
fn a_refused_batch_must_never_be_served() {
    let mut oracle = oracle_with_pending_appends([Ack::Appended; 3]);
    oracle.record_refusal(0).unwrap();
    let poll = poll_request(From::Offset(0));
    oracle.check_poll(&poll, &served_batch(0, 0, 10), poll_bounds_up_to(3)).unwrap_err();
    oracle.check_poll(&poll, &served_batch(1, 0, 10), poll_bounds_up_to(3)).unwrap();
    oracle.record_refusal(1).unwrap_err();
}

#[test]
fn only_a_read_up_to_the_recovered_end_proves_that_a_batch_is_lost() {
    for (recovered_end, may_appear) in [(0, false), (1, true)] {
        let mut oracle = oracle_with_pending_appends([Ack::Durable; 3]);
        oracle.record_crash(Crash::Kill);
        (oracle.end_offset_at_open, oracle.append_calls_before_open) = (recovered_end, 3);
        oracle.record_whole_log_read(0, 0).unwrap();
        assert_eq!(oracle.record_stored_batch(0, 0, 10).is_ok(), may_appear);
    }
}

#[test]
fn polls_with_a_wrong_first_offset_or_end_are_rejected() {
    let served = |from, number: u64, may| {
        let mut oracle = oracle_with_acked_appends([Ack::Written; 3]);
        oracle.check_poll(
            &poll_request(from),
            &served_batch(number, number, 10 + number),
            poll_bounds_up_to(may),
        )
    };
    served(From::Offset(1), 1, 3).unwrap();
    served(From::Offset(1), 2, 3).unwrap_err();
    served(From::Offset(2), 2, 2).unwrap_err();
    served(From::First, 0, 3).unwrap();
    served(From::First, 1, 3).unwrap_err();
    served(From::Last(2), 1, 3).unwrap();
    served(From::Last(2), 2, 3).unwrap_err();
    served(From::Timestamp(11), 1, 3).unwrap();
    served(From::Timestamp(11), 2, 3).unwrap_err();
    served(From::Timestamp(11), 0, 3).unwrap_err();
    let nothing =
        PollResponse { bytes: Vec::new(), messages: 0, first_offset: None, next_offset: 2 };
    let mut oracle = oracle_with_acked_appends([Ack::Written; 3]);
    oracle.check_poll(&poll_request(From::Offset(2)), &nothing, poll_bounds_up_to(3)).unwrap_err();
    oracle.check_poll(&poll_request(From::Offset(3)), &nothing, poll_bounds_up_to(3)).unwrap();
}

#[test]
fn a_served_batch_with_a_changed_byte_is_rejected() {
    let good = served_batch(1, 1, 11);
    for at in (0..good.bytes.len()).step_by(7) {
        let mut oracle = oracle_with_acked_appends([Ack::Written; 3]);
        let mut bad = good.clone();
        bad.bytes[at] ^= 1;
        oracle.check_poll(&poll_request(From::Offset(1)), &bad, poll_bounds_up_to(3)).unwrap_err();
    }
    // The batch is valid, but its timestamp differs from the acknowledged one.
    let mut oracle = oracle_with_acked_appends([Ack::Written; 3]);
    oracle
        .check_poll(&poll_request(From::Offset(1)), &served_batch(1, 1, 15), poll_bounds_up_to(3))
        .unwrap_err();
}

#[test]
fn only_batches_affected_by_injected_damage_may_be_skipped_or_truncated() {
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    oracle.set_segment_first_offsets([0, 2].into());
    oracle.check_skipped_offsets(1..2).unwrap_err();
    let second = oracle.batch_offsets_times_and_positions(0)[1].2;
    oracle.record_damage(0, second + 300..second + 301);
    oracle.check_skipped_offsets(1..2).unwrap();
    oracle.check_skipped_offsets(0..1).unwrap_err();
    oracle.check_skipped_offsets(2..3).unwrap_err();
    // Damage below the durable mark allows no truncation. Damage above it allows truncation from
    // the damaged batch on.
    let mark = |position| corelog_format::Mark { position, ..Default::default() };
    oracle.record_recovery_start(mark(second + 1_000));
    oracle.check_recovered_end_offset(1).unwrap_err();
    oracle.record_recovery_start(mark(second));
    oracle.check_recovered_end_offset(0).unwrap_err();
    oracle.check_recovered_end_offset(1).unwrap();
    // A bit flip during recovery does not revoke a truncation that was already allowed.
    oracle.allow_truncation_at_damage_above(mark(second + 1_000));
    oracle.check_recovered_end_offset(0).unwrap_err();
    oracle.check_recovered_end_offset(1).unwrap();
    oracle.record_damage(0, 0..1);
    oracle.allow_truncation_at_damage_above(mark(second));
    oracle.check_recovered_end_offset(0).unwrap_err();
    oracle.allow_truncation_at_damage_above(mark(0));
    oracle.check_recovered_end_offset(0).unwrap();
}

#[test]
fn a_truncation_stays_allowed_after_an_interrupted_recovery_but_not_after_a_finished_one() {
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    let second = oracle.batch_offsets_times_and_positions(0)[1].2;
    oracle.record_damage(0, second + 300..second + 301);
    let mark = |position| corelog_format::Mark { position, ..Default::default() };
    oracle.record_recovery_start(mark(0));
    oracle.record_recovery_start(mark(second + 1_000));
    oracle.check_recovered_end_offset(0).unwrap_err();
    oracle.check_recovered_end_offset(1).unwrap();
    oracle.reset_allowed_losses_after_open(3);
    oracle.record_recovery_start(mark(second + 1_000));
    oracle.check_recovered_end_offset(1).unwrap_err();
}

#[test]
fn a_batch_may_return_only_from_a_tail_that_was_never_truncated_and_at_its_own_offset() {
    use OpenMode::{ReadOnly, Writable};
    let may_return = |opens: &[(u64, OpenMode)], has_damage: bool, base: u64| {
        let mut oracle = oracle_with_acked_appends([Ack::Appended; 3]);
        for &(end, mode) in opens {
            oracle.record_recovered_end(end, mode);
        }
        oracle.append_calls_before_open = 3;
        if has_damage {
            oracle.record_damage(0, 0..u64::MAX);
        }
        oracle.record_stored_batch(2, base, 12).is_ok()
    };
    assert!(may_return(&[(1, ReadOnly), (9, Writable), (9, Writable)], true, 2));
    assert!(!may_return(&[(1, ReadOnly), (9, Writable)], true, 3), "it has moved");
    assert!(!may_return(&[(1, ReadOnly), (9, Writable)], false, 2), "no damage was skipped");
    assert!(!may_return(&[(1, Writable), (9, Writable)], true, 2), "the first open truncated it");
    assert!(
        !may_return(&[(1, ReadOnly), (1, Writable), (9, Writable)], true, 2),
        "the second one did"
    );
}

#[test]
fn the_watermarks_of_a_read_only_log_are_guarantees_unless_its_end_is_unrecorded() {
    for (mode, least) in [(OpenMode::ReadOnly, 3), (OpenMode::ReadOnlyWithUnrecordedEnd, 1)] {
        let mut oracle = oracle_with_acked_appends([Ack::Durable, Ack::Appended, Ack::Appended]);
        oracle.record_recovered_end(3, mode);
        oracle.record_watermark_levels(3, 3);
        oracle.check_recovered_end_offset(least).unwrap();
        oracle.check_recovered_end_offset(least - 1).unwrap_err();
    }
}

#[test]
fn an_unreported_recovery_may_keep_a_torn_tail_but_no_written_batch_is_torn() {
    let mut oracle = oracle_with_acked_appends([Ack::Written, Ack::Appended, Ack::Appended]);
    let report = CorruptionReport { segment: 0, position: 0, resume_offset: Some(3) };
    let is_allowed = |oracle: &Oracle, offset| {
        oracle.check_corruption_report(From::Offset(offset), 0..=0, report).is_ok()
    };
    oracle.record_crash(Crash::Kill);
    oracle.infer_damage_skipped_by_recovery(3, &[]);
    assert!(!is_allowed(&oracle, 1), "no recovery has recorded damage");
    oracle.infer_damage_skipped_by_recovery(3, &[0]);
    assert_eq!([0, 1].map(|offset| is_allowed(&oracle, offset)), [false, true]);
}

#[test]
fn an_unreported_recovery_may_begin_a_segment_below_the_known_end() {
    for (segments, has_skipped) in [(vec![0], false), (vec![0, 2], true)] {
        let mut oracle = oracle_with_acked_appends([Ack::Written, Ack::Appended, Ack::Appended]);
        oracle.set_segment_first_offsets(segments.into_iter().collect());
        oracle.infer_damage_skipped_by_recovery(2, &[0]);
        assert_eq!(oracle.check_skipped_offsets(1..2).is_ok(), has_skipped);
    }
}

#[test]
fn an_unreported_recovery_may_skip_bytes_in_a_segment_without_an_acknowledged_batch() {
    for (segments, end, has_skipped) in [(vec![0, 3, 90], 90, true), (vec![0, 3], 3, false)] {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        oracle.record_crash(Crash::Kill);
        oracle.set_segment_first_offsets(segments.into_iter().collect());
        oracle.infer_damage_skipped_by_recovery(end, &[]);
        let report = CorruptionReport { segment: 3, position: 0, resume_offset: Some(90) };
        let in_newer = oracle.check_corruption_report(From::Offset(3), 0..=0, report);
        assert_eq!(in_newer.is_ok(), has_skipped, "{end}: {in_newer:?}");
        oracle.check_skipped_offsets(2..3).expect_err("an acknowledged batch is never skipped");
    }
}

#[test]
fn a_poll_may_report_damage_that_a_concurrent_trim_deletes() {
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    oracle.record_damage(1, 300..301);
    // The segments 0 and 1 are deleted by the time that the report is checked.
    oracle.set_segment_first_offsets([2].into());
    let check = |offset, log_starts, resume| {
        let report = CorruptionReport { segment: 1, position: 0, resume_offset: Some(resume) };
        oracle.check_corruption_report(From::Offset(offset), log_starts, report)
    };
    check(1, 0..=2, 2).expect("the poll preceded the trim");
    check(0, 0..=2, 2).expect("the poll ran between two trims");
    check(1, 2..=2, 2).expect_err("the damage was deleted before the poll");
    check(0, 0..=0, 2).expect_err("the poll began at an intact batch");
    check(2, 0..=2, 3).expect_err("the poll began after the damage");
    check(1, 0..=2, 1).expect_err("the resume offset does not skip the damage");
}

#[test]
fn a_hole_among_trimmed_files_hides_only_its_own_offsets_and_is_no_unreadable_tail() {
    for (start, missing) in [(2, None), (0, Some(1))] {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        oracle.set_segment_first_offsets([0, 2].into());
        oracle.record_trim_request(2);
        oracle.record_trim(start, 99).unwrap();
        let first_batch_len = oracle.batch_offsets_times_and_positions(0)[1].2;
        oracle.record_return_of_trimmed_files(&[(0, first_batch_len), (2, 0)], missing);
        let may_skip = [0, 1, 2].map(|at| oracle.check_skipped_offsets(at..at + 1).is_ok());
        assert_eq!((oracle.start_offset(), may_skip), (0, [false, true, false]));
        assert!(!oracle.damage.has_unreadable_tail());
    }
}

const CONSUMER: ConsumerKey = ConsumerKey::numbered(1);

/// Stores the consumer's offset, and reports the acknowledgement.
fn store(oracle: &mut Oracle, offset: u64, durable: bool) {
    let attempt = oracle.record_offset_update_attempt(CONSUMER, OffsetValue::At(offset), 1);
    oracle.record_offset_stored(CONSUMER, attempt, durable);
}

#[test]
fn the_log_start_may_advance_only_by_a_trim_a_deletion_or_a_retention_rule() {
    let moved = |request: fn(&mut Oracle), start: u64, latest_us: u64| {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        oracle.reset_slowest_consumer_bound();
        request(&mut oracle);
        oracle.record_trim(start, latest_us)
    };
    moved(|_| {}, 0, 99).unwrap();
    moved(|_| {}, 1, 99).unwrap_err();
    moved(|oracle| oracle.record_trim_request(1), 1, 99).unwrap();
    moved(|oracle| oracle.record_trim_request(1), 2, 99).unwrap_err();
    moved(Oracle::record_segment_deletion_request, 2, 99).unwrap();
    // By age: the batches have the times 10, 11 and 12.
    let by_age = |oracle: &mut Oracle| {
        let expiry = Some(std::time::Duration::from_micros(5));
        oracle.set_retention_rule(corelog_storage::Retention { expiry, sealed_bytes: None });
    };
    moved(by_age, 2, 16).unwrap();
    moved(by_age, 2, 15).unwrap_err();
    // By size: the three batches together are smaller than the limit, so none may be deleted.
    let by_size = |oracle: &mut Oracle| {
        let sealed_bytes = Some(6_000);
        oracle.set_retention_rule(corelog_storage::Retention { expiry: None, sealed_bytes });
    };
    moved(by_size, 1, 99).unwrap_err();
    // The start never moves back.
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    oracle.record_trim_request(2);
    oracle.record_trim(2, 99).unwrap();
    oracle.record_trim(1, 99).unwrap_err();
    oracle.check_start_offset(1, 1, 99).expect("requested before the start was seen to move");
    oracle.check_start_offset(0, 1, 99).expect_err("older than the request");
    assert_eq!(oracle.start_offset(), 2, "a late response does not move the start back");
}

#[test]
fn a_segment_deletion_must_keep_messages_that_a_consumer_has_not_read() {
    let moved = |stored: u64, start: u64| {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        store(&mut oracle, stored, false);
        oracle.reset_slowest_consumer_bound();
        oracle.record_segment_deletion_request();
        oracle.record_trim(start, 99)
    };
    moved(0, 1).unwrap();
    moved(0, 2).unwrap_err();
    moved(1, 2).unwrap();
    // The consumer lowered its offset before the deletion, so its earlier, higher offset no longer
    // counts.
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    for stored in [2, 0] {
        store(&mut oracle, stored, false);
    }
    oracle.reset_slowest_consumer_bound();
    oracle.record_segment_deletion_request();
    oracle.record_trim(2, 99).unwrap_err();
}

#[test]
fn a_failed_deletion_may_pass_a_later_consumer_only_until_the_next_writable_open() {
    for is_reopened in [false, true] {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        oracle.record_segment_deletion_request();
        oracle.record_failed_trim();
        store(&mut oracle, 0, false);
        if is_reopened {
            oracle.record_recovered_end(3, OpenMode::Writable);
        }
        oracle.reset_slowest_consumer_bound();
        assert_eq!(oracle.record_trim(2, 99).is_err(), is_reopened);
    }
}

#[test]
fn a_log_start_offset_at_which_no_batch_can_begin_is_rejected() {
    let begins = |offsets: &[u64], start: u64| {
        let mut oracle = oracle_with_pending_appends([Ack::Written; 3]);
        for (number, offset) in offsets.iter().enumerate() {
            // The last of `offsets` always acknowledges the third append. With only two offsets,
            // the second append therefore stays unacknowledged.
            let call = if number + 1 == offsets.len() { 2 } else { number };
            oracle.record_ack(call, single_message_ack(*offset, 10 + *offset)).unwrap();
        }
        oracle.record_segment_deletion_request();
        oracle.record_trim(start, 99)
    };
    begins(&[0, 1, 2], 1).unwrap();
    // An unacknowledged batch that no poll has returned may begin at offset 1.
    begins(&[0, 2], 1).unwrap();
    begins(&[0, 2], 2).unwrap();
    // All batches are known, and none begins at offset 1.
    begins(&[0, 2, 3], 1).unwrap_err();
}

/// Checks the result of a read of the consumer's offset.
fn verify_read(oracle: &mut Oracle, stored: Option<u64>) -> Result<bool, Violation> {
    oracle.verify_offset_and_detect_rollback(CONSUMER, stored, oracle.group_deletion_version())
}

#[test]
fn a_consumer_offset_that_no_store_or_recovery_can_have_produced_is_rejected() {
    // Stores offset 1 durably and offset 2 only in memory, then recovers a log that ends at `end`.
    let after = |end: u64, reported: Option<u64>| {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        for (stored, durable) in [(0, false), (1, true), (2, false)] {
            store(&mut oracle, stored, durable);
        }
        oracle.consumers.record_open(end, false, 1);
        verify_read(&mut oracle, reported).map(|_| ())
    };
    after(3, Some(2)).unwrap();
    after(3, Some(1)).unwrap();
    after(3, Some(0)).unwrap_err();
    after(3, None).unwrap_err();
    after(2, Some(2)).unwrap_err();
    after(1, Some(0)).unwrap();
    after(0, None).unwrap();
    after(0, Some(0)).unwrap_err();
    // Without a crash, the last stored offset counts and a refused store has no effect.
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    store(&mut oracle, 1, false);
    let attempt = oracle.record_offset_update_attempt(CONSUMER, OffsetValue::At(2), 1);
    oracle.record_offset_update_refusal(CONSUMER, attempt);
    assert_eq!(oracle.stored_offset_if_known(CONSUMER), Some(Some(1)));
    verify_read(&mut oracle, Some(2)).unwrap_err();
    verify_read(&mut oracle, Some(1)).unwrap();
    oracle.verify_offset_and_detect_rollback(ConsumerKey::numbered(2), None, 0).unwrap();
    // Auto-commit never lowers the offset.
    let attempt = oracle.record_offset_update_attempt(CONSUMER, OffsetValue::Unknown, 1);
    oracle.record_auto_commit(CONSUMER, attempt, 0, false, 1);
    verify_read(&mut oracle, Some(0)).unwrap_err();
    verify_read(&mut oracle, Some(1)).unwrap();
}

#[test]
fn the_time_in_which_an_automatic_commit_becomes_durable_begins_with_the_reply() {
    for (reply_us, may_be_lost) in [(1, false), (2_500_000, true)] {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        let attempt = oracle.record_offset_update_attempt(CONSUMER, OffsetValue::Unknown, 1);
        oracle.record_auto_commit(CONSUMER, attempt, 2, false, reply_us);
        oracle.mark_old_offsets_durable(3_000_000);
        oracle.record_crash(Crash::PowerCut);
        oracle.consumers.record_open(3, false, 3_000_000);
        let lost = verify_read(&mut oracle, None);
        assert_eq!(lost.is_ok(), may_be_lost);
    }
}

/// An offset that a read error hid may reappear at a later recovery, even after a clean close,
/// unless it was overwritten.
#[test]
fn a_consumer_offset_unreadable_in_one_recovery_may_return_later_unless_overwritten() {
    let later = |is_overwritten: bool, had_read_errors: bool| {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        store(&mut oracle, 1, true);
        oracle.consumers.record_open(3, had_read_errors, 1);
        if had_read_errors {
            verify_read(&mut oracle, None)?;
        }
        if is_overwritten {
            store(&mut oracle, 2, true);
        }
        oracle.consumers.record_close();
        oracle.consumers.record_open(3, false, 3);
        verify_read(&mut oracle, Some(1))
    };
    later(false, true).unwrap();
    later(false, false).unwrap();
    later(true, true).unwrap_err();
    later(true, false).unwrap_err();
}

#[test]
fn a_durable_consumer_offset_may_be_lost_in_an_unfinished_open_that_could_not_read_it() {
    for was_unreadable in [false, true] {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        store(&mut oracle, 1, true);
        if was_unreadable {
            oracle.allow_replacement_of_unreadable_offsets();
        }
        oracle.record_crash(Crash::PowerCut);
        oracle.consumers.record_open(3, false, 1);
        assert_eq!(verify_read(&mut oracle, None).is_ok(), was_unreadable);
    }
}

#[test]
fn the_oracle_accepts_a_stale_offset_read_while_its_consumer_group_is_being_deleted() {
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    store(&mut oracle, 1, true);
    let changes_at_request = oracle.group_deletion_version();
    oracle.set_offset_deletion_pending(CONSUMER, true);
    oracle.set_offset_deletion_pending(CONSUMER, false);
    oracle.verify_offset_and_detect_rollback(CONSUMER, Some(1), changes_at_request).unwrap();
    assert!(oracle.may_have_no_offset(CONSUMER));
    // Once a read that was sent after the deletion returns an offset, the oracle accepts no other
    // value.
    verify_read(&mut oracle, Some(1)).unwrap();
    assert!(!oracle.may_have_no_offset(CONSUMER));
    verify_read(&mut oracle, None).unwrap_err();
}

#[test]
fn the_oracle_allows_no_tearing_or_unrequested_trim_of_a_batch_acknowledged_as_written() {
    let mut oracle = oracle_with_pending_appends([Ack::Written; 3]);
    for number in 0..2 {
        oracle.record_ack(number, single_message_ack(number as u64, 10 + number as u64)).unwrap();
    }
    let len = |number: u64| served_batch(number, number, 10).bytes.len() as u64;
    assert!(!oracle.may_be_torn(0, 0) && !oracle.may_be_torn(0, len(0)));
    assert!(oracle.may_be_torn(0, len(0) + len(1)));
    // A hole in the log counts as trimmed only if a trim was requested.
    assert!(!oracle.may_have_been_trimmed(0));
    oracle.record_trim_request(1);
    assert!(oracle.may_have_been_trimmed(0) && !oracle.may_have_been_trimmed(1));
}

#[test]
fn a_new_incarnation_keeps_no_batches_or_offsets_of_the_old_one() {
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    store(&mut oracle, 1, true);
    oracle.set_incarnation(2);
    assert_eq!(
        (oracle.known_end_offset(), oracle.stored_offset_if_known(CONSUMER)),
        (0, Some(None))
    );
    // A late acknowledgement for the old incarnation is ignored, but serving one of its batches is
    // a violation.
    oracle.record_ack(1, single_message_ack(1, 11)).unwrap();
    let poll = PollRequest { before: poll_bounds_up_to(1), ..poll_request(From::First) };
    oracle.check_poll(&poll, &served_batch(0, 0, 10), poll_bounds_up_to(1)).unwrap_err();
}

/// A consumer offset that was written but not synced survives a kill. Until the next process has
/// made it durable, another crash may still revert it to the previous offset.
#[test]
fn a_consumer_offset_recovered_after_a_kill_must_be_durable_after_a_delay_or_a_close() {
    let later = |aged_us: Option<u64>, closed: bool, reported: u64| {
        let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
        for (offset, durable) in [(0, true), (1, false)] {
            store(&mut oracle, offset, durable);
        }
        oracle.consumers.record_crash();
        oracle.consumers.record_open(3, false, 5);
        verify_read(&mut oracle, Some(1))?;
        aged_us.into_iter().for_each(|now_us| oracle.mark_old_offsets_durable(now_us));
        if closed {
            oracle.consumers.record_close();
        }
        oracle.consumers.record_crash();
        oracle.consumers.record_open(3, false, 9_000_000);
        verify_read(&mut oracle, Some(reported))
    };
    later(None, false, 0).unwrap();
    later(Some(1_000_000), false, 0).unwrap();
    later(Some(3_000_000), false, 0).unwrap_err();
    later(None, true, 0).unwrap_err();
    for aged_us in [None, Some(3_000_000)] {
        later(aged_us, true, 1).unwrap();
    }
}

#[test]
fn a_late_refusal_of_an_offset_store_from_before_a_reopen_cancels_no_newer_update() {
    let mut oracle = oracle_with_acked_appends([Ack::Durable; 3]);
    store(&mut oracle, 0, true);
    let late = oracle.record_offset_update_attempt(CONSUMER, OffsetValue::At(1), 1);
    oracle.consumers.record_open(3, false, 2);
    oracle.record_offset_update_attempt(CONSUMER, OffsetValue::Absent, 3);
    oracle.record_offset_update_refusal(CONSUMER, late);
    assert!(oracle.may_have_no_offset(CONSUMER));
}
