//! Scrubs and loss queries report missing objects, but not objects that are trimmed concurrently or
//! are only unreachable.

use corelog_format::FileKind;
use corelog_storage::LossQuery;

use super::{TestNode, TestWorld};
use crate::common::*;

/// Scrubs the log, and returns the numbers of damaged and of unchecked items.
async fn scrub_and_count_damaged_and_unchecked(node: &TestNode) -> (u64, u64) {
    let mut next = Some(0);
    let mut found = (0, 0);
    while let Some(offset) = next {
        let step = node.log.scrub(offset, u64::MAX).await.unwrap();
        (next, found) = (step.next, (found.0 + step.damaged, found.1 + step.unchecked));
    }
    found
}

#[test]
fn segments_trimmed_during_a_scrub_or_loss_query_are_not_reported_as_lost() {
    for (delay_ms, scrubs) in (0..20).flat_map(|step| [(step * step, false), (step * step, true)]) {
        let mut world = TestWorld::new();
        world.config.delete_after = Duration::ZERO;
        world.sim.run(async {
            let (node, _) = world.start_with_evicted_segments(3).await;
            let log = node.log.clone();
            let trim = async move { assert_eq!(log.trim(20).await.unwrap().start, 20) };
            spawn_after(&world.sim, Duration::from_millis(delay_ms), trim);
            if scrubs {
                let found = scrub_and_count_damaged_and_unchecked(&node).await;
                assert_eq!(found, (0, 0), "{delay_ms}");
            } else {
                assert_eq!(node.log.losses(LossQuery::All).await.unwrap(), [], "{delay_ms}");
            }
            world.sleep_secs(2).await;
            assert_eq!(node.tier_stats().damaged_objects, 0, "{delay_ms}");
        });
    }
}

#[test]
fn a_scrub_counts_objects_as_unchecked_not_damaged_if_the_whole_bucket_appears_empty() {
    for world in [TestWorld::new(), TestWorld::without_eviction()] {
        world.sim.run(async {
            let (node, model) = world.start_with_published_segments().await;
            let objects = world.store.with(std::mem::take);
            assert_eq!(scrub_and_count_damaged_and_unchecked(&node).await, (0, 4));
            world.sleep_secs(30).await;
            assert_eq!(node.tier_stats().damaged_objects, 0);
            world.store.with(|stored| *stored = objects);
            world.sleep_secs(30).await;
            assert_eq!(node.tier_stats().damaged_objects, 0);
            assert_eq!(scrub_and_count_damaged_and_unchecked(&node).await, (0, 0));
            node.assert_serves(&model).await;
        });
    }
}

#[test]
fn an_outage_that_ends_during_a_scrub_is_not_reported_as_damage() {
    for delay_ms in (0..20).map(|step| step * step) {
        TestWorld::new().run(async |world| {
            let (node, _) = world.start_with_evicted_segments(2).await;
            let store = world.store.clone();
            let objects = world.store.with(std::mem::take);
            let restore = async move { store.with(|stored| *stored = objects) };
            spawn_after(&world.sim, Duration::from_millis(delay_ms), restore);
            assert_eq!(scrub_and_count_damaged_and_unchecked(&node).await.0, 0, "{delay_ms}");
        });
    }
}

#[test]
fn a_lost_object_is_reported_only_until_it_is_restored() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(2).await;
        let key = world.object_key(0, FileKind::Log);
        let object = world.read_object(&key);
        let state = async || {
            world.sleep_secs(30).await;
            (node.tier_stats().damaged_objects, node.log.snapshot().await.unwrap().missing().pop())
        };
        world.remove_object(&key);
        assert_eq!(scrub_and_count_damaged_and_repaired(&node.log, u64::MAX).await, (1, 0));
        assert_eq!(state().await, (1, Some(0..10)));
        world.store.with(|objects| objects.insert(key.clone(), object.into()));
        assert_eq!(state().await, (0, None));
    });
}
