//! A hand-over uploads all of a node's data, so that another node can restore it from the bucket.
//! It succeeds only if that restore would recover everything.

use std::time::{Duration, Instant};

use corelog::internal::{HandOverError, hand_over, hand_over_while};
use corelog::tier::restore;
use corelog::{Ack, BatchBuilder, Message, PartitionId, Poll};
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use super::fault_injection::{fault_injecting_tier, unavailable};
use super::{
    PROCEDURE_TIMEOUT, consumer_key, copy_path, fixture_with_backup, tier_with_users_file,
    upload_all,
};
use crate::support::{Fixture, PARTITION, create_orders_topic, open_with_client};

/// Hands over and restores the crash image of a journaled directory whose last partition was never
/// used.
fn assert_hand_over_succeeds(partitions: u32, delay: Duration) {
    let fixture = Fixture::new();
    let builder = |name| {
        fixture
            .builder(name)
            .journal(true)
            .journal_bytes(16 << 20)
            .journal_above(0)
            .open_lazily(true)
    };
    let used = || (0..partitions - 1).map(|number| PartitionId::new(0, 0, number));
    let (engine, client) = open_with_client(builder("running").open_lazily(false));
    create_orders_topic(&client, partitions, 1 << 20);
    // Copy the catalog now, because it changes in the background after a partition's first use.
    copy_path(&fixture, "running/catalog.redb", "catalog.redb");
    for id in used() {
        let batch = BatchBuilder::build([Message::new(id.to_string().as_bytes())]).unwrap();
        client.append(id, batch, Ack::Durable).wait().unwrap();
        client.store_offset(id, consumer_key(), 0, Ack::Durable).wait().unwrap();
    }
    std::fs::create_dir(fixture.path("old")).unwrap();
    for part in ["catalog.redb", "running/journal", "running/streams"] {
        copy_path(&fixture, part, "old");
    }
    drop(engine);
    let slow = fault_injecting_tier(&fixture, move |_, _| Ok(delay));
    let began = Instant::now();
    let mut seen = Vec::new();
    let done =
        hand_over(builder("old"), &slow, PROCEDURE_TIMEOUT, |now| seen.push(now.verified)).unwrap();
    println!(
        "hand-over of {partitions} partitions at {delay:?} per request: {:?}",
        began.elapsed()
    );
    assert!(done.verified == partitions as usize && done.uploaded_bytes > 0 && seen[0] == 0);
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    let (_engine, client) = fixture.open("new");
    for id in used() {
        let records = client.poll(id, Poll::first()).wait().unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().payload(), id.to_string().as_bytes());
        assert_eq!(client.offset(id, consumer_key()).wait().unwrap(), Some(0));
    }
}

/// To measure more partitions, set `CORELOG_TEST_PARTITIONS` and pass `--nocapture`.
#[test]
fn a_hand_over_transfers_journaled_messages_and_offsets_over_a_slow_store() {
    let partitions = std::env::var("CORELOG_TEST_PARTITIONS").map_or(40, |it| it.parse().unwrap());
    assert_hand_over_succeeds(partitions, Duration::from_millis(100));
}

#[test]
fn a_hand_over_that_cannot_upload_everything_fails_and_reports_the_cause() {
    let fixture = fixture_with_backup();
    let stalls = |tier, cause: &str| {
        // End the hand-over only after the cause has been reported five times.
        let mut reports = 0;
        let result = hand_over_while(fixture.builder("old"), &tier, PROCEDURE_TIMEOUT, |_, why| {
            reports += u32::from(why.contains(cause));
            reports < 5
        });
        let Err(HandOverError::Stalled { why, .. }) = result else { panic!("{cause}: {result:?}") };
        assert!(why.contains(cause), "{cause}: {why}");
    };
    let denying = |suffix| {
        fault_injecting_tier(&fixture, move |key, is_write| {
            match is_write && key.ends_with::<&str>(suffix) {
                true => Err(unavailable("AccessDenied")),
                false => Ok(Duration::ZERO),
            }
        })
    };
    stalls(fault_injecting_tier(&fixture, |_, _| Ok(PROCEDURE_TIMEOUT)), "catalog");
    stalls(denying(".log"), "AccessDenied");
    // Repeated attempts do not count as progress, so the hand-over also ends by its own timeout.
    let result =
        hand_over(fixture.builder("old"), &denying(".log"), Duration::from_secs(1), |_| {});
    assert!(matches!(result, Err(HandOverError::Stalled { .. })), "{result:?}");
    upload_all(&fixture, "old");
    super::run_without_bucket(&fixture, "old", |client| {
        client.store_offset(PARTITION, consumer_key(), 3, Ack::Durable).wait().unwrap()
    });
    stalls(denying("manifest"), "consumer offsets");
    let objects = fixture.object_keys(fixture.incarnations_in_bucket()[0]);
    let local = objects.iter().rfind(|key| key.ends_with(".log")).unwrap();
    block_on(fixture.store.delete(local)).unwrap();
    stalls(denying(".log"), local);
}

#[test]
fn a_hand_over_refuses_a_backup_or_a_directory_that_lacks_a_partition() {
    let fixture = fixture_with_backup();
    let error = |name| super::try_hand_over(&fixture, name).unwrap_err();
    assert!(matches!(error("backup"), HandOverError::NotOwner));
    std::fs::remove_dir_all(fixture.path("old/streams")).unwrap();
    assert!(matches!(error("old"), HandOverError::Partition { partition: PARTITION, .. }));
    std::fs::create_dir_all(fixture.path("old/streams/0/topics/0/partitions/0/accept-loss"))
        .unwrap();
    upload_all(&fixture, "old");
}
