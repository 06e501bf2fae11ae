//! Object stores that are down, lose replies, report conflicts or ignore write preconditions, and
//! buckets claimed by a second owner.

use corelog_format::tier::CATALOG_KEY;
use corelog_io::sim::{StoreFault, StoreOp};
use corelog_io::task::join_all;
use corelog_storage::{TierError, claim_partition, take_over};
use futures_util::future::join;

use super::TestWorld;
use crate::common::*;

#[test]
fn appends_fill_the_disk_during_an_outage_and_eviction_frees_it_afterwards() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(1).await;
        world.start_store_outage(Duration::ZERO);
        world.sim.disk().set_capacity(world.sim.disk().used() + (8 << 20));
        let refusal = loop {
            let bytes = batch(model.end_offset(), &[100_000]);
            let reply = append(&node.log, &bytes, Ack::Durable);
            world.sleep_secs(1).await;
            match reply.get().unwrap() {
                Ok(appended) => model.push(bytes, appended),
                Err(refusal) => break refusal,
            }
        };
        assert!(matches!(refusal, AppendError::StorageFull(_)), "{refusal}");
        let stats = node.tier_stats();
        assert!(stats.lag_bytes > 4 << 20 && stats.lag_us > 0 && stats.errors > 0, "{stats:?}");
        assert_eq!((stats.evicted_segments, stats.failing_partitions), (1, 1));
        for from in [From::First, From::Offset(3), From::Timestamp(1)] {
            assert!(matches!(poll(&node.log, from, 1, 1).await, Err(PollError::Io(_))));
        }
        // There is no space even for the local copy of the bucket manifest.
        fail_all(&world.sim, errno::ENOSPC, IoOp::Write, "tier-");
        world.clear_store_faults();
        world.sleep_secs(30).await;
        assert_eq!((node.tier_stats().lag_bytes, segment_offsets(&world.sim).len()), (0, 1));
        world.append_segment(&node, &mut model, 1, 100_000).await;
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_full_disk_evicts_segments_that_local_retention_would_keep() {
    TestWorld::without_eviction().run(async |world| {
        let (node, _) = world.start_with_segments(1, 10, 100_000).await;
        assert_eq!(segment_offsets(&world.sim), [0, 20]);
        world.sim.disk().set_capacity(world.sim.disk().used());
        let reply = append(&node.log, &batch(1, &[1 << 20]), Ack::Durable);
        world.sleep_secs(2).await;
        assert!(matches!(reply.get(), Some(Err(AppendError::StorageFull(_)))));
        assert_eq!(segment_offsets(&world.sim), [20]);
    });
}

#[test]
fn a_hung_store_blocks_no_local_operation_and_waiting_polls_are_bounded() {
    TestWorld::new().run(async |world| {
        let (node, model) = world.start_with_evicted_segments(1).await;
        world.start_store_outage(Duration::from_secs(1_000));
        let began = world.sim.clock().elapsed();
        let remote = join_all((0..600).map(|_| poll(&node.log, From::First, 1, 1)));
        let local = async {
            append_and_flush(&node.log, &batch(1, &[10]), Ack::Durable).await;
            let newest = From::Timestamp(model.batches.last().unwrap().1.base_timestamp + 1);
            assert_eq!(poll_one(&node.log, newest).await.next_offset, 11);
            assert!(world.sim.clock().elapsed() - began < Duration::from_millis(100));
            assert_eq!(node.tier_stats().waiting_polls, 512);
        };
        let (polled, ()) = join(remote, local).await;
        let timed_out = polled.iter().filter(|polled| matches!(polled, Err(PollError::Io(_))));
        let refused = polled.iter().filter(|polled| matches!(polled, Err(PollError::Fetching)));
        assert_eq!((timed_out.count(), refused.count()), (512, 88));
        let (polled, closed) = join(poll(&node.log, From::First, 1, 1), node.log.close()).await;
        assert!(matches!(polled, Err(PollError::Closed)) && closed.is_ok());
        assert!(world.sim.clock().elapsed() - began < Duration::from_secs(11));
    });
}

#[test]
fn a_write_with_an_unknown_result_is_read_back_and_nothing_is_uploaded_twice() {
    let late = StoreFault::Late(Duration::from_secs(1));
    for (fault, writes) in [
        (StoreFault::LoseReply, 1),
        (StoreFault::Fail(Duration::ZERO), 2),
        (StoreFault::Conflict, 2),
        (late, 2),
    ] {
        TestWorld::new().run(async |world| {
            let (node, mut model) = world.start_with_evicted_segments(1).await;
            let requests = world.inject_store_fault(StoreOp::PutIf, fault, 1);
            world.append_segment(&node, &mut model, 5, 10).await;
            world.sleep_secs(10).await;
            let stats = node.tier_stats();
            assert_eq!((stats.uploaded_segments, stats.evicted_segments), (2, 2), "{fault:?}");
            assert_eq!((requests.get(), world.object_count()), (writes, 4), "{fault:?}");
            node.assert_serves(&model).await;
        });
    }
}

#[test]
fn creating_the_bucket_manifest_is_retried_after_a_spurious_write_conflict() {
    TestWorld::new().run(async |world| {
        let node = world.start_node().await;
        let mut model = LogModel::default();
        world.inject_store_fault(StoreOp::PutIf, StoreFault::Conflict, 2);
        world.append_segment(&node, &mut model, 5, 10).await;
        world.sleep_secs(5).await;
        assert_eq!((node.tier_stats().errors, world.bucket_manifest().end()), (2, 10));
    });
}

#[test]
fn a_store_that_ignores_write_preconditions_receives_no_uploads() {
    // Claiming the bucket first probes whether the store honours preconditions. The probe's third
    // write (a create) and its fourth (an update) must be rejected.
    for ignored in [3, 4] {
        let world = TestWorld::new();
        let mut writes = 0;
        world.store.set_rule(move |op, _| {
            writes += u64::from(op == StoreOp::PutIf);
            (op == StoreOp::PutIf && writes == ignored).then_some(StoreFault::IgnoreCondition)
        });
        world.sim.run(async {
            let node = world.open_node_without_claiming_bucket().await;
            assert!(matches!(world.claim_bucket(&node).await, Err(TierError::Unconditional)));
            world.append_segment(&node, &mut LogModel::default(), 1, 10).await;
            assert!(world.store.with(|objects| objects.is_empty()));
            assert_eq!(segment_offsets(&world.sim), [0, 2]);
        });
    }
}

#[test]
fn after_a_restore_the_former_owner_neither_publishes_nor_evicts_nor_deletes() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(3).await;
        let store = world.store.shared();
        let (catalog, ()) = take_over(&*store, 99, 0, |_| Ok::<_, TierError>(())).await.unwrap();
        let claimed = claim_partition(&*store, 3, catalog.generation).await.unwrap();
        // The former owner accepts appends only until it learns of the restore.
        world.start_store_outage(Duration::ZERO);
        node.log.trim(20).await.unwrap();
        world.append_segment(&node, &mut model, 5, 10).await;
        world.append_segment(&node, &mut model, 5, 10).await;
        world.clear_store_faults();
        world.sleep_secs(60).await;
        assert!(node.ownership.is_fenced());
        assert_eq!((world.bucket_manifest(), world.object_count()), (claimed, 6));
        assert_eq!(segment_offsets(&world.sim), [30, 40, 50]);
        node.log.close().await.unwrap();
        let node = world.open_node_without_claiming_bucket().await;
        assert!(matches!(world.claim_bucket(&node).await, Err(TierError::Fenced)));
    });
}

#[test]
fn claiming_a_bucket_fails_if_the_directory_is_outdated_or_the_bucket_was_emptied() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(1).await;
        let older = world.bucket_owner.get();
        let first = world.claim_bucket(&node).await.unwrap();
        let newest = world.bucket_owner.replace(older);
        node.log.close().await.unwrap();
        let copy = world.open_node_without_claiming_bucket().await;
        assert!(matches!(world.claim_bucket(&copy).await, Err(TierError::Fenced)));
        copy.log.close().await.unwrap();
        // An up-to-date copy of the directory takes over the bucket, and the original detects that
        // it is fenced.
        world.bucket_owner.set(newest);
        let node = world.start_node().await;
        assert!(matches!(first.check().await, Err(TierError::Fenced)));
        world.sleep_secs(1).await;
        let objects = world.store.with(std::mem::take);
        assert!(matches!(world.claim_bucket(&node).await, Err(TierError::NoCatalog)));
        world.append_segment(&node, &mut model, 5, 10).await;
        assert_eq!(segment_offsets(&world.sim), [10, 20]);
        assert!(matches!(poll(&node.log, From::First, 1, 1).await, Err(PollError::Io(_))));
        assert!(objects.contains_key(CATALOG_KEY));
        world.store.with(|now| now.extend(objects));
        world.sleep_secs(20).await;
        assert_eq!(segment_offsets(&world.sim), [20]);
        node.assert_serves(&model).await;
    });
}

#[test]
fn a_segment_uploaded_while_the_bucket_was_swapped_for_an_empty_one_is_not_lost() {
    TestWorld::new().run(async |world| {
        let (node, mut model) = world.start_with_evicted_segments(1).await;
        let original_objects = world.store.with(std::mem::take);
        world.append_segment(&node, &mut model, 5, 10).await;
        world.store.with(|objects| *objects = original_objects);
        world.sleep_secs(20).await;
        assert_eq!(segment_offsets(&world.sim), [20]);
        node.assert_serves(&model).await;
    });
}
