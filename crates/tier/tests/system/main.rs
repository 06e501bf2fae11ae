//! Tiering on full file systems. Needs root and loop devices.

#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../tier/support.rs"]
mod support;

use corelog_testkit::small_disk;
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
        let (mut engine, mut client) = fixture.open("data");
        create_orders_topic(&client, 1, 1 << 20);
        append(&client, PARTITION, 0..9, 1);
        wait_for_evicted_segments(&client, 2);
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
    create_orders_topic(&client, 1, 1 << 30);
    append(&client, PARTITION, 0..88, 1);
    wait_for_evicted_segments(&client, 1);
    assert_messages(&client, PARTITION, 0..88, 1);
}
