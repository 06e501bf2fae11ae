//! Tiering on full file systems. Needs root and loop devices.

#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../tier/support.rs"]
mod support;

mod snapshots;

use std::fs;
use std::process::Command;

use corelog_testkit::small_disk::{self, run_command};
use corelog_testkit::wait::until;
use corelog_tier::Store;

use support::{
    Fixture, PARTITION, append, assert_messages, create_orders_topic, open_with_client,
    tier_status, wait_for_catalog_upload, wait_for_evicted_segments,
};

#[test]
fn tiering_can_be_enabled_on_a_full_disk_and_frees_it_without_an_append() {
    let fixture = Fixture::new();
    let (disk, _mounted) =
        small_disk::mount_with_sector_size(&fixture.path(""), "ext4", &["-m0", "-b4096"], 48, 512);
    let (engine, client) = open_with_client(fixture.builder("disk/data"));
    create_orders_topic(&client, 1, 1 << 20);
    append(&client, PARTITION, 0..13, 1);
    engine.close_blocking().unwrap();
    small_disk::fill_free_space(&disk.join("filler"));
    let tier = fixture.tier().local_bytes(1 << 30);
    let (_engine, client) = open_with_client(fixture.builder("disk/data").tier(tier));
    wait_for_evicted_segments(&client, 3);
    assert_messages(&client, PARTITION, 0..13, 1);
    client.catalog().create_stream("more").wait().unwrap();
    let exist = || ["tier-owner", "catalog.tier"].map(|it| disk.join("data").join(it).exists());
    until("the owner and the catalog are recorded", exist, |exist| *exist == [true; 2]);
}

#[test]
fn deleting_a_topic_frees_a_full_tier_directory() {
    for restarts in [false, true] {
        let mut fixture = Fixture::new();
        let (disk, _mounted) = small_disk::mount_tmpfs(&fixture.path(""), 8);
        fixture.store = Store::open(disk.join("cold").to_str().unwrap()).unwrap();
        let (mut engine, mut client) = fixture.open_and_evict("data", 9);
        let incarnation = fixture.incarnations_in_bucket()[0];
        small_disk::fill_free_space(&disk.join("filler"));
        if restarts {
            engine.close_blocking().unwrap();
            (engine, client) = fixture.open("data");
        }
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        fixture.wait_for_object_count(incarnation, 1);
        wait_for_catalog_upload(&client);
        assert!(fixture.incarnations_in_bucket().is_empty() && tier_status(&client).errors > 0);
        engine.close_blocking().unwrap();
    }
}

#[test]
fn an_active_segment_is_evicted_before_a_small_disk_fills_up() {
    let fixture = Fixture::new();
    let _mounted =
        small_disk::mount_with_sector_size(&fixture.path(""), "ext4", &["-m0", "-b4096"], 48, 512);
    let tier = fixture.tier().local_bytes(1 << 30);
    let (_engine, client) = open_with_client(fixture.builder("disk/data").tier(tier));
    // With the default of 1 GiB, segments would begin small, and fill up by themselves.
    create_orders_topic(&client, 1, 512 << 20);
    append(&client, PARTITION, 0..88, 1);
    wait_for_evicted_segments(&client, 1);
    assert_messages(&client, PARTITION, 0..88, 1);
}

#[test]
fn a_restore_onto_a_mounted_volume_survives_a_power_cut() {
    for (point, is_retry) in [("streams", true), ("streams", false), ("streams/0/topics", false)] {
        let fixture = Fixture::with_evicted_segments();
        let (disk, mounted) = small_disk::mount_ext4(&fixture.path(""), 48);
        let point = fixture.path("new").join(point);
        let bind = || run_command(Command::new("mount").arg("--bind").arg(&disk).arg(&point));
        let unbind = || run_command(Command::new("umount").arg("--lazy").arg(&point));
        fs::create_dir_all(&point).unwrap();
        if is_retry {
            fs::write(fixture.path("new/RESTORE-INCOMPLETE"), "").unwrap();
        }
        bind();
        let restored = corelog::tier::restore(fixture.path("new"), &fixture.tier()).unwrap();
        let end = restored.partitions[0].1.as_ref().unwrap().end;
        mounted.cut_power();
        unbind();
        mounted.remount();
        bind();
        let (engine, client) = fixture.open("new");
        assert_messages(&client, PARTITION, 0..end, 1);
        append(&client, PARTITION, end..end + 1, 2);
        engine.close_blocking().unwrap();
        unbind();
    }
}

#[test]
fn a_backup_that_does_not_fit_is_refused_before_it_copies() {
    let fixture = Fixture::new();
    let (disk, _mounted) = small_disk::mount_tmpfs(&fixture.path(""), 2);
    let (_engine, client) = fixture.open_and_evict("data", 13);
    let error = client.backup(&disk).wait().unwrap_err().to_string();
    assert!(error.contains("bytes are free"), "{error}");
    assert_eq!(fs::read_dir(&disk).unwrap().count(), 0);
}
