//! Outdated directories and one-off commands delete nothing from the bucket.

use std::time::Duration;

use corelog::consumers::OnGap;
use corelog::format::{HeaderValue, OptionsBuilder};
use corelog::tier::{OnDivergence, Tier, restore, take_over};
use corelog::{Ack, BatchBuilder, Client, Message, Poll};
use corelog_testkit::wait::until;
use corelog_tier::{StoreError, StoreErrorKind};

use super::gated::gated;
use super::{
    Q, add_topic, backed_up, bucket, copy, offline, online, take, through_bucket, tier, upload,
};
use crate::support::{
    P, Place, append, check, until_current, until_evicted, until_status, with_client,
};

fn away(place: &Place) -> Tier {
    gated(place, |_, _| Err(StoreError::new(StoreErrorKind::Unavailable, "503")))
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
fn a_take_over_withdraws_what_an_outdated_copy_has_expired() {
    // The bucket ends before, at and after the end of the copy.
    for end in [4, 6, 10] {
        let place = backed_up();
        copy(&place, "old", "copy");
        online(&place, "old", |client| {
            set_expiry(client, "30d");
            append(client, P, 6..end, 1);
            until_current(client);
        });
        (end > 4).then(|| upload(&place, "old"));
        offline(&place, "copy", |client| {
            set_expiry(client, "1us");
            until("the expiry", || client.log(P).bounds().wait().unwrap().start, |it| *it == 6);
        });
        take(&place, "copy").unwrap();
        let next = end.max(6);
        online(&place, "copy", |client| {
            check(client, P, 0..end, 1);
            append(client, P, next..next + 1, 2);
        });
        drop(through_bucket(&place, "copy"));
        let (_engine, client) =
            with_client(place.builder("proof").tier(tier(&place)).on_gap(OnGap::SkipRepaired));
        check(&client, P, 0..end, 1);
        let records = client.poll_blocking(P, Poll::offset(end)).unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().offset(), next);
    }
}

#[test]
fn a_log_that_ends_with_expired_offsets_is_handed_over_without_another_send() {
    let place = backed_up();
    copy(&place, "old", "copy");
    online(&place, "old", |client| {
        set_expiry(client, "30d");
        until_current(client);
    });
    offline(&place, "copy", |client| {
        set_expiry(client, "1us");
        until("the expiry", || client.log(P).bounds().wait().unwrap().start, |it| *it == 6);
    });
    take(&place, "copy").unwrap();
    upload(&place, "copy");
    restore(place.path("new"), &tier(&place)).unwrap();
    online(&place, "new", |client| {
        assert_eq!(client.log(P).bounds().wait().unwrap().end, 6);
        append(client, P, 6..7, 2);
        check(client, P, 0..4, 1);
        check(client, P, 6..7, 2);
    });
}

#[test]
fn neither_a_backup_nor_a_one_off_command_applies_retention() {
    let place = backed_up();
    upload(&place, "old");
    copy(&place, "old", "service");
    let builders = [
        place.builder("backup").tier(tier(&place)),
        place.builder("old").pause_tier(),
        place.builder("service"),
    ];
    let engines = builders.map(with_client);
    engines.iter().for_each(|(_, client)| set_expiry(client, "1us"));
    let starts = || engines.each_ref().map(|(_, it)| it.log(P).bounds().wait().unwrap().start);
    assert_eq!(until("the service's retention", starts, |starts| starts[2] == 6), [0, 0, 6]);
    drop(engines);
    take(&place, "backup").unwrap();
    check(&through_bucket(&place, "backup").1, P, 0..6, 1);
}

#[test]
fn a_topic_that_a_backup_has_deleted_stays_in_the_bucket() {
    let place = backed_up();
    upload(&place, "old");
    offline(&place, "backup", |client| {
        client.catalog().delete_stream("shop").wait().unwrap();
    });
    take(&place, "backup").unwrap();
    online(&place, "backup", until_current);
    check(&through_bucket(&place, "backup").1, P, 0..6, 1);
}

#[test]
fn a_backup_refuses_sends_and_trims_until_it_has_taken_over_a_bucket() {
    let (place, empty) = (backed_up(), Place::new());
    for store in [Some(away(&place)), None, Some(tier(&place)), Some(away(&place))] {
        let builder = store.into_iter().fold(place.builder("backup"), |it, store| it.tier(store));
        let (_engine, client) = with_client(builder);
        let batch = BatchBuilder::build([Message::new(b"early")]).unwrap();
        let error = client.append_blocking(P, batch, Ack::Written).unwrap_err().to_string();
        assert!(error.contains("is a backup"), "{error}");
        assert_trim_is_refused(&client);
        check(&client, P, 4..6, 1);
    }
    copy(&place, "backup", "orphan");
    take(&place, "backup").unwrap();
    take_over(place.path("orphan"), &tier(&empty), OnDivergence::KeepLocal).unwrap();
    for (name, store) in [("backup", away(&place)), ("orphan", tier(&empty))] {
        let (_engine, client) = with_client(place.builder(name).tier(store));
        append(&client, P, 6..7, 1);
        check(&client, P, 4..7, 1);
        assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4);
    }
}

#[test]
fn a_fenced_directory_refuses_trims_even_after_a_restart_without_its_store() {
    let place = backed_up();
    restore(place.path("new"), &tier(&place)).unwrap();
    online(&place, "old", |client| {
        until_status(client, "fenced", |it| it.is_fenced);
        assert_trim_is_refused(client);
    });
    offline(&place, "old", assert_trim_is_refused);
    take(&place, "old").unwrap();
    offline(&place, "old", |client| assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4));
}

#[test]
fn a_hand_over_leaves_the_objects_that_the_service_keeps_for_backups() {
    let place = backed_up();
    let keeping = tier(&place).delete_after(Duration::from_secs(7 * 86_400));
    let (engine, client) = with_client(place.builder("old").tier(keeping));
    add_topic(&client, "returns");
    append(&client, Q, 0..6, 1);
    until_evicted(&client, 1);
    client.catalog().delete_topic("shop", "returns").wait().unwrap();
    assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4);
    engine.close_blocking().unwrap();
    let kept = Vec::from_iter(bucket(&place).into_keys().filter(|key| key.ends_with(".log")));
    upload(&place, "old");
    let after = bucket(&place);
    assert_eq!(kept.iter().filter(|key| after.contains_key(*key)).count(), 2, "{after:?}");
}

#[test]
fn a_self_contained_backup_takes_the_retention_of_the_bucket() {
    let place = backed_up();
    upload(&place, "old");
    offline(&place, "old", |client| {
        client.backup_self_contained(place.path("whole"), Some(&tier(&place))).wait().unwrap();
    });
    offline(&place, "whole", |client| {
        set_expiry(client, "1us");
        until("the expiry", || client.log(P).bounds().wait().unwrap().start, |it| *it == 6);
    });
    take(&place, "whole").unwrap();
    check(&through_bucket(&place, "whole").1, P, 0..6, 1);
}
