//! Upload, eviction, reads and deletion through the engine's API.

mod bucket_catalog;
mod local_catalog;
mod losses;
mod rate_limits;

use std::net::TcpListener;
use std::time::Duration;

use corelog::error::{OpenError, PollError, storage};
use corelog::tier::Tier;
use corelog::{Ack, BatchBuilder, Message, PartitionId, Poll, TopicConfig};
use corelog_testkit::wait::until;
use corelog_tier::Store;

use crate::support::{
    CREDENTIALS, Fixture, PARTITION, append, assert_messages, create_orders_topic,
    open_with_client, sum_tier_counter, wait_for_catalog_upload, wait_for_evicted_segments,
    wait_for_tier_status,
};

#[test]
fn a_log_ten_times_its_local_limit_reads_back_by_offset_and_time_across_a_restart() {
    let fixture = Fixture::new();
    let open =
        || fixture.open_with("data", fixture.tier().local_bytes(10 << 20).cache_bytes(16 << 20));
    let (engine, client) = open();
    // Each segment is uploaded in two parts.
    create_orders_topic(&client, 1, 9 << 20);
    append(&client, PARTITION, 0..400, 1);
    wait_for_evicted_segments(&client, 10);
    let times = assert_messages(&client, PARTITION, 0..400, 1);
    assert!(sum_tier_counter(&client, |tier| tier.cache_bytes) <= 17 << 20);
    engine.close_blocking().unwrap();
    assert_eq!(fixture.local_segment_count("data"), 2);
    let (engine, client) = open();
    assert!(engine.opened().not_clean.is_empty());
    for offset in [399, 0, 35, 36, 200] {
        let records =
            client.poll(PARTITION, Poll::timestamp(times[offset]).max_messages(1)).wait().unwrap();
        assert_eq!(records.first_offset(), Some(offset as u64));
    }
    std::thread::scope(|scope| {
        for reader in 0..16 {
            let client = &client;
            scope.spawn(move || {
                assert_messages(client, PARTITION, reader * 25..reader * 25 + 25, 1)
            });
        }
    });
}

#[test]
fn trims_purges_and_deletions_remove_objects_from_the_bucket() {
    let fixture = Fixture::new();
    let (_engine, client) = fixture.open("data");
    create_orders_topic(&client, 2, 1 << 20);
    let other = PartitionId { partition: 1, ..PARTITION };
    append(&client, PARTITION, 0..13, 1);
    append(&client, other, 0..5, 1);
    wait_for_evicted_segments(&client, 4);
    let first = fixture.incarnations_in_bucket();
    assert_eq!(client.trim_to(PARTITION, 9).wait().unwrap().start, 8);
    fixture.wait_for_object_count(first[0], 3);
    assert_messages(&client, PARTITION, 8..13, 1);
    client.catalog().purge_topic("shop", "orders").wait().unwrap();
    for ended in first {
        until(
            "purged",
            || fixture.object_keys(ended),
            |keys| *keys == [format!("{ended}/manifest")],
        );
    }
    append(&client, PARTITION, 0..5, 2);
    wait_for_evicted_segments(&client, 5);
    assert_messages(&client, PARTITION, 0..5, 2);
    let second = fixture.incarnations_in_bucket()[0];
    client.catalog().delete_stream("shop").wait().unwrap();
    fixture.wait_for_object_count(second, 1);
    assert!(fixture.incarnations_in_bucket().is_empty());
}

#[test]
fn a_size_limit_counts_both_local_and_uploaded_segments() {
    let fixture = Fixture::new();
    let (_engine, client) = fixture.open("data");
    client.catalog().create_stream("shop").wait().unwrap();
    let config = TopicConfig {
        segment_bytes: 1 << 20,
        max_topic_size: Some(4 << 20),
        ..TopicConfig::default()
    };
    client.catalog().create_topic("shop", "orders", config).wait().unwrap();
    for segment in 0..8 {
        append(&client, PARTITION, 4 * segment..4 * segment + 4, 1);
        wait_for_evicted_segments(&client, segment);
    }
    let start = || client.watermarks(PARTITION).wait().unwrap().start();
    let retained = || (start(), fixture.object_keys(fixture.incarnations_in_bucket()[0]));
    until("retention", retained, |(start, keys)| *start >= 16 && keys.len() <= 7);
    assert_messages(&client, PARTITION, start()..32, 1);
}

#[test]
fn journaled_batches_of_slow_partitions_are_sealed_by_age_and_uploaded() {
    let fixture = Fixture::new();
    let tier = fixture.tier().seal_after(Some(Duration::from_millis(100)));
    let (_engine, client) = open_with_client(
        fixture.builder("data").journal(true).journal_above(0).journal_bytes(1 << 20).tier(tier),
    );
    create_orders_topic(&client, 40, 1 << 20);
    let ids = || (0..40).map(|partition| PartitionId { partition, ..PARTITION });
    for id in ids() {
        let batch = BatchBuilder::build([Message::new(&id.partition.to_le_bytes())]).unwrap();
        client.append(id, batch, Ack::Durable).wait().unwrap();
    }
    wait_for_evicted_segments(&client, 40);
    for id in ids() {
        let records = client.poll(id, Poll::first()).wait().unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().payload(), id.partition.to_le_bytes());
    }
}

#[test]
fn the_engine_opens_serves_and_closes_with_an_unresponsive_server() {
    let fixture = Fixture::new();
    let (engine, _) = fixture.open_and_evict("data", 5);
    engine.close_blocking().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("s3://test?endpoint=http://{}", silent.local_addr().unwrap());
    let tier = Tier::new(Store::open_with(&url, CREDENTIALS).unwrap())
        .read_timeout(Duration::from_secs(3600));
    let (engine, client) = fixture.open_with("data", tier);
    let waiting = client.poll(PARTITION, Poll::first());
    until("waiting", || sum_tier_counter(&client, |tier| tier.waiting_polls), |polls| *polls == 1);
    append(&client, PARTITION, 5..20, 1);
    assert_messages(&client, PARTITION, 4..20, 1);
    until("lagging", || sum_tier_counter(&client, |tier| tier.lag_segments), |lag| *lag == 3);
    engine.close_blocking().unwrap();
    assert!(matches!(waiting.wait(), Err(PollError::Storage(storage::PollError::Closed))));
}

#[test]
fn an_engine_opened_on_a_backup_reads_the_bucket_but_does_not_modify_it() {
    let fixture = Fixture::new();
    let (_engine, client) = fixture.open_and_evict("data", 10);
    fixture.back_up_referring(&client, "copy");
    let elsewhere = Fixture::new();
    let (misdirected, copied) = fixture.open_with("copy", elsewhere.tier());
    wait_for_tier_status(&copied, "refused", |it| it.errors > 0);
    misdirected.close_blocking().unwrap();
    let (_copy, copied) = fixture.open("copy");
    wait_for_tier_status(&copied, "fenced", |it| it.is_fenced);
    assert_messages(&copied, PARTITION, 0..10, 1);
    copied.catalog().delete_stream("shop").wait().unwrap();
    client.catalog().create_stream("more").wait().unwrap();
    wait_for_catalog_upload(&client);
    assert_messages(&client, PARTITION, 0..10, 1);
}

#[test]
fn invalid_settings_are_refused_before_anything_is_created() {
    let fixture = Fixture::new();
    for builder in [
        fixture.builder("data").tier(fixture.tier().cache_bytes(1)),
        fixture.builder("data").tier(fixture.tier().file("../users")),
        fixture.builder("data").tier(fixture.tier().file("catalog.redb")),
        fixture.builder("data").tier(fixture.tier()).replica(true),
    ] {
        assert!(matches!(builder.open(), Err(OpenError::Limit(_))));
    }
    assert!(!fixture.path("data").exists());
}
