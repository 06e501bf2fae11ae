//! Runs the checker on a real data directory. It must accept data that matches the
//! acknowledgements, and detect data that does not.

use std::path::{Path, PathBuf};

use corelog::{Ack, PartitionId, TopicConfig};
use corelog_crash::batch_generator::{BatchGenerator, BatchKey};
use corelog_crash::checker::{CheckOptions, CheckStats, check_directory, small_engine_builder};
use corelog_crash::history::{Crash, History};
use corelog_crash::ledger::Event;
use corelog_crash::setup::Setup;

const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
const ALL_CHECKS: CheckOptions = CheckOptions {
    setup: Setup::without_journal(2),
    append_and_read_back: true,
    reopen_setup: Some(Setup::without_journal(3)),
};
const BATCH_COUNT: u32 = 40;

fn key(nth: u32) -> BatchKey {
    BatchKey::new(0, 0, nth)
}

/// Writes a data directory with a few segments and shuts down cleanly. Returns the directory and
/// its history.
fn write_data_dir(name: &str) -> (PathBuf, History) {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("judge").join(name);
    if dir.exists() {
        std::fs::remove_dir_all(&dir).expect("an earlier run's directory can go");
    }
    std::fs::create_dir_all(&dir).expect("the target is writable");
    let generator = BatchGenerator::new(1);
    let mut history = History::new(generator, "this test");
    history.add_partition(PARTITION, false);
    let engine = small_engine_builder(&dir, 1).open().expect("a fresh directory opens");
    let client = engine.client();
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    corelog_crash::topics::create_topic(&client, 0, 0, config).expect("the topic is new");
    for nth in 0..BATCH_COUNT {
        let key = key(nth);
        let level = Ack::Appended;
        history
            .record_event(&Event::AppendSubmitted { partition: PARTITION, key, level })
            .expect("it is new");
        let appended = client
            .append(PARTITION, generator.batch(PARTITION, key), level)
            .wait()
            .expect("it fits");
        history
            .record_event(&Event::AppendAcked { partition: PARTITION, key, level, appended })
            .expect("the acknowledgement is valid");
    }
    engine.close_blocking().expect("nothing is wrong");
    history.record_event(&Event::EngineClosed).expect("the event is valid");
    history.record_crash(Crash::Kill);
    (dir, history)
}

#[test]
fn the_checker_accepts_intact_data_across_several_restarts() {
    let (dir, mut history) = write_data_dir("sound");
    for round in 0..3 {
        let stats = check_directory(&mut history, &dir, ALL_CHECKS).expect("all is there");
        let batches = u64::from(BATCH_COUNT) + round;
        assert_eq!(
            stats,
            CheckStats { batches_read: batches, ..CheckStats::default() },
            "round {round}"
        );
        history.record_crash(Crash::Kill);
    }
}

#[test]
fn the_checker_detects_an_acknowledged_batch_that_was_never_stored() {
    let (dir, mut history) = write_data_dir("missed");
    let end = history.known_end_offset(PARTITION);
    let key = key(BATCH_COUNT);
    let level = Ack::Written;
    history
        .record_event(&Event::AppendSubmitted { partition: PARTITION, key, level })
        .expect("it is new");
    let appended =
        corelog::Appended { base_offset: end, base_timestamp: u64::MAX, message_count: 1 };
    history
        .record_event(&Event::AppendAcked { partition: PARTITION, key, level, appended })
        .expect("recorded");
    let violation = check_directory(&mut history, &dir, ALL_CHECKS).expect_err("a missing batch");
    assert_eq!(
        (violation.partition, violation.offset),
        (Some(PARTITION), Some(end)),
        "{violation}"
    );
}

/// The files are valid, so the engine cannot notice the swap. Only the acknowledged timestamps
/// reveal it.
#[test]
fn the_checker_detects_a_log_replaced_by_one_with_other_timestamps() {
    let (dir, mut history) = write_data_dir("older");
    let (_, mut other) = write_data_dir("newer");
    std::fs::remove_dir_all(&dir).expect("it is there");
    std::fs::rename(dir.with_file_name("newer"), &dir).expect("it is on the same file system");
    assert!(check_directory(&mut other.clone(), &dir, ALL_CHECKS).is_ok());
    other.record_crash(Crash::Kill);
    let violation = check_directory(&mut history, &dir, ALL_CHECKS).expect_err("times differ");
    assert!(violation.expected.contains("as acknowledged"), "{violation}");
}

#[test]
fn the_checker_reports_a_flipped_bit_as_a_violation() {
    let (dir, mut history) = write_data_dir("damaged");
    let segment = dir.join("streams/0/topics/0/partitions/0/00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).expect("it is there");
    bytes[1000] ^= 1;
    std::fs::write(&segment, bytes).expect("it is writable");
    let violation = check_directory(&mut history, &dir, ALL_CHECKS).expect_err("a flipped bit");
    assert_eq!(
        (violation.partition, violation.offset.is_some()),
        (Some(PARTITION), true),
        "{violation}"
    );
}

#[test]
fn the_checker_reports_a_file_that_the_format_does_not_define() {
    let (dir, mut history) = write_data_dir("undefined");
    std::fs::write(dir.join("streams/0/topics/0/partitions/0/new.marker"), "").expect("written");
    let violation = check_directory(&mut history, &dir, ALL_CHECKS).expect_err("an unknown name");
    assert!(violation.to_string().contains("partitions/0/new.marker"), "{violation}");
}
