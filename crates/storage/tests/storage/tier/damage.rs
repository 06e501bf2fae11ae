//! Damaged and missing objects, manifests and local files.

use corelog_format::FileKind;
use corelog_format::tier::{MANIFEST_COPY_FILE, manifest_key};
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_storage::{OnGap, OpenDamage};

use super::{TestNode, TestWorld, manifest_copy_path};
use crate::common::*;

pub(super) fn modify_object(world: &TestWorld, key: &str, modify: impl FnOnce(&mut Vec<u8>)) {
    world.store.with(|objects| {
        let mut bytes = objects[key].to_vec();
        modify(&mut bytes);
        objects.insert(key.to_owned(), bytes.into());
    });
}

/// Polls the whole log, skipping damage. Returns the offset ranges that are reported as corrupt.
pub(super) async fn offset_ranges_reported_corrupt(node: &TestNode) -> Vec<(u64, u64)> {
    let damage = read_skipping_damage(&node.log, "").await.damage;
    assert!(damage.iter().all(|it| it.corrupt_at.is_some()));
    damage.iter().map(|it| (it.offset, it.resume_offset.unwrap())).collect()
}

#[test]
fn a_corrupted_download_is_retried_once() {
    TestWorld::new().run(async |world| {
        let (node, model) = world.start_with_evicted_segments(1).await;
        world.inject_store_fault(StoreOp::GetRange, StoreFault::Flip, 1);
        node.assert_serves(&model).await;
        assert_eq!(node.tier_stats().fetches, 3, "the log twice, and its index");
    });
}

#[test]
fn object_damage_is_reported_with_a_resume_offset_even_without_verify_reads() {
    // A batch has 80,352 bytes, which is more than the interval between index entries, so each
    // batch has its own entry.
    type Damage = fn(&mut Vec<u8>);
    let rows: [(Damage, (u64, u64)); 4] = [
        (|log| log[100_000] ^= 1, (12, 14)),
        (|log| log[80_352..80_608].fill(0), (12, 14)),
        (|log| log.truncate(200_000), (14, 20)),
        (Vec::clear, (10, 20)),
    ];
    for (damage, expected) in rows {
        TestWorld::new().run(async |world| {
            let (node, model) = world.start_with_segments(3, 5, 40_000).await;
            node.log.close().await.unwrap();
            let config = LogConfig { verify_reads: false, ..LogConfig::default() };
            let log = open_at(&node.shared, default_location(), config).await;
            let node = TestNode { log, ..node };
            modify_object(world, &world.object_key(1, FileKind::Log), damage);
            assert_eq!(offset_ranges_reported_corrupt(&node).await, [expected]);
            let time = model.batches[expected.0 as usize / 2].1.base_timestamp;
            let by_time = poll(&node.log, From::Timestamp(time), 1, 1).await;
            assert!(matches!(by_time, Err(PollError::Corrupt { .. })), "{by_time:?}");
            set_policy_with(&node.log, |policy| policy.on_gap = OnGap::Skip);
            let skipped = poll_one(&node.log, From::Offset(expected.0)).await;
            assert_eq!(skipped.next_offset, expected.1 + 1);
        });
    }
}

#[test]
fn a_damaged_header_between_index_entries_loses_only_one_batch() {
    for loses_manifests in [false, true] {
        TestWorld::new().run(async |world| {
            // A batch has 4,352 bytes.
            let (node, _) = world.start_with_segments(2, 100, 2_000).await;
            node.log.close().await.unwrap();
            world.flip_bit_in_segment_object(0, 3 * 4_352 + 8);
            if loses_manifests {
                world.lose_bucket_manifest_and_copy();
            }
            let node = world.start_node_and_wait(20).await;
            let corrupt = offset_ranges_reported_corrupt(&node).await;
            assert_eq!(corrupt, [(6, 8)], "without manifests: {loses_manifests}");
        });
    }
}

#[test]
fn a_lookup_by_time_reports_damage_that_a_rebuilt_manifest_has_no_timestamp_for() {
    // The last batch of an object is damaged, or the whole object is missing.
    for (segment, is_missing) in [(1, false), (1, true), (2, false), (2, true)] {
        TestWorld::new().run(async |world| {
            let (node, model) = world.start_with_evicted_segments(3).await;
            node.log.close().await.unwrap();
            let key = world.object_key(segment, FileKind::Log);
            match is_missing {
                true => world.remove_object(&key),
                false => modify_object(world, &key, |log| *log.last_mut().unwrap() ^= 1),
            }
            world.lose_bucket_manifest_and_copy();
            let node = world.start_node_and_wait(20).await;
            let at = |batch: usize| From::Timestamp(model.batches[batch].1.base_timestamp);
            let end = 10 * (segment as u64 + 1);
            let hidden = poll(&node.log, at(5 * segment + 4), 1, 1).await;
            assert!(matches!(hidden, Err(PollError::Corrupt { resume_offset: Some(at), .. }) if at == end), "segment {segment}, missing: {is_missing}: {hidden:?}");
            let elsewhere = if segment == 1 { 11 } else { 9 };
            let found = poll_one(&node.log, at(elsewhere)).await;
            assert_eq!(found.next_offset, 2 * elsewhere as u64 + 1);
        });
    }
}

#[test]
fn a_missing_object_is_reported_as_corrupt_until_it_is_restored() {
    TestWorld::new().run(async |world| {
        let (node, model) = world.start_with_evicted_segments(3).await;
        let key = world.object_key(1, FileKind::Log);
        let object = world.store.with(|objects| objects.remove(&key)).unwrap();
        assert_eq!(offset_ranges_reported_corrupt(&node).await, [(10, 20)]);
        world.store.with(|objects| objects.insert(key, object));
        world.sleep_secs(2).await;
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_missing_or_damaged_index_is_rebuilt() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_segments(1, 30, 100_000).await;
        world.append_segment(&node, &mut model, 30, 100_000).await;
        let [missing, damaged] = [0, 1].map(|segment| world.object_key(segment, FileKind::Index));
        world.store.with(|objects| objects.remove(&missing));
        modify_object(world, &damaged, |index| index[40] ^= 1);
        node.assert_serves(&model).await;
        assert!(node.tier_stats().fetched_bytes > 20_000_000, "each log was read twice");
    });
}

#[test]
fn a_damaged_local_segment_is_uploaded_unchanged_and_flagged() {
    TestWorld::new().run(async |world| {
        let node = world.open_node_without_claiming_bucket().await;
        world.append_segments(&node, 1, 5, 1_000).await;
        world.sim.disk().flip_bit(log_file(0), 3_000, 0).unwrap();
        let file = world.sim.disk().contents(log_file(0)).unwrap();
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(2).await;
        let key = world.object_key(0, FileKind::Log);
        assert_eq!(world.store.with(|objects| objects[&key].clone()), file);
        assert!(world.bucket_manifest().segments[0].is_damaged);
        assert_eq!((node.tier_stats().damaged_uploads, segment_offsets(&world.sim)), (1, vec![10]));
        assert_eq!(offset_ranges_reported_corrupt(&node).await, [(2, 4)]);
    });
}

#[test]
fn a_lost_or_damaged_bucket_manifest_is_replaced_from_the_local_copy() {
    for is_missing in [true, false] {
        TestWorld::new().run(async |world| {
            let (node, model) = world.start_with_evicted_segments(2).await;
            let before = world.bucket_manifest();
            node.log.close().await.unwrap();
            match is_missing {
                true => drop(world.store.with(|objects| objects.remove(&manifest_key(3)))),
                false => modify_object(world, &manifest_key(3), |manifest| manifest[50] ^= 1),
            }
            let node = world.start_node_and_wait(20).await;
            assert_eq!(world.bucket_manifest().segments, before.segments);
            node.assert_serves(&model).await;
        });
    }
}

#[test]
fn a_damaged_copy_of_the_bucket_manifest_is_reported_and_fetched_again() {
    let world = TestWorld::new();
    let copy = manifest_copy_path();
    world.sim.run(async {
        let (node, model) = world.start_with_evicted_segments(2).await;
        node.log.close().await.unwrap();
        world.sim.disk().flip_bit(&copy, 60, 0).unwrap();
        let (log, report) = try_open(world.sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.damage, [OpenDamage::RemoteManifestCopy]);
        log.close().await.unwrap();
        world.start_store_outage(Duration::ZERO);
        let node = world.open_node_without_claiming_bucket().await;
        append_and_flush(&node.log, &batch(1, &[10]), Ack::Durable).await;
        for from in [From::First, From::Timestamp(1)] {
            assert!(matches!(poll(&node.log, from, 1, 1).await, Err(PollError::Io(_))));
        }
        world.clear_store_faults();
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(20).await;
        let mut model = model;
        model.add_unacknowledged_batches(&node.log).await;
        node.assert_serves(&model).await;
        node.log.close().await.unwrap();
        let (_, report) = try_open(world.sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.damage, []);
    });
}

#[test]
fn a_destroyed_local_manifest_does_not_drop_the_evicted_segments() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(2).await;
        model.append(&node.log, batch(1, &[10]), Ack::Durable).await;
        node.log.close().await.unwrap();
        world.sim.disk().overwrite(manifest_path(), 0, &[7; 8192]).unwrap();
        let node = world.start_node_and_wait(20).await;
        assert_eq!((node.log.watermarks().start(), world.bucket_manifest().start), (0, 0));
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_partition_that_restarted_empty_does_not_overwrite_the_bucket() {
    TestWorld::new().run(async |world| {
        world.create_closed_log_with_evicted_segments(2).await;
        world.sim.disk().files().iter().for_each(|file| world.sim.disk().delete(file).unwrap());
        let before = world.bucket_manifest();
        let node = world.open_node_without_claiming_bucket().await;
        world.append_segment(&node, &mut LogModel::default(), 10, 1_000).await;
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(60).await;
        assert_eq!((world.bucket_manifest(), world.object_count()), (before, 4));
        assert_eq!(segment_offsets(&world.sim), [0, 20]);
        assert_eq!(node.tier_stats().failing_partitions, 1);
        assert_eq!(node.tier_stats().diverged_partitions, 1);
        // The bucket also stays unchanged after a local trim past the bucket's offsets.
        world.append_segment(&node, &mut LogModel::default(), 5, 1_000).await;
        assert!(matches!(node.log.trim(30).await, Err(corelog_storage::TrimError::NotCurrent)));
        node.log.close().await.unwrap();
        world.start_store_outage(Duration::ZERO);
        let node = world.open_node_without_claiming_bucket().await;
        assert_eq!(node.log.trim(30).await.unwrap().start, 30);
        world.clear_store_faults();
        node.log.close().await.unwrap();
        let _node = world.start_node_and_wait(60).await;
        assert_eq!((world.bucket_manifest().start, world.object_count()), (0, 4));
    });
}

/// Splits the five-batch local segment `base` into two files, as a repair would if it could not
/// recover batch number `lost`.
pub(super) fn simulate_lossy_repair(world: &TestWorld, base: u64, lost: usize) {
    let disk = world.sim.disk();
    let file = world.sim.disk().contents(log_file(base)).unwrap();
    let before = &file[..lost * 2_352];
    let after = &file[(lost + 1) * 2_352..];
    disk.delete(log_file(base)).unwrap();
    disk.delete(index_file(base)).unwrap();
    (lost > 0).then(|| disk.put(log_file(base), before).unwrap());
    disk.put(log_file(base + 2 * lost as u64 + 2), after).unwrap();
}

#[test]
fn the_files_of_a_segment_that_a_repair_has_split_are_evicted_together() {
    let mut world = TestWorld::new();
    world.config.local_bytes = 20_000;
    world.sim.run(async {
        let (node, mut model) = world.start_with_segments(1, 5, 1_000).await;
        node.log.close().await.unwrap();
        simulate_lossy_repair(&world, 0, 2);
        let node = world.start_node().await;
        world.append_segment(&node, &mut model, 5, 1_000).await;
        assert_eq!(segment_offsets(&world.sim), [0, 6, 10, 20]);
        world.append_segment(&node, &mut model, 5, 1_000).await;
        assert_eq!(segment_offsets(&world.sim), [20, 30]);
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_gap_after_the_last_published_segment_does_not_stop_the_uploads() {
    let mut world = TestWorld::without_eviction();
    world.sim.run(async {
        let (node, mut model) = world.start_with_segments(1, 5, 1_000).await;
        world.inject_store_fault(StoreOp::Put, StoreFault::Fail(Duration::ZERO), u64::MAX);
        world.append_segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        simulate_lossy_repair(&world, 10, 0);
    });
    world.config.local_bytes = 0;
    world.sim.run(async {
        let node = world.start_node_and_wait(5).await;
        node.log.close().await.unwrap();
        world.clear_store_faults();
        let node = world.start_node_and_wait(5).await;
        assert_eq!(segment_offsets(&world.sim), [20]);
        assert_eq!(offset_ranges_reported_corrupt(&node).await, vec![(10, 12)]);
    });
}

#[test]
fn deleting_segments_does_nothing_while_the_bucket_manifest_is_unavailable() {
    TestWorld::new().run(async |world| {
        world.create_closed_log_with_evicted_segments(3).await;
        world.delete_local_file(MANIFEST_COPY_FILE);
        world.start_store_outage(Duration::ZERO);
        let node = world.open_node_without_claiming_bucket().await;
        world.append_segment(&node, &mut LogModel::default(), 1, 10).await;
        assert_eq!(node.log.delete_segments(1).await.unwrap().start, 0);
    });
}
