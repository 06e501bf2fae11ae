//! A kill and a power cut at every step of an upload, an eviction, a trim and a restore.

use corelog_format::TieredManifest;
use corelog_storage::{TierError, claim_partition, take_over};

use super::TestWorld;
use crate::common::*;

fn stored_manifest(world: &TestWorld) -> TieredManifest {
    let slots = world.sim.disk().contents(manifest_path()).unwrap();
    TieredManifest::pick(&slots[..4096], &slots[4096..]).unwrap().unwrap().0
}

#[test]
fn a_crash_during_upload_eviction_or_trim_loses_nothing_and_the_work_resumes() {
    for (steps, is_power_cut) in (0..).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut world = TestWorld::new();
        world.config.part_bytes = 4096;
        let (node, mut model) = world.sim.run(async {
            let (node, mut model) = world.start_with_evicted_segments(1).await;
            model.append(&node.log, batch(1, &[5_000, 5_000]), Ack::Durable).await;
            (node, model)
        });
        let ended = world.sim.run_until_halt(steps, async {
            world.sleep_secs(2).await;
            node.log.trim(10).await.unwrap();
            world.sleep_secs(7).await;
        });
        let stats = node.tier_stats();
        drop(node);
        crash(&world.sim, is_power_cut, steps);
        let stored = stored_manifest(&world);
        assert!(stored.local.first_offset <= world.bucket_manifest().end(), "step {steps}");
        model.batches.retain(|(_, appended)| appended.base_offset >= stored.log_start);
        world.sim.run(async {
            let node = world.start_node().await;
            node.assert_serves(&model).await;
            world.sleep_secs(20).await;
            let segments = world.bucket_manifest().segments.len();
            assert_eq!(segments, if stored.log_start == 0 { 2 } else { 1 }, "step {steps}");
            assert_eq!(world.object_count(), 2 * segments, "step {steps}");
            assert_eq!(segment_offsets(&world.sim), [12], "step {steps}");
            node.assert_serves(&model).await;
        });
        if ended.is_some() && is_power_cut {
            assert_eq!((stats.evicted_segments, stats.deleted_objects), (2, 2));
            return assert!(steps > 100, "{steps}");
        }
    }
}

#[test]
fn an_interrupted_eviction_is_not_rolled_back_by_a_power_cut_after_recovery() {
    let mut finished = 0;
    for seed in 0..16 {
        let world = TestWorld::new();
        let disk = world.sim.disk();
        let mut model = LogModel::default();
        let ended = world.sim.run_until_halt(100_000, async {
            let node = world.open_node_without_claiming_bucket().await;
            world.append_segment(&node, &mut model, 5, 1_000).await;
            world.sleep_secs(2).await;
            disk.inject(Fault::halt().of(IoOp::Write).on("/manifest"));
            world.claim_bucket(&node).await.unwrap();
            world.sleep_secs(5).await;
        });
        assert!(ended.is_none());
        disk.process_kill(seed);
        world.sim.run(async { drop(world.open_node_without_claiming_bucket().await) });
        let local_start = || stored_manifest(&world).local.first_offset;
        let first = local_start();
        finished += first;
        disk.power_cut(seed);
        assert_eq!(local_start(), first, "seed {seed}");
        world.sim.run(async {
            let node = world.start_node_and_wait(5).await;
            assert_eq!(segment_offsets(&world.sim), [10], "seed {seed}");
            node.assert_serves(&model).await;
        });
    }
    assert!(finished > 0, "no interrupted write became readable");
}

#[test]
fn a_restore_that_is_interrupted_at_any_step_can_be_repeated() {
    for steps in 0.. {
        let world = TestWorld::new();
        let store = world.store.shared();
        let before = world.sim.run(world.start_with_evicted_segments(2)).1.end_offset();
        world.sim.disk().process_kill(1);
        let restore = async |owner| {
            let (catalog, ()) = take_over(&*store, owner, 0, |_| Ok::<_, TierError>(())).await?;
            claim_partition(&*store, 3, catalog.generation).await
        };
        let ended = world.sim.run_until_halt(steps, restore(2));
        let restored = world.sim.run(restore(3)).unwrap();
        assert_eq!((restored.start, restored.end()), (0, before));
        assert_eq!(world.bucket_manifest(), restored);
        if ended.is_some() {
            return assert!(steps > 20, "{steps}");
        }
    }
}
