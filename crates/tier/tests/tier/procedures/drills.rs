//! Restores that only read, that have no catalog, or that find messages in their directory.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corelog::consumers::OnGap;
use corelog::error::RestoreError;
use corelog::format::{gap_file_name, segment_file_name};
use corelog::tier::{restore, restore_read_only};
use corelog::{Ack, PartitionId, Poll};
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use super::gated::gated;
use super::{
    Q, add_topic, backed_up, bucket, files, offline, online, reader, take, through_bucket, tier,
    upload,
};
use crate::support::{P, Place, append, check, create, with_client};

#[test]
fn a_drill_serves_polls_without_a_write_and_can_take_over_later() {
    let (place, has_written) = (backed_up(), Arc::new(AtomicBool::new(false)));
    let noted = Arc::clone(&has_written);
    let watched = gated(&place, move |_, is_write| {
        noted.fetch_or(is_write, Ordering::Relaxed);
        Ok(Duration::ZERO)
    });
    for name in ["drill", "standby"] {
        restore_read_only(place.path(name), &watched).unwrap();
    }
    let (engine, client) =
        with_client(place.builder("drill").tier(watched.delete_after(Duration::ZERO)));
    append(&client, P, 4..9, 2);
    check(&client, P, 0..4, 1);
    client.catalog().delete_stream("shop").wait().unwrap();
    upload(&place, "old");
    drop(engine);
    assert!(!has_written.load(Ordering::Relaxed));
    take(&place, "standby").unwrap();
    check(&through_bucket(&place, "standby").1, P, 0..6, 1);
}

#[test]
fn without_a_catalog_the_messages_are_restored_and_the_original_can_still_take_over() {
    let (place, third) = (Place::new(), PartitionId::new(0, 0, 2));
    offline(&place, "old", |client| {
        create(client, 3, 1 << 20);
        add_topic(client, "unused");
        add_topic(client, "returns");
        for (id, writer) in [(P, 1), (third, 2), (PartitionId::new(0, 2, 0), 3)] {
            append(client, id, 0..2, writer);
        }
        client.store_offset(third, reader(), 1, Ack::Durable).wait().unwrap();
    });
    upload(&place, "old");
    block_on(place.store.delete("catalog")).unwrap();
    let before = bucket(&place);
    assert!(restore_read_only(place.path("drill"), &tier(&place)).unwrap().is_catalog_rebuilt);
    assert_eq!(bucket(&place), before);
    block_on(place.store.put("catalog", "junk".into())).unwrap();
    assert!(restore(place.path("new"), &tier(&place)).unwrap().is_catalog_rebuilt);
    for name in ["drill", "new"] {
        online(&place, name, |client| {
            for (id, writer) in [(P, 1), (third, 2), (Q, 3)] {
                check(client, id, 0..2, writer);
            }
            assert_eq!(client.offset(third, reader()).wait().unwrap(), Some(1));
        });
    }
    upload(&place, "new");
    take(&place, "old").unwrap();
    let (_engine, client) = through_bucket(&place, "old");
    check(&client, client.catalog().partition("shop", "returns", 0).unwrap(), 0..2, 3);
}

#[test]
fn a_repeated_restore_deletes_nothing_that_was_put_into_its_directory() {
    let place = backed_up();
    fs::write(place.path("backup/RESTORE-INCOMPLETE"), "").unwrap();
    let before = files(&place.path("backup"));
    assert!(matches!(
        restore(place.path("backup"), &tier(&place)),
        Err(RestoreError::NotEmpty { .. })
    ));
    assert_eq!(files(&place.path("backup")), before);
    fs::rename(place.path("backup/streams"), place.path("backup/saved")).unwrap();
    let before = files(&place.path("backup/saved"));
    restore(place.path("backup"), &tier(&place)).unwrap();
    assert_eq!(files(&place.path("backup/saved")), before);
}

#[test]
fn an_accepted_gap_survives_every_procedure() {
    let place = backed_up();
    offline(&place, "old", |client| append(client, P, 6..14, 1));
    let partition = place.path("old/streams/0/topics/0/partitions/0");
    fs::remove_file(partition.join(segment_file_name(8))).unwrap();
    fs::write(partition.join(gap_file_name(&(8..12))), "").unwrap();
    upload(&place, "old");
    restore_read_only(place.path("drill"), &tier(&place)).unwrap();
    restore(place.path("new"), &tier(&place)).unwrap();
    take(&place, "backup").unwrap();
    for name in ["drill", "new", "backup"] {
        let (_engine, client) =
            with_client(place.builder(name).tier(tier(&place)).on_gap(OnGap::SkipRepaired));
        let records = client.poll_blocking(P, Poll::offset(8)).expect(name);
        assert_eq!(records.iter().next().unwrap().unwrap().offset(), 12, "{name}");
    }
}

#[test]
fn a_restore_serves_a_topic_that_is_newer_than_the_buckets_catalog() {
    let place = backed_up();
    let older = place.catalog().unwrap();
    offline(&place, "old", |client| {
        add_topic(client, "returns");
        append(client, Q, 0..2, 2);
    });
    upload(&place, "old");
    block_on(place.store.put("catalog", older)).unwrap();
    let before = bucket(&place);
    let drill = restore_read_only(place.path("drill"), &tier(&place)).unwrap();
    assert_eq!((drill.placeholder_streams, bucket(&place)), (vec![1], before));
    let restored = restore(place.path("new"), &tier(&place)).unwrap();
    assert_eq!((restored.placeholder_streams, restored.unlisted), (vec![1], vec![]));
    let (_engine, client) = through_bucket(&place, "new");
    check(&client, client.catalog().partition("shop", "orders", 0).unwrap(), 0..6, 1);
    check(&client, PartitionId::new(1, 0, 0), 0..2, 2);
}

#[test]
fn a_new_directory_with_a_message_is_not_restored_over() {
    let place = backed_up();
    let builder = place.builder("new").journal(true).journal_bytes(1 << 20).journal_above(0);
    let (engine, client) = with_client(builder.tier(tier(&place)));
    until("refused", || client.tier_status_if_new().unwrap(), |it| it.needs_restore);
    create(&client, 1, 1 << 20);
    let batch = corelog::BatchBuilder::build([corelog::Message::new(b"kept")]).unwrap();
    client.append_blocking(P, batch, Ack::Durable).unwrap();
    fs::create_dir(place.path("journaled")).unwrap();
    for part in ["new/journal", "new/tier-owner.new"] {
        super::copy(&place, part, "journaled");
    }
    engine.close_blocking().unwrap();
    for name in ["journaled", "new"] {
        let refused = restore(place.path(name), &tier(&place));
        assert!(matches!(refused, Err(RestoreError::NotEmpty { .. })), "{name}");
    }
}
