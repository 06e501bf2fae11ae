//! A kill and a power cut at every step of an upload, an eviction, a trim and a restore.

use corelog_format::TieredManifest;
use corelog_io::IoOp;
use corelog_io::sim::Fault;
use corelog_storage::{Ack, TierError, claim_partition, take_over};

use super::World;
use crate::common::{Model, append_wait, batch, logs, place};

#[test]
fn at_no_step_is_a_message_in_neither_tier_and_everything_is_finished_later() {
    for (steps, is_power_cut) in (0..).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut world = World::new();
        world.config.part_bytes = 4096;
        let (node, mut model) = world.sim.run(async {
            let (node, mut model) = world.with_segments(1).await;
            let bytes = batch(1, &[5_000, 5_000]);
            model.push(bytes.clone(), append_wait(&node.log, &bytes, Ack::Durable).await);
            (node, model)
        });
        let ended = world.sim.run_until_halt(steps, async {
            world.sleep(2).await;
            node.log.trim(10).await.unwrap();
            world.sleep(7).await;
        });
        let stats = node.stats();
        drop(node);
        match is_power_cut {
            true => world.sim.disk().power_cut(steps),
            false => world.sim.disk().process_kill(steps),
        }
        let slots = world.sim.disk().contents(place().dir.join("manifest")).unwrap();
        let (stored, _) = TieredManifest::pick(&slots[..4096], &slots[4096..]).unwrap().unwrap();
        assert!(stored.local.first_offset <= world.manifest().end(), "step {steps}");
        model.batches.retain(|(_, appended)| appended.base_offset >= stored.log_start);
        world.sim.run(async {
            let node = world.start().await;
            node.check(&model).await;
            world.sleep(20).await;
            let segments = world.manifest().segments.len();
            assert_eq!(segments, if stored.log_start == 0 { 2 } else { 1 }, "step {steps}");
            assert_eq!(
                (world.objects(), logs(&world.sim)),
                (2 * segments, vec![12]),
                "step {steps}"
            );
            node.check(&model).await;
        });
        if ended.is_some() && is_power_cut {
            assert_eq!((stats.evicted_segments, stats.deleted_objects), (2, 2));
            return assert!(steps > 100, "{steps}");
        }
    }
}

#[test]
fn an_eviction_that_recovery_has_seen_survives_a_power_cut() {
    let mut finished = 0;
    for seed in 0..16 {
        let world = World::new();
        let (disk, mut model) = (world.sim.disk(), Model::default());
        let ended = world.sim.run_until_halt(100_000, async {
            let node = world.open().await;
            world.segment(&node, &mut model, 5, 1_000).await;
            world.sleep(2).await;
            disk.inject(Fault::halt().of(IoOp::Write).on("/manifest"));
            world.claim(&node).await.unwrap();
            world.sleep(5).await;
        });
        assert!(ended.is_none());
        disk.process_kill(seed);
        world.sim.run(async { drop(world.open().await) });
        let local_start = || {
            let slots = disk.contents(place().dir.join("manifest")).unwrap();
            TieredManifest::pick(&slots[..4096], &slots[4096..])
                .unwrap()
                .unwrap()
                .0
                .local
                .first_offset
        };
        let first = local_start();
        finished += first;
        disk.power_cut(seed);
        assert_eq!(local_start(), first, "seed {seed}");
        world.sim.run(async {
            let node = world.start().await;
            world.sleep(5).await;
            assert_eq!(logs(&world.sim), [10], "seed {seed}");
            node.check(&model).await;
        });
    }
    assert!(finished > 0, "no interrupted write became readable");
}

#[test]
fn a_restore_that_is_interrupted_at_any_step_can_be_repeated() {
    for steps in 0.. {
        let world = World::new();
        let (store, before) = (world.store.shared(), world.sim.run(world.with_segments(2)).1.end());
        world.sim.disk().process_kill(1);
        let restore = async |owner| {
            let (catalog, ()) = take_over(&*store, owner, 0, |_| Ok::<_, TierError>(())).await?;
            claim_partition(&*store, 3, catalog.generation).await
        };
        let ended = world.sim.run_until_halt(steps, restore(2));
        let restored = world.sim.run(restore(3)).unwrap();
        assert_eq!((restored.start, restored.end()), (0, before));
        assert_eq!(world.manifest(), restored);
        if ended.is_some() {
            return assert!(steps > 20, "{steps}");
        }
    }
}
