//! Events about the state of files, as found at startup and by polls.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, Engine, Poll};
use corelog_crash::hostile::{FaultResponse, FileRole, Op, Rule};

use super::subscriber::{LoggedEvent, await_event, events_named};
use super::support::{PARTITION, batch, builder, open_with_topic, partition_dir, segment_path};
use crate::mounted_disk::{mount_disk, temp_dir};

/// Asserts that the `partition_recovered` event agrees with the engine's report on its only
/// partition.
fn assert_matches_open_report(recovered: &LoggedEvent, engine: &Engine) {
    let [(PARTITION, Ok(report))] = &engine.opened().not_clean[..] else {
        panic!("{:?}", engine.opened())
    };
    assert!(recovered.field_equals("row", report.row), "{recovered:?}, {report:?}");
    for (field, value) in [
        ("recovered_batches", report.recovered_batches),
        ("rewritten_bytes", report.rewritten_bytes),
        ("cut_bytes", report.cut_bytes),
        ("bytes_read", report.bytes_read),
    ] {
        assert_eq!(recovered.numeric_field(field), value, "{field}: {report:?}");
    }
}

/// Recovery rewrites the data after the durable mark, and the event reports how much.
#[test]
fn recovery_of_an_unclosed_log_is_logged_with_its_statistics() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (engine, client) = open_with_topic(builder(&data));
    client.append(PARTITION, batch(100), Ack::Durable).wait().expect("it fits");
    let manifest = partition_dir(&data).join("manifest");
    let older = dir.path().join("older");
    fs::copy(&manifest, &older).expect("it is there");
    client.append(PARTITION, batch(5_000), Ack::Durable).wait().expect("it fits");
    engine.close_blocking().expect("nothing is wrong");
    fs::copy(&older, &manifest).expect("a copy");
    let engine = builder(&data).open().expect("the engine opens");
    let recovered = await_event(&data, "partition_recovered");
    assert_matches_open_report(&recovered, &engine);
    assert!(
        recovered.numeric_field("recovered_batches") >= 1
            && recovered.field_equals("cut_bytes", "0")
    );
    assert!(recovered.numeric_field("rewritten_bytes") > 5_000, "{recovered:?}");
    engine.close_blocking().expect("nothing is wrong");
}

/// The damage is in the last batch that was synced.
#[test]
fn damage_below_the_durable_mark_is_logged_with_its_position() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (engine, client) = open_with_topic(builder(&data));
    for _ in 0..2 {
        client.append(PARTITION, batch(5_000), Ack::Durable).wait().expect("it fits");
    }
    engine.close_blocking().expect("nothing is wrong");
    let file = OpenOptions::new().write(true).open(segment_path(&data, 0)).expect("it is there");
    let last = batch(5_000).len() as u64;
    file.write_all_at(&[1, 2, 3], last + 2_000).expect("it can be written");
    let engine = builder(&data).open().expect("the engine opens despite damage");
    let found = await_event(&data, "damage_found");
    found.assert_field("what", "corrupt").assert_field("segment", "0");
    assert_eq!(found.numeric_field("position"), last, "{found:?}");
    assert_matches_open_report(&await_event(&data, "partition_recovered"), &engine);
    drop(engine);
}

#[test]
fn damage_found_at_startup_and_by_a_poll_is_logged() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (engine, client) = open_with_topic(builder(&data));
    for _ in 0..5 {
        client.append(PARTITION, batch(300_000), Ack::Durable).wait().expect("it fits");
    }
    engine.close_blocking().expect("nothing is wrong");
    // Damage the second batch of the sealed segment, and both slots of the manifest.
    let file = OpenOptions::new().write(true).open(segment_path(&data, 0)).expect("it is there");
    file.write_all_at(&[1, 2, 3], 400_000).expect("it can be written");
    fs::write(partition_dir(&data).join("manifest"), [0x55; 8192]).expect("it can be written");

    let engine = builder(&data).open().expect("the engine opens despite damage");
    let found = await_event(&data, "damage_found");
    assert!(
        ["manifest", "corrupt"].iter().any(|what| found.field_equals("what", what)),
        "{found:?}"
    );
    assert!(
        events_named(&data, "damage_found")
            .iter()
            .any(|event| event.field_equals("what", "manifest"))
    );
    let recovered = await_event(&data, "partition_recovered");
    recovered.assert_field("reopened", "false");
    assert_matches_open_report(&recovered, &engine);
    let client = engine.client();
    client.poll(PARTITION, Poll::offset(1)).wait().expect_err("it is damaged");
    let read = await_event(&data, "damage_read");
    read.assert_field("what", "corrupt").assert_field("segment", "0");
    let position = batch(300_000).len() as u64;
    assert!(
        read.numeric_field("position") == position && read.field_equals("resume_offset", "2"),
        "{read:?}"
    );
    read.assert_contains("error", &position.to_string());
    let counts = client.totals().wait().expect("the engine runs").shards[0].counts;
    assert_eq!((counts.poll_errors, counts.corrupt_reads), (1, 1));
    drop(engine);
}

/// An intact batch with a plausible offset follows a torn one, as if two writes were in flight when
/// the power failed and only the later one completed.
#[test]
fn an_altered_tail_and_intact_batches_after_a_torn_one_are_quarantined_and_logged() {
    let dir = temp_dir();
    let written = |name: &str, batches: usize| {
        let data = dir.path().join(name);
        let (engine, client) = open_with_topic(builder(&data));
        for _ in 0..batches {
            client.append(PARTITION, batch(5_000), Ack::Durable).wait().expect("it fits");
        }
        engine.close_blocking().expect("nothing is wrong");
        data
    };
    let other = fs::read(segment_path(&written("other", 5), 0)).expect("it is there");
    // The other log's fifth batch is an intact one after a write that was lost.
    let torn = [&[0; 5_000], &other[other.len() / 5 * 4..]].concat();
    for (event, tail) in [("quarantined", torn), ("tail_altered", vec![0x55; 5_000])] {
        let data = written(event, 2);
        let mut file =
            OpenOptions::new().append(true).open(segment_path(&data, 0)).expect("it is there");
        // A segment that is still being written ends in zeros.
        file.write_all(&[&tail[..], &[0; 512]].concat()).expect("it can be written");

        let engine = builder(&data).open().expect("the engine opens");
        let copy = fs::read(&await_event(&data, event).fields["path"]).expect("the copy is there");
        assert!(copy.starts_with(&tail), "{event}");
        let recovered = await_event(&data, "partition_recovered");
        assert_eq!(recovered.numeric_field("cut_bytes"), tail.len() as u64 + 512);
        assert_matches_open_report(&recovered, &engine);
        engine.close_blocking().expect("nothing is wrong");
    }
}

#[test]
fn a_partition_that_fails_to_open_is_logged() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    client.append(PARTITION, batch(100), Ack::Durable).wait().expect("it fits");
    drop(client);
    engine.close_blocking().expect("nothing is wrong");
    let refused = Rule::new(Op::Open, FileRole::Log, FaultResponse::Errno(libc::EACCES));
    mounted.disk.inject_faults(&[refused]);
    let engine = builder(&mounted.data_dir).open().expect("the engine opens without the partition");
    assert!(
        await_event(&mounted.data_dir, "partition_not_opened").fields["error"].contains("os error")
    );
    assert_eq!(await_event(&mounted.data_dir, "engine_opened").numeric_field("not_clean"), 0);
    assert_eq!(events_named(&mounted.data_dir, "engine_opened")[1].numeric_field("not_clean"), 1);
    assert_eq!(events_named(&mounted.data_dir, "engine_opened")[1].numeric_field("partitions"), 0);
    assert_eq!(engine.client().totals().wait().expect("the engine runs").shards[0].failed.len(), 1);
    mounted.disk.clear_faults();
    engine.client().reopen_partition(PARTITION).wait().expect("it can be opened now");
    engine.close_blocking().expect("nothing is wrong");
}

/// A segment can be locked briefly at startup, because a killed process holds its locks until the
/// kernel has completed its I/O.
#[test]
fn a_locked_segment_file_is_logged_only_if_the_lock_is_not_released_during_startup() {
    let dir = temp_dir();
    let data = &dir.path().join("data");
    open_with_topic(builder(data)).0.close_blocking().expect("it closes");
    let lock = || {
        let file = fs::File::open(segment_path(data, 0)).expect("the segment exists");
        file.lock().expect("it is not locked");
        file
    };

    let held = lock();
    let release = builder(data).on_progress(move |_| {
        held.unlock().expect("it unlocks");
        ControlFlow::Continue(())
    });
    release.open().expect("it opens").close_blocking().expect("it closes");
    assert_eq!(events_named(data, "partition_not_opened").len(), 0);

    let _held = lock();
    let _engine = builder(data).open().expect("it opens without the partition");
    assert!(await_event(data, "partition_not_opened").fields["error"].contains("locked"));
    assert_eq!(events_named(data, "partition_not_opened").len(), 1);
}

/// The consumers' stored offsets are unreadable at startup, and become readable later.
#[test]
fn unreadable_consumer_offsets_and_their_recovery_are_logged() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    client.append(PARTITION, batch(100), Ack::Durable).wait().expect("it fits");
    let me = ConsumerKey::numbered(7);
    client.store_offset(PARTITION, me, 0, Ack::Durable).wait().expect("it is there");
    drop(client);
    engine.close_blocking().expect("nothing is wrong");
    let refused = Rule::new(Op::Open, FileRole::Other, FaultResponse::Errno(libc::EIO));
    mounted.disk.inject_faults(&[Rule { partition: Some(0), ..refused }]);
    let engine = builder(&mounted.data_dir).open().expect("the engine opens");
    let unread = await_event(&mounted.data_dir, "offsets_unread");
    unread.assert_contains("path", "consumer_offsets").assert_contains("error", "os error 5");
    assert!(events_named(&mounted.data_dir, "offsets_read").is_empty());
    let client = engine.client();
    client
        .append(PARTITION, batch(100), Ack::Durable)
        .wait()
        .expect_err("it might count as consumed");
    mounted.disk.clear_faults();
    assert!(await_event(&mounted.data_dir, "offsets_read").field_equals("damaged", "false"));
    client.append(PARTITION, batch(100), Ack::Durable).wait().expect("the offsets are loaded");
    engine.close_blocking().expect("nothing is wrong");
}
