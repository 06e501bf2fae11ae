//! A hand-over succeeds only if a restore then has everything.

use std::time::{Duration, Instant};

use corelog::error::HandOverError;
use corelog::tier::{hand_over, hand_over_while, restore};
use corelog::{Ack, BatchBuilder, Message, PartitionId, Poll};
use corelog_tier::{ObjectStore, StoreError, StoreErrorKind};
use futures_lite::future::block_on;

use super::gated::gated;
use super::{TIMEOUT, backed_up, copy, reader, tier, upload};
use crate::support::{P, Place, create, with_client};

/// Moves a killed, journaled directory whose last partition was never used.
fn moves(partitions: u32, delay: Duration) {
    let place = Place::new();
    let builder = |name| {
        place.builder(name).journal(true).journal_bytes(16 << 20).journal_above(0).open_lazily(true)
    };
    let used = || (0..partitions - 1).map(|number| PartitionId::new(0, 0, number));
    let (engine, client) = with_client(builder("running").open_lazily(false));
    create(&client, partitions, 1 << 20);
    // The catalog changes in the background after a first use, so it is copied before that.
    copy(&place, "running/catalog.redb", "catalog.redb");
    for id in used() {
        let batch = BatchBuilder::build([Message::new(id.to_string().as_bytes())]).unwrap();
        client.append_blocking(id, batch, Ack::Durable).unwrap();
        client.store_offset(id, reader(), 0, Ack::Durable).wait().unwrap();
    }
    std::fs::create_dir(place.path("old")).unwrap();
    for part in ["catalog.redb", "running/journal", "running/streams"] {
        copy(&place, part, "old");
    }
    drop(engine);
    let (slow, began, mut seen) =
        (gated(&place, move |_, _| Ok(delay)), Instant::now(), Vec::new());
    let done = hand_over(builder("old"), &slow, TIMEOUT, |now| seen.push(now.verified)).unwrap();
    println!(
        "hand-over of {partitions} partitions at {delay:?} per request: {:?}",
        began.elapsed()
    );
    assert!(done.verified == partitions as usize && done.uploaded_bytes > 0 && seen[0] == 0);
    restore(place.path("new"), &tier(&place)).unwrap();
    let (_engine, client) = place.open("new");
    for id in used() {
        let records = client.poll_blocking(id, Poll::first()).unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().payload(), id.to_string().as_bytes());
        assert_eq!(client.offset(id, reader()).wait().unwrap(), Some(0));
    }
}

/// To measure more partitions, set `CORELOG_TEST_PARTITIONS` and pass `--nocapture`.
#[test]
fn journaled_messages_and_offsets_arrive_over_a_slow_store() {
    let partitions = std::env::var("CORELOG_TEST_PARTITIONS").map_or(40, |it| it.parse().unwrap());
    moves(partitions, Duration::from_millis(100));
}

#[test]
fn it_fails_with_the_cause_while_the_bucket_lacks_anything() {
    let place = backed_up();
    let stalls = |tier, cause: &str| {
        // The cause must persist, and only then does the hand-over time out.
        let mut reports = 0;
        let result = hand_over_while(place.builder("old"), &tier, TIMEOUT, |_, why| {
            reports += u32::from(why.contains(cause));
            reports < 5
        });
        let Err(HandOverError::Stalled { why, .. }) = result else { panic!("{cause}: {result:?}") };
        assert!(why.contains(cause), "{cause}: {why}");
    };
    let denying = |suffix| {
        gated(&place, move |key, is_write| match is_write && key.ends_with::<&str>(suffix) {
            true => Err(StoreError::new(StoreErrorKind::Unavailable, "AccessDenied")),
            false => Ok(Duration::ZERO),
        })
    };
    stalls(gated(&place, |_, _| Ok(TIMEOUT)), "catalog");
    stalls(denying(".log"), "AccessDenied");
    // Repeated attempts are not progress, so the real timeout also ends it.
    let result = hand_over(place.builder("old"), &denying(".log"), Duration::from_secs(1), |_| {});
    assert!(matches!(result, Err(HandOverError::Stalled { .. })), "{result:?}");
    upload(&place, "old");
    super::offline(&place, "old", |client| {
        client.store_offset(P, reader(), 3, Ack::Durable).wait().unwrap()
    });
    stalls(denying("manifest"), "consumer offsets");
    let objects = place.objects(place.incarnations()[0]);
    let local = objects.iter().rfind(|key| key.ends_with(".log")).unwrap();
    block_on(place.store.delete(local)).unwrap();
    stalls(denying(".log"), local);
}

#[test]
fn a_backup_or_a_directory_that_lacks_a_partition_is_refused() {
    let place = backed_up();
    let error = |name| hand_over(place.builder(name), &tier(&place), TIMEOUT, |_| {}).unwrap_err();
    assert!(matches!(error("backup"), HandOverError::NotOwner));
    std::fs::remove_dir_all(place.path("old/streams")).unwrap();
    assert!(matches!(error("old"), HandOverError::Partition { partition: P, .. }));
    std::fs::create_dir_all(place.path("old/streams/0/topics/0/partitions/0/accept-loss")).unwrap();
    upload(&place, "old");
}
