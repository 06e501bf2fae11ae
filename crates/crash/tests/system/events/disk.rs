//! Events caused by disks that fail, fill up, are slow or hang.

use std::time::Duration;

use corelog::error::{AppendError, storage};
use corelog::internal::CloseError;
use corelog::{Ack, Client, TopicConfig};
use corelog_crash::hostile::{FaultResponse, FileRole, Op, Rule};
use corelog_crash::ledger;
use corelog_format::{HeaderValue, OptionsBuilder};
use corelog_testkit::wait::until;

use super::subscriber::{await_event, await_event_matching, events_named};
use super::support::{PARTITION, batch, builder, open_with_topic, segment_path};
use crate::mounted_disk::{fail, hang, mount_disk};

fn append(client: &Client, len: usize, ack: Ack) -> Result<(), AppendError> {
    client.append(PARTITION, batch(len), ack).wait().map(drop)
}

/// The failure is logged at once, although no caller waits for the write.
#[test]
fn a_failed_write_is_logged_even_if_no_caller_waits_for_it() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    append(&client, 100, Ack::Durable).expect("a healthy disk");
    mounted.disk.inject_faults(&[fail(Op::Write, FileRole::Log, libc::EIO)]);
    append(&client, 100, Ack::Appended).expect("it is in memory");
    let poisoned = await_event(&mounted.data_dir, "partition_poisoned");
    poisoned.assert_field("op", "write").assert_contains("error", "os error 5");
    let ago = i128::from(ledger::now_us()) - i128::from(poisoned.numeric_field("since_us"));
    assert!(Duration::from_secs(60).as_micros() as i128 > ago.abs(), "{ago} us ago");
    poisoned.assert_field("path", segment_path(&mounted.data_dir, 0).to_str().expect("UTF-8"));
    let totals = client.totals().wait().expect("the engine runs");
    assert_eq!((totals.shards[0].poisoned, totals.shards[0].counts.faults), (1, 1));
    mounted.disk.clear_faults();

    client.reopen_partition(PARTITION).wait().expect("writes work again");
    let recovered = await_event(&mounted.data_dir, "partition_recovered");
    recovered.assert_field("reopened", "true").assert_field("read_only", "false");
    let totals = client.totals().wait().expect("the engine runs");
    assert_eq!((totals.shards[0].poisoned, totals.shards[0].counts.faults), (0, 1));
    engine.close_blocking().expect("nothing is wrong any more");
}

#[test]
fn a_failed_sync_and_the_following_unclean_shutdown_are_logged() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    mounted.disk.inject_faults(&[fail(Op::Fdatasync, FileRole::Log, libc::EIO)]);
    append(&client, 100, Ack::Durable).expect_err("the sync fails");
    let poisoned = await_event(&mounted.data_dir, "partition_poisoned");
    poisoned.assert_field("op", "sync");
    assert_eq!(client.totals().wait().expect("the engine runs").shards[0].counts.append_errors, 1);
    mounted.disk.clear_faults();
    let closed = engine.close_blocking();
    let Err(closed @ CloseError::Incomplete { .. }) = closed else { panic!("{closed:?}") };
    let badly = await_event(&mounted.data_dir, "engine_closed_badly");
    assert!(
        badly.field_equals("error", &closed.to_string()) && badly.has_plausible_duration(),
        "{badly:?}"
    );
    assert!(events_named(&mounted.data_dir, "engine_closed").is_empty());
}

#[test]
fn a_full_disk_and_its_recovery_are_each_logged_once() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    append(&client, 100, Ack::Written).expect("a healthy disk");
    mounted.disk.inject_faults(&[fail(Op::Allocate, FileRole::Log, libc::ENOSPC)]);
    for _ in 0..3 {
        let refused = append(&client, 900_000, Ack::Written).expect_err("there is no room");
        assert!(
            matches!(refused, AppendError::Storage(storage::AppendError::StorageFull(_))),
            "{refused}"
        );
    }
    let full = await_event(&mounted.data_dir, "storage_full");
    assert_eq!(events_named(&mounted.data_dir, "storage_full").len(), 1);
    full.assert_contains("path", "streams").assert_contains("error", "os error 28");
    assert!(events_named(&mounted.data_dir, "storage_back").is_empty());
    mounted.disk.clear_faults();
    append(&client, 900_000, Ack::Written).expect("there is room again");
    await_event(&mounted.data_dir, "storage_back");
    assert_eq!(events_named(&mounted.data_dir, "storage_back").len(), 1);
    let totals = client.totals().wait().expect("the engine runs");
    let counts = totals.shards[0].counts;
    assert_eq!((counts.batches, counts.append_errors, counts.faults), (2, 3, 0));
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_failed_segment_creation_is_logged_and_succeeds_later() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    append(&client, 900_000, Ack::Written).expect("a healthy disk");
    append(&client, 900_000, Ack::Written).expect("the segment's last one");
    mounted.disk.inject_faults(&[fail(Op::Create, FileRole::Log, libc::EMFILE)]);
    let refused = append(&client, 100, Ack::Written).expect_err("there is no file for it");
    assert!(
        matches!(refused, AppendError::Storage(storage::AppendError::NoSegment(_))),
        "{refused}"
    );
    let event = await_event(&mounted.data_dir, "no_file");
    event.assert_field("path", &segment_path(&mounted.data_dir, 2).display().to_string());
    event.assert_contains("error", "os error 24");
    mounted.disk.clear_faults();
    append(&client, 100, Ack::Written).expect("now there is one");
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn slow_and_hung_writes_are_logged() {
    let mounted = mount_disk();
    let slow = Duration::from_millis(100);
    let (engine, client) =
        open_with_topic(builder(&mounted.data_dir).slow_io(slow).sync_interval(None));
    append(&client, 100, Ack::Written).expect("a healthy disk");
    mounted.disk.inject_faults(&[Rule::new(
        Op::Write,
        FileRole::Log,
        FaultResponse::Slow(slow * 2),
    )]);
    append(&client, 100, Ack::Written).expect("slowly");
    mounted.disk.clear_faults();
    // Filter the events, because other operations may be slow too on a busy machine.
    let found = await_event_matching(&mounted.data_dir, "io_slow", |it| {
        it.field_contains("path", "0.log")
            && it.field_equals("op", "write")
            && it.numeric_field("took_ms") >= 200
    });
    found.assert_field("hung", "false");
    assert!(found.has_plausible_duration(), "{found:?}");
    found.assert_field("position", "0").assert_field("shard", "0");
    assert!(client.totals().wait().expect("the engine runs").io[0].slow >= 1);

    mounted.disk.inject_faults(&[hang(Op::Write, FileRole::Log)]);
    let held = client.append(PARTITION, batch(100), Ack::Written);
    let hangs = await_event(&mounted.data_dir, "io_hangs");
    hangs.assert_field("op", "write").assert_contains("path", "0.log");
    assert!((1000..60_000).contains(&hangs.numeric_field("since_ms")), "{hangs:?}");
    hangs.assert_field("position", "0").assert_field("shard", "0");
    let io = || client.totals().wait().expect("the engine runs").io[0];
    until("only the held write is in flight", io, |io| (io.hanging, io.under_way) == (1, 1));
    mounted.disk.clear_faults();
    held.wait().expect("the write completes once released");
    let ended = await_event_matching(&mounted.data_dir, "io_slow", |event| {
        event.field_equals("hung", "true")
    });
    assert!(ended.numeric_field("took_ms") >= 1000, "{ended:?}");
    until("nothing hangs", io, |io| io.hanging == 0);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_catalog_failure_and_the_rewrite_of_its_file_are_logged() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    let catalog = client.catalog();
    let path = mounted.data_dir.join("catalog.redb").display().to_string();
    let create = |name: &str| catalog.create_topic(0, name, TopicConfig::default()).wait();
    mounted.disk.inject_faults(&[
        fail(Op::Fsync, FileRole::Catalog, libc::EIO),
        fail(Op::Fdatasync, FileRole::Catalog, libc::EIO),
        fail(Op::Rename, FileRole::Other, libc::EIO),
        fail(Op::Create, FileRole::Other, libc::EIO),
    ]);
    create("lost").expect_err("it cannot be written");
    // After the failure, the engine tries to replace the catalog with a new file, `catalog.tmp`.
    // `catalog_not_renewed` reports that this failed too.
    for (name, renews) in [("catalog_failed", false), ("catalog_not_renewed", true)] {
        let event = await_event(&mounted.data_dir, name);
        event.assert_field("path", &path).assert_contains("error", "os error 5");
        assert_eq!(event.field_contains("error", "catalog.tmp"), renews, "{event:?}");
    }
    assert!(events_named(&mounted.data_dir, "catalog_renewed").is_empty());
    mounted.disk.clear_faults();
    create("kept").expect("the faults have ended");
    assert!(await_event(&mounted.data_dir, "catalog_renewed").field_equals("path", &path));
    engine.close_blocking().expect("nothing is wrong");
    for name in ["catalog_failed", "catalog_not_renewed", "catalog_renewed"] {
        assert_eq!(events_named(&mounted.data_dir, name).len(), 1, "{name}");
    }
}

/// The durable mark is stored after each segment is sealed, and at most a second after a sync.
#[test]
fn failures_to_store_the_durable_mark_or_delete_segments_are_logged() {
    let mounted = mount_disk();
    let (engine, client) = open_with_topic(builder(&mounted.data_dir));
    mounted.disk.inject_faults(&[fail(Op::Write, FileRole::Manifest, libc::EIO)]);
    append(&client, 100, Ack::Durable).expect("segment writes still work");
    assert!(await_event(&mounted.data_dir, "mark_lags").fields["error"].contains("manifest"));
    mounted.disk.clear_faults();

    for _ in 0..3 {
        append(&client, 600_000, Ack::Durable).expect("it fits");
    }
    mounted.disk.inject_faults(&[fail(Op::Unlink, FileRole::Log, libc::EIO)]);
    let mut patch = OptionsBuilder::new();
    patch.push("message_expiry", HeaderValue::String("1us")).expect("it fits");
    client.catalog().update_topic(0, 0, "topic", &patch.block()).wait().expect("it may be changed");
    assert!(await_event(&mounted.data_dir, "segments_stay").field_contains("error", "os error 5"));
    mounted.disk.clear_faults();
    engine.close_blocking().expect("the mark is stored by now");
}
