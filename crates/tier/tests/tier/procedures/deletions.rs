//! Outdated data directories, and offline commands that open the engine with tiering paused, delete
//! nothing from the bucket.

use std::time::Duration;

use corelog::consumers::OnGap;
use corelog::format::{HeaderValue, OptionsBuilder};
use corelog::tier::{OnDivergence, Tier, restore, take_over};
use corelog::{Ack, BatchBuilder, Client, Message, Poll};
use corelog_testkit::wait::until;
use corelog_tier::{StoreError, StoreErrorKind};

use super::fault_injection::gated_tier;
use super::{
    OTHER_PARTITION, add_topic, bucket_checksums, copy_path, original_and_backup, run_offline,
    run_online, tier, try_take_over, upload_all, upload_and_restore,
};
use crate::support::{
    Fixture, P, append, assert_messages, open_with_client, until_evicted, until_published,
    until_status,
};

fn unavailable_tier(fixture: &Fixture) -> Tier {
    gated_tier(fixture, |_, _| Err(StoreError::new(StoreErrorKind::Unavailable, "503")))
}

fn set_expiry(client: &Client, expiry: &str) {
    let mut patch = OptionsBuilder::new();
    patch.push("message_expiry", HeaderValue::String(expiry)).unwrap();
    client.catalog().update_topic("shop", "orders", "orders", &patch.block()).wait().unwrap();
}

fn assert_trim_is_refused(client: &Client) {
    let error = client.trim_to(P, 4).wait().unwrap_err().to_string();
    assert!(error.contains("corelog-broker tier take-over"), "{error}");
}

#[test]
fn a_take_over_undoes_the_expiry_that_an_outdated_copy_applied() {
    // The log in the bucket ends before, at and after the end of the copy's log.
    for end in [4, 6, 10] {
        let fixture = original_and_backup();
        copy_path(&fixture, "old", "copy");
        run_online(&fixture, "old", |client| {
            set_expiry(client, "30d");
            append(client, P, 6..end, 1);
            until_published(client);
        });
        (end > 4).then(|| upload_all(&fixture, "old"));
        run_offline(&fixture, "copy", |client| {
            set_expiry(client, "1us");
            until("the expiry", || client.log(P).bounds().wait().unwrap().start, |it| *it == 6);
        });
        try_take_over(&fixture, "copy").unwrap();
        let next = end.max(6);
        run_online(&fixture, "copy", |client| {
            assert_messages(client, P, 0..end, 1);
            append(client, P, next..next + 1, 2);
        });
        drop(upload_and_restore(&fixture, "copy"));
        let (_engine, client) = open_with_client(
            fixture.builder("proof").tier(tier(&fixture)).on_gap(OnGap::SkipRepaired),
        );
        assert_messages(&client, P, 0..end, 1);
        let records = client.poll_blocking(P, Poll::offset(end)).unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().offset(), next);
    }
}

#[test]
fn a_log_that_ends_with_expired_offsets_is_handed_over_without_another_append() {
    let fixture = original_and_backup();
    copy_path(&fixture, "old", "copy");
    run_online(&fixture, "old", |client| {
        set_expiry(client, "30d");
        until_published(client);
    });
    run_offline(&fixture, "copy", |client| {
        set_expiry(client, "1us");
        until("the expiry", || client.log(P).bounds().wait().unwrap().start, |it| *it == 6);
    });
    try_take_over(&fixture, "copy").unwrap();
    upload_all(&fixture, "copy");
    restore(fixture.path("new"), &tier(&fixture)).unwrap();
    run_online(&fixture, "new", |client| {
        assert_eq!(client.log(P).bounds().wait().unwrap().end, 6);
        append(client, P, 6..7, 2);
        assert_messages(client, P, 0..4, 1);
        assert_messages(client, P, 6..7, 2);
    });
}

#[test]
fn neither_a_backup_nor_a_one_off_command_applies_retention() {
    let fixture = original_and_backup();
    upload_all(&fixture, "old");
    copy_path(&fixture, "old", "service");
    let builders = [
        fixture.builder("backup").tier(tier(&fixture)),
        fixture.builder("old").pause_tier(),
        fixture.builder("service"),
    ];
    let engines = builders.map(open_with_client);
    engines.iter().for_each(|(_, client)| set_expiry(client, "1us"));
    let starts = || engines.each_ref().map(|(_, it)| it.log(P).bounds().wait().unwrap().start);
    assert_eq!(until("the service's retention", starts, |starts| starts[2] == 6), [0, 0, 6]);
    drop(engines);
    try_take_over(&fixture, "backup").unwrap();
    assert_messages(&upload_and_restore(&fixture, "backup").1, P, 0..6, 1);
}

#[test]
fn a_topic_that_a_backup_has_deleted_stays_in_the_bucket() {
    let fixture = original_and_backup();
    upload_all(&fixture, "old");
    run_offline(&fixture, "backup", |client| {
        client.catalog().delete_stream("shop").wait().unwrap();
    });
    try_take_over(&fixture, "backup").unwrap();
    run_online(&fixture, "backup", until_published);
    assert_messages(&upload_and_restore(&fixture, "backup").1, P, 0..6, 1);
}

#[test]
fn a_backup_refuses_appends_and_trims_until_it_has_taken_over_a_bucket() {
    let (fixture, empty) = (original_and_backup(), Fixture::new());
    for store in [
        Some(unavailable_tier(&fixture)),
        None,
        Some(tier(&fixture)),
        Some(unavailable_tier(&fixture)),
    ] {
        let builder = store.into_iter().fold(fixture.builder("backup"), |it, store| it.tier(store));
        let (_engine, client) = open_with_client(builder);
        let batch = BatchBuilder::build([Message::new(b"early")]).unwrap();
        let error = client.append_blocking(P, batch, Ack::Written).unwrap_err().to_string();
        assert!(error.contains("is a backup"), "{error}");
        assert_trim_is_refused(&client);
        assert_messages(&client, P, 4..6, 1);
    }
    copy_path(&fixture, "backup", "orphan");
    try_take_over(&fixture, "backup").unwrap();
    take_over(fixture.path("orphan"), &tier(&empty), OnDivergence::KeepLocal).unwrap();
    for (name, store) in [("backup", unavailable_tier(&fixture)), ("orphan", tier(&empty))] {
        let (_engine, client) = open_with_client(fixture.builder(name).tier(store));
        append(&client, P, 6..7, 1);
        assert_messages(&client, P, 4..7, 1);
        assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4);
    }
}

#[test]
fn a_fenced_directory_refuses_trims_even_after_a_restart_without_its_store() {
    let fixture = original_and_backup();
    restore(fixture.path("new"), &tier(&fixture)).unwrap();
    run_online(&fixture, "old", |client| {
        until_status(client, "fenced", |it| it.is_fenced);
        assert_trim_is_refused(client);
    });
    run_offline(&fixture, "old", assert_trim_is_refused);
    try_take_over(&fixture, "old").unwrap();
    run_offline(&fixture, "old", |client| {
        assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4)
    });
}

#[test]
fn a_hand_over_keeps_deleted_objects_that_are_in_their_grace_period() {
    let fixture = original_and_backup();
    let keeping = tier(&fixture).delete_after(Duration::from_secs(7 * 86_400));
    let (engine, client) = open_with_client(fixture.builder("old").tier(keeping));
    add_topic(&client, "returns");
    append(&client, OTHER_PARTITION, 0..6, 1);
    until_evicted(&client, 1);
    client.catalog().delete_topic("shop", "returns").wait().unwrap();
    assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4);
    engine.close_blocking().unwrap();
    let kept =
        Vec::from_iter(bucket_checksums(&fixture).into_keys().filter(|key| key.ends_with(".log")));
    upload_all(&fixture, "old");
    let after = bucket_checksums(&fixture);
    assert_eq!(kept.iter().filter(|key| after.contains_key(*key)).count(), 2, "{after:?}");
}

#[test]
fn a_self_contained_backup_adopts_the_buckets_retention_on_take_over() {
    let fixture = original_and_backup();
    upload_all(&fixture, "old");
    run_offline(&fixture, "old", |client| {
        client.backup_self_contained(fixture.path("whole"), Some(&tier(&fixture))).wait().unwrap();
    });
    run_offline(&fixture, "whole", |client| {
        set_expiry(client, "1us");
        until("the expiry", || client.log(P).bounds().wait().unwrap().start, |it| *it == 6);
    });
    try_take_over(&fixture, "whole").unwrap();
    assert_messages(&upload_and_restore(&fixture, "whole").1, P, 0..6, 1);
}
