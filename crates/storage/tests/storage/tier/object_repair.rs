//! Lost or damaged objects and bucket manifests are restored from the local disk, and the last copy
//! of a segment is never evicted.

use corelog_format::tier::{MANIFEST_COPY_FILE, kept_manifest_key, manifest_key};
use corelog_format::{FileKind, gap_file_name};
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_storage::{claim_partition, recorded_gaps};

use super::damage::{modify_object, offset_ranges_reported_corrupt, simulate_lossy_repair};
use super::{TestWorld, manifest_copy_path};
use crate::common::*;

const OBJECT_DAMAGE_KINDS: [fn(&TestWorld, &str); 3] = [
    TestWorld::remove_object,
    |world, key| modify_object(world, key, |bytes| bytes.truncate(bytes.len() / 2)),
    |world, key| modify_object(world, key, |bytes| *bytes.last_mut().unwrap() ^= 1),
];

/// Returns a fixture with local space for three segments, so that the fourth evicts the first.
fn world_keeping_three_local_segments() -> TestWorld {
    let mut world = TestWorld::new();
    world.config.local_bytes = 3 * 5 * 2_352;
    world
}

#[test]
fn a_damaged_object_is_uploaded_again_before_its_file_is_evicted() {
    for (kind, is_file_damaged) in [(0, false), (1, false), (2, false), (1, true), (2, true)] {
        let world = world_keeping_three_local_segments();
        world.sim.run(async {
            let (node, mut model) = world.start_with_published_segments().await;
            OBJECT_DAMAGE_KINDS[kind](&world, &world.object_key(0, FileKind::Log));
            is_file_damaged.then(|| world.sim.disk().flip_bit(log_file(0), 3_000, 0).unwrap());
            world.append_segment(&node, &mut model, 5, 1_000).await;
            world.sleep_secs(30).await;
            assert_eq!(segment_offsets(&world.sim), [10, 20, 30, 40]);
            assert_eq!(world.object_count(), 8);
            assert_eq!(node.tier_stats().repaired_objects, 1);
            assert_eq!(node.tier_stats().damaged_objects, 0);
            node.assert_serves(&model).await;
        });
    }
}

#[test]
fn a_file_is_not_evicted_until_its_lost_object_is_uploaded_again() {
    let mut world = TestWorld::without_eviction();
    world.config.local_age = Some(Duration::from_secs(20));
    world.sim.run(async {
        let (node, model) = world.start_with_published_segments().await;
        world.remove_object(&world.object_key(0, FileKind::Log));
        world.inject_store_fault(StoreOp::Put, StoreFault::Fail(Duration::ZERO), u64::MAX);
        world.sleep_secs(60).await;
        assert_eq!((segment_offsets(&world.sim)[0], node.tier_stats().damaged_objects), (0, 1));
        world.clear_store_faults();
        world.sleep_secs(20).await;
        assert_eq!((segment_offsets(&world.sim), node.tier_stats().damaged_objects), (vec![30], 0));
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_scrub_restores_segment_objects_indexes_and_the_bucket_manifest() {
    for damage in OBJECT_DAMAGE_KINDS {
        TestWorld::without_eviction().run(async |world| {
            let (node, _) = world.start_with_published_segments().await;
            let keys =
                || [world.object_key(0, FileKind::Log), world.object_key(1, FileKind::Index)];
            let before = keys().map(|key| world.read_object(&key));
            keys().iter().for_each(|key| damage(world, key));
            let found = scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await;
            assert!(matches!(found, (1, 1) | (2, 2)));
            assert_eq!(node.tier_stats().repaired_objects, 2);
            damage(world, &manifest_key(3));
            scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await;
            assert!(keys().map(|key| world.read_object(&key)) == before);
        });
    }
}

#[test]
fn a_scrub_reports_an_evicted_segments_missing_object_until_it_is_restored() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(2).await;
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await, (0, 0));
        assert_eq!(node.tier_stats().verified_bytes, 0);
        let key = world.object_key(0, FileKind::Log);
        let object = world.read_object(&key);
        world.remove_object(&key);
        for damaged in [1, 0] {
            let found = scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await;
            assert_eq!(found, (damaged, 0));
            world.sleep_secs(1).await;
            assert_eq!(node.tier_stats().damaged_objects, damaged);
            world.store.with(|objects| objects.insert(key.clone(), object.clone().into()));
        }
    });
}

#[test]
fn a_lost_bucket_manifest_without_a_local_copy_is_rebuilt_from_the_objects() {
    for (kind, is_restore) in (0..4).flat_map(|kind| [(kind, false), (kind, true)]) {
        TestWorld::new().run(async |world| {
            let (node, mut model) = world.start_with_evicted_segments(1).await;
            let older = world.read_object(&manifest_key(3));
            world.append_segment(&node, &mut model, 5, 40_000).await;
            world.append_segment(&node, &mut model, 5, 1_000).await;
            node.log.close().await.unwrap();
            let before = world.bucket_manifest().segments;
            match OBJECT_DAMAGE_KINDS.get(kind) {
                Some(damage) => damage(world, &manifest_key(3)),
                None => modify_object(world, &manifest_key(3), |bytes| *bytes = older),
            }
            if is_restore {
                claim_partition(&*world.store.shared(), 3, 99).await.unwrap();
            } else {
                world.delete_local_file(MANIFEST_COPY_FILE);
                let node = world.start_node_and_wait(20).await;
                node.assert_serves(&model).await;
            }
            assert_eq!(world.bucket_manifest().segments, before);
        });
    }
}

#[test]
fn retention_does_not_delete_objects_that_a_preserved_manifest_lists() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(1).await;
        let kept = world.read_object(&manifest_key(3));
        world.store.with(|objects| objects.insert(kept_manifest_key(3, 1), kept.into()));
        world.append_segment(&node, &mut model, 5, 1_000).await;
        node.log.trim(20).await.unwrap();
        world.sleep_secs(20).await;
        assert_eq!((world.bucket_manifest().start, world.object_count()), (20, 2));
    });
}

#[test]
fn a_gap_that_the_operator_accepted_is_recorded_in_the_bucket_and_not_counted_as_damage() {
    TestWorld::without_eviction().run(async |world| {
        let node = world.open_node_without_claiming_bucket().await;
        world.append_segment(&node, &mut LogModel::default(), 5, 1_000).await;
        node.log.close().await.unwrap();
        simulate_lossy_repair(world, 0, 2);
        world.sim.disk().put(partition_file(gap_file_name(&(4..6))), &[]).unwrap();
        let node = world.start_node().await;
        assert_eq!(offset_ranges_reported_corrupt(&node).await, []);
        world.sleep_secs(20).await;
        assert_eq!(recorded_gaps(&*world.store.shared(), 3).await.unwrap().pop(), Some(4..6));
        assert_eq!((node.log.stats().repair_errors, node.shared.damaged_segments()), (0, 0));
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await, (0, 0));
    });
}

#[test]
fn one_corrupted_read_does_not_lose_the_only_copy_of_a_segment() {
    let mut world = TestWorld::without_eviction();
    world.config.local_age = Some(Duration::from_secs(20));
    world.sim.run(async {
        let (node, model) = world.start_with_segments(1, 1, 1_000).await;
        world.remove_object(&world.object_key(0, FileKind::Log));
        let misread = world.sim.disk().inject(Fault::flip_read().of(IoOp::Read).on(".log"));
        world.sleep_secs(60).await;
        assert_eq!((world.sim.disk().hits(misread), segment_offsets(&world.sim)), (1, vec![2]));
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_rebuilt_manifest_omits_uploads_by_a_former_owner_after_a_restore() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(1).await;
        claim_partition(&*world.store.shared(), 3, 98).await.unwrap();
        world.append_segment(&node, &mut model, 5, 1_000).await;
        world.remove_object(&manifest_key(3));
        let rebuilt = claim_partition(&*world.store.shared(), 3, 99).await.unwrap();
        assert_eq!((world.object_count(), rebuilt.end()), (4, 10));
    });
}

#[test]
fn a_reader_with_an_outdated_manifest_copy_finds_a_replaced_object() {
    let world = world_keeping_three_local_segments();
    let copy = manifest_copy_path();
    world.sim.run(async {
        let (node, mut model) = world.start_with_published_segments().await;
        let older = world.sim.disk().contents(&copy).unwrap();
        world.remove_object(&world.object_key(0, FileKind::Log));
        world.append_segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        world.sim.disk().put(&copy, &older).unwrap();
        world.open_node_without_claiming_bucket().await.assert_serves(&model).await;
    });
}
