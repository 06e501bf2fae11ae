//! Local retention, retention over both tiers, consumer offsets and deletion.

use std::sync::Arc;

use corelog_format::tier::garbage_key;
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_storage::{
    Coordinator, CoordinatorSlot, Cut, LogError, RepairSource, Retention, RetentionWait,
};

use super::TestWorld;
use crate::common::*;

#[test]
fn local_retention_keeps_the_newest_bytes_until_they_are_old_and_ignores_consumers() {
    let mut world = TestWorld::new();
    (world.config.local_bytes, world.config.local_age) = (25_000, Some(Duration::from_secs(100)));
    world.sim.run(async {
        let node = world.start_node().await;
        let mut model = LogModel::default();
        for _ in 0..4 {
            world.append_segment(&node, &mut model, 5, 1_000).await;
            node.log.store_offset(consumer(1), 0, Ack::Durable).await.unwrap();
        }
        assert_eq!(segment_offsets(&world.sim), [20, 30, 40]);
        world.sleep_secs(100).await;
        assert_eq!((segment_offsets(&world.sim), node.log.watermarks().start()), (vec![40], 0));
        assert!(matches!(node.log.plan_cut(Cut::Reset(99)).await, Err(LogError::Tiered)));
    });
}

#[test]
fn retention_covers_both_tiers_and_respects_consumers_and_the_grace_period() {
    let world = TestWorld::new();
    world.sim.run(async {
        let (node, _) = world.start_with_evicted_segments(4).await;
        let rule = Retention { expiry: None, sealed_bytes: Some(12_000) };
        node.log.store_offset(consumer(1), 19, Ack::Durable).await.unwrap();
        let trimmed = node.log.retain(rule).await.unwrap();
        assert_eq!((trimmed.start, trimmed.segments), (20, 2));
        assert_eq!(poll_one(&node.log, From::Offset(0)).await.next_offset, 21);
        world.sleep_secs(3).await;
        assert_eq!((world.bucket_manifest().start, world.object_count()), (20, 8));
        world.sleep_secs(4).await;
        assert_eq!(world.object_count(), 4);
        node.log.delete_offset(consumer(1), Ack::Durable).await.unwrap();
        // The new start offset takes effect while the bucket is down, and survives a restart.
        world.start_store_outage(Duration::ZERO);
        let expiry = Retention { expiry: Some(Duration::from_secs(1)), sealed_bytes: None };
        assert_eq!(node.log.retain(expiry).await.unwrap().start, 40);
        node.log.close().await.unwrap();
        world.clear_store_faults();
        assert_eq!(world.start_node().await.log.watermarks().start(), 40);
    });
    world.sim.disk().process_kill(1);
    world.sim.run(async {
        let _node = world.start_node_and_wait(10).await;
        assert_eq!((world.bucket_manifest().end(), world.object_count()), (40, 0));
    });
}

#[test]
fn consumer_offsets_are_published_at_most_once_per_period() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(1).await;
        let before = world.bucket_manifest().sequence;
        for offset in 0..10 {
            node.log.store_offset(consumer(1), offset, Ack::Appended).await.unwrap();
            world.sleep_secs(1).await;
        }
        world.sleep_secs(600).await;
        assert_eq!(world.bucket_manifest().sequence, before + 1);
        assert_eq!(world.bucket_manifest().offsets[0].offset, 9);
    });
}

#[test]
fn a_deleted_partition_leaves_the_catalog_before_its_objects_are_deleted() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(2).await;
        node.log.close().await.unwrap();
        let mut bucket = world.claim_bucket(&node).await.unwrap();
        world.publish_catalog(&mut bucket, Vec::new()).await.unwrap();
        assert_eq!((bucket.ended().collect::<Vec<_>>(), world.object_count()), (vec![3], 4));
        bucket.bury(&[3]).await.unwrap();
        assert!(world.bucket_manifest().is_ended && world.object_count() == 0);
        world.publish_catalog(&mut bucket, Vec::new()).await.unwrap();
        assert_eq!(bucket.check().await.unwrap().unwrap().0.ended, []);
    });
}

#[test]
fn each_trim_gets_its_own_deletion_grace_period_that_survives_restarts() {
    let mut world = TestWorld::new();
    world.config.delete_after = Duration::from_secs(25);
    world.sim.run(async {
        let (mut node, _) = world.start_with_evicted_segments(3).await;
        world.inject_store_fault(StoreOp::Put, StoreFault::Fail(Duration::ZERO), 1);
        for (start, objects) in [(10, 6), (10, 6), (20, 4), (20, 4)] {
            node.log.trim(start).await.unwrap();
            world.sleep_secs(10).await;
            assert_eq!(world.object_count(), objects);
            node.log.close().await.unwrap();
            node = world.start_node().await;
        }
        world.sleep_secs(15).await;
        assert_eq!(world.object_count(), 2);
        assert!(!world.store.with(|objects| objects.contains_key(&garbage_key(3))));
    });
}

#[test]
fn low_disk_space_seals_the_active_segment_only_if_that_frees_space() {
    let mut world = TestWorld::without_eviction();
    world.config.seal_after = None;
    world.sim.run(async {
        let node = world.start_node().await;
        let mut model = LogModel::default();
        let mut logs_with = async |free| {
            world.append_segment(&node, &mut model, 5, 1_000).await;
            node.ownership.report_space(free, 1 << 30, world.sim.clock().now_us());
            world.sleep_secs(3).await;
            segment_offsets(&world.sim)
        };
        assert_eq!(logs_with(1 << 20).await, [0]);
        assert_eq!(logs_with(10_000).await, [20]);
        world.start_store_outage(Duration::ZERO);
        assert_eq!(logs_with(0).await, [20, 30]);
        assert_eq!(logs_with(0).await, [20, 30]);
    });
}

#[test]
fn a_disk_filled_by_the_active_segment_accepts_appends_after_eviction() {
    let mut world = TestWorld::without_eviction();
    world.config.seal_after = None;
    world.sim.run(async {
        let (node, mut model) = world.start_with_segments(1, 10, 100_000).await;
        world.sim.disk().set_capacity(world.sim.disk().used());
        let refused = append(&node.log, &batch(1, &[8 << 20]), Ack::Durable);
        world.sleep_secs(5).await;
        assert!(matches!(refused.get(), Some(Err(_))));
        assert_eq!(segment_offsets(&world.sim), [20]);
        world.append_segment(&node, &mut model, 5, 100_000).await;
        node.assert_serves(&model).await;
    });
}

#[test]
fn retention_waits_for_the_cluster_only_if_a_deletion_is_outstanding_at_the_next_pass() {
    struct IdleCoordinator;
    impl Coordinator for IdleCoordinator {
        fn retention_due(&self, _: u64) {}

        fn repair_source(&self, _: u64) -> Arc<dyn RepairSource> {
            unreachable!("nothing is damaged")
        }
    }
    TestWorld::without_eviction().run(async |world| {
        let (node, _) = world.start_with_published_segments().await;
        let slot = CoordinatorSlot::default();
        slot.set(Arc::new(IdleCoordinator));
        node.shared.use_coordinator(slot);
        let wait_with_limit = async |bytes| {
            node.log.retain(Retention { expiry: None, sealed_bytes: Some(bytes) }).await.unwrap();
            node.log.retention_wait()
        };
        assert_eq!(wait_with_limit(25_000).await, None);
        assert_eq!(wait_with_limit(25_000).await, Some(RetentionWait::Cluster));
        node.log.set_start(10);
        assert_eq!(wait_with_limit(0).await, None);
        assert_eq!(wait_with_limit(0).await, Some(RetentionWait::Cluster));
    });
}
