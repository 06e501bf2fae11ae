//! Damaged and missing objects, manifests and local files.

use std::time::Duration;

use corelog_format::FileKind;
use corelog_format::tier::{MANIFEST_COPY_FILE, manifest_key};
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_storage::{Ack, From, LogConfig, OnGap, OpenDamage, Policy, PollError};

use super::{Node, World};
use crate::common::{Model, append_wait, batch, index_file, log_file, logs, place, poll, try_open};

pub(super) fn change(world: &World, key: &str, how: impl FnOnce(&mut Vec<u8>)) {
    world.store.with(|objects| {
        let mut bytes = objects[key].to_vec();
        how(&mut bytes);
        objects.insert(key.to_owned(), bytes.into());
    });
}

/// The offsets that polls report as corrupt, stepping over each.
pub(super) async fn lost(node: &Node) -> Vec<(u64, u64)> {
    let (mut next, mut lost) = (node.log.watermarks().start(), Vec::new());
    while next < node.log.readable_end() {
        next = match poll(&node.log, From::Offset(next), u32::MAX, 1 << 20).await {
            Ok(got) => got.batches().last().unwrap().header().end_offset().unwrap(),
            Err(PollError::Corrupt { resume_offset: Some(resume), .. }) => {
                lost.push((next, resume));
                resume
            }
            Err(error) => panic!("{error}"),
        };
    }
    lost
}

#[test]
fn a_bad_transfer_is_fetched_once_more() {
    let world = World::new();
    world.sim.run(async {
        let (node, model) = world.with_segments(1).await;
        world.fail(StoreOp::GetRange, StoreFault::Flip, 1);
        node.check(&model).await;
        assert_eq!(node.stats().fetches, 3, "the log twice, and its index");
    });
}

#[test]
fn damage_in_an_object_is_reported_with_the_offset_after_it_whatever_verify_reads_says() {
    // A batch has 80,352 bytes, so each has an index entry.
    type Damage = fn(&mut Vec<u8>);
    let rows: [(Damage, (u64, u64)); 4] = [
        (|log| log[100_000] ^= 1, (12, 14)),
        (|log| log[80_352..80_608].fill(0), (12, 14)),
        (|log| log.truncate(200_000), (14, 20)),
        (Vec::clear, (10, 20)),
    ];
    for (damage, expected) in rows {
        let world = World::new();
        world.sim.run(async {
            let (node, mut model) = (world.start().await, Model::default());
            for _ in 0..3 {
                world.segment(&node, &mut model, 5, 40_000).await;
            }
            node.log.close().await.unwrap();
            let config = LogConfig { verify_reads: false, ..LogConfig::default() };
            let log =
                crate::common::Log::open(node.shared.clone(), place(), config).await.unwrap().0;
            let node = Node { log, ..node };
            change(&world, &world.key(1, FileKind::Log), damage);
            assert_eq!(lost(&node).await, [expected]);
            let time = model.batches[expected.0 as usize / 2].1.base_timestamp;
            let by_time = poll(&node.log, From::Timestamp(time), 1, 1).await;
            assert!(matches!(by_time, Err(PollError::Corrupt { .. })), "{by_time:?}");
            let mut policy = Policy::default();
            policy.on_gap = OnGap::Skip;
            node.log.set_policy(policy);
            let skipped = poll(&node.log, From::Offset(expected.0), 1, 1).await.unwrap();
            assert_eq!(skipped.next, expected.1 + 1);
        });
    }
}

#[test]
fn a_damaged_header_between_index_entries_costs_one_batch() {
    for loses_manifests in [false, true] {
        let world = World::new();
        world.sim.run(async {
            let (node, mut model) = (world.start().await, Model::default());
            for _ in 0..2 {
                // A batch has 4,352 bytes.
                world.segment(&node, &mut model, 100, 2_000).await;
            }
            node.log.close().await.unwrap();
            change(&world, &world.key(0, FileKind::Log), |log| log[3 * 4_352 + 8] ^= 1);
            if loses_manifests {
                world.remove(&manifest_key(3));
                world.sim.disk().delete(place().dir.join(MANIFEST_COPY_FILE)).unwrap();
            }
            let node = world.start().await;
            world.sleep(20).await;
            assert_eq!(lost(&node).await, [(6, 8)], "without manifests: {loses_manifests}");
        });
    }
}

#[test]
fn a_missing_object_is_corrupt_until_it_is_put_back() {
    let world = World::new();
    world.sim.run(async {
        let (node, model) = world.with_segments(3).await;
        let key = world.key(1, FileKind::Log);
        let object = world.store.with(|objects| objects.remove(&key)).unwrap();
        assert_eq!(lost(&node).await, [(10, 20)]);
        world.store.with(|objects| objects.insert(key, object));
        world.sleep(2).await;
        node.check(&model).await;
    });
}

#[test]
fn a_missing_or_damaged_index_is_rebuilt() {
    let world = World::new();
    world.sim.run(async {
        let (node, mut model) = (world.start().await, Model::default());
        world.segment(&node, &mut model, 30, 100_000).await;
        world.segment(&node, &mut model, 30, 100_000).await;
        let [missing, damaged] = [0, 1].map(|segment| world.key(segment, FileKind::Index));
        world.store.with(|objects| objects.remove(&missing));
        change(&world, &damaged, |index| index[40] ^= 1);
        node.check(&model).await;
        assert!(node.stats().fetched_bytes > 20_000_000, "each log was read twice");
    });
}

#[test]
fn a_damaged_local_segment_is_uploaded_as_it_is_and_flagged() {
    let world = World::new();
    world.sim.run(async {
        let (node, mut model) = (world.open().await, Model::default());
        world.segment(&node, &mut model, 5, 1_000).await;
        world.sim.disk().flip_bit(log_file(0), 3_000, 0).unwrap();
        let file = world.sim.disk().contents(log_file(0)).unwrap();
        world.claim(&node).await.unwrap();
        world.sleep(2).await;
        let key = world.key(0, FileKind::Log);
        assert_eq!(world.store.with(|objects| objects[&key].clone()), file);
        assert!(world.manifest().segments[0].is_damaged);
        assert_eq!((node.stats().damaged_uploads, logs(&world.sim)), (1, vec![10]));
        assert_eq!(lost(&node).await, [(2, 4)]);
    });
}

#[test]
fn a_lost_or_damaged_remote_manifest_is_replaced_from_the_local_copy() {
    for is_missing in [true, false] {
        let world = World::new();
        world.sim.run(async {
            let (node, model) = world.with_segments(2).await;
            let before = world.manifest();
            node.log.close().await.unwrap();
            match is_missing {
                true => drop(world.store.with(|objects| objects.remove(&manifest_key(3)))),
                false => change(&world, &manifest_key(3), |manifest| manifest[50] ^= 1),
            }
            let node = world.start().await;
            world.sleep(20).await;
            assert_eq!(world.manifest().segments, before.segments);
            node.check(&model).await;
        });
    }
}

#[test]
fn a_damaged_local_copy_is_reported_hides_nothing_and_is_fetched_again() {
    let (world, copy) = (World::new(), place().dir.join(MANIFEST_COPY_FILE));
    world.sim.run(async {
        let (node, model) = world.with_segments(2).await;
        node.log.close().await.unwrap();
        world.sim.disk().flip_bit(&copy, 60, 0).unwrap();
        let (log, report) = try_open(world.sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.damage, [OpenDamage::RemoteManifestCopy]);
        log.close().await.unwrap();
        world.take_down(Duration::ZERO);
        let node = world.open().await;
        append_wait(&node.log, &batch(1, &[10]), Ack::Durable).await;
        for from in [From::First, From::Timestamp(1)] {
            assert!(matches!(poll(&node.log, from, 1, 1).await, Err(PollError::Io(_))));
        }
        world.bring_up();
        world.claim(&node).await.unwrap();
        world.sleep(20).await;
        let mut model = model;
        model.take_in(&node.log).await;
        node.check(&model).await;
        node.log.close().await.unwrap();
        assert_eq!(
            try_open(world.sim.platform(), LogConfig::default()).await.unwrap().1.damage,
            []
        );
    });
}

#[test]
fn a_destroyed_local_manifest_does_not_drop_the_evicted_segments() {
    let world = World::new();
    world.sim.run(async {
        let (node, mut model) = world.with_segments(2).await;
        let bytes = batch(1, &[10]);
        model.push(bytes.clone(), append_wait(&node.log, &bytes, Ack::Durable).await);
        node.log.close().await.unwrap();
        world.sim.disk().overwrite(place().dir.join("manifest"), 0, &[7; 8192]).unwrap();
        let node = world.start().await;
        world.sleep(20).await;
        assert_eq!((node.log.watermarks().start(), world.manifest().start), (0, 0));
        node.check(&model).await;
    });
}

#[test]
fn a_partition_that_restarted_empty_does_not_overwrite_the_bucket() {
    let world = World::new();
    world.sim.run(async {
        world.with_segments(2).await.0.log.close().await.unwrap();
        world.sim.disk().files().iter().for_each(|file| world.sim.disk().delete(file).unwrap());
        let (before, node) = (world.manifest(), world.open().await);
        world.segment(&node, &mut Model::default(), 10, 1_000).await;
        world.claim(&node).await.unwrap();
        world.sleep(60).await;
        assert_eq!((world.manifest(), world.objects()), (before, 4));
        assert_eq!((logs(&world.sim), node.stats().failing_partitions), (vec![0, 20], 1));
        assert_eq!(node.stats().diverged_partitions, 1);
        // Nor once its retention has passed the bucket's offsets.
        world.segment(&node, &mut Model::default(), 5, 1_000).await;
        assert!(matches!(node.log.trim(30).await, Err(corelog_storage::TrimError::NotCurrent)));
        node.log.close().await.unwrap();
        world.take_down(Duration::ZERO);
        let node = world.open().await;
        assert_eq!(node.log.trim(30).await.unwrap().start, 30);
        world.bring_up();
        node.log.close().await.unwrap();
        let _node = world.start().await;
        world.sleep(60).await;
        assert_eq!((world.manifest().start, world.objects()), (0, 4));
    });
}

/// Splits the local segment `base`, of five batches, as a repair does that loses batch `lost`.
pub(super) fn repair(world: &World, base: u64, lost: usize) {
    let (disk, file) = (world.sim.disk(), world.sim.disk().contents(log_file(base)).unwrap());
    let (before, after) = (&file[..lost * 2_352], &file[(lost + 1) * 2_352..]);
    disk.delete(log_file(base)).unwrap();
    disk.delete(index_file(base)).unwrap();
    (lost > 0).then(|| disk.put(log_file(base), before).unwrap());
    disk.put(log_file(base + 2 * lost as u64 + 2), after).unwrap();
}

#[test]
fn the_parts_of_a_repaired_segment_are_evicted_together() {
    let mut world = World::new();
    world.config.local_bytes = 20_000;
    world.sim.run(async {
        let (node, mut model) = (world.start().await, Model::default());
        world.segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        repair(&world, 0, 2);
        let node = world.start().await;
        world.segment(&node, &mut model, 5, 1_000).await;
        assert_eq!(logs(&world.sim), [0, 6, 10, 20]);
        world.segment(&node, &mut model, 5, 1_000).await;
        assert_eq!(logs(&world.sim), [20, 30]);
        node.check(&model).await;
    });
}

#[test]
fn a_gap_after_the_last_published_segment_does_not_stop_the_uploads() {
    let mut world = World::new();
    world.config.local_bytes = u64::MAX;
    world.sim.run(async {
        let (node, mut model) = (world.start().await, Model::default());
        world.segment(&node, &mut model, 5, 1_000).await;
        world.fail(StoreOp::Put, StoreFault::Fail(Duration::ZERO), u64::MAX);
        world.segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        repair(&world, 10, 0);
    });
    world.config.local_bytes = 0;
    world.sim.run(async {
        let node = world.start().await;
        world.sleep(5).await;
        node.log.close().await.unwrap();
        world.bring_up();
        let node = world.start().await;
        world.sleep(5).await;
        assert_eq!((logs(&world.sim), lost(&node).await), (vec![20], vec![(10, 12)]));
    });
}

#[test]
fn segments_that_are_not_known_yet_are_not_deleted_by_count() {
    let world = World::new();
    world.sim.run(async {
        world.with_segments(3).await.0.log.close().await.unwrap();
        world.sim.disk().delete(place().dir.join(MANIFEST_COPY_FILE)).unwrap();
        world.take_down(Duration::ZERO);
        let node = world.open().await;
        world.segment(&node, &mut Model::default(), 1, 10).await;
        assert_eq!(node.log.delete_segments(1).await.unwrap().start, 0);
    });
}
