//! Each test simulates an engine that violates one guarantee, and checks that the history detects
//! it. Many also check that the corresponding correct behaviour is accepted.

use corelog::Appended;

use super::*;
use crate::batch_generator::{BatchGenerator, BatchKey};

const NO_FSYNC_PARTITION: PartitionId = PartitionId::new(0, 0, 0);
const FSYNC_PARTITION: PartitionId = PartitionId::new(0, 1, 0);
const GENERATOR: fn() -> BatchGenerator = || BatchGenerator::new(5);

/// A simulated log, and the history that records its events.
#[derive(Clone)]
struct Fixture {
    history: History,
    id: PartitionId,
    /// The log, batch by batch.
    stored_batches: Vec<Vec<u8>>,
    next_offset: u64,
    next_timestamp: u64,
}

/// Returns the key of the `nth` batch of producer 0.
fn key(nth: u32) -> BatchKey {
    BatchKey::new(0, 0, nth)
}

fn with_stamped_header(sent: &[u8], id: PartitionId, base: u64, time: u64) -> Vec<u8> {
    let mut admitted = corelog_format::admit(sent).expect("our batches are admitted");
    let header = admitted.stamp(u64::from(id.partition), base, time);
    [&header, &sent[header.len()..]].concat()
}

fn end_offset(stored: &[u8]) -> u64 {
    let header = corelog_format::BatchHeader::parse(stored).expect("it was stamped");
    header.end_offset().expect("it is small")
}

impl Fixture {
    fn new(id: PartitionId) -> Fixture {
        let mut history = History::new(GENERATOR(), "again");
        history.add_partition(NO_FSYNC_PARTITION, false);
        history.add_partition(FSYNC_PARTITION, true);
        Fixture { history, id, stored_batches: Vec::new(), next_offset: 0, next_timestamp: 100 }
    }

    /// Returns a log without `enforce_fsync` that has `count` acknowledged batches.
    fn with_batches(count: u32, level: Ack) -> Fixture {
        let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
        fixture.append(0..count, level);
        fixture
    }

    fn record(&mut self, event: &Event) {
        self.history.record_event(event).expect("a valid event");
    }

    fn submit(&mut self, key: BatchKey, level: Ack) {
        let partition = self.id;
        self.record(&Event::AppendSubmitted { partition, key, level });
    }

    /// Stores the batch at the log's end, and returns the acknowledgement that an engine would
    /// give.
    fn store(&mut self, key: BatchKey) -> Appended {
        let sent = GENERATOR().batch(self.id, key);
        let base_offset = self.next_offset;
        let base_timestamp = self.next_timestamp;
        let stored = with_stamped_header(&sent, self.id, base_offset, base_timestamp);
        (self.next_offset, self.next_timestamp) = (end_offset(&stored), self.next_timestamp + 1);
        self.stored_batches.push(stored);
        let message_count = (self.next_offset - base_offset) as u32;
        Appended { base_offset, base_timestamp, message_count }
    }

    fn acknowledge(&mut self, key: BatchKey, appended: Appended) -> Result<(), Violation> {
        let partition = self.id;
        let level = Ack::Appended;
        self.history.record_event(&Event::AppendAcked { partition, key, level, appended })
    }

    /// Submits, stores and acknowledges the given batches of producer 0.
    fn append(&mut self, batch_numbers: std::ops::Range<u32>, level: Ack) {
        for nth in batch_numbers {
            self.submit(key(nth), level);
            let appended = self.store(key(nth));
            self.acknowledge(key(nth), appended).expect("the acknowledgement is valid");
        }
    }

    /// Removes the last `count` batches from the log.
    fn lose_last_batches(&mut self, count: usize) {
        for lost in self.stored_batches.split_off(self.stored_batches.len() - count).iter().rev() {
            let header = corelog_format::BatchHeader::parse(lost).expect("it was stamped");
            self.next_offset = header.base_offset;
        }
    }

    fn verify_and_count_batches(&mut self) -> Result<u64, Violation> {
        let mut verifier = self.history.start_log_verification(self.id, 0)?;
        for stored in &self.stored_batches {
            verifier.check_batch(stored)?;
        }
        verifier.finish(self.next_offset)
    }

    fn verify_after(&mut self, crash: Crash) -> Result<u64, Violation> {
        self.history.record_crash(crash);
        self.verify_and_count_batches()
    }

    #[track_caller]
    fn assert_violation_after(&mut self, crash: Crash, offset: u64, words: &str) {
        Fixture::assert_violation(self.verify_after(crash), offset, words);
    }

    /// Asserts that `result` is a violation at `offset` whose message contains `words`.
    #[track_caller]
    fn assert_violation(result: Result<u64, Violation>, offset: u64, words: &str) {
        let violation = result.expect_err("a violation is detected");
        assert_eq!(violation.offset, Some(offset), "{violation}");
        assert!(violation.to_string().contains(words), "{violation}");
    }
}

#[test]
fn a_kill_may_lose_a_suffix_that_was_not_acknowledged_as_written() {
    for lost in 0..=3 {
        let mut fixture = Fixture::with_batches(2, Ack::Written);
        fixture.append(2..4, Ack::Appended);
        // Submitted and stored, but the kill prevented the acknowledgement.
        fixture.submit(key(4), Ack::Durable);
        fixture.store(key(4));
        // Submitted but not stored.
        fixture.submit(key(5), Ack::Durable);
        fixture.lose_last_batches(lost);
        assert_eq!(fixture.verify_after(Crash::Kill), Ok(5 - lost as u64));
        assert_eq!(fixture.verify_and_count_batches(), Ok(5 - lost as u64), "twice");
    }
}

#[test]
fn losing_a_written_batch_in_a_kill_is_a_violation() {
    let mut fixture = Fixture::with_batches(3, Ack::Written);
    fixture.lose_last_batches(1);
    let end = fixture.next_offset;
    fixture.assert_violation_after(Crash::Kill, end, "which was acknowledged");
}

#[test]
fn a_power_cut_may_lose_written_but_not_durable_batches() {
    for (level, is_allowed) in [(Ack::Written, true), (Ack::Durable, false)] {
        let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
        fixture.append(0..3, level);
        fixture.lose_last_batches(1);
        assert_eq!(fixture.verify_after(Crash::PowerCut).is_ok(), is_allowed, "{level:?}");
    }
}

#[test]
fn with_enforce_fsync_acknowledged_and_polled_batches_must_survive_a_power_cut() {
    let mut fixture = Fixture::new(FSYNC_PARTITION);
    fixture.append(0..3, Ack::Appended);
    fixture.lose_last_batches(1);
    assert!(fixture.verify_after(Crash::PowerCut).is_err());

    for (id, is_allowed) in [(NO_FSYNC_PARTITION, true), (FSYNC_PARTITION, false)] {
        let mut fixture = Fixture::new(id);
        fixture.submit(key(0), Ack::Appended);
        fixture.store(key(0));
        let partition = id;
        let end = fixture.next_offset;
        fixture.record(&Event::PollServed { partition, end_offset: end });
        fixture.lose_last_batches(1);
        assert_eq!(fixture.verify_after(Crash::PowerCut).is_ok(), is_allowed, "{id}");
    }
}

#[test]
fn batches_before_a_durable_flush_must_survive_a_power_cut() {
    let mut fixture = Fixture::with_batches(3, Ack::Appended);
    let partition = NO_FSYNC_PARTITION;
    let end = fixture.next_offset;
    let level = Ack::Durable;
    fixture.record(&Event::AckLevelReached { partition, end_offset: end, level });
    fixture.lose_last_batches(1);
    assert!(fixture.verify_after(Crash::PowerCut).is_err());
}

#[test]
fn batches_must_survive_a_power_cut_after_a_clean_shutdown() {
    let mut fixture = Fixture::with_batches(3, Ack::Appended);
    fixture.record(&Event::EngineClosed);
    fixture.lose_last_batches(1);
    assert!(fixture.verify_after(Crash::PowerCut).is_err());
}

#[test]
fn batches_read_after_one_crash_must_survive_the_next() {
    let mut fixture = Fixture::with_batches(3, Ack::Appended);
    assert_eq!(fixture.verify_after(Crash::PowerCut), Ok(3));
    fixture.lose_last_batches(1);
    let end = fixture.next_offset;
    fixture.assert_violation_after(Crash::PowerCut, end, "number: 2");
}

#[test]
fn reordering_a_producers_batches_is_a_violation() {
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    fixture.submit(key(1), Ack::Written);
    fixture.store(key(1));
    let second = fixture.next_offset;
    fixture.store(key(0));
    fixture.assert_violation_after(Crash::Kill, second, "the order of each producer");
}

#[test]
fn a_batch_at_an_offset_other_than_acknowledged_is_a_violation() {
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Appended);
    fixture.submit(key(1), Ack::Appended);
    fixture.store(key(0));
    let appended = fixture.store(key(1));
    let elsewhere = Appended { base_offset: appended.base_offset + 50, ..appended };
    fixture.acknowledge(key(1), elsewhere).expect("nothing is known that contradicts");
    fixture.assert_violation_after(Crash::Kill, appended.base_offset, "only");
}

#[test]
fn an_altered_batch_is_a_violation_even_with_valid_checksums() {
    let mut fixture = Fixture::with_batches(2, Ack::Written);
    let forged = BatchGenerator::new(6).batch(NO_FSYNC_PARTITION, key(0));
    fixture.stored_batches[0] = with_stamped_header(&forged, NO_FSYNC_PARTITION, 0, 100);
    fixture.assert_violation_after(Crash::Kill, 0, "expected");

    let mut fixture = Fixture::with_batches(2, Ack::Written);
    *fixture.stored_batches[1].last_mut().expect("it has bytes") ^= 1;
    let start = end_offset(&fixture.stored_batches[0]);
    fixture.assert_violation_after(Crash::Kill, start, "a valid batch");
}

#[test]
fn a_changed_or_non_increasing_timestamp_is_a_violation() {
    let mut fixture = Fixture::with_batches(1, Ack::Written);
    fixture.stored_batches[0] = with_stamped_header(
        &GENERATOR().batch(NO_FSYNC_PARTITION, key(0)),
        NO_FSYNC_PARTITION,
        0,
        99,
    );
    fixture.assert_violation_after(Crash::Kill, 0, "time 99");

    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    fixture.submit(key(1), Ack::Written);
    fixture.store(key(0));
    fixture.next_timestamp = 100;
    let second = fixture.next_offset;
    fixture.store(key(1));
    fixture.assert_violation_after(Crash::Kill, second, "a time after 100");
}

#[test]
fn an_offset_gap_is_a_violation() {
    let mut fixture = Fixture::with_batches(3, Ack::Appended);
    let first_end = end_offset(&fixture.stored_batches[0]);
    fixture.stored_batches.remove(1);
    fixture.assert_violation_after(Crash::Kill, first_end, "dense offsets");
}

#[test]
fn serving_less_than_the_reported_log_end_is_a_violation() {
    let mut fixture = Fixture::with_batches(3, Ack::Appended);
    let end = fixture.next_offset;
    fixture.next_offset += 1;
    fixture.assert_violation_after(Crash::Kill, end, "more batches");
}

/// The offsets are contiguous, but a batch that was submitted before a stored one is missing.
#[test]
fn a_gap_in_a_producers_batch_sequence_is_a_violation_unless_that_append_failed() {
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    fixture.submit(key(1), Ack::Written);
    fixture.store(key(1));
    fixture.assert_violation_after(Crash::Kill, 0, "from the middle");

    // A failed append may be missing from the middle.
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    let failed = Event::AppendOutcomeUnknown { partition: NO_FSYNC_PARTITION, key: key(0) };
    fixture.record(&failed);
    fixture.submit(key(1), Ack::Written);
    fixture.store(key(1));
    assert_eq!(fixture.verify_after(Crash::Kill), Ok(1));
}

#[test]
fn a_batch_that_was_never_submitted_is_a_violation() {
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.store(key(0));
    fixture.assert_violation_after(Crash::Kill, 0, "never submitted");
}

#[test]
fn a_batch_stored_twice_is_a_violation() {
    let mut fixture = Fixture::with_batches(1, Ack::Written);
    let end = fixture.next_offset;
    fixture.store(key(0));
    fixture.assert_violation_after(Crash::Kill, end, "at offset 0 only");
}

#[test]
fn a_rejected_batch_found_in_the_log_is_a_violation_unless_it_was_resubmitted() {
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    let refused = Event::Refused { partition: NO_FSYNC_PARTITION, key: key(0) };
    fixture.record(&refused);
    fixture.store(key(0));
    fixture.assert_violation_after(Crash::Kill, 0, "rejected or lost");

    // A rejected batch may be stored if it is submitted again.
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    fixture.record(&refused);
    fixture.append(0..1, Ack::Written);
    assert_eq!(fixture.verify_after(Crash::Kill), Ok(1));
}

#[test]
fn a_lost_batch_that_reappears_is_a_violation() {
    let mut fixture = Fixture::with_batches(2, Ack::Appended);
    fixture.lose_last_batches(1);
    assert_eq!(fixture.verify_after(Crash::Kill), Ok(1));
    let end = fixture.next_offset;
    fixture.next_timestamp = 200;
    fixture.store(key(1));
    fixture.assert_violation_after(Crash::Kill, end, "rejected or lost");
}

/// Two runs without a verification between them: the second run's `Recovered` event gives the log's
/// end after the first.
#[test]
fn lost_or_reappearing_batches_are_detected_when_two_runs_are_verified_together() {
    let opened = |lost: usize| {
        let mut fixture = Fixture::with_batches(2, Ack::Written);
        fixture.append(2..3, Ack::Appended);
        fixture.submit(key(3), Ack::Appended);
        fixture.store(key(3));
        fixture.lose_last_batches(lost);
        let recovered =
            Event::Recovered { partition: NO_FSYNC_PARTITION, end_offset: fixture.next_offset };
        (fixture.history.record_event(&recovered), fixture)
    };
    for lost in 0..=2 {
        let (recovered, mut fixture) = opened(lost);
        assert_eq!(recovered, Ok(()), "{lost}");
        fixture.next_timestamp = 200;
        fixture.append(4..6, Ack::Written);
        assert_eq!(fixture.verify_after(Crash::Kill), Ok(6 - lost as u64), "{lost}");
    }
    let (recovered, fixture) = opened(3);
    Fixture::assert_violation(recovered.map(|()| 0), fixture.next_offset, "which was acknowledged");
    // A batch lost in the first crash reappears after the second run's batches.
    for (lost, nth) in [(2, 2), (1, 3)] {
        let (_, mut fixture) = opened(lost);
        fixture.next_timestamp = 200;
        fixture.append(4..5, Ack::Written);
        let end = fixture.next_offset;
        fixture.store(key(nth));
        fixture.assert_violation_after(Crash::Kill, end, "although it was lost in a crash");
    }
    // A batch that survived the first crash is lost in the second.
    let (_, mut fixture) = opened(0);
    fixture.lose_last_batches(1);
    let end = fixture.next_offset;
    fixture.assert_violation_after(Crash::PowerCut, end, "which was acknowledged");
}

#[test]
fn reassigning_an_offset_or_timestamp_after_a_crash_is_a_violation() {
    let mut fixture = Fixture::with_batches(2, Ack::Written);
    assert_eq!(fixture.verify_after(Crash::Kill), Ok(2));
    fixture.submit(key(2), Ack::Written);
    let again =
        Appended { base_offset: fixture.next_offset - 1, base_timestamp: 200, message_count: 1 };
    let violation = fixture.clone().acknowledge(key(2), again).expect_err("a reused offset");
    assert!(violation.expected.contains("new offsets"), "{violation}");
    let late = Appended { base_offset: fixture.next_offset, base_timestamp: 101, message_count: 1 };
    let violation = fixture.acknowledge(key(2), late).expect_err("a reused timestamp");
    assert!(violation.expected.contains("a time after 101"), "{violation}");
}

#[test]
fn acknowledgements_with_overlapping_offsets_are_a_violation() {
    let mut fixture = Fixture::new(NO_FSYNC_PARTITION);
    fixture.submit(key(0), Ack::Written);
    fixture.submit(key(1), Ack::Written);
    let appended = Appended { base_offset: 0, base_timestamp: 100, message_count: 5 };
    fixture.acknowledge(key(0), appended).expect("it is the first");
    let inside = Appended { base_offset: 4, base_timestamp: 101, message_count: 5 };
    let violation = fixture.acknowledge(key(1), inside).expect_err("the offsets overlap");
    assert!(violation.expected.contains("unique offsets"), "{violation}");
}

#[test]
fn an_untrimmed_log_starting_above_zero_is_a_violation() {
    let mut fixture = Fixture::with_batches(2, Ack::Written);
    fixture.history.record_crash(Crash::Kill);
    let violation = fixture
        .history
        .start_log_verification(NO_FSYNC_PARTITION, 1)
        .err()
        .expect("nothing was trimmed");
    assert_eq!(violation.offset, Some(0));
}

/// Another process may check the next crash. Its history must know the stored batches, but not the
/// lost ones.
#[test]
fn a_history_rebuilt_from_exported_events_enforces_the_same_guarantees() {
    let mut fixture = Fixture::with_batches(4, Ack::Appended);
    fixture.lose_last_batches(1);
    let lost = fixture.clone();
    fixture.verify_after(Crash::PowerCut).expect("a suffix is lost");
    fixture.submit(key(9), Ack::Durable);
    let reimport = |fixture: &Fixture| {
        let mut other = Fixture { history: History::new(GENERATOR(), "again"), ..fixture.clone() };
        other.history.add_partition(NO_FSYNC_PARTITION, false);
        fixture
            .history
            .export_events()
            .iter()
            .for_each(|event| other.history.record_event(event).expect("a valid event"));
        other
    };
    reimport(&fixture).verify_after(Crash::PowerCut).expect("an unacknowledged batch may be lost");
    let mut less = reimport(&fixture);
    less.lose_last_batches(1);
    less.assert_violation_after(Crash::PowerCut, less.next_offset, "was acknowledged");
    let mut back = reimport(&fixture);
    back.store(key(3));
    back.assert_violation_after(Crash::PowerCut, lost.next_offset, "never submitted");
    let mut new = reimport(&fixture);
    new.store(key(9));
    new.verify_after(Crash::PowerCut).expect("the batch was submitted");
}

#[test]
fn a_violation_report_names_the_location_and_the_replay_command() {
    let mut fixture = Fixture::with_batches(1, Ack::Durable);
    fixture.lose_last_batches(1);
    let text = fixture.verify_after(Crash::Kill).expect_err("it is lost").to_string();
    for part in ["seed 0x5", "round 1", "partition 0", "offset 0", "everything below", "again"] {
        assert!(text.contains(part), "{part} in {text}");
    }
}
