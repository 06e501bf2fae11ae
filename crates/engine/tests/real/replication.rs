//! The replication primitives through the public API.

use std::fs;
use std::path::Path;
use std::time::Duration;

use corelog::internal::{ControlError, stamp, storage};
use corelog::{Ack, Client, Engine, Poll};

use crate::support::*;

#[path = "../../examples/mirror.rs"]
#[expect(dead_code, reason = "its main is that of a program of its own")]
mod mirror;

/// Returns the one-message batch that the leader of `term` has at `offset`. Four such batches fill
/// a segment.
pub(crate) fn leader_batch_at(term: u64, offset: u64) -> Vec<u8> {
    let mut bytes = tagged_batch(term << 32 | offset, 1, 300_000).to_vec();
    stamp(&mut bytes, PARTITION, offset, 1_000 * (offset + 1) - term).unwrap();
    bytes
}

/// Opens a replica that holds the batches of term 0 up to offset `end`.
pub(crate) fn open_replica(dir: &Path, end: u64) -> (Engine, Client) {
    let (engine, client) =
        open_and_create_topic(builder(dir, 1).replica(true), small_segments_config());
    let log = client.log(PARTITION);
    for offset in 0..end {
        log.append_stamped(leader_batch_at(0, offset), Ack::Durable).wait().unwrap();
    }
    (engine, client)
}

/// The names and bytes of the segments of partition `PARTITION`.
pub(crate) fn segment_files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let dir = partition_dir(dir, PARTITION);
    let read = |name: String| (name.clone(), fs::read(dir.join(name)).unwrap());
    file_names(&dir, ".log").into_iter().map(read).collect()
}

#[test]
fn the_mirror_example_writes_identical_segment_files_and_repeats_the_sources_trims() {
    let source = fresh_dir("mirror_source");
    let copy = fresh_dir("mirror_copy");
    assert_eq!(mirror::run_example(&source, &copy).unwrap(), 100);
    assert_eq!(segment_files(&copy).len(), 2);
    assert!(segment_files(&source) == segment_files(&copy));
    let (engine, client) = reopen_and_assert_clean_shutdown(&source, 1);
    append_each(&client, PARTITION, 0..12, 300_000, Ack::Written);
    let start = client.trim_to(PARTITION, 110).wait().unwrap().start;
    assert!((101..=110).contains(&start), "{start}");
    engine.close_blocking().unwrap();
    assert_eq!(mirror::run_example(&source, &copy).unwrap(), 212);
    assert!(segment_files(&source) == segment_files(&copy));
}

#[test]
fn requests_keep_their_order_across_a_truncation() {
    let (_engine, client) = open_replica(&fresh_dir("truncation_order"), 6);
    let log = client.log(PARTITION);
    log.set_visible(2).wait().unwrap();
    let tailing = client.poll(PARTITION, Poll::offset(2).max_wait(Duration::from_secs(60)));
    let before = log.append_stamped(leader_batch_at(0, 6), Ack::Durable);
    let refused = log.truncate_to(1);
    let truncated = log.truncate_to(2);
    let after = log.append_stamped(leader_batch_at(1, 2), Ack::Durable);
    let shown = log.set_visible(3);
    assert_eq!(before.wait().unwrap().base_offset, 6);
    let refused = refused.wait().unwrap_err();
    assert!(matches!(refused, ControlError::Log(storage::LogError::Visible { .. })), "{refused}");
    let bounds = truncated.wait().unwrap();
    assert_eq!((bounds.visible, bounds.end, bounds.last_timestamp), (2, 2, 2_000));
    assert_eq!(after.wait().unwrap().base_offset, 2);
    shown.wait().unwrap();
    // The long poll that began before the truncation returns either nothing or the batch that was
    // appended after it. It never fails.
    assert!(
        verified_batches(&tailing.wait().unwrap())
            .iter()
            .all(|batch| *batch == leader_batch_at(1, 2))
    );
    assert!(
        poll_to_end(&client, PARTITION, 0, 1)
            == [leader_batch_at(0, 0), leader_batch_at(0, 1), leader_batch_at(1, 2)]
    );
}

#[test]
fn an_engine_that_is_not_a_replica_refuses_to_truncate_visible_messages() {
    let (_engine, client) = open_with_topic(&fresh_dir("ordinary_cut"), 1, small_segments_config());
    append_each(&client, PARTITION, 0..2, 10, Ack::Written);
    let log = client.log(PARTITION);
    for refused in [log.truncate_to(1), log.reset_to(1)] {
        assert!(refused.wait().unwrap_err().to_string().contains("below the visible end, 2"));
    }
    assert_eq!(log.reset_to(50).wait().unwrap().start, 50);
    let appended = append_one(&client, PARTITION, 2, 10, Ack::Written);
    assert_eq!(appended.base_offset, 50);
}
