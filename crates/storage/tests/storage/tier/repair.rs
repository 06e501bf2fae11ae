//! Damaged or missing local segments are repaired from the bucket.

use std::sync::Arc;

use corelog_format::tier::{MANIFEST_COPY_FILE, manifest_key};
use corelog_format::{FileKind, gap_file_name};
use corelog_io::sim::SimDisk;
use corelog_storage::OnGap;

use super::damage::{modify_object, offset_ranges_reported_corrupt, simulate_lossy_repair};
use super::{TestWorld, manifest_copy_path};
use crate::common::*;
use crate::replica::append_up_to;
use crate::replica::holes::FakePeer;

fn segment_contents(world: &TestWorld) -> Vec<Vec<u8>> {
    files_ending_with(&world.sim, ".log").into_values().collect()
}

const FILE_DAMAGE_KINDS: [fn(&SimDisk, u64); 6] = [
    |disk, log| disk.flip_bit(log_file(log), 3_000, 0).unwrap(),
    |disk, log| disk.zero(log_file(log), 0..300).unwrap(),
    |disk, log| disk.truncate(log_file(log), 5_000).unwrap(),
    |disk, log| disk.truncate(log_file(log), 2_352).unwrap(),
    |disk, log| disk.truncate(log_file(log), 0).unwrap(),
    |disk, log| disk.delete(log_file(log)).unwrap(),
];

#[test]
fn damaged_segments_are_served_and_repaired_whichever_manifests_are_lost() {
    for (kind, damage) in FILE_DAMAGE_KINDS.iter().enumerate() {
        for (log, manifests) in
            [0, 10, 20].into_iter().flat_map(|log| (0..8).map(move |lost| (log, lost)))
        {
            println!("kind {kind}, segment {log}, manifests {manifests}");
            TestWorld::without_eviction().run(async |world| {
                let model = world.create_closed_log_with_published_segments().await;
                let disk = world.sim.disk();
                let before = segment_contents(world);
                let listed = world.bucket_manifest().segments;
                damage(disk, log);
                (manifests & 1 > 0).then(|| world.delete_local_file(MANIFEST_COPY_FILE));
                (manifests & 2 > 0).then(|| world.remove_object(&manifest_key(3)));
                (manifests & 4 > 0).then(|| world.delete_local_file("manifest"));
                let node = world.start_node().await;
                node.assert_serves(&model).await;
                world.sleep_secs(20).await;
                // Without its manifest, the log treats a missing first segment as evicted.
                let is_evicted = (kind, log) == (5, 0) && manifests & 4 > 0;
                assert!(segment_contents(world) == before[usize::from(is_evicted)..]);
                assert!(is_evicted || world.bucket_manifest().segments == listed);
                assert_eq!(node.shared.damaged_segments(), 0);
                assert_eq!(node.tier_stats().failing_partitions, 0);
                node.assert_serves(&model).await;
            });
        }
    }
}

/// Recovery cannot prove that the damaged file ends below the log's start, so it keeps the file.
#[test]
fn a_damaged_leftover_of_a_trim_before_a_missing_segment_stops_neither_uploads_nor_repairs() {
    TestWorld::without_eviction().run(async |world| {
        let (node, mut model) = world.start_with_published_segments().await;
        let disk = world.sim.disk();
        let leftover = disk.contents(log_file(0)).unwrap();
        let first_retained = disk.contents(log_file(10)).unwrap();
        node.log.trim(10).await.unwrap();
        world.sleep_secs(2).await;
        node.log.close().await.unwrap();
        assert_eq!(world.bucket_manifest().start, 10);
        disk.put(log_file(0), &leftover[..5_000]).unwrap();
        disk.delete(log_file(10)).unwrap();

        let node = world.start_node_and_wait(20).await;
        world.append_segment(&node, &mut model, 5, 1_000).await;
        assert_eq!((node.tier_stats().diverged_partitions, world.bucket_manifest().end()), (0, 40));
        assert_eq!(poll_one(&node.log, From::First).await.next_offset, 11);
        assert!(disk.contents(log_file(10)).ok() == Some(first_retained));
        assert_eq!(node.shared.damaged_segments(), 0);
    });
}

#[test]
fn a_damaged_leftover_of_a_trim_neither_brings_evicted_segments_back_nor_stops_eviction() {
    let mut world = TestWorld::new();
    // Two segments fit.
    world.config.local_bytes = 25_000;
    world.run(async |world| {
        let (node, mut model) = world.start_with_segments(1, 5, 1_000).await;
        let disk = world.sim.disk();
        let leftover = disk.contents(log_file(0)).unwrap();
        for _ in 0..3 {
            world.append_segment(&node, &mut model, 5, 1_000).await;
        }
        node.log.trim(10).await.unwrap();
        node.log.close().await.unwrap();
        assert_eq!(segment_offsets(&world.sim), [20, 30, 40]);
        disk.put(log_file(0), &leftover[..5_000]).unwrap();
        disk.delete(log_file(20)).unwrap();

        let node = world.start_node_and_wait(20).await;
        assert_eq!(segment_offsets(&world.sim), [0, 20, 30, 40]);
        world.append_segment(&node, &mut model, 5, 1_000).await;
        assert_eq!(segment_offsets(&world.sim), [30, 40, 50]);
    });
}

#[test]
fn missing_files_are_rebuilt_as_they_were_published_even_if_the_manifest_copy_is_outdated() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        let disk = world.sim.disk();
        let before = segment_contents(world);
        let mut outdated = world.bucket_manifest();
        outdated.segments.truncate(1);
        disk.put(manifest_copy_path(), &outdated.encode()).unwrap();
        for segment in [0, 10, 20] {
            disk.delete(log_file(segment)).unwrap();
        }
        // The repair begins before the claim, which would make the node read the bucket's manifest.
        let node = world.open_node_without_claiming_bucket().await;
        poll(&node.log, From::Offset(0), 1, 1 << 20).await.unwrap();
        world.sleep_secs(2).await;
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(20).await;
        assert!(segment_contents(world) == before, "{:?}", segment_offsets(&world.sim));
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_scrub_repairs_unpolled_damage_and_quarantines_the_original() {
    for damage in FILE_DAMAGE_KINDS {
        TestWorld::without_eviction().run(async |world| {
            let (node, _) = world.start_with_published_segments().await;
            let disk = world.sim.disk();
            let before = segment_contents(world);
            assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, 1 << 20).await, (0, 0));
            damage(disk, 10);
            let damaged = disk.contents(log_file(10)).unwrap_or_default();
            assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, 1 << 20).await, (1, 1));
            assert!(segment_contents(world) == before);
            let kept = disk.contents(partition_file("quarantine/00000000000000000010.log.0"));
            assert!(kept.unwrap_or_default() == damaged);
        });
    }
}

#[test]
fn unreadable_sectors_are_replaced_and_a_lookup_by_time_uses_the_bucket() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        world.sim.disk().flip_bit(log_file(0), 3_000, 0).unwrap();
        let node = world.start_node().await;
        let backup = node.log.snapshot().await.unwrap();
        let time = model.batches[1].1.base_timestamp;
        assert_eq!(poll_one(&node.log, From::Timestamp(time)).await.next_offset, 3);
        drop(backup);
        world.sleep_secs(2).await;
        let before = segment_contents(world);
        let unreadable = Fault::fail(errno::EIO).of(IoOp::Read).on("10.log").over(4096..8192);
        world.sim.disk().inject(unreadable.for_ever());
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, 1 << 20).await, (1, 1));
        assert!(segment_contents(world) == before);
    });
}

#[test]
fn a_crash_at_any_step_of_a_repair_leaves_the_old_or_the_new_file() {
    for (steps, is_power_cut) in (0..).flat_map(|steps| [(steps, false), (steps, true)]) {
        let world = TestWorld::without_eviction();
        let (node, model) = world.sim.run(world.start_with_published_segments());
        let disk = world.sim.disk();
        let intact = segment_contents(&world);
        FILE_DAMAGE_KINDS[0](disk, 10);
        disk.hard_link(log_file(10)).unwrap();
        let damaged = segment_contents(&world);
        let ended = world.sim.run_until_halt(steps, node.log.scrub(10, u64::MAX));
        drop(node);
        crash(&world.sim, is_power_cut, steps);
        world.sim.run(async {
            let node = world.open_node_without_claiming_bucket().await;
            assert!([&intact, &damaged].contains(&&segment_contents(&world)), "step {steps}");
            node.assert_serves(&model).await;
            world.sleep_secs(2).await;
            assert!(segment_contents(&world) == intact, "step {steps}");
        });
        assert_eq!(disk.take_violations(), [""; 0]);
        if ended.is_some() && is_power_cut {
            return assert!(steps > 50, "{steps}");
        }
    }
}

#[test]
fn a_repair_is_postponed_by_a_store_outage_a_full_disk_or_a_running_backup() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        let disk = world.sim.disk();
        FILE_DAMAGE_KINDS[0](disk, 10);
        let node = world.start_node().await;
        world.start_store_outage(Duration::ZERO);
        assert_eq!(offset_ranges_reported_corrupt(&node).await, [(12, 14)]);
        world.sleep_secs(300).await;
        assert!((5..30).contains(&node.log.stats().repair_errors), "it backs off");
        disk.set_capacity(disk.used());
        world.clear_store_faults();
        world.sleep_secs(60).await;
        set_policy_with(&node.log, |policy| policy.on_gap = OnGap::Skip);
        node.assert_serves(&model).await;
        let backup = node.log.snapshot().await.unwrap();
        disk.set_capacity(u64::MAX);
        world.sleep_secs(60).await;
        assert_eq!((node.log.stats().repaired_segments, node.shared.damaged_segments()), (0, 1));
        drop(backup);
        world.sleep_secs(60).await;
        assert_eq!((node.log.stats().repaired_segments, node.shared.damaged_segments()), (1, 0));
    });
}

#[test]
fn a_repair_is_abandoned_when_its_segment_is_trimmed() {
    TestWorld::without_eviction().run(async |world| {
        world.create_closed_log_with_published_segments().await;
        FILE_DAMAGE_KINDS[0](world.sim.disk(), 0);
        let slow = Fault::delay(Duration::from_secs(5)).of(IoOp::Write).on("repair.tmp");
        world.sim.disk().inject(slow);
        let node = world.start_node().await;
        assert_eq!(offset_ranges_reported_corrupt(&node).await, []);
        world.sleep_secs(1).await;
        node.log.trim(10).await.unwrap();
        world.sleep_secs(20).await;
        assert_eq!(segment_offsets(&world.sim), [10, 20, 30]);
        assert_eq!(node.shared.damaged_segments(), 0);
        assert!(!world.sim.disk().exists(partition_file("repair.tmp")));
    });
}

#[test]
fn offsets_accepted_as_lost_are_restored_if_the_bucket_has_them() {
    let world = TestWorld::without_eviction();
    let gap = partition_file(gap_file_name(&(14..16)));
    world.sim.run(async {
        let model = world.create_closed_log_with_published_segments().await;
        simulate_lossy_repair(&world, 10, 2);
        world.sim.disk().put(&gap, &[]).unwrap();
        let node = world.start_node_and_wait(5).await;
        assert!(!world.sim.disk().exists(&gap));
        // Damage the second segment's object by emptying it. The lossy repair above split that
        // segment into two local files, so the scrub replaces the object with two uploads.
        modify_object(&world, &world.object_key(1, FileKind::Log), Vec::clear);
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await, (1, 1));
        assert_eq!(world.bucket_manifest().segments.len(), 4);
        world.start_store_outage(Duration::ZERO);
        node.assert_serves(&model).await;
    });
}

#[test]
fn polls_report_as_corrupt_only_the_batches_lost_from_both_disk_and_bucket() {
    TestWorld::without_eviction().run(async |world| {
        world.create_closed_log_with_published_segments().await;
        world.sim.disk().delete(log_file(10)).unwrap();
        world.flip_bit_in_segment_object(1, 3_000);
        assert_eq!(offset_ranges_reported_corrupt(&world.start_node().await).await, [(12, 14)]);
    });
}

#[test]
fn a_revocable_snapshot_does_not_delay_the_eviction_that_ends_a_refill() {
    let start_replica = async |world: &TestWorld| {
        let node = world.open_replica_node().await;
        node.log.set_visible(12);
        node
    };
    let mut world = TestWorld::without_eviction();
    world.sim.run(async {
        let node = start_replica(&world).await;
        world.claim_bucket(&node).await.unwrap();
        for end in [4, 8, 12] {
            append_up_to(&node.log, 0, end).await;
            world.sleep_secs(3).await;
        }
        node.log.close().await.unwrap();
    });
    world.sim.disk().delete(log_file(0)).unwrap();
    world.config.local_bytes = 0;
    world.sim.run(async {
        let node = start_replica(&world).await;
        let snapshot = node.log.snapshot().await.unwrap();
        assert_eq!(snapshot.missing(), Vec::from_iter(Some(0..4)), "the bucket excuses no hole");
        snapshot.allow_revocation();
        node.log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(10).await;
        assert!(snapshot.revocation_check()());
        let stats = node.log.stats();
        assert_eq!((segment_offsets(&world.sim), stats.missing_messages), (vec![12], 0));
        assert_eq!(stats.repaired_segments, 0);
    });
}
