//! A snapshot of a data directory is recognised as a copy.

use std::process::Command;

use corelog_testkit::small_disk;

use crate::support::{Fixture, PARTITION, assert_messages, tier_status, wait_for_catalog_upload};

#[test]
fn a_btrfs_snapshot_leaves_the_bucket_to_its_original() {
    let fixture = Fixture::new();
    let (disk, _mounted) =
        small_disk::mount_with_sector_size(&fixture.path(""), "btrfs", &[], 512, 512);
    let subvolume = |args: &[&str]| {
        let done = Command::new("btrfs").current_dir(&disk).arg("subvolume").args(args).output();
        assert!(done.unwrap().status.success());
    };
    subvolume(&["create", "live"]);
    let (engine, client) = fixture.open_and_evict("disk/live/data", 5);
    wait_for_catalog_upload(&client);
    engine.close_blocking().unwrap();
    subvolume(&["snapshot", "live", "snapshot"]);
    let (_snapshot, client) = fixture.open("disk/snapshot/data");
    assert!(tier_status(&client).is_provisional);
    assert_messages(&client, PARTITION, 0..5, 1);
    let (_original, client) = fixture.open("disk/live/data");
    wait_for_catalog_upload(&client);
}
