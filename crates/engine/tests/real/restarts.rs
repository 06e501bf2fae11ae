//! Stopping and restarting an engine: after a close, a drop, damage or replaced directories.

use std::fs;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use corelog::error::{AppendError, ChangeError, OpenError, PollError};
use corelog::internal::{CloseError, ControlError, LockError, RunError};
use corelog::{Ack, Engine, Poll, TopicConfig};
use corelog_format::{ClockRecord, SLOT_LEN};
use corelog_testkit::wait::{WAIT_TIMEOUT, poll_with_timeout};

use crate::support::*;
use futures_lite::future::block_on;

const HOUR_US: u64 = 3_600_000_000;

fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    since.as_micros() as u64
}

fn append_tagged_batch(client: &corelog::Client, tag: u64) -> SentBatch {
    send_batch(client, PARTITION, tagged_batch(tag, 2, 3_000), Ack::Written)
}

/// Appends one batch, and closes the engine.
fn append_and_close((engine, client): (Engine, corelog::Client), tag: u64) -> corelog::Appended {
    let appended = append_tagged_batch(&client, tag).acknowledgement;
    engine.close_blocking().expect("nothing is wrong");
    appended
}

/// Stores an upper bound on timestamps that is an hour from now, and returns it.
fn store_future_timestamp_bound(dir: &std::path::Path) -> u64 {
    let record = ClockRecord { sequence: 1 << 40, ceiling_us: now_us() + HOUR_US };
    fs::write(dir.join("clock"), record.encode()).expect("it can be written");
    record.ceiling_us
}

#[test]
fn dropping_an_engine_without_closing_it_loses_no_written_batch() {
    let dir = fresh_dir("dropped");
    let mut sent = Vec::new();
    for round in 0..3 {
        let (engine, client) = match round {
            0 => open_with_topic(&dir, 2, TopicConfig::default()),
            _ => reopen_and_assert_clean_shutdown(&dir, 2),
        };
        sent.extend((0..50).map(|tag| append_tagged_batch(&client, tag)));
        drop(engine);
        let gone = client.append(PARTITION, tagged_batch(1, 1, 1), Ack::Written).wait();
        assert!(matches!(gone, Err(AppendError::Closed)), "{gone:?}");
    }
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 2);
    assert_stored(&client, PARTITION, &sent);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn clients_of_a_closed_engine_get_a_closed_error() {
    let dir = fresh_dir("told_closed");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_tagged_batch(&client, 1);
    let records = polled(&client, PARTITION, Poll::first());
    block_on(engine.close()).expect("nothing is wrong, and the records may stay out");
    assert_eq!(records.messages(), 2);
    assert_eq!(verified_batches(&records).len(), 1, "and can be read for ever");
    let append = client.append(PARTITION, tagged_batch(1, 1, 1), Ack::Written).wait();
    assert!(matches!(append, Err(AppendError::Closed)), "{append:?}");
    let poll = client.poll(PARTITION, Poll::first()).wait();
    assert!(matches!(poll, Err(PollError::Closed)), "{poll:?}");
    let create = client.catalog().create_stream("late").wait();
    assert!(matches!(create, Err(ChangeError::Closed)), "{create:?}");
    assert!(matches!(client.stats().wait(), Err(ControlError::Unavailable(_))));
}

#[test]
fn appends_in_flight_during_a_close_are_stored_or_refused() {
    let dir = fresh_dir("close_under_load");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let calls: Vec<_> = (0..500)
        .map(|tag| client.append(PARTITION, tagged_batch(tag, 1, 2_000), Ack::Durable))
        .collect();
    engine.close_blocking().expect("nothing is wrong");
    let results: Vec<_> = calls.into_iter().map(corelog::calls::Call::wait).collect();
    let stored = results.iter().take_while(|result| result.is_ok()).count();
    let refused = results.iter().skip(stored).all(|a| matches!(a, Err(AppendError::Closed)));
    assert!(refused, "a prefix is stored, the rest refused");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(client.watermarks(PARTITION).wait().expect("it is open").appended(), stored as u64);
    engine.close_blocking().expect("nothing is wrong");
}

/// Opens a directory that another engine may still be closing in the background.
fn open_when_unlocked(dir: &std::path::Path) -> Engine {
    let is_free = |opened: &_| !matches!(opened, Err(OpenError::Lock(LockError::Held { .. })));
    let (Ok(last) | Err(last)) =
        poll_with_timeout(WAIT_TIMEOUT, || builder(dir, 1).open(), is_free);
    last.expect("it was closed in order")
}

#[test]
fn an_engine_dropped_or_closed_on_a_shard_shuts_down_in_the_background() {
    let dir = fresh_dir("dropped_on_shard");
    let mut sent = Vec::new();
    for how in ["drop", "close_blocking", "close"] {
        let (engine, client) = match how {
            "drop" => open_with_topic(&dir, 1, TopicConfig::default()),
            _ => {
                let engine = open_when_unlocked(&dir);
                assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
                let client = engine.client();
                (engine, client)
            }
        };
        sent.push(append_tagged_batch(&client, 1));
        let engine = Arc::new(std::sync::Mutex::new(Some(engine)));
        let inside = Arc::clone(&engine);
        let run = engine.lock().expect("no panic").as_ref().expect("it is open").run_on_shard(
            0,
            move |_| async move {
                let engine = inside.lock().expect("no panic").take().expect("it is open");
                let closed = match how {
                    "drop" => return drop(engine),
                    "close" => engine.close().await,
                    _ => engine.close_blocking(),
                };
                assert!(matches!(closed, Err(CloseError::OnShard)), "{closed:?}");
            },
        );
        let ran = block_on(run);
        assert!(matches!(ran, Ok(()) | Err(RunError::Closed)), "{how}: {ran:?}");
    }
    let engine = open_when_unlocked(&dir);
    assert_stored(&engine.client(), PARTITION, &sent);
    engine.close_blocking().expect("nothing is wrong");
}

/// Of four partitions, one is intact, one is damaged below its durable mark, one has the manifest
/// of a newer release, and one has lost its log. The engine opens, reports the problems and serves
/// the remaining data.
#[test]
fn the_engine_opens_and_serves_intact_data_despite_damaged_partitions() {
    let dir = fresh_dir("damaged_partition");
    let (engine, client) = open_with_topic(&dir, 2, small_partitions(4));
    let id = nth_partition;
    (0..4).for_each(|partition| append_each(&client, id(partition), 0..20, 5_000, Ack::Written));
    engine.close_blocking().expect("nothing is wrong");
    overwrite(&segment_path(&dir, id(1), 0), 60_000, &[0xEE; 64]);
    let manifest = partition_dir(&dir, id(2)).join("manifest");
    let mut slots = fs::read(&manifest).expect("it is there");
    for slot in slots.chunks_mut(SLOT_LEN) {
        slot[16] = 9;
        let sum = corelog_format::checksum::xxh3(&slot[16..]).to_le_bytes();
        slot[8..16].copy_from_slice(&sum);
    }
    fs::write(&manifest, slots).expect("it can be written");

    let lost = segment_path(&dir, id(3), 0);
    fs::remove_file(lost).expect("it is there");

    let engine = builder(&dir, 2).open().expect("damage of data is no reason to refuse");
    let opened = engine.opened();
    assert_eq!(opened.partitions, 3);
    let not_clean: Vec<_> = opened.not_clean.iter().map(|(id, _)| id.partition).collect();
    // Recovery does not read data below the durable mark, so only a poll finds that damage.
    assert_eq!(not_clean, [2, 3], "{opened:?}");
    assert!(opened.not_clean[1].1.as_ref().is_ok_and(|report| !report.damage.is_empty()));
    let error =
        opened.not_clean[0].1.as_ref().expect_err("a newer manifest is refused").to_string();
    assert!(error.contains("version 9") && error.contains("manifest"), "{error}");

    let client = engine.client();
    assert_eq!(read_all(&client, id(0)).len(), 20);
    append_one(&client, id(0), 1, 10, Ack::Written);
    let records = polled(&client, id(1), Poll::first());
    assert!(records.messages() > 5 && records.messages() < 20, "{records:?}");
    let damaged = client.poll(id(1), Poll::offset(records.next_offset())).wait();
    assert!(matches!(damaged, Err(PollError::Storage(_))), "{damaged:?}");
    let refused = client.append(id(2), tagged_batch(1, 1, 10), Ack::Written).wait();
    assert!(matches!(refused, Err(AppendError::PartitionFailed(_))), "{refused:?}");
    let next = append_one(&client, id(3), 1, 10, Ack::Written);
    assert_eq!(next.base_offset, 20, "after the lost offsets");
    engine.close_blocking().expect("what is open closes in order");
}

/// A directory of an earlier incarnation occupies the path of its successor. Its messages are
/// not served, and the partition does not start again at offset 0.
#[test]
fn a_directory_of_an_earlier_incarnation_is_neither_served_nor_changed() {
    let dir = fresh_dir("other_incarnation");
    let streams = dir.join("streams");
    let earlier = dir.join("earlier");
    for round in 1..=2 {
        append_and_close(open_with_topic(&dir, 1, TopicConfig::default()), round);
        if round == 1 {
            fs::rename(&streams, &earlier).expect("it is closed");
            fs::remove_file(dir.join("catalog.redb")).expect("it is there");
        }
    }
    fs::remove_dir_all(&streams).expect("it is closed");
    fs::rename(&earlier, &streams).expect("it is closed");
    let engine = builder(&dir, 1).open().expect("one partition never stops the engine");
    assert!(matches!(&engine.opened().not_clean[..], [(PARTITION, Err(_))]));
    engine.client().watermarks(PARTITION).wait().expect_err("it is not served");
    engine.close_blocking().expect("nothing is wrong");
    let log = fs::read(segment_path(&dir, PARTITION, 0));
    assert!(log.expect("it stays")[256..] == tagged_batch(1, 2, 3_000)[256..]);
}

/// If two partitions' manifests or directories were swapped, only an operator can sort them out.
/// The engine moves nothing, and swapping them back restores the original state.
#[test]
fn partitions_with_swapped_directories_or_manifests_fail_to_open_and_stay_unchanged() {
    let dir = fresh_dir("changed_places");
    append_and_close(open_with_topic(&dir, 1, default_partitions(3)), 1);
    let [one, two] = [0, 1].map(|partition| partition_dir(&dir, nth_partition(partition)));
    for below in ["manifest", ""] {
        let swap = || {
            let between = dir.join("between");
            fs::rename(one.join(below), &between).expect("it is closed");
            fs::rename(two.join(below), one.join(below)).expect("it is closed");
            fs::rename(&between, two.join(below)).expect("it is closed");
        };
        swap();
        let engine = builder(&dir, 1).open().expect("one partition never stops the engine");
        assert_eq!(engine.opened().partitions, 1, "the third one is served");
        for (id, opened) in &engine.opened().not_clean {
            let text = opened.as_ref().expect_err("it is refused").to_string();
            assert!(text.contains("put back"), "{id}: {text}");
        }
        engine.close_blocking().expect("what is open closes in order");
        assert!(!dir.join("trash").exists(), "nothing was moved");
        swap();
        let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
        assert_eq!(client.watermarks(PARTITION).wait().expect("it is open").appended(), 2);
        engine.close_blocking().expect("nothing is wrong");
    }
}

/// Creating an empty catalog next to existing data would hide all of that data.
#[test]
fn a_missing_catalog_is_reported_and_not_recreated() {
    let dir = fresh_dir("no_catalog");
    append_and_close(open_with_topic(&dir, 1, TopicConfig::default()), 1);
    let catalog = dir.join("catalog.redb");
    let copy = dir.join("copy");
    fs::rename(&catalog, &copy).expect("it is closed");
    let error = builder(&dir, 1).open().map(drop).expect_err("its catalog is missing").to_string();
    assert!(error.contains("catalog.redb") && error.contains("restore a copy"), "{error}");
    assert!(!catalog.exists());
    fs::rename(&copy, &catalog).expect("it is there");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(client.watermarks(PARTITION).wait().expect("it is open").appended(), 2);
    engine.close_blocking().expect("nothing is wrong");
}

/// The `clock` file stores an upper bound on the timestamps that may have been assigned. The test
/// sets it to an hour from now, and new timestamps must not be below it.
#[test]
fn after_a_crash_timestamps_start_at_the_recorded_upper_bound() {
    let dir = fresh_dir("clock_ceiling");
    let first = append_and_close(open_with_topic(&dir, 1, TopicConfig::default()), 1);
    assert!(first.base_timestamp.abs_diff(now_us()) < HOUR_US / 60);
    let bound_us = store_future_timestamp_bound(&dir);
    let second = append_and_close(reopen_and_assert_clean_shutdown(&dir, 1), 2);
    assert!(second.base_timestamp >= bound_us);
    // Timestamps do not go back after a clean close either.
    let third = append_and_close(reopen_and_assert_clean_shutdown(&dir, 1), 3);
    assert!(third.base_timestamp > second.base_timestamp);
}

/// The log has timestamps in the future, and the `clock` file, which stores their upper bound, is
/// lost. Appends continue with later timestamps instead of waiting for the system clock.
#[test]
fn timestamps_keep_increasing_after_stored_timestamps_in_the_future() {
    let dir = fresh_dir("future_stamps");
    append_and_close(open_with_topic(&dir, 1, TopicConfig::default()), 0);
    store_future_timestamp_bound(&dir);
    let ahead = append_and_close(reopen_and_assert_clean_shutdown(&dir, 1), 1);

    fs::remove_file(dir.join("clock")).expect("it is there");
    let later = append_and_close(reopen_and_assert_clean_shutdown(&dir, 1), 2);
    assert!(later.base_timestamp > ahead.base_timestamp, "the clock was lost");

    // Timestamps also keep increasing if a new topic takes over the segment, with no `clock` file,
    // catalog or manifest left.
    for file in ["catalog.redb", "streams/0/topics/0/partitions/0/manifest"] {
        fs::remove_file(dir.join(file)).expect("it is there");
    }
    let adopted = append_and_close(open_and_adopt_segments(&dir), 3);
    assert!(adopted.base_timestamp > later.base_timestamp, "it was adopted");
    assert_eq!(adopted.base_offset, 6);
}
