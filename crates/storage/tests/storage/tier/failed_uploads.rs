//! Uploads that fail because the store refuses an object, or because the local file is damaged.

use corelog_format::FileKind;
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_storage::{Condition, LossQuery};

use super::{TestNode, TestWorld};
use crate::common::*;

/// Starts a node with one published segment, and seals four more while the store is away.
async fn start_with_four_segments_to_upload(world: &TestWorld) -> (TestNode, LogModel) {
    let (node, mut model) = world.start_with_segments(1, 5, 1_000).await;
    world.start_store_outage(Duration::ZERO);
    for _ in 0..4 {
        world.append_segment(&node, &mut model, 5, 1_000).await;
    }
    (node, model)
}

/// Makes the store refuse to write the `extension` object of the segment at `base`.
fn refuse_object(world: &TestWorld, base: u64, extension: &'static str) {
    let prefix = format!("3/{base:020}-");
    world.store.set_rule(move |op, key| {
        (op == StoreOp::Put && key.starts_with(&prefix) && key.ends_with(extension))
            .then_some(StoreFault::Fail(Duration::ZERO))
    });
}

#[test]
fn retries_of_a_refused_segment_add_no_objects() {
    for (extension, part_bytes) in
        [(".log", 8 << 20), (".index", 8 << 20), (".log", 4096), (".index", 4096)]
    {
        let mut world = TestWorld::new();
        world.config.part_bytes = part_bytes;
        world.sim.run(async {
            let (node, model) = start_with_four_segments_to_upload(&world).await;
            refuse_object(&world, 10, extension);
            world.sleep_secs(60).await;
            let stats = node.tier_stats();
            assert!(stats.errors > 5 && world.object_count() <= 9, "{}", world.object_count());
            assert_eq!((stats.uploaded_segments, world.bucket_manifest().end()), (4, 10));
            // An object that has waited for its publication must be verified before eviction.
            let later = |key: &str| key.starts_with(&format!("3/{:020}-", 30));
            world.store.with(|objects| objects.retain(|key, _| !later(key)));
            world.clear_store_faults();
            world.sleep_secs(30).await;
            assert_eq!((world.object_count(), segment_offsets(&world.sim)), (10, vec![50]));
            node.assert_serves(&model).await;
        });
    }
}

#[test]
fn retries_of_a_refused_replacement_add_no_objects() {
    for refused in [".index", "manifest"] {
        TestWorld::without_eviction().run(async |world| {
            world.create_closed_log_with_published_segments().await;
            world.remove_object(&world.object_key(1, FileKind::Log));
            world.refuse_writes_of(refused);
            let node = world.start_node_and_wait(60).await;
            assert!(node.tier_stats().errors > 5, "{refused}");
            assert!(world.object_count() <= 7, "{refused}: {}", world.object_count());
            world.clear_store_faults();
            world.sleep_secs(30).await;
            assert_eq!((node.tier_stats().repaired_objects, world.object_count()), (1, 6));
        });
    }
}

#[test]
fn a_segment_that_has_changed_is_not_uploaded_under_the_key_of_its_last_attempt() {
    for part_bytes in [8 << 20, 4096] {
        let mut world = TestWorld::without_eviction();
        world.config.part_bytes = part_bytes;
        world.sim.run(async {
            let (node, _) = start_with_four_segments_to_upload(&world).await;
            world.store.set_rule(|op, key| {
                (op == StoreOp::Put && key.ends_with(".log"))
                    .then_some(StoreFault::Late(Duration::from_secs(100)))
            });
            world.sleep_secs(20).await;
            world.sim.disk().flip_bit(log_file(10), 3_000, 0).unwrap();
            world.clear_store_faults();
            world.sleep_secs(20).await;
            let key = world.object_key(1, FileKind::Log);
            let published = world.read_object(&key);
            assert_eq!(node.tier_stats().damaged_uploads, 1);
            world.sleep_secs(100).await;
            assert!(world.read_object(&key) == published, "a late write has replaced {key}");
        });
    }
}

#[test]
fn a_segment_that_is_lost_before_its_upload_is_reported_and_holds_up_no_other() {
    for kept_bytes in [None, Some(0), Some(5_000)] {
        TestWorld::without_eviction().run(async |world| {
            let (node, _) = start_with_four_segments_to_upload(world).await;
            match kept_bytes {
                Some(bytes) => world.sim.disk().truncate(log_file(20), bytes).unwrap(),
                None => world.sim.disk().delete(log_file(20)).unwrap(),
            }
            // The reply is lost, so that the manifest is compared with the local files again.
            world.inject_store_fault(StoreOp::PutIf, StoreFault::LoseReply, 1);
            world.sleep_secs(30).await;
            let damaged = world.bucket_manifest().segments.into_iter().map(|it| it.is_damaged);
            assert_eq!(Vec::from_iter(damaged), [false, false, true, false, false]);
            let stats = node.tier_stats();
            assert_eq!((stats.failing_partitions, stats.lag_segments), (0, 0), "{kept_bytes:?}");
            assert_eq!(node.shared.damaged_segments(), 1, "{kept_bytes:?}");
            let losses = node.log.losses(LossQuery::Known).await.unwrap();
            let first_lost = if kept_bytes == Some(5_000) { 24 } else { 20 };
            let [lost] = &losses[..] else { panic!("{losses:?}") };
            assert_eq!(lost.offsets, first_lost..30);
            node.log.close().await.unwrap();
            let node = world.start_node_and_wait(30).await;
            assert_eq!(node.log.condition(), Condition::Serving, "{kept_bytes:?}");
            assert_eq!(poll_one(&node.log, From::Offset(30)).await.next_offset, 31);
        });
    }
}

#[test]
fn a_segment_that_cannot_be_read_for_its_upload_is_reported() {
    TestWorld::without_eviction().run(async |world| {
        let (node, _) = start_with_four_segments_to_upload(world).await;
        fail_all(&world.sim, errno::EIO, IoOp::Read, "00020.log");
        world.clear_store_faults();
        world.sleep_secs(30).await;
        assert_eq!((node.shared.damaged_segments(), world.bucket_manifest().end()), (1, 20));
    });
}

#[test]
fn the_check_of_a_lost_object_reports_that_its_file_is_missing_too() {
    TestWorld::without_eviction().run(async |world| {
        let (node, mut model) = world.start_with_published_segments().await;
        world.remove_object(&world.object_key(1, FileKind::Log));
        world.sim.disk().delete(log_file(10)).unwrap();
        // A failed write of the manifest leads to a listing, which finds that the object is gone.
        world.inject_store_fault(StoreOp::PutIf, StoreFault::LoseReply, 1);
        world.append_segment(&node, &mut model, 1, 10).await;
        world.sleep_secs(30).await;
        assert_eq!((node.tier_stats().damaged_objects, node.shared.damaged_segments()), (1, 1));
    });
}

#[test]
fn a_segment_with_an_unreadable_block_is_uploaded_once_exactly_that_loss_is_accepted() {
    for part_bytes in [8 << 20, 4096] {
        let mut world = TestWorld::new();
        world.config.part_bytes = part_bytes;
        world.sim.run(async {
            let (node, _) = start_with_four_segments_to_upload(&world).await;
            let break_block = |at: u64| {
                let unreadable = Fault::fail(errno::EIO).of(IoOp::Read).on("00020.log");
                world.sim.disk().inject(unreadable.over(at..at + 1).for_ever())
            };
            break_block(9_000);
            world.clear_store_faults();
            world.sleep_secs(30).await;
            assert_eq!(world.bucket_manifest().end(), 20);
            let lost = node.log.losses(LossQuery::Known).await.unwrap()[0].offsets.clone();
            assert!(lost.start > 20, "{lost:?}");
            world.start_store_outage(Duration::ZERO);
            node.log.losses(LossQuery::Accept(lost)).await.unwrap();
            // The decision does not cover a block that fails later.
            let second = break_block(0);
            world.clear_store_faults();
            world.sleep_secs(30).await;
            assert_eq!(world.bucket_manifest().end(), 20);
            world.sim.disk().lift(second);
            world.sleep_secs(60).await;
            assert_eq!(world.bucket_manifest().end(), 50);
            assert_eq!(segment_offsets(&world.sim), [50]);
            for offset in [20, 30] {
                let polled = poll_one(&node.log, From::Offset(offset)).await;
                assert_eq!(polled.next_offset, offset + 1);
            }
        });
    }
}
