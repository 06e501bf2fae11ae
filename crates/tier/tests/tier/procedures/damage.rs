//! No procedure gives up a sound copy, and only an accepted loss may be missing from its result.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use corelog::consumers::OnGap;
use corelog::format::{gap_file_name, segment_file_name};
use corelog::tier::{hand_over, restore};
use corelog::{EngineBuilder, Poll};
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use super::{TIMEOUT, backed_up, offline, online, take, through_bucket, tier, upload};
use crate::support::{P, Place, append, check, create, until_evicted, with_client};

fn file(place: &Place, name: String) -> PathBuf {
    place.path("old/streams/0/topics/0/partitions/0").join(name)
}

fn accept(place: &Place, offsets: Range<u64>) {
    fs::write(file(place, gap_file_name(&offsets)), "").unwrap();
}

/// The key of the log that holds `offset`.
fn key(place: &Place, offset: u64) -> String {
    let (keys, base) =
        (place.objects(place.incarnations()[0]), format!("/{:020}-", offset / 4 * 4));
    keys.into_iter().find(|key| key.contains(&base) && key.ends_with(".log")).unwrap()
}

fn flipped(mut segment: Vec<u8>, offset: u64) -> Vec<u8> {
    segment[(offset as usize % 4 * 256 + 100) << 10] ^= 1;
    segment
}

fn flip_object(place: &Place, offset: u64) {
    let key = key(place, offset);
    let bytes = block_on(place.store.get(&key)).unwrap().0.to_vec();
    block_on(place.store.put(&key, flipped(bytes, offset).into())).unwrap();
}

fn flip_file(place: &Place, offset: u64) {
    let path = file(place, segment_file_name(offset / 4 * 4));
    fs::write(&path, flipped(fs::read(&path).unwrap(), offset)).unwrap();
}

fn back_up(place: &Place, name: &str) -> Result<(), String> {
    let (_engine, client) = with_client(place.builder("old").pause_tier());
    let backup = client.backup_self_contained(place.path(name), Some(&tier(place)));
    backup.wait().map(drop).map_err(|error| error.to_string())
}

/// The offsets that a consumer gets. The log must accept an append after them.
fn served(builder: EngineBuilder) -> Vec<u64> {
    let ((_engine, client), mut offsets) =
        (with_client(builder.on_gap(OnGap::SkipRepaired)), Vec::new());
    loop {
        let next = offsets.last().map_or(0, |last| last + 1);
        let records = client.poll_blocking(P, Poll::offset(next)).unwrap();
        if records.is_empty() {
            append(&client, P, records.end_offset()..records.end_offset() + 1, 2);
            return offsets;
        }
        offsets.extend(records.iter().map(|record| record.unwrap().offset()));
    }
}

#[test]
fn damaged_objects_are_replaced_from_their_files() {
    let place = Place::new();
    offline(&place, "old", |client| {
        create(client, 1, 1 << 20);
        append(client, P, 0..13, 1);
    });
    upload(&place, "old");
    flip_object(&place, 1);
    flip_object(&place, 5);
    block_on(place.store.delete(&key(&place, 8))).unwrap();
    back_up(&place, "whole").unwrap();
    flip_file(&place, 6);
    assert!(back_up(&place, "refused").unwrap_err().contains("offsets 5 to 5"));
    check(&through_bucket(&place, "old").1, P, 0..13, 1);
}

#[test]
fn a_loss_stops_a_backup_and_a_hand_over_until_it_is_accepted() {
    let place = Place::new();
    online(&place, "old", |client| {
        create(client, 1, 1 << 20);
        append(client, P, 0..21, 1);
        until_evicted(client, 5);
    });
    upload(&place, "old");
    online(&place, "old", |client| until_evicted(client, 1));
    for missing in [0, 8, 12, 20] {
        block_on(place.store.delete(&key(&place, missing))).unwrap();
    }
    [5, 16].into_iter().for_each(|offset| flip_object(&place, offset));
    [0..4, 8..12, 12..16, 16..17, 20..21].into_iter().for_each(|gap| accept(&place, gap));
    let moved = hand_over(place.builder("old"), &tier(&place), TIMEOUT, |_| {});
    for error in [moved.unwrap_err().to_string(), back_up(&place, "refused").unwrap_err()] {
        assert!(
            error.contains("offsets 5 to 5") && error.contains("corelog-broker losses"),
            "{error}"
        );
    }
    accept(&place, 5..6);
    back_up(&place, "whole").unwrap();
    let rest = [4, 6, 7, 17, 18, 19];
    assert_eq!(served(place.builder("whole")), rest);
    upload(&place, "old");
    restore(place.path("new"), &tier(&place)).unwrap();
    assert_eq!(served(place.builder("new").tier(tier(&place))), rest);
}

#[test]
fn what_a_take_over_sets_aside_is_not_the_last_sound_copy() {
    let place = backed_up();
    offline(&place, "old", |client| append(client, P, 6..9, 1));
    super::copy(&place, "old", "copy");
    offline(&place, "old", |client| append(client, P, 9..17, 1));
    fs::remove_file(file(&place, segment_file_name(12))).unwrap();
    accept(&place, 12..16);
    upload(&place, "old");
    flip_object(&place, 5);
    take(&place, "copy").unwrap();
    fs::remove_dir_all(place.path("copy/trash")).unwrap();
    check(&through_bucket(&place, "copy").1, P, 0..12, 1);
}
