//! Outdated data directories, and offline commands that open the engine with tiering paused, delete
//! nothing from the bucket.

use std::time::Duration;

use corelog::consumers::OnGap;
use corelog::internal::format::{HeaderValue, OptionsBuilder};
use corelog::internal::{OnDivergence, take_over};
use corelog::tier::{Tier, restore};
use corelog::{Ack, BatchBuilder, Client, Message, Poll};
use corelog_testkit::wait::until;

use super::fault_injection::{fault_injecting_tier, unavailable};
use super::{
    SECOND_TOPIC_PARTITION, add_topic, bucket_checksums, copy_path, fixture_with_backup,
    run_with_bucket, run_without_bucket, start_offset, tier_with_users_file, try_take_over,
    upload_all, upload_and_restore,
};
use crate::support::{
    Fixture, PARTITION, append, assert_messages, back_up_from_tier, open_with_client,
    wait_for_catalog_upload, wait_for_evicted_segments, wait_for_tier_status,
};

fn unavailable_tier(fixture: &Fixture) -> Tier {
    fault_injecting_tier(fixture, |_, _| Err(unavailable("503")))
}

fn set_expiry(client: &Client, expiry: &str) {
    let mut patch = OptionsBuilder::new();
    patch.push("message_expiry", HeaderValue::String(expiry)).unwrap();
    client.catalog().update_topic("shop", "orders", "orders", &patch.block()).wait().unwrap();
}

/// Expires the six messages of a directory, and waits until they are deleted.
fn expire_all_messages(client: &Client) {
    set_expiry(client, "1us");
    until("the expiry", || start_offset(client), |start| *start == 6);
}

fn assert_trim_is_refused(client: &Client) {
    let error = client.trim_to(PARTITION, 4).wait().unwrap_err().to_string();
    assert!(error.contains("corelog-broker tier take-over"), "{error}");
}

#[test]
fn a_take_over_recovers_uploaded_messages_that_an_outdated_directory_expired_locally() {
    // The log in the bucket ends before, at and after the end of the copy's log.
    for end in [4, 6, 10] {
        let fixture = fixture_with_backup();
        copy_path(&fixture, "old", "copy");
        run_with_bucket(&fixture, "old", |client| {
            set_expiry(client, "30d");
            append(client, PARTITION, 6..end, 1);
            wait_for_catalog_upload(client);
        });
        (end > 4).then(|| upload_all(&fixture, "old"));
        run_without_bucket(&fixture, "copy", expire_all_messages);
        try_take_over(&fixture, "copy").unwrap();
        let next = end.max(6);
        run_with_bucket(&fixture, "copy", |client| {
            assert_messages(client, PARTITION, 0..end, 1);
            append(client, PARTITION, next..next + 1, 2);
        });
        drop(upload_and_restore(&fixture, "copy"));
        let (_engine, client) = open_with_client(
            fixture
                .builder("proof")
                .tier(tier_with_users_file(&fixture))
                .on_gap(OnGap::SkipRepaired),
        );
        assert_messages(&client, PARTITION, 0..end, 1);
        let records = client.poll(PARTITION, Poll::offset(end)).wait().unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().offset(), next);
    }
}

#[test]
fn a_hand_over_and_restore_keep_the_end_offset_of_a_log_whose_last_messages_expired() {
    let fixture = fixture_with_backup();
    copy_path(&fixture, "old", "copy");
    run_with_bucket(&fixture, "old", |client| {
        set_expiry(client, "30d");
        wait_for_catalog_upload(client);
    });
    run_without_bucket(&fixture, "copy", expire_all_messages);
    try_take_over(&fixture, "copy").unwrap();
    upload_all(&fixture, "copy");
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    run_with_bucket(&fixture, "new", |client| {
        assert_eq!(client.log(PARTITION).bounds().wait().unwrap().end, 6);
        append(client, PARTITION, 6..7, 2);
        assert_messages(client, PARTITION, 0..4, 1);
        assert_messages(client, PARTITION, 6..7, 2);
    });
}

#[test]
fn an_engine_opened_on_a_backup_or_with_tiering_paused_applies_no_retention() {
    let fixture = fixture_with_backup();
    upload_all(&fixture, "old");
    copy_path(&fixture, "old", "service");
    let builders = [
        fixture.builder("backup").tier(tier_with_users_file(&fixture)),
        fixture.builder("old").pause_tier(),
        fixture.builder("service"),
    ];
    let engines = builders.map(open_with_client);
    engines.iter().for_each(|(_, client)| set_expiry(client, "1us"));
    let starts = || engines.each_ref().map(|(_, it)| start_offset(it));
    assert_eq!(until("the service's retention", starts, |starts| starts[2] == 6), [0, 0, 6]);
    drop(engines);
    try_take_over(&fixture, "backup").unwrap();
    assert_messages(&upload_and_restore(&fixture, "backup").1, PARTITION, 0..6, 1);
}

#[test]
fn a_topic_deleted_by_an_engine_opened_on_a_backup_stays_in_the_bucket() {
    let fixture = fixture_with_backup();
    upload_all(&fixture, "old");
    run_without_bucket(&fixture, "backup", |client| {
        client.catalog().delete_stream("shop").wait().unwrap();
    });
    try_take_over(&fixture, "backup").unwrap();
    run_with_bucket(&fixture, "backup", wait_for_catalog_upload);
    assert_messages(&upload_and_restore(&fixture, "backup").1, PARTITION, 0..6, 1);
}

#[test]
fn an_engine_opened_on_a_backup_refuses_appends_and_trims_until_it_takes_over_a_bucket() {
    let fixture = fixture_with_backup();
    let empty = Fixture::new();
    for store in [
        Some(unavailable_tier(&fixture)),
        None,
        Some(tier_with_users_file(&fixture)),
        Some(unavailable_tier(&fixture)),
    ] {
        let builder = store.into_iter().fold(fixture.builder("backup"), |it, store| it.tier(store));
        let (_engine, client) = open_with_client(builder);
        let batch = BatchBuilder::build([Message::new(b"early")]).unwrap();
        let error = client.append(PARTITION, batch, Ack::Written).wait().unwrap_err().to_string();
        assert!(error.contains("is a backup"), "{error}");
        assert_trim_is_refused(&client);
        assert_messages(&client, PARTITION, 4..6, 1);
    }
    copy_path(&fixture, "backup", "orphan");
    try_take_over(&fixture, "backup").unwrap();
    take_over(fixture.path("orphan"), &tier_with_users_file(&empty), OnDivergence::KeepLocal)
        .unwrap();
    for (name, store) in
        [("backup", unavailable_tier(&fixture)), ("orphan", tier_with_users_file(&empty))]
    {
        let (_engine, client) = fixture.open_with(name, store);
        append(&client, PARTITION, 6..7, 1);
        assert_messages(&client, PARTITION, 4..7, 1);
        assert_eq!(client.trim_to(PARTITION, 4).wait().unwrap().start, 4);
    }
}

#[test]
fn a_former_bucket_owner_refuses_trims_even_after_a_restart_without_its_object_store() {
    let fixture = fixture_with_backup();
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    run_with_bucket(&fixture, "old", |client| {
        wait_for_tier_status(client, "fenced", |it| it.is_fenced);
        assert_trim_is_refused(client);
    });
    run_without_bucket(&fixture, "old", assert_trim_is_refused);
    try_take_over(&fixture, "old").unwrap();
    run_without_bucket(&fixture, "old", |client| {
        assert_eq!(client.trim_to(PARTITION, 4).wait().unwrap().start, 4)
    });
}

#[test]
fn a_hand_over_keeps_deleted_objects_that_are_in_their_grace_period() {
    let fixture = fixture_with_backup();
    let keeping = tier_with_users_file(&fixture).delete_after(Duration::from_secs(7 * 86_400));
    let (engine, client) = fixture.open_with("old", keeping);
    add_topic(&client, "returns");
    append(&client, SECOND_TOPIC_PARTITION, 0..6, 1);
    wait_for_evicted_segments(&client, 1);
    client.catalog().delete_topic("shop", "returns").wait().unwrap();
    assert_eq!(client.trim_to(PARTITION, 4).wait().unwrap().start, 4);
    engine.close_blocking().unwrap();
    let kept =
        Vec::from_iter(bucket_checksums(&fixture).into_keys().filter(|key| key.ends_with(".log")));
    upload_all(&fixture, "old");
    let after = bucket_checksums(&fixture);
    assert_eq!(kept.iter().filter(|key| after.contains_key(*key)).count(), 2, "{after:?}");
}

#[test]
fn a_self_contained_backup_adopts_the_buckets_retention_on_take_over() {
    let fixture = fixture_with_backup();
    upload_all(&fixture, "old");
    run_without_bucket(&fixture, "old", |client| {
        back_up_from_tier(client, fixture.path("whole"), Some(&tier_with_users_file(&fixture)))
            .wait()
            .unwrap();
    });
    run_without_bucket(&fixture, "whole", expire_all_messages);
    try_take_over(&fixture, "whole").unwrap();
    assert_messages(&upload_and_restore(&fixture, "whole").1, PARTITION, 0..6, 1);
}
