//! Retention and appends wait only as long as the cause lasts, with tiering on or turned off.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use corelog::internal::{
    CatalogConflict, OnDivergence, RetentionWait, TopicUpdate, rebuild_catalog, take_over,
};
use corelog::{Ack, BatchBuilder, Client, EngineBuilder, Message, TopicConfig};
use corelog_testkit::wait::until;

use super::{
    consumer_key, copy_path, run_with_bucket, run_without_bucket, start_offset,
    tier_with_users_file, try_take_over,
};
use crate::support::{
    Fixture, PARTITION, append, assert_messages, back_up_from_tier, create_orders_topic,
    open_with_client, wait_for_catalog_upload, wait_for_evicted_segments, wait_for_tier_status,
};

/// Opens the directory `data` with a bucket that it evicts nothing to, for the duration of `work`.
fn run_without_eviction(fixture: &Fixture, work: impl FnOnce(&Client)) {
    let tier = tier_with_users_file(fixture).local_bytes(u64::MAX);
    let (engine, client) = fixture.open_with("data", tier);
    work(&client);
    engine.close_blocking().unwrap();
}

/// Returns a fixture whose directory `data` has six messages on its disk, and has reported that its
/// catalog is older than the bucket's.
fn fixture_with_outdated_catalog() -> Fixture {
    let fixture = fixture_with_nothing_evicted();
    let older = fs::read(fixture.path("data/catalog.redb")).unwrap();
    run_without_eviction(&fixture, |client| {
        client.catalog().create_stream("later").wait().unwrap();
        wait_for_catalog_upload(client);
    });
    fs::write(fixture.path("data/catalog.redb"), older).unwrap();
    run_without_eviction(&fixture, |client| {
        wait_for_tier_status(client, "outdated", |it| it.is_outdated);
    });
    fixture
}

fn discard(fixture: &Fixture) {
    CatalogConflict::reported(&fixture.path("data")).unwrap().discard().unwrap();
}

fn expire_all(client: &Client) {
    let update = TopicUpdate::default().message_expiry(Some(Duration::from_micros(1)));
    client.catalog().alter_topic("shop", "orders", update).wait().unwrap();
}

#[track_caller]
fn wait_until_all_expired(client: &Client) {
    until("the expiry", || start_offset(client), |start| *start == 6);
    wait_for_reasons(client, &[]);
}

/// Waits until retention waits for exactly the `expected` reasons.
#[track_caller]
fn wait_for_reasons(client: &Client, expected: &[RetentionWait]) {
    let reasons = || {
        let shards = client.totals().wait().unwrap().shards;
        let is_counted = |it: &_| shards.iter().any(|shard| shard.retention_waits.count(*it) > 0);
        Vec::from_iter(RetentionWait::ALL.iter().copied().filter(is_counted))
    };
    until(&format!("{expected:?}"), reasons, |found| found == expected);
}

#[test]
fn retention_visibly_waits_for_an_outdated_catalog_until_the_operator_keeps_it() {
    let fixture = fixture_with_outdated_catalog();
    run_with_bucket(&fixture, "data", |client| {
        expire_all(client);
        wait_for_reasons(client, &[RetentionWait::CatalogOutdated]);
    });
    copy_path(&fixture, "data", "untiered");
    run_without_bucket(&fixture, "untiered", |client| {
        wait_for_reasons(client, &[RetentionWait::CatalogOutdated]);
        assert!(fixture.back_up_referring(client, "backup").needs_take_over);
    });
    run_with_bucket(&fixture, "data", |client| {
        wait_for_tier_status(client, "outdated", |it| it.is_outdated);
        wait_for_reasons(client, &[RetentionWait::CatalogOutdated]);
        assert_eq!(start_offset(client), 0);
        discard(&fixture);
        wait_until_all_expired(client);
    });
}

/// Returns a fixture whose directory `data` has six messages and a consumer offset that the bucket
/// has too, and the path of the offsets file.
fn fixture_with_uploaded_offset() -> (Fixture, PathBuf) {
    let fixture = Fixture::new();
    let dir = fixture.path("data/streams/0/topics/0/partitions/0");
    run_without_eviction(&fixture, |client| {
        create_orders_topic(client, 1, 1 << 20);
        append(client, PARTITION, 0..1, 1);
        client.store_offset(PARTITION, consumer_key(), 0, Ack::Durable).wait().unwrap();
        append(client, PARTITION, 1..6, 1);
        until("the upload", || dir.join("tier-manifest").exists(), |exists| *exists);
    });
    (fixture, dir.join("consumer_offsets"))
}

#[test]
fn consumer_offsets_that_are_lost_after_tiering_was_turned_off_do_not_stop_retention() {
    for is_removed in [true, false] {
        let (fixture, offsets) = fixture_with_uploaded_offset();
        run_without_bucket(&fixture, "data", |_| {});
        match is_removed {
            true => fs::remove_file(offsets).unwrap(),
            false => fs::write(offsets, [7; 8192]).unwrap(),
        }
        run_without_bucket(&fixture, "data", |client| {
            expire_all(client);
            wait_until_all_expired(client);
        });
    }
}

#[test]
fn lost_consumer_offsets_make_retention_wait_for_the_bucket_even_with_tiering_off() {
    let (fixture, offsets) = fixture_with_uploaded_offset();
    let tiered = || fixture.builder("data").tier(fixture.tier().local_bytes(u64::MAX));
    fs::write(offsets, [7; 8192]).unwrap();
    run_without_bucket(&fixture, "data", |_| {});
    run_without_bucket(&fixture, "data", |client| {
        expire_all(client);
        wait_for_reasons(client, &[RetentionWait::OffsetsUnknown]);
        assert!(fixture.back_up_referring(client, "backup").needs_take_over);
    });
    let (_engine, client) = open_with_client(tiered());
    wait_for_reasons(&client, &[RetentionWait::Consumer]);
    assert_eq!(start_offset(&client), 0);
}

#[test]
fn retention_resumes_in_the_run_that_applies_a_discard() {
    let fixture = fixture_with_outdated_catalog();
    discard(&fixture);
    run_with_bucket(&fixture, "data", |client| {
        expire_all(client);
        wait_until_all_expired(client);
    });
}

#[test]
fn every_remedy_for_an_outdated_catalog_resumes_retention_after_tiering_is_turned_off() {
    let remedies: [fn(&Fixture); 3] = [
        |fixture| drop(try_take_over(fixture, "data").unwrap()),
        |fixture| drop(rebuild_catalog(fixture.path("data"), TopicConfig::default()).unwrap()),
        discard,
    ];
    for remedy in remedies {
        let fixture = fixture_with_outdated_catalog();
        remedy(&fixture);
        run_without_bucket(&fixture, "data", |client| {
            expire_all(client);
            wait_until_all_expired(client);
        });
    }
}

/// Whether the directory `name`, which has six messages, accepts an append without its bucket.
fn accepts_append(fixture: &Fixture, name: &str) -> bool {
    let (_engine, client) = open_with_client(fixture.builder(name));
    assert_messages(&client, PARTITION, 4..6, 1);
    let batch = BatchBuilder::build([Message::new(b"next")]).unwrap();
    let error = client.append(PARTITION, batch, Ack::Written).wait().err();
    error.inspect(|it| assert!(it.to_string().contains("is a backup"), "{it}")).is_none()
}

/// Backs up to `name`, and returns whether the backup accepts an append, as its report must say.
fn backup_accepts_append(fixture: &Fixture, builder: EngineBuilder, name: &str) -> bool {
    let (engine, client) = open_with_client(builder);
    let report = fixture.back_up_referring(&client, name);
    engine.close_blocking().unwrap();
    assert_eq!(accepts_append(fixture, name), !report.needs_take_over, "{name}");
    !report.needs_take_over
}

/// Returns a fixture whose directory `data` owns its bucket, and has six messages on its disk.
fn fixture_with_nothing_evicted() -> Fixture {
    let fixture = Fixture::new();
    run_without_eviction(&fixture, |client| {
        create_orders_topic(client, 1, 1 << 20);
        append(client, PARTITION, 0..6, 1);
        wait_for_catalog_upload(client);
    });
    fixture
}

#[test]
fn a_backup_needs_no_take_over_once_tiering_is_off_and_nothing_is_evicted() {
    let fixture = fixture_with_nothing_evicted();
    let back_up = |builder, name| backup_accepts_append(&fixture, builder, name);
    assert!(!back_up(fixture.builder("data").pause_tier(), "tiered, stopped"));
    assert!(!back_up(fixture.builder("data").tier(fixture.tier().local_bytes(u64::MAX)), "tiered"));
    assert!(!back_up(fixture.builder("tiered"), "of a backup"));
    assert!(back_up(fixture.builder("data"), "off"));

    run_with_bucket(&fixture, "data", |client| wait_for_evicted_segments(client, 1));
    assert!(!back_up(fixture.builder("data"), "off, evicted"));
}

#[test]
fn a_stopped_directory_never_proves_that_tiering_is_off() {
    type History = fn(&Fixture);
    let histories: [(&str, History); 3] = [
        ("take-over", |fixture| drop(try_take_over(fixture, "data").unwrap())),
        ("failed write", |fixture| fs::remove_file(fixture.path("data/catalog.tier")).unwrap()),
        ("on again, with another store", |fixture| {
            run_without_bucket(fixture, "data", |_| {});
            let empty = Fixture::new();
            let (engine, _) = fixture.open_with("data", empty.tier());
            engine.close_blocking().unwrap();
        }),
    ];
    let is_unmarked = |(name, history): &(&str, History)| {
        let fixture = fixture_with_nothing_evicted();
        history(&fixture);
        backup_accepts_append(&fixture, fixture.builder("data").pause_tier(), name)
    };
    let unmarked = Vec::from_iter(histories.into_iter().filter(is_unmarked).map(|it| it.0));
    assert!(unmarked.is_empty(), "{unmarked:?}");
}

#[test]
fn with_tiering_off_a_backup_of_a_stopped_directory_has_remedies_that_need_no_bucket() {
    let discarded = fixture_with_outdated_catalog();
    discard(&discarded);
    for fixture in [fixture_with_nothing_evicted(), discarded] {
        run_without_bucket(&fixture, "data", |_| {});
        let stopped = || fixture.builder("data").pause_tier();
        assert!(!backup_accepts_append(&fixture, stopped(), "ordinary"));
        let empty = Fixture::new();
        take_over(fixture.path("ordinary"), &empty.tier(), OnDivergence::KeepLocal).unwrap();
        assert!(accepts_append(&fixture, "ordinary"));
        let (engine, client) = open_with_client(stopped());
        let report = back_up_from_tier(&client, fixture.path("whole"), None).wait().unwrap();
        engine.close_blocking().unwrap();
        assert!(!report.needs_take_over && accepts_append(&fixture, "whole"));
    }
}
