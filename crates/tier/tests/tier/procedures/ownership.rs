//! One directory owns a bucket. A copy does not take it, and a former owner refuses appends.

use std::fs;

use corelog::internal::format::tier::Origin;
use corelog::internal::{HandOverError, hand_over, restore_read_only};
use corelog::tier::restore;
use corelog::{Ack, BatchBuilder, Client, Message};
use corelog_testkit::wait::until;

use super::{
    PROCEDURE_TIMEOUT, bucket_checksums, copy_path, run_with_bucket, run_without_bucket,
    try_take_over,
};
use crate::support::{
    Fixture, PARTITION, append, assert_messages, tier_status, wait_for_catalog_upload,
    wait_for_evicted_segments, wait_for_tier_status,
};

#[track_caller]
fn assert_append_is_refused(client: &Client) {
    let batch = BatchBuilder::build([Message::new(b"refused")]).unwrap();
    let error = client.append(PARTITION, batch, Ack::Written).wait().unwrap_err().to_string();
    assert!(error.contains("another data directory owns") && error.contains("tier take-over"));
}

#[track_caller]
fn wait_until_appends_are_refused(client: &Client) {
    let condition = || {
        let shards = client.stats().wait().unwrap().shards;
        let mut partitions = shards.iter().flat_map(|shard| &shard.partitions);
        partitions.next().unwrap().1.condition.to_string()
    };
    until("the fence", condition, |text| text.contains("another data directory owns"));
    assert_append_is_refused(client);
}

#[test]
fn a_copy_leaves_the_bucket_to_its_original_until_it_takes_over() {
    let fixture = Fixture::with_evicted_segments();
    copy_path(&fixture, "data", "copy");
    let before = bucket_checksums(&fixture);
    let handed = hand_over(fixture.builder("copy"), &fixture.tier(), PROCEDURE_TIMEOUT, |_| {});
    assert!(matches!(handed, Err(HandOverError::NotOwner)), "{handed:?}");
    run_with_bucket(&fixture, "copy", |client| {
        assert_messages(client, PARTITION, 0..9, 1);
        append(client, PARTITION, 9..14, 2);
        assert!(tier_status(client).is_provisional);
    });
    assert_eq!(bucket_checksums(&fixture), before);

    // The original's start is the proof that the copy does not replace it.
    run_with_bucket(&fixture, "data", wait_for_catalog_upload);
    run_with_bucket(&fixture, "copy", wait_until_appends_are_refused);
    try_take_over(&fixture, "copy").unwrap();
    run_with_bucket(&fixture, "copy", |client| {
        append(client, PARTITION, 14..15, 2);
        wait_for_evicted_segments(client, 1);
    });
    run_with_bucket(&fixture, "data", |client| {
        wait_for_tier_status(client, "fenced", |it| it.is_fenced);
    });
}

#[test]
fn a_volume_on_a_new_host_accepts_appends_and_uploads_them_once_it_is_confirmed() {
    let fixture = Fixture::with_evicted_segments();
    let path = fixture.path("data/tier-owner.origin");
    let origin = Origin::decode(&fs::read(&path).unwrap()).unwrap();
    fs::write(&path, Origin { machine: !origin.machine, ..origin }.encode()).unwrap();
    let before = bucket_checksums(&fixture);
    run_with_bucket(&fixture, "data", |client| {
        append(client, PARTITION, 9..14, 1);
        assert_messages(client, PARTITION, 0..14, 1);
        assert_eq!(bucket_checksums(&fixture), before);
        fs::create_dir(fixture.path("data/tier-confirm")).unwrap();
        wait_for_evicted_segments(client, 1);
    });
    fs::rename(fixture.path("data"), fixture.path("renamed")).unwrap();
    run_with_bucket(&fixture, "renamed", wait_for_catalog_upload);
}

#[test]
fn a_former_owner_and_a_read_only_restore_refuse_appends_until_they_take_over() {
    let fixture = Fixture::with_evicted_segments();
    restore_read_only(fixture.path("drill"), &fixture.tier()).unwrap();
    run_with_bucket(&fixture, "drill", assert_append_is_refused);
    run_without_bucket(&fixture, "drill", assert_append_is_refused);
    run_with_bucket(&fixture, "data", |client| {
        wait_for_catalog_upload(client);
        restore(fixture.path("new"), &fixture.tier()).unwrap();
        client.catalog().create_stream("more").wait().unwrap();
        wait_until_appends_are_refused(client);
        assert_messages(client, PARTITION, 0..9, 1);
    });
    run_with_bucket(&fixture, "data", assert_append_is_refused);
    run_without_bucket(&fixture, "data", assert_append_is_refused);
    try_take_over(&fixture, "data").unwrap();
    run_with_bucket(&fixture, "data", |client| append(client, PARTITION, 9..10, 1));
}

#[test]
fn an_unrelated_bucket_proves_no_other_owner() {
    let [fixture, other] = [(); 2].map(|()| Fixture::with_evicted_segments());
    let (engine, client) = fixture.open_with("data", other.tier());
    wait_for_tier_status(&client, "fenced", |it| it.is_fenced);
    // A new partition learns of the bucket's owner as it opens.
    super::add_topic(&client, "returns");
    append(&client, super::SECOND_TOPIC_PARTITION, 0..1, 1);
    engine.close_blocking().unwrap();
    run_without_bucket(&fixture, "data", |client| {
        append(client, PARTITION, 9..10, 1);
        assert_eq!(client.trim_to(PARTITION, 4).wait().unwrap().start, 4);
    });
}
