//! Objects and manifests come back from the disk, and no last copy is evicted.

use std::time::Duration;

use corelog_format::tier::{MANIFEST_COPY_FILE, kept_manifest_key, manifest_key};
use corelog_format::{FileKind, gap_file_name};
use corelog_io::IoOp;
use corelog_io::sim::{Fault, StoreFault, StoreOp};
use corelog_storage::{claim_partition, recorded_gaps};

use super::World;
use super::damage::{change, lost, repair};
use crate::common::{Model, log_file, logs, place, scrub};

const DAMAGE: [fn(&World, &str); 3] = [
    World::remove,
    |world, key| change(world, key, |bytes| bytes.truncate(bytes.len() / 2)),
    |world, key| change(world, key, |bytes| *bytes.last_mut().unwrap() ^= 1),
];

/// The fourth segment evicts the first.
fn nearly_full() -> World {
    let mut world = World::new();
    world.config.local_bytes = 3 * 5 * 2_352;
    world
}

#[test]
fn a_damaged_object_is_uploaded_again_before_its_file_is_evicted() {
    for (kind, is_file_damaged) in [(0, false), (1, false), (2, false), (1, true), (2, true)] {
        let world = nearly_full();
        world.sim.run(async {
            let (node, mut model) = world.with_published().await;
            DAMAGE[kind](&world, &world.key(0, FileKind::Log));
            is_file_damaged.then(|| world.sim.disk().flip_bit(log_file(0), 3_000, 0).unwrap());
            world.segment(&node, &mut model, 5, 1_000).await;
            world.sleep(30).await;
            assert_eq!((logs(&world.sim), world.objects()), (vec![10, 20, 30, 40], 8));
            assert_eq!((node.stats().repaired_objects, node.stats().damaged_objects), (1, 0));
            node.check(&model).await;
        });
    }
}

#[test]
fn a_file_stays_and_is_reported_until_its_object_is_back() {
    let mut world = World::keeping();
    world.config.local_age = Some(Duration::from_secs(20));
    world.sim.run(async {
        let (node, model) = world.with_published().await;
        world.remove(&world.key(0, FileKind::Log));
        world.fail(StoreOp::Put, StoreFault::Fail(Duration::ZERO), u64::MAX);
        world.sleep(60).await;
        assert_eq!((logs(&world.sim)[0], node.stats().damaged_objects), (0, 1));
        world.bring_up();
        world.sleep(20).await;
        assert_eq!((logs(&world.sim), node.stats().damaged_objects), (vec![30], 0));
        node.check(&model).await;
    });
}

#[test]
fn a_scrub_brings_back_logs_indexes_and_the_manifest() {
    for damage in DAMAGE {
        let world = World::keeping();
        world.sim.run(async {
            let (node, _) = world.with_published().await;
            let keys = || [world.key(0, FileKind::Log), world.key(1, FileKind::Index)];
            let before = keys().map(|key| world.object(&key));
            keys().iter().for_each(|key| damage(&world, key));
            assert!(matches!(scrub(&node.log, u64::MAX).await, (1, 1) | (2, 2)));
            assert_eq!(node.stats().repaired_objects, 2);
            damage(&world, &manifest_key(3));
            scrub(&node.log, u64::MAX).await;
            assert!(keys().map(|key| world.object(&key)) == before);
        });
    }
}

#[test]
fn a_missing_evicted_object_is_reported_until_it_is_put_back() {
    let world = World::new();
    world.sim.run(async {
        let (node, _) = world.with_segments(2).await;
        assert_eq!((scrub(&node.log, u64::MAX).await, node.stats().verified_bytes), ((0, 0), 0));
        let key = world.key(0, FileKind::Log);
        let object = world.object(&key);
        world.remove(&key);
        for damaged in [1, 0] {
            assert_eq!(scrub(&node.log, u64::MAX).await, (damaged, 0));
            world.sleep(1).await;
            assert_eq!(node.stats().damaged_objects, damaged);
            world.store.with(|objects| objects.insert(key.clone(), object.clone().into()));
        }
    });
}

#[test]
fn a_manifest_without_any_copy_is_rebuilt_from_the_objects() {
    for (kind, is_restore) in (0..4).flat_map(|kind| [(kind, false), (kind, true)]) {
        let world = World::new();
        world.sim.run(async {
            let (node, mut model) = world.with_segments(1).await;
            let older = world.object(&manifest_key(3));
            world.segment(&node, &mut model, 5, 40_000).await;
            world.segment(&node, &mut model, 5, 1_000).await;
            node.log.close().await.unwrap();
            let before = world.manifest().segments;
            match DAMAGE.get(kind) {
                Some(damage) => damage(&world, &manifest_key(3)),
                None => change(&world, &manifest_key(3), |bytes| *bytes = older),
            }
            if is_restore {
                claim_partition(&*world.store.shared(), 3, 99).await.unwrap();
            } else {
                world.sim.disk().delete(place().dir.join(MANIFEST_COPY_FILE)).unwrap();
                let node = world.start().await;
                world.sleep(20).await;
                node.check(&model).await;
            }
            assert_eq!(world.manifest().segments, before);
        });
    }
}

#[test]
fn the_objects_of_a_kept_manifest_outlive_retention() {
    let world = World::new();
    world.sim.run(async {
        let (node, mut model) = world.with_segments(1).await;
        let kept = world.object(&manifest_key(3));
        world.store.with(|objects| objects.insert(kept_manifest_key(3, 1), kept.into()));
        world.segment(&node, &mut model, 5, 1_000).await;
        node.log.trim(20).await.unwrap();
        world.sleep(20).await;
        assert_eq!((world.manifest().start, world.objects()), (20, 2));
    });
}

#[test]
fn an_accepted_gap_is_published_and_raises_no_alarm() {
    let world = World::keeping();
    world.sim.run(async {
        let node = world.open().await;
        world.segment(&node, &mut Model::default(), 5, 1_000).await;
        node.log.close().await.unwrap();
        repair(&world, 0, 2);
        world.sim.disk().put(place().dir.join(gap_file_name(&(4..6))), &[]).unwrap();
        let node = world.start().await;
        assert_eq!(lost(&node).await, [(4, 6)]);
        world.sleep(20).await;
        assert_eq!(recorded_gaps(&*world.store.shared(), 3).await.unwrap().pop(), Some(4..6));
        assert_eq!((node.log.stats().repair_errors, node.shared.damaged_segments()), (0, 0));
        assert_eq!(scrub(&node.log, u64::MAX).await, (0, 0));
    });
}

#[test]
fn one_bad_read_does_not_cost_the_file_of_a_lost_object() {
    let mut world = World::keeping();
    world.config.local_age = Some(Duration::from_secs(20));
    world.sim.run(async {
        let (node, mut model) = (world.start().await, Model::default());
        world.segment(&node, &mut model, 1, 1_000).await;
        world.remove(&world.key(0, FileKind::Log));
        let misread = world.sim.disk().inject(Fault::flip_read().of(IoOp::Read).on(".log"));
        world.sleep(60).await;
        assert_eq!((world.sim.disk().hits(misread), logs(&world.sim)), (1, vec![2]));
        node.check(&model).await;
    });
}

#[test]
fn a_rebuilt_manifest_omits_what_a_former_owner_uploaded_after_a_restore() {
    let world = World::new();
    world.sim.run(async {
        let (node, mut model) = world.with_segments(1).await;
        claim_partition(&*world.store.shared(), 3, 98).await.unwrap();
        world.segment(&node, &mut model, 5, 1_000).await;
        world.remove(&manifest_key(3));
        let rebuilt = claim_partition(&*world.store.shared(), 3, 99).await.unwrap();
        assert_eq!((world.objects(), rebuilt.end()), (4, 10));
    });
}

#[test]
fn a_reader_with_an_older_copy_of_the_manifest_follows_a_replaced_object() {
    let (world, copy) = (nearly_full(), place().dir.join(MANIFEST_COPY_FILE));
    world.sim.run(async {
        let (node, mut model) = world.with_published().await;
        let older = world.sim.disk().contents(&copy).unwrap();
        world.remove(&world.key(0, FileKind::Log));
        world.segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        world.sim.disk().put(&copy, &older).unwrap();
        world.open().await.check(&model).await;
    });
}
