//! Tests that every log returns the bytes that it was given, and that differences are detected.

use std::fs;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use serde_json::json;

use crate::logs::{self, LogKind};
use crate::table::{self, Row};
use crate::workload::{
    RECORD_BYTES, ReadBackChecker, Workload, WorkloadClass, WorkloadSize, fill_record,
};

const WORKLOAD: Workload = Workload::new(2, 3, 4);
const FULL_SIZE: WorkloadSize = WorkloadSize { scale: 1000, partitions: None, journal_mib: 256 };

/// Creates an empty directory under the target directory.
fn empty_dir(name: &str) -> PathBuf {
    let binary = std::env::current_exe().unwrap();
    let target = binary.ancestors().nth(3).expect("target/PROFILE/deps/BINARY");
    let path = target.join("tmp/peers").join(name);
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(&path).unwrap();
    path
}

fn build_record(producer: u32, number: u64) -> Vec<u8> {
    let mut record = vec![0; RECORD_BYTES];
    fill_record(&mut record, producer, number);
    record
}

/// Appends the whole workload, one producer after another.
fn append_workload(kind: LogKind, class: WorkloadClass, workload: Workload, dir: &Path) {
    let log = logs::open(kind, class, workload, dir).unwrap();
    for producer in 0..workload.producers {
        for batch in 0..workload.batches_per_producer {
            let (sequence_id, first) = workload.sequence_and_first_record_of_batch(producer, batch);
            let mut records =
                vec![vec![0; workload.record_bytes]; workload.records_per_batch as usize];
            (first..)
                .zip(&mut records)
                .for_each(|(number, record)| fill_record(record, sequence_id, number));
            let slices: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
            log.append(sequence_id, first, &slices).unwrap();
        }
    }
    log.sync_if_supported().unwrap();
    log.close().unwrap();
}

/// Returns all logs except walrus, which takes its directory from the environment. Its data is
/// verified only when the benchmark runs.
fn testable_kinds() -> impl Iterator<Item = LogKind> {
    LogKind::value_variants().iter().copied().filter(|kind| *kind != LogKind::Walrus)
}

#[test]
fn every_log_returns_the_records_that_were_appended() {
    for kind in testable_kinds() {
        for class in
            WorkloadClass::value_variants().iter().copied().filter(|class| kind.supports(*class))
        {
            let dir = empty_dir(&format!("{kind:?}-{class}"));
            append_workload(kind, class, WORKLOAD, &dir);
            let compared =
                logs::read_and_verify(kind, class, WORKLOAD, &dir, ReadBackChecker::new(WORKLOAD))
                    .unwrap();
            assert_eq!(compared, Some(2 * 3 * 4 * RECORD_BYTES as u64), "{kind:?} {class}");
            fs::remove_dir_all(dir).unwrap();
        }
    }
}

#[test]
fn a_many_partition_workload_reads_back_and_missing_records_are_detected() {
    let class = WorkloadClass::DurableSpread;
    // There are 70 record sequences, one per partition, for 64 producers, so six producers have two
    // sequences each. Their three batches are split unevenly between the two.
    let workload = Workload {
        batches_per_producer: 3,
        ..class.workload(WorkloadSize { partitions: Some(70), journal_mib: 1, ..FULL_SIZE })
    };
    assert_eq!(
        [0, 1, 2].map(|batch| workload.sequence_and_first_record_of_batch(5, batch)),
        [(5, 0), (69, 0), (5, 1)]
    );
    for kind in testable_kinds().filter(|kind| kind.supports(class)) {
        let dir = empty_dir(&format!("spread-{kind:?}"));
        append_workload(kind, class, workload, &dir);
        let read = |workload| {
            logs::read_and_verify(kind, class, workload, &dir, ReadBackChecker::new(workload))
        };
        assert_eq!(read(workload).unwrap(), Some(64 * 3 * 100), "{kind:?}");
        assert!(read(Workload { batches_per_producer: 4, ..workload }).is_err(), "{kind:?}");
        fs::remove_dir_all(dir).unwrap();
    }
}

#[test]
fn a_log_with_a_missing_batch_fails_verification() {
    let less = Workload { batches_per_producer: WORKLOAD.batches_per_producer - 1, ..WORKLOAD };
    for kind in testable_kinds().filter(|kind| kind.supports(WorkloadClass::Durable)) {
        let dir = empty_dir(&format!("less-{kind:?}"));
        append_workload(kind, WorkloadClass::Durable, less, &dir);
        let read = logs::read_and_verify(
            kind,
            WorkloadClass::Durable,
            WORKLOAD,
            &dir,
            ReadBackChecker::new(WORKLOAD),
        );
        assert!(read.is_err(), "{kind:?}: {read:?}");
        fs::remove_dir_all(dir).unwrap();
    }
}

#[test]
fn checker_errors_describe_the_mismatch() {
    let after = |records: &[Vec<u8>]| {
        let mut checker = ReadBackChecker::new(Workload::new(2, 1, 2));
        let fed = records.iter().try_for_each(|record| checker.check_next_record(record));
        fed.and_then(|()| checker.finish()).map_err(|error| error.to_string())
    };
    let all = [build_record(0, 0), build_record(1, 0), build_record(0, 1), build_record(1, 1)];
    assert_eq!(after(&all), Ok(4 * RECORD_BYTES as u64));
    let mut flipped = all.clone();
    flipped[2][RECORD_BYTES - 1] ^= 1;
    assert_eq!(after(&flipped), Err("record 1 of lane 0 differs".to_owned()));
    assert!(after(&all[..3]).unwrap_err().contains("1 of 2 records of lane 1"));
    let swapped = [all[2].clone(), all[0].clone()];
    assert!(after(&swapped).unwrap_err().contains("record 1 came back instead of 0"));
    assert!(after(&[build_record(2, 0)]).unwrap_err().contains("lane 2, which is none"));
    assert!(after(&[vec![0; 3]]).unwrap_err().contains("3 bytes"));
    let mut longer = build_record(0, 0);
    longer.push(0);
    assert!(after(&[longer]).unwrap_err().contains("differs"));
}

#[test]
fn record_contents_are_distinct_reproducible_and_random() {
    assert_ne!(build_record(0, 1)[16..], build_record(1, 0)[16..]);
    assert_eq!(build_record(3, 7), build_record(3, 7));
    let zeros = build_record(0, 0).iter().filter(|byte| **byte == 0).count();
    assert!(zeros < 40, "{zeros} zeros");
}

#[test]
fn the_table_shows_medians_and_flags_failed_verification() {
    let workload = WorkloadClass::Durable.workload(FULL_SIZE);
    let mut row = Row::new(LogKind::WalDb);
    for (mb_per_s, compared) in [(10.0, 1), (1234.0, 1), (11.0, 1)] {
        row.add_round(json!({"mb_per_s": mb_per_s, "compared_bytes": compared,
                       "mb_per_s_until_durable": null}));
    }
    let other = table::render_markdown(WorkloadClass::Durable, workload, &[row]);
    assert!(other.contains("| wal-db 1.1.0 | - | 11.0 |"), "{other}");
    assert!(other.contains("NOT equal"), "{other}");
    let mut row = Row::new(LogKind::WalDb);
    row.add_round(json!({"compared_bytes": workload.payload_bytes()}));
    assert!(!table::render_markdown(WorkloadClass::Durable, workload, &[row]).contains("NOT"));
    let mut row = Row::new(LogKind::WalDb);
    row.add_round(json!({"compared_bytes": workload.payload_bytes()}));
    row.add_round(json!({"compared_bytes": null}));
    assert!(table::render_markdown(WorkloadClass::Durable, workload, &[row]).contains("NOT"));
}

#[test]
fn every_workload_class_is_deterministic_and_supported_by_several_logs() {
    for class in WorkloadClass::value_variants() {
        let workload = class.workload(FULL_SIZE);
        assert_eq!(workload, class.workload(FULL_SIZE));
        assert!(
            workload.payload_bytes_after_warm_up() < workload.payload_bytes()
                && workload.payload_bytes_after_warm_up() > 0
        );
        assert_eq!(
            class
                .workload(WorkloadSize { scale: 0, journal_mib: 1, ..FULL_SIZE })
                .batches_per_producer,
            2
        );
        let logs = LogKind::value_variants().iter().filter(|kind| kind.supports(*class)).count();
        assert!(
            logs >= if *class == WorkloadClass::DurableSpread { 3 } else { 4 },
            "{class}: {logs}"
        );
    }
}
