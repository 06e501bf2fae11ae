//! Neither eviction nor the cleanup of its leftover files loses the last intact copy of a batch.

use corelog_format::BatchHeader;
use corelog_format::tier::Fork;
use corelog_storage::OnGap;

use super::*;

/// Returns the offsets that a consumer receives if it skips damage.
async fn served_offsets(node: &TestNode) -> Vec<u64> {
    let mut offsets = Vec::new();
    let mut next = 0;
    set_policy_with(&node.log, |policy| policy.on_gap = OnGap::Skip);
    while next < node.log.bounds().end {
        let got = poll(&node.log, From::Offset(next), u32::MAX, 1 << 20).await.unwrap();
        for batch in got.batches() {
            offsets.extend(batch.first_offset()..batch.header().end_offset().unwrap());
        }
        next = got.next_offset;
    }
    offsets
}

/// Evicts three segments and closes the log. Returns the object key and the bytes of the second
/// segment.
async fn create_closed_log_with_evicted_segments(world: &TestWorld) -> (String, Vec<u8>) {
    world.create_closed_log_with_evicted_segments(3).await;
    let key = world.object_key(1, FileKind::Log);
    (key.clone(), world.read_object(&key))
}

fn flip_bit_in_object(world: &TestWorld, key: &str) {
    super::damage::modify_object(world, key, |bytes| bytes[3_000] ^= 1);
}

#[test]
fn a_restored_segment_file_is_served_at_once_and_replaces_its_lost_object() {
    for damage in [TestWorld::remove_object, flip_bit_in_object] {
        TestWorld::new().run(async |world| {
            let (key, bytes) = create_closed_log_with_evicted_segments(world).await;
            damage(world, &key);
            world.sim.disk().put(log_file(10), &bytes).unwrap();
            let node = world.start_node().await;
            assert_eq!(served_offsets(&node).await, Vec::from_iter(0..30));
            world.sleep_secs(10).await;
            assert_eq!(world.read_object(&world.object_key(1, FileKind::Log)), bytes);
            assert_eq!(segment_offsets(&world.sim), [30]);
            assert_eq!(node.tier_stats().damaged_objects, 0);
        });
    }
}

#[test]
fn a_file_left_by_eviction_stays_until_its_object_is_verified() {
    TestWorld::new().run(async |world| {
        let (_, bytes) = create_closed_log_with_evicted_segments(world).await;
        world.sim.disk().put(log_file(10), &bytes).unwrap();
        let node = world.start_node().await;
        world.start_store_outage(Duration::ZERO);
        world.sleep_secs(10).await;
        assert_eq!(segment_offsets(&world.sim), [10, 30]);
        world.clear_store_faults();
        world.sleep_secs(20).await;
        assert_eq!(segment_offsets(&world.sim), [30]);
        assert_eq!(node.tier_stats().uploaded_segments, 0);
    });
}

#[test]
fn a_file_from_a_diverged_log_is_kept_but_not_served() {
    TestWorld::new().run(async |world| {
        world.remove_object(&create_closed_log_with_evicted_segments(world).await.0);
        let other = stamp_batch_header(&batch(1, &[5; 10]), PARTITION_ID, 10, 77);
        world.sim.disk().put(log_file(10), &other).unwrap();
        let node = world.start_node().await;
        assert_eq!(served_offsets(&node).await, Vec::from_iter((0..10).chain(20..30)));
        world.sleep_secs(10).await;
        assert_eq!(segment_offsets(&world.sim), [10, 30]);
        assert_eq!(node.tier_stats().damaged_objects, 1);
    });
}

#[test]
fn a_damaged_object_is_remembered_across_a_restart() {
    TestWorld::new().run(async |world| {
        flip_bit_in_object(world, &create_closed_log_with_evicted_segments(world).await.0);
        for is_polled in [true, false, false] {
            let node = world.start_node().await;
            assert!(!is_polled || served_offsets(&node).await.len() == 28);
            world.sleep_secs(5).await;
            assert_eq!(node.tier_stats().damaged_objects, 1);
            node.log.close().await.unwrap();
        }
    });
}

#[test]
fn eviction_does_not_change_the_readable_offsets_of_a_damaged_segment_without_an_index() {
    // Damage one byte of the header, or the header and the frames after it.
    for len in [1, 1_000] {
        let mut world = TestWorld::without_eviction();
        let expected = Vec::from_iter((0..2).chain(4..80));
        world.sim.run(async {
            let node = world.open_node_without_claiming_bucket().await;
            world.append_segment(&node, &mut LogModel::default(), 40, 20_000).await;
            node.log.close().await.unwrap();
            world.sim.disk().overwrite(log_file(0), 40_352 + 100, &vec![1; len]).unwrap();
            world.sim.disk().delete(index_file(0)).unwrap();
            let node = world.open_node_without_claiming_bucket().await;
            assert_eq!(served_offsets(&node).await, expected);
            node.log.close().await.unwrap();
        });
        world.config.local_bytes = 0;
        world.sim.run(async {
            let node = world.start_node_and_wait(10).await;
            assert_eq!(segment_offsets(&world.sim), [80]);
            assert_eq!(served_offsets(&node).await, expected);
            assert_eq!(node.tier_stats().damaged_objects, 1, "eviction does not forget the damage");
        });
    }
}

#[test]
fn polls_report_no_loss_while_a_disk_fault_delays_reconciliation_with_the_bucket() {
    for fault in [Fault::delay(Duration::from_secs(15)), Fault::fail(errno::EMFILE)] {
        TestWorld::without_eviction().run(async |world| {
            world.create_closed_log_with_published_segments().await;
            world.sim.disk().put(log_file(0), &[]).unwrap();
            world.delete_local_file("tier-manifest");
            let fault = world.sim.disk().inject(fault.of(IoOp::Open).on("10.log").for_ever());
            let node = world.start_node().await;
            let early = poll(&node.log, From::Offset(0), 1, 1).await;
            assert!(matches!(early, Ok(_) | Err(PollError::Fetching)), "{:?}", early.err());
            world.sim.disk().lift(fault);
            world.sleep_secs(60).await;
            assert_eq!(served_offsets(&node).await, Vec::from_iter(0..30));
        });
    }
}

#[test]
fn a_segment_file_that_was_empty_when_uploaded_can_be_restored() {
    for stamped_us in [None, Some(77), Some(u64::MAX / 4)] {
        TestWorld::new().run(async |world| {
            let node = world.open_node_without_claiming_bucket().await;
            let disk = world.sim.disk();
            world.append_segments(&node, 3, 5, 1_000).await;
            node.log.close().await.unwrap();
            let other =
                stamped_us.map(|us| stamp_batch_header(&batch(1, &[5; 10]), PARTITION_ID, 10, us));
            let returned = other.unwrap_or(disk.contents(log_file(10)).unwrap().into());
            disk.put(log_file(10), &[]).unwrap();
            let node = world.start_node_and_wait(10).await;
            assert_eq!(segment_offsets(&world.sim), [30]);
            assert_eq!(served_offsets(&node).await.len(), 20);
            node.log.close().await.unwrap();
            disk.put(log_file(10), &returned).unwrap();
            let node = world.start_node_and_wait(10).await;
            let expected = if stamped_us.is_none() { (vec![30], 30) } else { (vec![10, 30], 20) };
            assert_eq!((segment_offsets(&world.sim), served_offsets(&node).await.len()), expected);
        });
    }
}

#[test]
fn damage_is_recorded_before_a_poll_reports_it() {
    for (world, is_local) in [(TestWorld::new(), false), (TestWorld::without_eviction(), true)] {
        world.sim.run(async {
            world.create_closed_log_with_published_segments().await;
            let node = world.start_node().await;
            let disk = world.sim.disk();
            world.sleep_secs(2).await;
            flip_bit_in_object(&world, &world.object_key(1, FileKind::Log));
            is_local.then(|| disk.overwrite(log_file(10), 3_000, b"damage").unwrap());
            disk.inject(Fault::delay(Duration::from_millis(500)).of(IoOp::Open).on(".damaged"));
            let polled = poll(&node.log, From::Offset(12), 1, 1).await;
            assert!(matches!(polled, Err(PollError::Corrupt { .. })));
            assert!(disk.exists(log_file(10).with_extension("damaged")), "local: {is_local}");
        });
    }
}

/// The lookup must read the segment after the damaged one from its local file. Fetching that
/// segment would fail, because its object is missing and the bucket manifest is damaged.
#[test]
fn a_timestamp_lookup_past_a_damaged_file_succeeds_if_the_next_object_is_missing() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        let node = world.start_node().await;
        let disk = world.sim.disk();
        world.sleep_secs(2).await;
        disk.put(log_file(10), &[]).unwrap();
        // Make repairs fail, so that the file stays damaged.
        disk.inject(Fault::fail(errno::ENOSPC).on("repair.tmp").for_ever());
        world.remove_object(&world.object_key(2, FileKind::Log));
        world.store.with(|objects| objects.insert(manifest_key(3), "damaged".into()));
        let time = From::Timestamp(model.batches[10].1.base_timestamp);
        assert_eq!(poll_one(&node.log, time).await.next_offset, 21);
    });
}

#[test]
fn a_scrub_does_not_count_a_postponed_repair_as_failed() {
    TestWorld::without_eviction().run(async |world| {
        let log = world.start_with_published_segments().await.0.log;
        world.sim.disk().put(log_file(10), &[]).unwrap();
        let backup = log.snapshot().await.unwrap();
        spawn_after(&world.sim, Duration::from_secs(2), async { drop(backup) });
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, u64::MAX).await, (1, 1));
    });
}

/// Writes four segments, and deletes the `missing` ones before the first upload. Returns the bytes
/// of all four.
async fn upload_with_missing_segments(world: &TestWorld, missing: &[u64]) -> [Vec<u8>; 4] {
    let node = world.open_node_without_claiming_bucket().await;
    let disk = world.sim.disk();
    world.append_segments(&node, 4, 5, 1_000).await;
    node.log.close().await.unwrap();
    let files = [0, 10, 20, 30].map(|base| disk.contents(log_file(base)).unwrap());
    missing.iter().for_each(|base| disk.delete(log_file(*base)).unwrap());
    let (offsets, _) = served_offsets_and_damage_after_restart(world).await;
    assert_eq!(offsets.len(), 40 - 10 * missing.len());
    files
}

/// Starts and stops a node. Returns the offsets that it serves right after startup, and its final
/// number of damaged objects.
async fn served_offsets_and_damage_after_restart(world: &TestWorld) -> (Vec<u64>, u64) {
    let node = world.start_node().await;
    let offsets = served_offsets(&node).await;
    world.sleep_secs(30).await;
    assert_eq!(served_offsets(&node).await, offsets);
    let damaged = node.tier_stats().damaged_objects;
    node.log.close().await.unwrap();
    (offsets, damaged)
}

#[test]
fn files_deleted_before_their_upload_can_be_restored_in_any_order() {
    let cases: [&[u64]; 8] =
        [&[0], &[10], &[30], &[0, 10], &[10, 0], &[10, 20], &[20, 10, 30], &[10, 30, 0, 20]];
    for (missing, at_once) in cases.into_iter().flat_map(|it| [(it, 1), (it, 4)]) {
        TestWorld::new().run(async |world| {
            let files = upload_with_missing_segments(world, missing).await;
            let mut left = missing;
            for returned in missing.chunks(at_once) {
                for base in returned {
                    world.sim.disk().put(log_file(*base), &files[*base as usize / 10]).unwrap();
                }
                left = &left[returned.len()..];
                let expected = Vec::from_iter((0..40).filter(|it| !left.contains(&(it / 10 * 10))));
                let (offsets, _) = served_offsets_and_damage_after_restart(world).await;
                assert_eq!(offsets, expected, "{returned:?} of {missing:?}");
                assert_eq!(segment_offsets(&world.sim), [40], "{returned:?} of {missing:?}");
            }
            let found = served_offsets_and_damage_after_restart(world).await;
            assert_eq!(found, (Vec::from_iter(0..40), 0), "{missing:?}");
        });
    }
}

#[test]
fn a_file_restored_between_upload_and_eviction_is_uploaded() {
    for base in [0, 10, 30] {
        let mut world = TestWorld::without_eviction();
        let files = world.sim.run(upload_with_missing_segments(&world, &[base]));
        world.sim.disk().put(log_file(base), &files[base as usize / 10]).unwrap();
        world.config.local_bytes = 0;
        let found = world.sim.run(served_offsets_and_damage_after_restart(&world));
        assert_eq!(found, (Vec::from_iter(0..40), 0), "{base}");
        assert_eq!(segment_offsets(&world.sim), [40], "{base}");
    }
}

#[test]
fn a_restored_file_that_overlaps_adjacent_segments_is_kept_but_not_served() {
    TestWorld::new().run(async |world| {
        let files = upload_with_missing_segments(world, &[10]).await;
        let disk = world.sim.disk();
        let [before, own, after, _] =
            files.each_ref().map(|it| BatchHeader::parse(it).unwrap().base_timestamp);
        let file =
            |us, messages| stamp_batch_header(&batch(1, &vec![5; messages]), PARTITION_ID, 10, us);
        let assert_refused = async |bytes: &[u8]| {
            disk.put(log_file(10), bytes).unwrap();
            assert_eq!(served_offsets_and_damage_after_restart(world).await.0.len(), 30);
            assert_eq!(segment_offsets(&world.sim), [10, 40]);
        };
        for other in [file(before, 10), file(after, 10), file(own, 11)] {
            assert_refused(&other).await;
        }
        disk.put(partition_file(Fork { offset: 12, epoch: 1 }.file_name()), &[]).unwrap();
        assert_refused(&files[1]).await;
    });
}

#[test]
fn a_file_from_a_diverged_log_is_not_deleted_even_if_the_segments_object_is_intact() {
    TestWorld::new().run(async |world| {
        create_closed_log_with_evicted_segments(world).await;
        let other = stamp_batch_header(&batch(1, &[5; 10]), PARTITION_ID, 10, 77);
        world.sim.disk().put(log_file(10), &other).unwrap();
        let found = served_offsets_and_damage_after_restart(world).await;
        assert_eq!(found, (Vec::from_iter(0..30), 0));
        assert_eq!(segment_offsets(&world.sim), [10, 30]);
    });
}
