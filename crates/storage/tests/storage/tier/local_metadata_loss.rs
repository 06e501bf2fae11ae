//! A partition whose local metadata is lost or outdated takes its start offset, end offset and
//! consumer offsets from the bucket.

use corelog_format::tier::MANIFEST_COPY_FILE;
use corelog_storage::{ACCEPT_LOSS, OpenDamage};

use super::{TestNode, TestWorld, manifest_copy_path};
use crate::common::*;

#[test]
fn the_start_offset_comes_from_the_bucket_if_all_local_manifest_files_are_lost() {
    for has_run_without_tier in [false, true] {
        TestWorld::new().run(async |world| {
            let (node, mut model) = world.start_with_evicted_segments(3).await;
            node.log.trim(10).await.unwrap();
            model.batches.drain(..5);
            world.sleep_secs(20).await;
            node.log.close().await.unwrap();
            for name in ["manifest", MANIFEST_COPY_FILE] {
                world.delete_local_file(name);
            }
            if has_run_without_tier {
                open(world.sim.platform(), LogConfig::default()).await.close().await.unwrap();
            }
            world.start_store_outage(Duration::ZERO);
            let node = world.open_node_without_claiming_bucket().await;
            assert!(matches!(poll(&node.log, From::First, 1, 1).await, Err(PollError::Io(_))));
            node.log.close().await.unwrap();
            world.clear_store_faults();
            for _ in 0..2 {
                let node = world.start_node().await;
                assert_eq!(poll_one(&node.log, From::First).await.next_offset, 11);
                world.sleep_secs(20).await;
                assert_eq!((node.log.watermarks().start(), world.object_count()), (10, 4));
                node.assert_serves(&model).await;
                node.log.close().await.unwrap();
            }
        });
    }
}

#[test]
fn a_lost_manifest_is_reported_with_or_without_a_bucket_manifest_copy() {
    for lost in [&["manifest"][..], &["manifest", MANIFEST_COPY_FILE]] {
        TestWorld::new().run(async |world| {
            let (node, _) = world.start_with_evicted_segments(2).await;
            node.log.close().await.unwrap();
            lost.iter().for_each(|name| world.delete_local_file(name));
            let opened =
                Log::open(node.shared.clone(), default_location(), LogConfig::default()).await;
            assert_eq!(opened.unwrap().1.damage, [OpenDamage::Manifest], "{lost:?}");
        });
    }
}

#[test]
fn an_outdated_manifest_does_not_lose_the_active_segment() {
    for (messages, has_copy) in [(0, true), (0, false), (1, true), (1, false)] {
        let world = TestWorld::new();
        let manifest = manifest_path();
        world.sim.run(async {
            let (node, mut model) = world.start_with_evicted_segments(1).await;
            let bytes = batch(1, &[10]);
            for _ in 0..messages {
                model.append(&node.log, bytes.clone(), Ack::Durable).await;
            }
            node.log.close().await.unwrap();
            let older = world.sim.disk().contents(&manifest).unwrap();
            let node = world.start_node().await;
            world.append_segment(&node, &mut model, 5, 1_000).await;
            world.append_segment(&node, &mut model, 5, 1_000).await;
            model.append(&node.log, bytes.clone(), Ack::Durable).await;
            node.log.close().await.unwrap();
            world.sim.disk().overwrite(&manifest, 0, &older).unwrap();
            (!has_copy).then(|| world.delete_local_file(MANIFEST_COPY_FILE));
            let node = world.start_node_and_wait(20).await;
            node.assert_serves(&model).await;
            assert_eq!(node.tier_stats().failing_partitions, 0);
            assert_eq!(node.shared.damaged_segments(), 0);
        });
    }
}

#[test]
fn an_outdated_directory_given_the_latest_bucket_manifest_appends_at_the_buckets_end() {
    for (local_bytes, start) in [(0, 0), (u64::MAX, 0), (u64::MAX, 11), (0, 21), (0, 31)] {
        let mut world = TestWorld::new();
        world.config.local_bytes = local_bytes;
        world.sim.run(async {
            let node = world.start_node().await;
            let mut model = LogModel::default();
            let disk = world.sim.disk();
            model.append(&node.log, batch(1, &[10]), Ack::Durable).await;
            let older = world.snapshot_disk();
            for _ in 0..3 {
                world.append_segment(&node, &mut model, 5, 1_000).await;
            }
            node.log.trim(start).await.unwrap();
            world.sleep_secs(2).await;
            node.log.close().await.unwrap();
            let before = segment_offsets(&world.sim);
            world.restore_disk(&older);
            disk.put(manifest_copy_path(), &world.bucket_manifest().encode()).unwrap();
            let node = world.start_node_and_wait(5).await;
            assert_eq!(node.log.watermarks().start(), start);
            assert_eq!(segment_offsets(&world.sim), before);
            world.append_segment(&node, &mut model, 5, 1_000).await;
            assert_eq!((world.bucket_manifest().end(), node.shared.damaged_segments()), (41, 0));
            model.batches.retain(|(_, appended)| appended.base_offset >= start);
            node.assert_serves(&model).await;
        });
    }
}

#[test]
fn a_lost_directory_is_served_from_the_bucket_and_writable_once_the_loss_is_accepted() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(1).await;
        let disk = world.sim.disk();
        node.log.store_offset(consumer(1), 5, Ack::Durable).await.unwrap();
        world.append_segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        disk.files().iter().for_each(|file| disk.delete(file).unwrap());
        let before = world.bucket_manifest();
        let shared = node.shared.clone();
        let open = |dir: std::path::PathBuf| {
            let location = Location { root: dir.clone(), dir, ..default_location() };
            Log::open(shared.clone(), location, LogConfig::default())
        };
        let (log, report) = open(partition_file(ACCEPT_LOSS)).await.unwrap();
        let node = TestNode { log, ..node };
        assert_eq!(report.damage, [OpenDamage::Directory]);
        node.assert_serves(&model).await;
        assert_eq!(poll_one(&node.log, From::Next(consumer(1))).await.next_offset, 7);
        let refused = append(&node.log, &batch(1, &[10]), Ack::Appended);
        world.sleep_secs(100).await;
        assert!(refused.get().unwrap().unwrap_err().to_string().contains("offset 20"));
        node.log.close().await.unwrap();
        assert_eq!((disk.files().len(), world.bucket_manifest()), (0, before));

        let node = TestNode { log: open(default_location().dir).await.unwrap().0, ..node };
        world.append_segment(&node, &mut model, 5, 1_000).await;
        node.assert_serves(&model).await;
        assert_eq!(world.bucket_manifest().end(), 30);
        assert_eq!(node.log.consumer_offset(consumer(1)).unwrap(), Some(5));
    });
}
