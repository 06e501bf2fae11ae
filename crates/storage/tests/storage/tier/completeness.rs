//! Checks report what is missing, but not what was deleted meanwhile or is only out of reach.

use std::time::Duration;

use corelog_format::FileKind;
use corelog_io::{Clock, Platform, Spawn};
use corelog_storage::LossQuery;

use super::{Node, World};
use crate::common::scrub;

/// Runs `change` in the background, after `delay_ms`.
fn after(world: &World, delay_ms: u64, change: impl Future<Output = ()> + 'static) {
    let sim = world.sim.platform().clone();
    world.sim.platform().spawn().spawn(async move {
        sim.clock().sleep(Duration::from_millis(delay_ms)).await;
        change.await;
    });
}

/// Scrubs the log, and returns the numbers of damaged and of unchecked items.
async fn findings(node: &Node) -> (u64, u64) {
    let (mut next, mut found) = (Some(0), (0, 0));
    while let Some(offset) = next {
        let step = node.log.scrub(offset, u64::MAX).await.unwrap();
        (next, found) = (step.next, (found.0 + step.damaged, found.1 + step.unchecked));
    }
    found
}

#[test]
fn segments_that_are_trimmed_during_a_check_are_not_lost() {
    for (delay_ms, scrubs) in (0..20).flat_map(|step| [(step * step, false), (step * step, true)]) {
        let mut world = World::new();
        world.config.delete_after = Duration::ZERO;
        world.sim.run(async {
            let (node, _) = world.with_segments(3).await;
            let log = node.log.clone();
            after(
                &world,
                delay_ms,
                async move { assert_eq!(log.trim(20).await.unwrap().start, 20) },
            );
            match scrubs {
                true => assert_eq!(findings(&node).await, (0, 0), "{delay_ms}"),
                false => {
                    assert_eq!(node.log.losses(LossQuery::All).await.unwrap(), [], "{delay_ms}")
                }
            }
            world.sleep(2).await;
            assert_eq!(node.stats().damaged_objects, 0, "{delay_ms}");
        });
    }
}

#[test]
fn a_store_that_reports_everything_as_missing_leaves_objects_unchecked() {
    for world in [World::new(), World::keeping()] {
        world.sim.run(async {
            let (node, model) = world.with_published().await;
            let objects = world.store.with(std::mem::take);
            assert_eq!(findings(&node).await, (0, 4));
            world.sleep(30).await;
            assert_eq!(node.stats().damaged_objects, 0);
            world.store.with(|stored| *stored = objects);
            world.sleep(30).await;
            assert_eq!((node.stats().damaged_objects, findings(&node).await), (0, (0, 0)));
            node.check(&model).await;
        });
    }
}

#[test]
fn an_outage_that_ends_during_a_scrub_is_no_damage() {
    for delay_ms in (0..20).map(|step| step * step) {
        let world = World::new();
        world.sim.run(async {
            let (node, _) = world.with_segments(2).await;
            let (store, objects) = (world.store.clone(), world.store.with(std::mem::take));
            after(&world, delay_ms, async move { store.with(|stored| *stored = objects) });
            assert_eq!(findings(&node).await.0, 0, "{delay_ms}");
        });
    }
}

#[test]
fn a_lost_object_is_reported_only_until_it_returns() {
    let world = World::new();
    world.sim.run(async {
        let (node, _) = world.with_segments(2).await;
        let key = world.key(0, FileKind::Log);
        let object = world.object(&key);
        let state = async || {
            world.sleep(30).await;
            (node.stats().damaged_objects, node.log.snapshot().await.unwrap().missing().pop())
        };
        world.remove(&key);
        assert_eq!(scrub(&node.log, u64::MAX).await, (1, 0));
        assert_eq!(state().await, (1, Some(0..10)));
        world.store.with(|objects| objects.insert(key.clone(), object.into()));
        assert_eq!(state().await, (0, None));
    });
}
