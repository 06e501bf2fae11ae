//! Intact objects that no manifest lists are found and kept when several files and manifests are
//! lost together.

use corelog_format::FileKind;
use corelog_format::checksum::xxh3;
use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment, manifest_key};
use corelog_io::sim::{StoreFault, StoreOp};

use super::damage::modify_object;
use super::{TestWorld, manifest_copy_path};
use crate::common::*;

impl TestWorld {
    /// Adds an earlier, shorter upload of the first segment to the store, as if recovery had
    /// extended the segment later. Returns a manifest that lists this upload.
    fn add_truncated_upload_of_first_segment(&self) -> RemoteManifest {
        let mut manifest = self.bucket_manifest();
        let mut log = self.read_object(&self.object_key(0, FileKind::Log));
        log.truncate(3 * 2_352);
        let bytes = log.len() as u64;
        let checksum = xxh3(&log);
        let first = &mut manifest.segments[0];
        *first = RemoteSegment { end: 6, attempt: 0, bytes, checksum, ..*first };
        let key = first.key(3, FileKind::Log);
        assert!(self.store.with(|objects| objects.insert(key, log.into())).is_none());
        manifest
    }

    /// Starts a node, and asserts that it serves `model` and that neither the disk nor the bucket
    /// has any damage left.
    async fn assert_recovers(&self, model: &LogModel) {
        let node = self.start_node().await;
        self.sleep_secs(20).await;
        node.assert_serves(model).await;
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await, (0, 0));
        assert_eq!(node.tier_stats().failing_partitions, 0);
        let listed = self.bucket_manifest().segments;
        assert!(listed.iter().all(|segment| !segment.is_damaged));
        assert_eq!(5 * listed.len(), model.batches.len());
    }
}

#[test]
fn a_rebuilt_entry_of_a_damaged_object_does_not_cover_the_local_files_after_it() {
    TestWorld::without_eviction().run(async |world| {
        world.create_closed_log_with_published_segments().await;
        world.flip_bit_in_segment_object(0, 3_000);
        world.remove_object(&world.object_key(1, FileKind::Log));
        world.remove_object(&manifest_key(3));
        // Without its manifest, the log treats the missing first segment as evicted.
        world.sim.disk().delete(log_file(0)).unwrap();
        world.delete_local_file("manifest");
        world.delete_local_file(MANIFEST_COPY_FILE);
        let _node = world.start_node_and_wait(1).await;
        let listed = world.bucket_manifest().segments;
        let listed: Vec<_> = listed.iter().map(|it| (it.base, it.end, it.is_damaged)).collect();
        assert_eq!(listed, [(0, 10, true), (10, 20, false), (20, 30, false)]);
    });
}

#[test]
fn a_trim_of_all_evicted_segments_does_not_fail_the_manifest_read_that_a_poll_awaits() {
    TestWorld::new().run(async |world| {
        world.create_closed_log_with_published_segments().await;
        world.delete_local_file(MANIFEST_COPY_FILE);
        let node = world.open_node_without_claiming_bucket().await;
        let reader = node.log.clone();
        spawn_task(&world.sim, async move { poll(&reader, From::First, 1, 1).await.is_ok() });
        world.sim.platform().spawn().yield_now().await;
        assert_eq!(node.log.trim(30).await.unwrap().start, 30);
        world.sleep_secs(2).await;
        assert_eq!(node.tier_stats().errors, 0);
    });
}

#[test]
fn without_a_bucket_manifest_objects_after_a_missing_or_damaged_one_are_still_found() {
    for (object, is_missing) in [(0, true), (0, false), (1, true), (1, false)] {
        TestWorld::without_eviction().run(async |world| {
            let model = world.create_closed_log_with_published_segments().await;
            let key = world.object_key(object, FileKind::Log);
            match is_missing {
                true => world.remove_object(&key),
                false => modify_object(world, &key, |bytes| bytes[3_000] ^= 1),
            }
            world.lose_bucket_manifest_and_copy();
            world.sim.disk().delete(log_file(20)).unwrap();
            world.assert_recovers(&model).await;
        });
    }
}

#[test]
fn a_trimmed_log_without_any_manifest_is_repaired() {
    TestWorld::without_eviction().run(async |world| {
        let (node, mut model) = world.start_with_published_segments().await;
        node.log.trim(10).await.unwrap();
        world.sleep_secs(20).await;
        node.log.close().await.unwrap();
        model.batches.drain(..5);
        world.lose_bucket_manifest_and_copy();
        world.delete_local_file("manifest");
        world.sim.disk().delete(log_file(20)).unwrap();
        world.assert_recovers(&model).await;
    });
}

#[test]
fn an_older_manifest_does_not_undo_the_repair_of_an_evicted_object() {
    let mut world = TestWorld::without_eviction();
    let model = world.sim.run(world.create_closed_log_with_published_segments());
    let older = world.read_object(&manifest_key(3));
    world.remove_object(&world.object_key(1, FileKind::Log));
    world.config.local_bytes = 0;
    world.sim.run(async {
        let node = world.start_node_and_wait(20).await;
        node.log.close().await.unwrap();
        modify_object(&world, &manifest_key(3), |bytes| *bytes = older);
        world.delete_local_file(MANIFEST_COPY_FILE);
        world.assert_recovers(&model).await;
    });
}

#[test]
fn nothing_is_evicted_until_a_damaged_manifest_is_replaced() {
    let mut world = TestWorld::without_eviction();
    world.sim.run(world.create_closed_log_with_published_segments());
    modify_object(&world, &manifest_key(3), |bytes| bytes[40] ^= 1);
    world.config.local_bytes = 0;
    world.sim.run(async {
        let _node = world.start_node().await;
        world.inject_store_fault(StoreOp::PutIf, StoreFault::Fail(Duration::ZERO), u64::MAX);
        world.sleep_secs(20).await;
        assert_eq!(segment_offsets(&world.sim), [0, 10, 20, 30]);
        world.clear_store_faults();
        world.sleep_secs(20).await;
        assert_eq!(segment_offsets(&world.sim), [30]);
    });
}

#[test]
fn a_file_left_by_a_trim_is_not_mistaken_for_the_lost_first_segment() {
    TestWorld::without_eviction().run(async |world| {
        let (node, mut model) = world.start_with_published_segments().await;
        let disk = world.sim.disk();
        let leftover = disk.contents(log_file(0)).unwrap();
        node.log.trim(20).await.unwrap();
        world.sleep_secs(2).await;
        node.log.close().await.unwrap();
        model.batches.drain(..10);
        disk.put(log_file(0), &leftover).unwrap();
        disk.delete(log_file(20)).unwrap();
        world.assert_recovers(&model).await;
        assert_eq!(segment_offsets(&world.sim), [20, 30]);
    });
}

#[test]
fn a_timestamp_lookup_finds_the_first_batch_after_all_sealed_segment_files_are_lost() {
    for local_bytes in [u64::MAX, 0] {
        let mut world = TestWorld::without_eviction();
        world.sim.run(world.create_closed_log_with_published_segments());
        world.config.local_bytes = local_bytes;
        world.sim.run(async {
            world.delete_local_file(MANIFEST_COPY_FILE);
            for log in [0, 10, 20] {
                world.sim.disk().delete(log_file(log)).unwrap();
            }
            let node = world.start_node().await;
            let got = poll_one(&node.log, From::Timestamp(0)).await;
            assert_eq!(got.batches().first().map(|batch| batch.header().base_offset), Some(0));
        });
    }
}

#[test]
fn a_trim_that_is_recorded_only_in_the_bucket_is_applied() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(3).await;
        let disk = world.sim.disk();
        let path = manifest_copy_path();
        let older = disk.contents(&path).unwrap();
        node.log.trim(10).await.unwrap();
        world.sleep_secs(20).await;
        node.log.close().await.unwrap();
        disk.put(&path, &older).unwrap();
        world.delete_local_file("manifest");
        let node = world.start_node_and_wait(2).await;
        assert_eq!(node.log.watermarks().start(), 10);
    });
}

#[test]
fn a_repaired_segment_is_not_assumed_to_cover_the_lost_segment_after_it() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        let disk = world.sim.disk();
        let mut lagging = world.bucket_manifest();
        lagging.segments.pop();
        disk.put(manifest_copy_path(), &lagging.encode()).unwrap();
        disk.truncate(log_file(10), 0).unwrap();
        disk.delete(log_file(20)).unwrap();
        let node = world.open_node_without_claiming_bucket().await;
        world.sleep_secs(20).await;
        assert_eq!(node.log.stats().repaired_segments, 1);
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(60).await;
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_rebuilt_bucket_manifest_reuses_the_existing_objects_of_intact_segments() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        let listed = world.bucket_manifest().segments;
        world.lose_bucket_manifest_and_copy();
        world.assert_recovers(&model).await;
        assert_eq!(world.bucket_manifest().segments, listed);
    });
}

#[test]
fn a_manifest_from_before_a_rebuild_does_not_lose_the_object_of_a_missing_file() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        let mut outdated = world.bucket_manifest();
        let unlisted = outdated.segments.split_off(1);
        // The next generation writes a manifest without those uploads, and the one after it rebuilds.
        outdated.generation += 1;
        world.assert_recovers(&model).await;
        world.lose_bucket_manifest_and_copy();
        world.assert_recovers(&model).await;
        assert!(world.bucket_manifest().generation > outdated.generation);

        modify_object(world, &manifest_key(3), |bytes| *bytes = outdated.encode());
        world.delete_local_file(MANIFEST_COPY_FILE);
        world.sim.disk().delete(log_file(unlisted[0].base)).unwrap();
        world.assert_recovers(&model).await;
        assert_eq!(world.bucket_manifest().segments[1..], unlisted);
    });
}

#[test]
fn a_rebuilt_bucket_manifest_keeps_the_objects_that_follow_a_missing_or_damaged_one() {
    for (object, missing) in [(0, None), (1, Some(FileKind::Log)), (1, Some(FileKind::Index))] {
        TestWorld::without_eviction().run(async |world| {
            let model = world.create_closed_log_with_published_segments().await;
            let listed = world.bucket_manifest().segments;
            match missing {
                Some(kind) => world.remove_object(&world.object_key(object, kind)),
                None => world.flip_bit_in_segment_object(object, 3_000),
            }
            world.lose_bucket_manifest_and_copy();
            world.assert_recovers(&model).await;
            assert_eq!(world.bucket_manifest().segments[object + 1..], listed[object + 1..]);
        });
    }
}

#[test]
fn an_outdated_manifest_copy_does_not_shorten_a_segment_in_the_new_manifest() {
    for is_last_file_lost in [false, true] {
        TestWorld::without_eviction().run(async |world| {
            let model = world.create_closed_log_with_published_segments().await;
            let mut older = world.add_truncated_upload_of_first_segment();
            older.segments.truncate(1);
            world.sim.disk().put(manifest_copy_path(), &older.encode()).unwrap();
            world.remove_object(&manifest_key(3));
            if is_last_file_lost {
                world.sim.disk().delete(log_file(20)).unwrap();
            }
            world.assert_recovers(&model).await;
            assert_eq!(world.bucket_manifest().segments[0].end, 10);
        });
    }
}

#[test]
fn a_file_that_is_longer_than_its_object_is_uploaded_before_eviction() {
    let mut world = TestWorld::without_eviction();
    let model = world.sim.run(world.create_closed_log_with_published_segments());
    let older = world.add_truncated_upload_of_first_segment().encode();
    world.sim.disk().put(manifest_copy_path(), &older).unwrap();
    modify_object(&world, &manifest_key(3), |bytes| *bytes = older);
    world.config.local_bytes = 0;
    world.sim.run(world.assert_recovers(&model));
    assert_eq!(segment_offsets(&world.sim), [30]);
}
