//! Follows an operator's steps to repair a damaged partition: `verify` lists the lost offsets,
//! `repair` shows its plan and applies it, and the engine opens the result.

use std::fs;
use std::path::{Path, PathBuf};

use corelog::error::{PollError, storage};
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};
use corelog_crash::checker::small_engine_builder;
use corelog_crash::topics::create_topic;
use corelog_dump::{Verdict, repair, verdicts};
use corelog_format::segment_file_name;

const PARTITION: PartitionId = PartitionId { stream: 0, topic: 0, partition: 0 };
const BATCH_COUNT: u64 = 9;
const MESSAGES_PER_BATCH: u64 = 3;

fn scratch_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("repair").join(name);
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).expect("the target is writable");
    dir
}

fn partition_dir(dir: &Path) -> PathBuf {
    dir.join("streams/0/topics/0/partitions/0")
}

fn open(dir: &Path) -> Engine {
    small_engine_builder(dir, 1).open().expect("it opens")
}

fn batch(number: u64) -> Vec<u8> {
    let payload = [number as u8 + 1; 500];
    BatchBuilder::build((0..MESSAGES_PER_BATCH).map(|_| Message::new(&payload))).expect("it fits")
}

/// Writes one partition with batches of equal length, and closes the engine. Returns that length.
fn write_batches(dir: &Path) -> usize {
    let engine = open(dir);
    let client = engine.client();
    create_topic(&client, 0, 0, TopicConfig { partitions: 1, ..TopicConfig::default() })
        .expect("created");
    for number in 0..BATCH_COUNT {
        client.append(PARTITION, batch(number), Ack::Durable).wait().expect("appended");
    }
    engine.close_blocking().expect("closed");
    batch(0).len()
}

/// Returns the base offsets of the served batches, and the half-open offset ranges reported as
/// corrupt.
fn read_offsets_and_corrupt_ranges(client: &Client) -> (Vec<u64>, Vec<(u64, u64)>) {
    let mut served = Vec::new();
    let mut corrupt_ranges = Vec::new();
    let mut at = 0;
    loop {
        match client.poll(PARTITION, Poll::offset(at).max_bytes(1 << 20)).wait() {
            Ok(records) if records.is_empty() => return (served, corrupt_ranges),
            Ok(records) => {
                for batch in records.batches() {
                    served.push(batch.expect("a batch").header().base_offset);
                }
                at = records.next_offset();
            }
            Err(PollError::Storage(storage::PollError::Corrupt { resume_offset, .. })) => {
                let to = resume_offset.expect("batches follow");
                corrupt_ranges.push((at, to));
                at = to;
            }
            Err(error) => panic!("a poll at {at}: {error}"),
        }
    }
}

fn base_offsets(numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
    numbers.into_iter().map(|number| number * MESSAGES_PER_BATCH).collect()
}

/// Covers TOOL-8 in `crates/storage/tests/known-failures.md`.
#[test]
fn repair_removes_a_damaged_batch_and_the_partition_serves_the_rest() {
    let dir = scratch_dir("middle");
    let len = write_batches(&dir);
    let log = partition_dir(&dir).join(segment_file_name(0));
    let mut bytes = fs::read(&log).expect("read");
    // Damage the fourth batch.
    bytes[3 * len + 400] ^= 1;
    fs::write(&log, &bytes).expect("written");

    let report = verdicts(&partition_dir(&dir));
    assert_eq!(report.files[0].verdict, Verdict::Corrupt);
    assert_eq!(report.lost, [(9, Some(12))], "the lost offsets are reported");
    let plan = repair(&partition_dir(&dir), false).expect("nobody holds it");
    assert!(plan.needed && plan.quarantined.is_empty());
    assert_eq!(fs::read(&log).expect("read"), bytes, "a plan changes nothing");
    let done = repair(&partition_dir(&dir), true).expect("nobody holds it");
    assert_eq!(done.lost, [(9, Some(12))]);
    let kept = done.quarantined.iter().map(|path| fs::read(path).expect("it is there"));
    assert!(kept.into_iter().any(|kept| kept == bytes), "the original is kept: {done:?}");

    for run in 0..2 {
        let engine = open(&dir);
        assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
        let client = engine.client();
        let (served, corrupt_ranges) = read_offsets_and_corrupt_ranges(&client);
        let stored = base_offsets([0, 1, 2].into_iter().chain(4..BATCH_COUNT + run));
        assert_eq!((served, corrupt_ranges), (stored, vec![]));
        let appended = client.append(PARTITION, batch(40), Ack::Durable).wait().expect("appended");
        assert_eq!(appended.base_offset, (BATCH_COUNT + run) * MESSAGES_PER_BATCH);
        engine.close_blocking().expect("closed");
    }
    assert!(!repair(&partition_dir(&dir), false).expect("nobody holds it").needed);
}

#[test]
fn offsets_of_lost_durable_batches_are_not_reused_after_repair() {
    let dir = scratch_dir("tail");
    let len = write_batches(&dir);
    let log = partition_dir(&dir).join(segment_file_name(0));
    let mut bytes = fs::read(&log).expect("read");
    // Destroy the last two batches, which were durable.
    bytes.truncate(7 * len + 100);
    fs::write(&log, &bytes).expect("written");
    let done = repair(&partition_dir(&dir), true).expect("nobody holds it");
    assert_eq!(done.lost, [(7 * MESSAGES_PER_BATCH, Some(9 * MESSAGES_PER_BATCH))]);
    let engine = open(&dir);
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
    let client = engine.client();
    let appended = client.append(PARTITION, batch(40), Ack::Durable).wait().expect("appended");
    assert_eq!(appended.base_offset, BATCH_COUNT * MESSAGES_PER_BATCH);
    let (served, corrupt_ranges) = read_offsets_and_corrupt_ranges(&client);
    assert_eq!((served, corrupt_ranges), (base_offsets((0..7).chain([9])), vec![]));
    engine.close_blocking().expect("closed");
}

#[test]
fn repair_refuses_a_partition_that_an_engine_has_open() {
    let dir = scratch_dir("held");
    write_batches(&dir);
    let engine = open(&dir);
    for apply in [false, true] {
        let refused = repair(&partition_dir(&dir), apply).expect_err("an engine holds it");
        assert!(refused.contains("held by another process"), "{refused}");
    }
    // The refused repairs have not disturbed the running engine.
    engine.client().append(PARTITION, batch(1), Ack::Durable).wait().expect("appended");
    engine.close_blocking().expect("closed");
}
