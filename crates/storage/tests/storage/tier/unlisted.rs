//! Sound objects are found and kept when several files and manifests are lost together.

use std::time::Duration;

use corelog_format::FileKind;
use corelog_format::checksum::xxh3;
use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment, manifest_key};
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_storage::From;

use super::World;
use super::damage::change;
use crate::common::{Model, log_file, logs, place, poll, scrub};

impl World {
    fn delete(&self, name: &str) {
        self.sim.disk().delete(place().dir.join(name)).unwrap();
    }

    /// The manifest with an earlier, shorter upload of the first segment, as before recovery continued it.
    fn with_shorter_upload(&self) -> RemoteManifest {
        let (mut manifest, mut log) = (self.manifest(), self.object(&self.key(0, FileKind::Log)));
        log.truncate(3 * 2_352);
        let (bytes, checksum, first) = (log.len() as u64, xxh3(&log), &mut manifest.segments[0]);
        *first = RemoteSegment { end: 6, attempt: 0, bytes, checksum, ..*first };
        let key = first.key(3, FileKind::Log);
        assert!(self.store.with(|objects| objects.insert(key, log.into())).is_none());
        manifest
    }

    /// Starts a node, which must serve `model` and end with two sound copies of it.
    async fn assert_recovers(&self, model: &Model) {
        let node = self.start().await;
        self.sleep(20).await;
        node.check(model).await;
        assert_eq!(
            (scrub(&node.log, u64::MAX).await, node.stats().failing_partitions),
            ((0, 0), 0)
        );
        let listed = self.manifest().segments;
        assert!(listed.iter().all(|segment| !segment.is_damaged));
        assert_eq!(5 * listed.len(), model.batches.len());
    }
}

#[test]
fn a_bad_object_does_not_hide_the_unlisted_ones_after_it() {
    for (object, is_missing) in [(0, true), (0, false), (1, true), (1, false)] {
        let world = World::keeping();
        world.sim.run(async {
            let (model, key) = (world.published().await, world.key(object, FileKind::Log));
            match is_missing {
                true => world.remove(&key),
                false => change(&world, &key, |bytes| bytes[3_000] ^= 1),
            }
            world.remove(&manifest_key(3));
            world.delete(MANIFEST_COPY_FILE);
            world.sim.disk().delete(log_file(20)).unwrap();
            world.assert_recovers(&model).await;
        });
    }
}

#[test]
fn a_trimmed_log_without_any_manifest_is_repaired() {
    let world = World::keeping();
    world.sim.run(async {
        let (node, mut model) = world.with_published().await;
        node.log.trim(10).await.unwrap();
        world.sleep(20).await;
        node.log.close().await.unwrap();
        model.batches.drain(..5);
        world.remove(&manifest_key(3));
        world.delete(MANIFEST_COPY_FILE);
        world.delete("manifest");
        world.sim.disk().delete(log_file(20)).unwrap();
        world.assert_recovers(&model).await;
    });
}

#[test]
fn an_older_manifest_does_not_undo_the_repair_of_an_evicted_object() {
    let mut world = World::keeping();
    let model = world.sim.run(world.published());
    let older = world.object(&manifest_key(3));
    world.remove(&world.key(1, FileKind::Log));
    world.config.local_bytes = 0;
    world.sim.run(async {
        let node = world.start().await;
        world.sleep(20).await;
        node.log.close().await.unwrap();
        change(&world, &manifest_key(3), |bytes| *bytes = older);
        world.delete(MANIFEST_COPY_FILE);
        world.assert_recovers(&model).await;
    });
}

#[test]
fn nothing_is_evicted_until_a_damaged_manifest_is_replaced() {
    let mut world = World::keeping();
    world.sim.run(world.published());
    change(&world, &manifest_key(3), |bytes| bytes[40] ^= 1);
    world.config.local_bytes = 0;
    world.sim.run(async {
        let _node = world.start().await;
        world.fail(StoreOp::PutIf, StoreFault::Fail(Duration::ZERO), u64::MAX);
        world.sleep(20).await;
        assert_eq!(logs(&world.sim), [0, 10, 20, 30]);
        world.bring_up();
        world.sleep(20).await;
        assert_eq!(logs(&world.sim), [30]);
    });
}

#[test]
fn the_leftover_of_a_trim_is_not_taken_for_the_lost_first_segment() {
    let world = World::keeping();
    world.sim.run(async {
        let ((node, mut model), disk) = (world.with_published().await, world.sim.disk());
        let leftover = disk.contents(log_file(0)).unwrap();
        node.log.trim(20).await.unwrap();
        world.sleep(2).await;
        node.log.close().await.unwrap();
        model.batches.drain(..10);
        disk.put(log_file(0), &leftover).unwrap();
        disk.delete(log_file(20)).unwrap();
        world.assert_recovers(&model).await;
        assert_eq!(logs(&world.sim), [20, 30]);
    });
}

#[test]
fn a_lookup_by_time_does_not_skip_lost_files_before_an_empty_one() {
    for local_bytes in [u64::MAX, 0] {
        let mut world = World::keeping();
        world.sim.run(world.published());
        world.config.local_bytes = local_bytes;
        world.sim.run(async {
            world.delete(MANIFEST_COPY_FILE);
            for log in [0, 10, 20] {
                world.sim.disk().delete(log_file(log)).unwrap();
            }
            let node = world.start().await;
            let got = poll(&node.log, From::Timestamp(0), 1, 1).await.unwrap();
            assert_eq!(got.batches().first().map(|batch| batch.header().base_offset), Some(0));
        });
    }
}

#[test]
fn a_trim_that_only_the_bucket_remembers_is_applied() {
    let world = World::new();
    world.sim.run(async {
        let ((node, _), disk) = (world.with_segments(3).await, world.sim.disk());
        let path = place().dir.join(MANIFEST_COPY_FILE);
        let older = disk.contents(&path).unwrap();
        node.log.trim(10).await.unwrap();
        world.sleep(20).await;
        node.log.close().await.unwrap();
        disk.put(&path, &older).unwrap();
        world.delete("manifest");
        let node = world.start().await;
        world.sleep(2).await;
        assert_eq!(node.log.watermarks().start(), 10);
    });
}

#[test]
fn a_repaired_file_is_not_taken_to_hold_the_lost_one_after_it() {
    let world = World::keeping();
    world.sim.run(async {
        let (model, disk, mut lagging) =
            (world.published().await, world.sim.disk(), world.manifest());
        lagging.segments.pop();
        disk.put(place().dir.join(MANIFEST_COPY_FILE), &lagging.encode()).unwrap();
        disk.truncate(log_file(10), 0).unwrap();
        disk.delete(log_file(20)).unwrap();
        let node = world.open().await;
        world.sleep(20).await;
        assert_eq!(node.log.stats().repaired_segments, 1);
        world.claim(&node).await.unwrap();
        world.sleep(60).await;
        node.check(&model).await;
    });
}

#[test]
fn a_replaced_manifest_lists_the_objects_of_sound_files() {
    let world = World::keeping();
    world.sim.run(async {
        let (model, listed) = (world.published().await, world.manifest().segments);
        world.remove(&manifest_key(3));
        world.delete(MANIFEST_COPY_FILE);
        world.assert_recovers(&model).await;
        assert_eq!(world.manifest().segments, listed);
    });
}

#[test]
fn a_replaced_manifest_lists_the_objects_after_a_bad_one() {
    for (object, missing) in [(0, None), (1, Some(FileKind::Log)), (1, Some(FileKind::Index))] {
        let world = World::keeping();
        world.sim.run(async {
            let (model, listed) = (world.published().await, world.manifest().segments);
            match missing {
                Some(kind) => world.remove(&world.key(object, kind)),
                None => change(&world, &world.key(object, FileKind::Log), |log| log[3_000] ^= 1),
            }
            world.remove(&manifest_key(3));
            world.delete(MANIFEST_COPY_FILE);
            world.assert_recovers(&model).await;
            assert_eq!(world.manifest().segments[object + 1..], listed[object + 1..]);
        });
    }
}

#[test]
fn an_outdated_copy_does_not_shorten_a_segment_in_a_replaced_manifest() {
    for is_last_file_lost in [false, true] {
        let world = World::keeping();
        world.sim.run(async {
            let (model, mut older) = (world.published().await, world.with_shorter_upload());
            older.segments.truncate(1);
            world.sim.disk().put(place().dir.join(MANIFEST_COPY_FILE), &older.encode()).unwrap();
            world.remove(&manifest_key(3));
            if is_last_file_lost {
                world.sim.disk().delete(log_file(20)).unwrap();
            }
            world.assert_recovers(&model).await;
            assert_eq!(world.manifest().segments[0].end, 10);
        });
    }
}

#[test]
fn a_file_that_is_longer_than_its_object_is_uploaded_before_eviction() {
    let mut world = World::keeping();
    let (model, older) = (world.sim.run(world.published()), world.with_shorter_upload().encode());
    world.sim.disk().put(place().dir.join(MANIFEST_COPY_FILE), &older).unwrap();
    change(&world, &manifest_key(3), |bytes| *bytes = older);
    world.config.local_bytes = 0;
    world.sim.run(world.assert_recovers(&model));
    assert_eq!(logs(&world.sim), [30]);
}
