//! No backup, restore, hand-over or take-over discards an intact copy of a batch. Only accepted
//! losses may be missing from the result.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use corelog::consumers::OnGap;
use corelog::internal::format::{gap_file_name, segment_file_name};
use corelog::tier::restore;
use corelog::{EngineBuilder, Poll};
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use super::{
    fixture_with_backup, run_with_bucket, run_without_bucket, tier_with_users_file, try_take_over,
    upload_all, upload_and_restore,
};
use crate::support::{
    Fixture, PARTITION, append, assert_messages, back_up_from_tier, create_orders_topic,
    open_with_client, wait_for_evicted_segments,
};

fn partition_file(fixture: &Fixture, name: String) -> PathBuf {
    fixture.path("old/streams/0/topics/0/partitions/0").join(name)
}

fn mark_offsets_as_accepted_loss(fixture: &Fixture, offsets: Range<u64>) {
    fs::write(partition_file(fixture, gap_file_name(&offsets)), "").unwrap();
}

fn with_flipped_bit(mut segment: Vec<u8>, offset: u64) -> Vec<u8> {
    segment[(offset as usize % 4 * 256 + 100) << 10] ^= 1;
    segment
}

fn corrupt_object(fixture: &Fixture, offset: u64) {
    let key = fixture.segment_key(offset / 4 * 4);
    let bytes = block_on(fixture.store.get(&key)).unwrap().0.to_vec();
    block_on(fixture.store.put(&key, with_flipped_bit(bytes, offset).into())).unwrap();
}

fn corrupt_local_file(fixture: &Fixture, offset: u64) {
    let path = partition_file(fixture, segment_file_name(offset / 4 * 4));
    fs::write(&path, with_flipped_bit(fs::read(&path).unwrap(), offset)).unwrap();
}

fn back_up(fixture: &Fixture, name: &str) -> Result<(), String> {
    let (_engine, client) = open_with_client(fixture.builder("old").pause_tier());
    let backup =
        back_up_from_tier(&client, fixture.path(name), Some(&tier_with_users_file(fixture)));
    backup.wait().map(drop).map_err(|error| error.to_string())
}

/// Returns the offsets that a consumer receives, and checks that the log accepts an append after
/// them.
fn served_offsets(builder: EngineBuilder) -> Vec<u64> {
    let (_engine, client) = open_with_client(builder.on_gap(OnGap::SkipRepaired));
    let mut offsets = Vec::new();
    loop {
        let next = offsets.last().map_or(0, |last| last + 1);
        let records = client.poll(PARTITION, Poll::offset(next)).wait().unwrap();
        if records.is_empty() {
            append(&client, PARTITION, records.end_offset()..records.end_offset() + 1, 2);
            return offsets;
        }
        offsets.extend(records.iter().map(|record| record.unwrap().offset()));
    }
}

#[test]
fn damaged_objects_are_replaced_from_local_files() {
    let fixture = Fixture::new();
    run_without_bucket(&fixture, "old", |client| {
        create_orders_topic(client, 1, 1 << 20);
        append(client, PARTITION, 0..13, 1);
    });
    upload_all(&fixture, "old");
    corrupt_object(&fixture, 1);
    corrupt_object(&fixture, 5);
    block_on(fixture.store.delete(&fixture.segment_key(8))).unwrap();
    back_up(&fixture, "whole").unwrap();
    corrupt_local_file(&fixture, 6);
    assert!(back_up(&fixture, "refused").unwrap_err().contains("offsets 6 to 6"));
    assert_messages(&upload_and_restore(&fixture, "old").1, PARTITION, 0..13, 1);
}

#[test]
fn lost_messages_fail_backups_and_bucket_hand_overs_until_the_operator_accepts_the_loss() {
    let fixture = Fixture::new();
    run_with_bucket(&fixture, "old", |client| {
        create_orders_topic(client, 1, 1 << 20);
        append(client, PARTITION, 0..21, 1);
        wait_for_evicted_segments(client, 5);
    });
    upload_all(&fixture, "old");
    run_with_bucket(&fixture, "old", |client| wait_for_evicted_segments(client, 1));
    for missing in [0, 8, 12, 20] {
        block_on(fixture.store.delete(&fixture.segment_key(missing))).unwrap();
    }
    [5, 16].into_iter().for_each(|offset| corrupt_object(&fixture, offset));
    [0..4, 8..12, 12..16, 16..17, 20..21]
        .into_iter()
        .for_each(|gap| mark_offsets_as_accepted_loss(&fixture, gap));
    let moved = super::try_hand_over(&fixture, "old");
    for error in [moved.unwrap_err().to_string(), back_up(&fixture, "refused").unwrap_err()] {
        assert!(
            error.contains("offsets 5 to 5") && error.contains("corelog-broker losses"),
            "{error}"
        );
    }
    mark_offsets_as_accepted_loss(&fixture, 5..6);
    back_up(&fixture, "whole").unwrap();
    let rest = [4, 6, 7, 17, 18, 19];
    assert_eq!(served_offsets(fixture.builder("whole")), rest);
    upload_all(&fixture, "old");
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    assert_eq!(served_offsets(fixture.builder("new").tier(tier_with_users_file(&fixture))), rest);
}

#[test]
fn a_bucket_take_over_keeps_a_local_segment_whose_uploaded_copy_is_corrupt() {
    let fixture = fixture_with_backup();
    run_without_bucket(&fixture, "old", |client| append(client, PARTITION, 6..9, 1));
    super::copy_path(&fixture, "old", "copy");
    run_without_bucket(&fixture, "old", |client| append(client, PARTITION, 9..17, 1));
    fs::remove_file(partition_file(&fixture, segment_file_name(12))).unwrap();
    mark_offsets_as_accepted_loss(&fixture, 12..16);
    upload_all(&fixture, "old");
    corrupt_object(&fixture, 5);
    try_take_over(&fixture, "copy").unwrap();
    fs::remove_dir_all(fixture.path("copy/trash")).unwrap();
    assert_messages(&upload_and_restore(&fixture, "copy").1, PARTITION, 0..12, 1);
}
