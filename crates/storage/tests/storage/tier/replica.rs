//! A replica with a bucket of its own, and other replicas as its repair source.

use std::pin::Pin;

use corelog_storage::{RepairSource, SourceError};

use super::*;
use crate::replica::holes::{FakePeer, extend_with_missing_offsets, missing_offset_ranges};
use crate::replica::{append_from_leader, append_up_to, read_whole_log};

async fn start_replica(world: &TestWorld) -> TestNode {
    start_replica_with_visible_end_offset(world, 1_000).await
}

async fn start_replica_with_visible_end_offset(world: &TestWorld, visible: u64) -> TestNode {
    let node = world.open_replica_node().await;
    node.log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
    node.log.set_visible(visible);
    world.claim_bucket(&node).await.unwrap();
    node
}

async fn append_segments(world: &TestWorld, node: &TestNode, ends: &[u64]) {
    for end in ends {
        append_up_to(&node.log, 0, *end).await;
        world.sleep_secs(3).await;
    }
}

/// Asserts that the bucket alone holds the whole log, and has no unreferenced objects.
async fn assert_whole_log_is_in_bucket(world: &TestWorld, node: &TestNode, case: &str) {
    world.sleep_secs(60).await;
    node.log.set_repair_source(None);
    let manifest = world.bucket_manifest();
    let end = node.log.bounds().end;
    assert_eq!(manifest.start, 0, "{case}");
    assert_eq!(manifest.end(), end, "{case}");
    assert_eq!(segment_offsets(&world.sim), [end], "{case}");
    assert_eq!(node.log.bounds().start, 0, "{case}");
    assert_eq!(missing_offset_ranges(&node.log).await, vec![], "{case}");
    assert!(manifest.segments.iter().all(|segment| !segment.is_damaged), "{case}");
    assert_eq!(world.object_count(), 2 * manifest.segments.len(), "{case}");
    assert_eq!(node.tier_stats().failing_partitions, 0, "{case}");
    assert_eq!(node.tier_stats().damaged_objects, 0, "{case}");
}

#[test]
fn lost_and_damaged_objects_are_served_and_restored_from_a_peer() {
    TestWorld::new().run(async |world| {
        let node = start_replica(world).await;
        append_segments(world, &node, &[4, 8]).await;
        world.remove_object(&world.object_key(0, FileKind::Log));
        world.flip_bit_in_segment_object(1, 1_000);
        let peer = FakePeer(|offset| (offset >= 6).then_some(SourceError::Damaged));
        node.log.set_repair_source(Some(Arc::new(peer)));
        for offset in [0, 4] {
            assert_eq!(poll_one(&node.log, From::Offset(offset)).await.next_offset, offset + 1);
        }
        assert_whole_log_is_in_bucket(world, &node, "after polls").await;
        node.log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
        world.remove_object(&world.object_key(0, FileKind::Log));
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await, (1, 1));
        assert_whole_log_is_in_bucket(world, &node, "after a scrub").await;
    });
}

#[test]
fn missing_offsets_are_uploaded_even_if_a_peer_supplies_them_only_after_a_restart() {
    for case in ["at once", "late"] {
        TestWorld::new().run(async |world| {
            let mut node = start_replica(world).await;
            append_segments(world, &node, &[4, 8]).await;
            assert_eq!(node.log.trim(4).await.unwrap().start, 4);
            world.sleep_secs(10).await;
            let peer = FakePeer(move |offset| {
                (case == "late" && offset % 4 < 2).then_some(SourceError::Damaged)
            });
            node.log.set_repair_source(Some(Arc::new(peer)));
            node.log = extend_with_missing_offsets(&node.log, 0, 12).await;
            append_segments(world, &node, &[14]).await;
            world.sleep_secs(30).await;
            assert_eq!(world.bucket_manifest().end(), 14);
            let expected = if case == "late" { vec![(0, 2), (8, 10)] } else { vec![] };
            assert_eq!(missing_offset_ranges(&node.log).await, expected);
            node.log.close().await.unwrap();
            assert_whole_log_is_in_bucket(world, &start_replica(world).await, case).await;
        });
    }
}

#[test]
fn gaps_in_evicted_segments_count_as_missing_messages_until_a_peer_has_responded() {
    TestWorld::new().run(async |world| {
        let mut node = start_replica(world).await;
        let down = FakePeer(|_| Some(SourceError::Unavailable("down".to_owned())));
        node.log.set_repair_source(Some(Arc::new(down)));
        node.log = extend_with_missing_offsets(&node.log, 0, 12).await;
        append_segments(world, &node, &[14]).await;
        world.sleep_secs(120).await;
        assert_eq!(segment_offsets(&world.sim), [14]);
        assert_eq!(node.log.stats().missing_messages, 12);
        let damaged = FakePeer(|offset| (offset < 2).then_some(SourceError::Damaged));
        node.log.set_repair_source(Some(Arc::new(damaged)));
        world.sleep_secs(120).await;
        assert_eq!(missing_offset_ranges(&node.log).await, vec![(0, 2)]);
        assert_eq!(node.log.stats().missing_messages, 0);
    });
}

#[test]
fn uploads_continue_after_local_files_were_lost() {
    for lost in ["/manifest", "manifest", ".log", ""] {
        for (mut world, expected) in [
            (TestWorld::new(), 8),
            (TestWorld::new(), 2),
            (TestWorld::new(), 10),
            (TestWorld::without_eviction(), 10),
            (TestWorld::without_eviction(), 6),
        ] {
            world.sim.run(async {
                let node = start_replica(&world).await;
                append_segments(&world, &node, &[2, 4, 8]).await;
                node.log.trim(2).await.unwrap();
                world.sleep_secs(2).await;
                node.log.close().await.unwrap();
            });
            let files = world.sim.disk().files().into_iter();
            for path in files.filter(|path| path.to_string_lossy().ends_with(lost)) {
                world.sim.disk().delete(path).unwrap();
            }
            world.config.local_bytes = 0;
            world.sim.run(async {
                let mut node = start_replica(&world).await;
                world.sleep_secs(2).await;
                node.log = extend_with_missing_offsets(&node.log, 0, expected).await;
                world.sleep_secs(2).await;
                append_segments(&world, &node, &[12, 14]).await;
                assert_whole_log_is_in_bucket(&world, &node, &format!("{lost} {expected}")).await;
            });
        }
    }
}

#[test]
fn cached_ranges_of_trimmed_objects_do_not_hide_restored_ones() {
    fn small_batch(offset: u64) -> Bytes {
        stamp_batch_header(&batch(offset, &[10]), PARTITION_ID, offset, offset + 1)
    }
    struct SmallBatchRepairSource;
    impl RepairSource for SmallBatchRepairSource {
        fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
            Box::pin(std::future::ready(Ok(small_batch(offset))))
        }
    }
    TestWorld::new().run(async |world| {
        let log = start_replica(world).await.log;
        log.set_repair_source(Some(Arc::new(SmallBatchRepairSource)));
        for offset in 0..6 {
            append_from_leader(&log, &small_batch(offset)).await.unwrap();
            world.sleep_secs(2).await;
        }
        poll_one(&log, From::Offset(1)).await;
        log.trim(6).await.unwrap();
        world.sleep_secs(10).await;
        let log = extend_with_missing_offsets(&log, 0, 0).await;
        world.sleep_secs(10).await;
        assert_eq!(poll_one(&log, From::Offset(5)).await.next_offset, 6);
    });
}

#[test]
fn a_replica_reads_batches_that_only_the_bucket_holds_before_consumers_may_see_them() {
    let world = TestWorld::without_eviction();
    let (first, with_hole) = world.sim.run(async {
        let log = start_replica(&world).await.log;
        log.set_repair_source(None);
        let first = append_up_to(&log, 0, 4).await;
        let _log = extend_with_missing_offsets(&log, 0, 8).await;
        world.sleep_secs(30).await;
        assert!(world.bucket_manifest().segments[0].is_damaged);
        (first, world.store.with(|objects| objects.clone()))
    });
    // Build the same log in a second fixture, as if its gap had been repaired. Trim it and move its
    // start offset back to 0. Then swap in the first fixture's bucket, which reflects none of these
    // changes.
    TestWorld::without_eviction().run(async |world| {
        let node = start_replica(world).await;
        append_segments(world, &node, &[4, 8]).await;
        assert_eq!(node.log.trim(4).await.unwrap().start, 4);
        extend_with_missing_offsets(&node.log, 0, 8).await.close().await.unwrap();
        world.store.with(|objects| *objects = with_hole);
        world.delete_local_file("tier-manifest");
        let log = start_replica_with_visible_end_offset(world, 0).await.log;
        log.set_repair_source(None);
        assert!(read_whole_log(&log).await.starts_with(&first));
    });
}

/// The replica's segments have different boundaries than those in the bucket. To confirm that both
/// hold the same log, the replica must compare a batch that is not yet visible to consumers.
#[test]
fn a_restarted_replica_reads_its_whole_log_if_the_bucket_has_other_segment_boundaries() {
    let world = TestWorld::without_eviction();
    let (all, published) = world.sim.run(async {
        let node = start_replica(&world).await;
        append_segments(&world, &node, &[4, 8]).await;
        (read_whole_log(&node.log).await, world.store.with(|objects| objects.clone()))
    });
    TestWorld::without_eviction().run(async |world| {
        let node = start_replica(world).await;
        append_segments(world, &node, &[4, 6, 8]).await;
        node.log.trim(4).await.unwrap();
        extend_with_missing_offsets(&node.log, 0, 8).await.close().await.unwrap();
        world.store.with(|objects| *objects = published);
        world.delete_local_file("tier-manifest");
        assert_eq!(segment_offsets(&world.sim), [4, 6, 8]);
        assert_eq!(world.bucket_manifest().segments.len(), 2);
        let log = start_replica_with_visible_end_offset(world, 0).await.log;
        log.set_repair_source(None);
        assert!(read_whole_log(&log).await == all);
    });
}

#[test]
fn retries_of_a_refused_upload_from_a_peer_add_no_objects() {
    for refused in [".index", "manifest"] {
        TestWorld::new().run(async |world| {
            let node = start_replica(world).await;
            append_segments(world, &node, &[4, 8]).await;
            world.remove_object(&world.object_key(0, FileKind::Log));
            world.refuse_writes_of(refused);
            poll_one(&node.log, From::Offset(0)).await;
            world.sleep_secs(60).await;
            assert!(node.tier_stats().errors > 5, "{refused}");
            assert!(world.object_count() <= 5, "{refused}: {}", world.object_count());
            world.clear_store_faults();
            assert_whole_log_is_in_bucket(world, &node, refused).await;
        });
    }
}

#[test]
fn a_fenced_replica_still_appends_its_leaders_batches() {
    TestWorld::new().run(async |world| {
        let node = start_replica(world).await;
        append_segments(world, &node, &[10]).await;
        node.ownership.restrictions.set_superseded();
        world.sleep_secs(1).await;
        append_segments(world, &node, &[20]).await;
        assert_eq!(node.log.bounds().end, 20);
    });
}
