//! An exact trim reaches the bucket and a restored node, and needs an owner that is up to date.

use corelog_format::tier::{MANIFEST_COPY_FILE, Owner};
use corelog_storage::{
    MANIFEST_FILE, Snapshot, TierError, TrimError, claim_published_manifest, take_over,
};

use super::{TestNode, TestWorld};
use crate::common::*;

/// Replaces the partition's files with those of a restore from the bucket, and starts a node.
async fn restore(world: &TestWorld) -> TestNode {
    let store = world.store.shared();
    let dir = default_location().dir;
    let (catalog, ()) = take_over(&*store, 2, 0, |_| Ok::<_, TierError>(())).await.unwrap();
    world.bucket_owner.set(Owner { id: 2, sequence: catalog.sequence, is_claimed: true });
    let manifest = claim_published_manifest(&*store, 3, catalog.generation).await.unwrap();
    world.sim.disk().files().iter().for_each(|path| world.sim.disk().delete(path).unwrap());
    for (name, bytes) in Snapshot::files_from_bucket(manifest, &[]) {
        world.sim.disk().put(dir.join(name), &bytes).unwrap();
    }
    world.start_node().await
}

async fn close_and_delete_files(world: &TestWorld, node: TestNode, names: &[&str]) {
    node.log.close().await.unwrap();
    names.iter().for_each(|name| world.delete_local_file(name));
}

#[test]
fn a_restore_keeps_the_start_and_the_objects_below_it_are_deleted() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(3).await;
        assert_eq!(node.log.delete_before(13).await.unwrap().segments, 1);
        world.sleep_secs(10).await;
        assert_eq!(world.object_count(), 4);
        // This trim changes nothing in the bucket except the start.
        node.log.delete_before(15).await.unwrap();
        world.sleep_secs(2).await;
        node.log.close().await.unwrap();
        assert_visible_offsets(&restore(world).await.log, 15..30).await;
    });
}

#[test]
fn a_start_above_the_end_of_the_bucket_hides_no_message_of_a_restored_node() {
    let mut world = TestWorld::new();
    world.sim.run(world.create_closed_log_with_evicted_segments(1));
    world.config.seal_after = None;
    world.sim.run(async {
        let node = world.start_node().await;
        append_and_flush(&node.log, &batch(1, &[1; 5]), Ack::Durable).await;
        // The snapshot keeps the published segment, so that only the visible start hides it.
        let snapshot = node.log.snapshot().await.unwrap();
        node.log.delete_before(13).await.unwrap();
        world.sleep_secs(2).await;
        node.log.close().await.unwrap();
        drop(snapshot);
        let node = restore(&world).await;
        append_and_flush(&node.log, &batch(2, &[1; 5]), Ack::Durable).await;
        assert_visible_offsets(&node.log, 10..15).await;
        world.sleep_secs(10).await;
        assert_eq!(world.object_count(), 0);
        node.log.close().await.unwrap();
        assert_visible_offsets(&world.start_node().await.log, 10..15).await;
    });
}

#[test]
fn a_lost_start_comes_back_from_the_bucket_or_its_local_copy() {
    for lost in [&[MANIFEST_FILE][..], &[MANIFEST_FILE, MANIFEST_COPY_FILE]] {
        TestWorld::new().run(async |world| {
            let (node, _) = world.start_with_evicted_segments(2).await;
            node.log.delete_before(13).await.unwrap();
            world.sleep_secs(2).await;
            close_and_delete_files(world, node, lost).await;
            let node = world.start_node().await;
            if lost.contains(&MANIFEST_COPY_FILE) {
                world.sleep_secs(2).await;
            }
            assert_visible_offsets(&node.log, 13..20).await;
        });
    }
}

#[test]
fn a_trim_after_the_loss_of_the_manifests_survives_a_restart_before_the_bucket_is_read() {
    // Below the local files, at the end of a local segment, and inside the next one.
    for start in [5, 20, 25] {
        let mut world = TestWorld::new();
        world.sim.run(world.create_closed_log_with_evicted_segments(1));
        world.config.local_bytes = u64::MAX;
        world.sim.run(async {
            let node = world.start_node().await;
            for _ in 0..2 {
                append_and_flush(&node.log, &batch(1, &[1; 10]), Ack::Durable).await;
                world.sleep_secs(10).await;
            }
            close_and_delete_files(&world, node, &[MANIFEST_FILE, MANIFEST_COPY_FILE]).await;
            let node = world.start_node().await;
            world.start_store_outage(Duration::ZERO);
            node.log.delete_before(start).await.unwrap();
            node.log.close().await.unwrap();
            world.clear_store_faults();
            let node = world.start_node().await;
            assert_eq!(node.log.visible_watermarks().start(), start);
            world.sleep_secs(60).await;
            assert_visible_offsets(&node.log, start..30).await;
        });
    }
}

#[test]
fn hidden_objects_that_only_the_bucket_lists_are_deleted_once_it_is_read() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(3).await;
        close_and_delete_files(world, node, &[MANIFEST_COPY_FILE]).await;
        let node = world.start_node().await;
        world.start_store_outage(Duration::ZERO);
        assert_eq!(node.log.delete_before(23).await.unwrap().segments, 0);
        world.sleep_secs(10).await;
        world.clear_store_faults();
        world.sleep_secs(60).await;
        assert_eq!(world.object_count(), 2);
        assert_visible_offsets(&node.log, 23..30).await;
    });
}

/// Publishes three segments and a start of 23. A snapshot keeps the two segments below it until the
/// log is closed.
async fn publish_start_and_keep_segments(world: &TestWorld, lost_files: &[&str]) {
    let (node, _) = world.start_with_evicted_segments(3).await;
    let _snapshot = node.log.snapshot().await.unwrap();
    node.log.delete_before(23).await.unwrap();
    world.sleep_secs(2).await;
    close_and_delete_files(world, node, lost_files).await;
    assert_eq!(world.object_count(), 6);
}

#[test]
fn the_objects_below_a_start_that_comes_from_the_bucket_are_deleted() {
    TestWorld::new().run(async |world| {
        publish_start_and_keep_segments(world, &[MANIFEST_FILE, MANIFEST_COPY_FILE]).await;
        let node = world.start_node_and_wait(60).await;
        assert_eq!(world.object_count(), 2);
        assert_visible_offsets(&node.log, 23..30).await;
    });
}

#[test]
fn hidden_objects_are_deleted_as_soon_as_deletion_is_allowed() {
    TestWorld::new().run(async |world| {
        publish_start_and_keep_segments(world, &[]).await;
        let node = world.start_node().await;
        node.ownership.restrictions.set_policy_unverified();
        world.sleep_secs(60).await;
        assert_eq!(world.object_count(), 6);
        node.ownership.restrictions.set_verified();
        world.sleep_secs(60).await;
        assert_eq!(world.object_count(), 2);
    });
}

#[test]
fn a_node_that_has_lost_its_bucket_hides_nothing() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(2).await;
        node.ownership.restrictions.set_superseded();
        assert!(matches!(node.log.delete_before(13).await, Err(TrimError::NotCurrent)));
        assert_visible_offsets(&node.log, 0..20).await;
        node.log.close().await.unwrap();
        assert_visible_offsets(&world.start_node().await.log, 0..20).await;
    });
}
