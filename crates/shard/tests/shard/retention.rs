//! Tests of retention: a shard applies a new rule within a second, whatever rules it had before.

use std::time::Duration;

use crate::common::*;
use bytes::Bytes;
use corelog_format::{BatchBuilder, Message};
use corelog_io::Clock;
use corelog_io::sim::Sim;
use corelog_shard::{Client, ClientLimits, Shards, TopicSettings};
use corelog_storage::{Ack, ConsumerKey, Location, Retention, RetentionWait};

/// The time within which a retention rule is promised to take effect.
const RULE_TAKES_EFFECT_WITHIN: Duration = Duration::from_secs(1);
const SEGMENT_BYTES: u64 = 1 << 20;

/// A batch of nearly half a segment.
fn large_batch(number: u64) -> Bytes {
    BatchBuilder::build([Message::new(&vec![7; 500_000]).id(number.into())]).unwrap().into()
}

async fn setup_with_sealed_segments(sim: &Sim) -> (Shards, Client) {
    let shards = start_with_partitions(sim, 1, 2).await;
    let client = shards.client(&ClientLimits::default());
    for number in 0..40 {
        client.append(id(0), large_batch(number), Ack::Durable).await.unwrap();
    }
    // Wait until the full segments have been sealed.
    sim.clock().sleep(Duration::from_secs(5)).await;
    (shards, client)
}

fn set_retention(shards: &Shards, partition: u32, retention: Retention) {
    shards
        .set_topic_settings(id(partition), TopicSettings { retention, ..TopicSettings::default() })
        .unwrap();
}

async fn start_offset(client: &Client) -> u64 {
    client.watermarks(id(0)).await.unwrap().start()
}

/// The rule is set at various times between two retention passes, on shards with and without an
/// earlier rule.
#[test]
fn a_new_retention_rule_takes_effect_within_a_second() {
    let by_age = Retention { expiry: Some(Duration::from_secs(1)), sealed_bytes: None };
    let by_size = Retention { expiry: None, sealed_bytes: Some(2 * SEGMENT_BYTES) };
    for rule in [by_age, by_size] {
        for (had_rule, after_ms) in
            [(false, 0), (true, 0), (true, 100), (true, 450), (true, 850), (true, 950)]
        {
            let sim = Sim::new(after_ms);
            sim.run(async {
                let (shards, client) = setup_with_sealed_segments(&sim).await;
                if had_rule {
                    let long_expiry = Some(Duration::from_secs(86_400));
                    let lenient = Retention { expiry: long_expiry, sealed_bytes: Some(1 << 40) };
                    set_retention(&shards, 0, lenient);
                    set_retention(&shards, 1, Retention { sealed_bytes: None, ..lenient });
                }
                sim.clock().sleep(Duration::from_millis(3_600 + after_ms)).await;
                assert_eq!(start_offset(&client).await, 0, "no retention limit is exceeded yet");
                set_retention(&shards, 0, rule);
                sim.clock().sleep(RULE_TAKES_EFFECT_WITHIN).await;
                let trimmed_start = start_offset(&client).await;
                assert!(
                    trimmed_start > 0,
                    "{rule:?}, {had_rule}, {after_ms} ms after a retention pass"
                );
                // One pass deletes a limited number of segments. Later passes delete the rest that
                // the rule allows.
                sim.clock().sleep(3 * RULE_TAKES_EFFECT_WITHIN).await;
                let rest = start_offset(&client).await;
                let end = 40;
                match rule.sealed_bytes {
                    None => assert!(rest >= end - 3, "{rest}: all sealed ones are old"),
                    Some(_) => assert!((end - 9..=end - 4).contains(&rest), "{rest}"),
                }
                close_shards(&shards).await;
            });
        }
    }
}

#[test]
fn a_removed_retention_rule_deletes_no_more_segments() {
    let sim = Sim::new(2);
    sim.run(async {
        let (shards, client) = setup_with_sealed_segments(&sim).await;
        let rule = Retention { expiry: None, sealed_bytes: Some(10 * SEGMENT_BYTES) };
        set_retention(&shards, 0, rule);
        sim.clock().sleep(2 * RULE_TAKES_EFFECT_WITHIN).await;
        let trimmed_start = start_offset(&client).await;
        assert!(trimmed_start > 0);
        set_retention(&shards, 0, Retention::default());
        for number in 40..60 {
            client.append(id(0), large_batch(number), Ack::Durable).await.unwrap();
        }
        sim.clock().sleep(5 * RULE_TAKES_EFFECT_WITHIN).await;
        assert_eq!(start_offset(&client).await, trimmed_start);
        set_retention(&shards, 0, rule);
        sim.clock().sleep(RULE_TAKES_EFFECT_WITHIN).await;
        assert!(start_offset(&client).await > trimmed_start, "the rule applies again");
        close_shards(&shards).await;
    });
}

/// A rule applies only to the partition instance that received it, however soon the id is reused.
/// The next instance may belong to another topic that keeps everything.
#[test]
fn a_retention_rule_is_discarded_when_its_partition_is_closed() {
    let by_size = Retention { expiry: None, sealed_bytes: Some(2 * SEGMENT_BYTES) };
    for after_ms in [0, 100, 450, 850] {
        let sim = Sim::new(after_ms);
        sim.run(async {
            let (shards, client) = setup_with_sealed_segments(&sim).await;
            set_retention(&shards, 0, by_size);
            sim.clock().sleep(Duration::from_millis(3_600 + after_ms)).await;
            assert!(start_offset(&client).await > 0);
            shards.close(id(0)).await.unwrap();
            let emptied = Location { dir: "/emptied".into(), incarnation: 2, ..location_of(id(0)) };
            shards.open(id(0), emptied.clone(), config()).await.unwrap();
            for number in 0..40 {
                client.append(id(0), large_batch(number), Ack::Durable).await.unwrap();
            }
            sim.clock().sleep(5 * RULE_TAKES_EFFECT_WITHIN).await;
            assert_eq!(start_offset(&client).await, 0, "{after_ms} ms: no rule is set");
            set_retention(&shards, 0, by_size);
            sim.clock().sleep(RULE_TAKES_EFFECT_WITHIN).await;
            assert!(start_offset(&client).await > 0, "{after_ms} ms: the rule is set");
            close_shards(&shards).await;
        });
    }
}

/// Messages that a consumer group has not read hold back retention, until the group is deleted.
#[test]
fn messages_that_a_consumer_group_has_not_read_are_retained_until_the_group_is_deleted() {
    let sim = Sim::new(3);
    sim.run(async {
        let (shards, client) = setup_with_sealed_segments(&sim).await;
        let rule = Retention { expiry: Some(Duration::from_secs(1)), sealed_bytes: None };
        let reader = ConsumerKey::group(0);
        client.store_offset(id(0), reader, 20, Ack::Durable).await.unwrap();
        let settings = TopicSettings {
            retention: rule,
            groups: [0].into(),
            next_group: 1,
            ..TopicSettings::default()
        };
        shards.set_topic_settings(id(0), settings.clone()).unwrap();
        sim.clock().sleep(4 * RULE_TAKES_EFFECT_WITHIN).await;
        let held = start_offset(&client).await;
        assert!((15..=21).contains(&held), "{held}: trimmed up to the first unread segment");
        shards.set_topic_settings(id(0), TopicSettings { groups: [].into(), ..settings }).unwrap();
        sim.clock().sleep(RULE_TAKES_EFFECT_WITHIN).await;
        assert!(start_offset(&client).await > held);
        close_shards(&shards).await;
    });
}

#[test]
fn a_shard_counts_a_partition_as_waiting_for_as_long_as_the_cause_lasts() {
    let sim = Sim::new(4);
    sim.run(async {
        let (shards, client) = setup_with_sealed_segments(&sim).await;
        let assert_waits = async |expected: &[RetentionWait]| {
            sim.clock().sleep(2 * RULE_TAKES_EFFECT_WITHIN).await;
            let waits = shards.totals(0).await.unwrap().retention_waits;
            for reason in RetentionWait::ALL {
                assert_eq!(waits.count(*reason), expected.contains(reason).into(), "{reason:?}");
            }
        };
        let rule = Retention { expiry: Some(Duration::from_secs(1)), sealed_bytes: None };
        let reader = ConsumerKey::numbered(0);
        client.store_offset(id(0), reader, 20, Ack::Durable).await.unwrap();
        let snapshot = client.snapshot(id(0)).await.unwrap();
        set_retention(&shards, 0, rule);
        assert_waits(&[RetentionWait::Backup]).await;
        drop(snapshot);
        assert_waits(&[RetentionWait::Consumer]).await;
        set_retention(&shards, 0, Retention::default());
        assert_waits(&[]).await;
        client.store_offset(id(0), reader, 39, Ack::Durable).await.unwrap();
        sim.clock().step(-3_600_000_000);
        set_retention(&shards, 0, rule);
        assert_waits(&[RetentionWait::Clock]).await;
        sim.clock().step(3_600_000_000);
        assert_waits(&[]).await;
        assert!(start_offset(&client).await > 21);
        close_shards(&shards).await;
    });
}
