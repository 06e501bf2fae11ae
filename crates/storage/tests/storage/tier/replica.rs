//! A replica with a bucket of its own, and other replicas as its repair source.

use std::pin::Pin;

use bytes::Bytes;
use corelog_storage::{From, RepairSource, SourceError};

use super::*;
use crate::common::{as_stored, logs, poll, scrub};
use crate::replica::holes::{Peer, expect, holes};
use crate::replica::{contents, extend, put};

async fn start(world: &World) -> Node {
    start_showing(world, 1_000).await
}

async fn start_showing(world: &World, visible: u64) -> Node {
    let (shared, ownership) =
        (Shared::new(world.sim.platform().clone(), SharedLimits::default()), Arc::default());
    shared.open_as_replicas();
    shared.use_tier(world.store.shared(), Arc::clone(&ownership), world.config.clone());
    let (log, _) = Log::open(shared.clone(), place(), LogConfig::default()).await.unwrap();
    log.set_repair_source(Some(Arc::new(Peer(|_| None))));
    log.set_visible(visible);
    let node = Node { log, shared, ownership };
    world.claim(&node).await.unwrap();
    node
}

async fn segments(world: &World, node: &Node, ends: &[u64]) {
    for end in ends {
        extend(&node.log, 0, *end).await;
        world.sleep(3).await;
    }
}

/// The bucket alone holds the whole log, and no garbage.
async fn check_published(world: &World, node: &Node, case: &str) {
    world.sleep(60).await;
    node.log.set_repair_source(None);
    let (manifest, end) = (world.manifest(), node.log.bounds().end);
    assert_eq!((manifest.start, manifest.end(), logs(&world.sim)), (0, end, vec![end]), "{case}");
    assert_eq!((node.log.bounds().start, holes(&node.log).await), (0, vec![]), "{case}");
    assert!(manifest.segments.iter().all(|segment| !segment.is_damaged), "{case}");
    assert_eq!(world.objects(), 2 * manifest.segments.len(), "{case}");
    assert_eq!((node.stats().failing_partitions, node.stats().damaged_objects), (0, 0), "{case}");
}

#[test]
fn lost_and_damaged_objects_are_served_and_restored_from_the_source() {
    let world = World::new();
    world.sim.run(async {
        let node = start(&world).await;
        segments(&world, &node, &[4, 8]).await;
        world.remove(&world.key(0, FileKind::Log));
        let key = world.key(1, FileKind::Log);
        let mut bytes = world.object(&key);
        bytes[1_000] ^= 1;
        world.store.with(|objects| objects.insert(key, bytes.into()));
        let peer = Peer(|offset| (offset >= 6).then_some(SourceError::Damaged));
        node.log.set_repair_source(Some(Arc::new(peer)));
        for offset in [0, 4] {
            assert_eq!(poll(&node.log, From::Offset(offset), 1, 1).await.unwrap().next, offset + 1);
        }
        check_published(&world, &node, "after polls").await;
        node.log.set_repair_source(Some(Arc::new(Peer(|_| None))));
        world.remove(&world.key(0, FileKind::Log));
        assert_eq!(scrub(&node.log, u64::MAX).await, (1, 1));
        check_published(&world, &node, "after a scrub").await;
    });
}

#[test]
fn holes_reach_the_bucket_even_if_their_source_comes_late() {
    for case in ["at once", "late"] {
        let world = World::new();
        world.sim.run(async {
            let mut node = start(&world).await;
            segments(&world, &node, &[4, 8]).await;
            assert_eq!(node.log.trim(4).await.unwrap().start, 4);
            world.sleep(10).await;
            let peer = Peer(move |offset| {
                (case == "late" && offset % 4 < 2).then_some(SourceError::Damaged)
            });
            node.log.set_repair_source(Some(Arc::new(peer)));
            node.log = expect(&node.log, 0, 12).await;
            segments(&world, &node, &[14]).await;
            world.sleep(30).await;
            assert_eq!(world.manifest().end(), 14);
            assert_eq!(
                holes(&node.log).await,
                if case == "late" { vec![(0, 2), (8, 10)] } else { vec![] }
            );
            node.log.close().await.unwrap();
            check_published(&world, &start(&world).await, case).await;
        });
    }
}

#[test]
fn evicted_holes_count_as_missing_until_the_source_has_responded() {
    let world = World::new();
    world.sim.run(async {
        let mut node = start(&world).await;
        let down = Peer(|_| Some(SourceError::Unavailable("down".to_owned())));
        node.log.set_repair_source(Some(Arc::new(down)));
        node.log = expect(&node.log, 0, 12).await;
        segments(&world, &node, &[14]).await;
        world.sleep(120).await;
        assert_eq!((logs(&world.sim), node.log.stats().missing_messages), (vec![14], 12));
        let damaged = Peer(|offset| (offset < 2).then_some(SourceError::Damaged));
        node.log.set_repair_source(Some(Arc::new(damaged)));
        world.sleep(120).await;
        assert_eq!((holes(&node.log).await, node.log.stats().missing_messages), (vec![(0, 2)], 0));
    });
}

#[test]
fn uploads_continue_after_local_files_were_lost() {
    for lost in ["/manifest", "manifest", ".log", ""] {
        for (mut world, expected) in [
            (World::new(), 8),
            (World::new(), 2),
            (World::new(), 10),
            (World::keeping(), 10),
            (World::keeping(), 6),
        ] {
            world.sim.run(async {
                let node = start(&world).await;
                segments(&world, &node, &[2, 4, 8]).await;
                node.log.trim(2).await.unwrap();
                world.sleep(2).await;
                node.log.close().await.unwrap();
            });
            let files = world.sim.disk().files().into_iter();
            for path in files.filter(|path| path.to_string_lossy().ends_with(lost)) {
                world.sim.disk().delete(path).unwrap();
            }
            world.config.local_bytes = 0;
            world.sim.run(async {
                let mut node = start(&world).await;
                world.sleep(2).await;
                node.log = expect(&node.log, 0, expected).await;
                world.sleep(2).await;
                segments(&world, &node, &[12, 14]).await;
                check_published(&world, &node, &format!("{lost} {expected}")).await;
            });
        }
    }
}

#[test]
fn cached_ranges_of_trimmed_objects_do_not_hide_restored_ones() {
    fn small(offset: u64) -> Bytes {
        as_stored(&batch(offset, &[10]), PARTITION, offset, offset + 1)
    }
    struct Small;
    impl RepairSource for Small {
        fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
            Box::pin(std::future::ready(Ok(small(offset))))
        }
    }
    let world = World::new();
    world.sim.run(async {
        let log = start(&world).await.log;
        log.set_repair_source(Some(Arc::new(Small)));
        for offset in 0..6 {
            put(&log, &small(offset)).await.unwrap();
            world.sleep(2).await;
        }
        poll(&log, From::Offset(1), 1, 1).await.unwrap();
        log.trim(6).await.unwrap();
        world.sleep(10).await;
        let log = expect(&log, 0, 0).await;
        world.sleep(10).await;
        assert_eq!(poll(&log, From::Offset(5), 1, 1).await.unwrap().next, 6);
    });
}

#[test]
fn a_hidden_log_is_readable_if_the_last_sound_published_batch_has_no_file() {
    let world = World::keeping();
    let (first, with_hole) = world.sim.run(async {
        let log = start(&world).await.log;
        log.set_repair_source(None);
        let first = extend(&log, 0, 4).await;
        let _log = expect(&log, 0, 8).await;
        world.sleep(30).await;
        assert!(world.manifest().segments[0].is_damaged);
        (first, world.store.with(|objects| objects.clone()))
    });
    // The same log after a repair, a trim and a lowered start, none of which the bucket has seen.
    let world = World::keeping();
    world.sim.run(async {
        let node = start(&world).await;
        segments(&world, &node, &[4, 8]).await;
        assert_eq!(node.log.trim(4).await.unwrap().start, 4);
        expect(&node.log, 0, 8).await.close().await.unwrap();
        world.store.with(|objects| *objects = with_hole);
        world.sim.disk().delete(place().dir.join("tier-manifest")).unwrap();
        let log = start_showing(&world, 0).await.log;
        log.set_repair_source(None);
        assert!(contents(&log).await.starts_with(&first));
    });
}

/// Its files differ from the published segments, so it must compare a batch that is still hidden.
#[test]
fn a_restarted_replica_reads_the_bucket_while_its_log_is_hidden() {
    let world = World::keeping();
    let (all, published) = world.sim.run(async {
        let node = start(&world).await;
        segments(&world, &node, &[4, 8]).await;
        (contents(&node.log).await, world.store.with(|objects| objects.clone()))
    });
    let world = World::keeping();
    world.sim.run(async {
        let node = start(&world).await;
        segments(&world, &node, &[4, 6, 8]).await;
        node.log.trim(4).await.unwrap();
        expect(&node.log, 0, 8).await.close().await.unwrap();
        world.store.with(|objects| *objects = published);
        world.sim.disk().delete(place().dir.join("tier-manifest")).unwrap();
        assert_eq!((logs(&world.sim), world.manifest().segments.len()), (vec![4, 6, 8], 2));
        let log = start_showing(&world, 0).await.log;
        log.set_repair_source(None);
        assert!(contents(&log).await == all);
    });
}
