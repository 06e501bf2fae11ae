//! Regression tests for combinations of outdated manifests, damage and crashes that the simulator
//! found.

use corelog_storage::MANIFEST_FILE;

use super::damage::modify_object;
use super::*;

fn overwrite_bucket_manifest(world: &TestWorld, manifest: &RemoteManifest) {
    modify_object(world, &manifest_key(3), |bytes| *bytes = manifest.encode());
}

/// Delays the next repair by two seconds, so that a poll still finds the segment damaged.
fn delay_repair(world: &TestWorld) {
    world.sim.disk().inject(Fault::delay(Duration::from_secs(2)).of(IoOp::Write).on("repair.tmp"));
}

/// Starts a node, and asserts that it serves `model` once its background work is done.
fn assert_serves_after_restart(world: &TestWorld, model: &LogModel) {
    world.sim.run(async { world.start_node_and_wait(20).await.assert_serves(model).await });
}

/// Creates a closed log with three evicted segments.
fn world_with_evicted_segments() -> (TestWorld, LogModel) {
    let world = TestWorld::new();
    let model = world.sim.run(world.create_closed_log_with_published_segments());
    assert_eq!(segment_offsets(&world.sim), [30]);
    (world, model)
}

/// Creates a closed log with three evicted segments, whose second object has been replaced. The
/// manifest's local copy and the returned manifest still list the old object.
fn world_with_replaced_object() -> (TestWorld, LogModel, RemoteManifest) {
    let mut world = TestWorld::without_eviction();
    let model = world.sim.run(world.create_closed_log_with_published_segments());
    let older = world.bucket_manifest();
    world.remove_object(&world.object_key(1, FileKind::Log));
    world.config.local_bytes = 0;
    world.sim.run(async {
        let node = world.start_node_and_wait(20).await;
        node.log.close().await.unwrap();
    });
    assert_eq!(segment_offsets(&world.sim), [30]);
    assert_ne!(world.bucket_manifest().segments[1], older.segments[1]);
    world.sim.disk().put(manifest_copy_path(), &older.encode()).unwrap();
    (world, model, older)
}

#[test]
fn a_poll_of_a_replaced_object_waits_until_a_lost_manifest_is_rebuilt() {
    let (world, model, _) = world_with_replaced_object();
    world.remove_object(&manifest_key(3));
    // `open_node_without_claiming_bucket` does not register the node as the bucket's owner, so a
    // poll is the first operation that reads the bucket.
    let node = world.sim.run(world.open_node_without_claiming_bucket());
    world.sim.run(node.assert_serves(&model));
}

#[test]
fn a_replaced_object_that_two_outdated_manifests_list_is_not_reported_as_lost() {
    let (world, model, older) = world_with_replaced_object();
    overwrite_bucket_manifest(&world, &older);
    world.sim.run(async {
        let node = world.open_node_without_claiming_bucket().await;
        node.assert_serves(&model).await;
        assert_eq!(node.log.stats().corrupt_reads, 0);
    });
}

/// Simulates this sequence: a rebuild of the bucket manifest adds objects that were uploaded in an
/// earlier generation, and then the manifest is rolled back to a version that does not list them.
#[test]
fn an_outdated_manifest_does_not_lose_evicted_objects_of_an_earlier_generation() {
    let (world, model) = world_with_evicted_segments();
    let mut outdated = world.bucket_manifest();
    let unlisted = outdated.segments.split_off(1);
    outdated.generation = unlisted[0].generation + 1;
    overwrite_bucket_manifest(&world, &outdated);
    world.sim.disk().delete(manifest_copy_path()).unwrap();
    assert_serves_after_restart(&world, &model);
    assert_eq!(world.bucket_manifest().segments[1..], unlisted);
}

/// Simulates this sequence: a segment is uploaded twice, a rebuild of the bucket manifest keeps the
/// first upload and deletes the second, and then the manifest is rolled back to a version that
/// lists the second.
#[test]
fn if_an_outdated_manifest_lists_a_missing_upload_an_earlier_upload_is_used_instead() {
    for (is_copy_outdated, mut write_fails) in [(false, false), (true, false), (false, true)] {
        let (world, model) = world_with_evicted_segments();
        world.store.set_rule(move |op, key| {
            let is_write = op == StoreOp::PutIf && key.ends_with("manifest");
            (is_write && std::mem::take(&mut write_fails))
                .then_some(StoreFault::Fail(Duration::ZERO))
        });
        let mut outdated = world.bucket_manifest();
        let uploaded = world.bucket_manifest().segments;
        outdated.segments[1].attempt += 100;
        overwrite_bucket_manifest(&world, &outdated);
        if is_copy_outdated {
            world.sim.disk().put(manifest_copy_path(), &outdated.encode()).unwrap();
        }
        assert_serves_after_restart(&world, &model);
        assert_eq!(world.bucket_manifest().segments, uploaded);
    }
}

#[test]
fn if_an_outdated_manifest_lists_a_damaged_upload_an_intact_earlier_one_is_used_instead() {
    let (world, model) = world_with_evicted_segments();
    let mut outdated = world.bucket_manifest();
    let uploaded = outdated.segments.clone();
    outdated.segments[1].attempt += 100;
    for kind in [FileKind::Log, FileKind::Index] {
        world.store.with(|objects| {
            let bytes = objects[&uploaded[1].key(3, kind)].clone();
            objects.insert(outdated.segments[1].key(3, kind), bytes)
        });
    }
    modify_object(&world, &outdated.segments[1].key(3, FileKind::Log), |log| log[3_000] ^= 1);
    overwrite_bucket_manifest(&world, &outdated);
    assert_serves_after_restart(&world, &model);
    assert_eq!(world.bucket_manifest().segments, uploaded);
}

#[test]
fn a_half_deleted_upload_is_not_published_again_from_an_outdated_manifest() {
    for undeletable in [".log", ".index"] {
        let (world, model) = world_with_evicted_segments();
        let mut outdated = world.bucket_manifest();
        outdated.segments[1].attempt -= 1;
        for kind in [FileKind::Log, FileKind::Index] {
            let bytes = world.read_object(&world.object_key(1, kind));
            world.store.with(|all| all.insert(outdated.segments[1].key(3, kind), bytes.into()));
        }
        world.store.set_rule(move |op, key| {
            let fails = op == StoreOp::Delete && key.ends_with(undeletable);
            fails.then_some(StoreFault::Fail(Duration::ZERO))
        });
        let run = async || {
            let node = world.start_node_and_wait(20).await;
            node.assert_serves(&model).await;
            node.log.close().await.unwrap();
            node.tier_stats()
        };
        assert!(world.sim.run(run()).errors > 0);
        overwrite_bucket_manifest(&world, &outdated);
        world.sim.disk().delete(manifest_copy_path()).unwrap();
        world.clear_store_faults();
        assert_eq!((world.sim.run(run()).repaired_objects, world.object_count()), (0, 6));
    }
}

/// A trim of evicted segments deletes no local files, so the next startup finds no leftover file
/// that reveals the interruption.
#[test]
fn an_interrupted_trim_of_evicted_segments_is_durable_once_it_is_visible() {
    let mut visible = 0;
    // The seed decides which sectors of the interrupted write reach the disk, and which survive the
    // power cut.
    for seed in 0..32 {
        let world = TestWorld::new();
        let sim = &world.sim;
        let disk = world.sim.disk();
        let (node, _) = sim.run(world.start_with_evicted_segments(2));
        disk.inject(Fault::halt().of(IoOp::Write).on(format!("/{MANIFEST_FILE}")));
        assert!(sim.run_until_halt(1 << 24, async { node.log.trim(10).await }).is_none());
        disk.process_kill(seed);
        drop(node);
        let recovered_start =
            || sim.run(world.open_node_without_claiming_bucket()).log.watermarks().start();
        let start = recovered_start();
        visible += u32::from(start == 10);
        disk.power_cut(seed + 100);
        assert_eq!(recovered_start(), start, "seed {seed}");
    }
    assert!(visible > 0);
}

#[test]
fn a_repair_succeeds_despite_store_errors_before_the_manifest_is_read() {
    TestWorld::without_eviction().run(async |world| {
        let model = world.create_closed_log_with_published_segments().await;
        world.sim.disk().flip_bit(log_file(10), 3_000, 0).unwrap();
        let requests =
            world.inject_store_fault(StoreOp::GetRange, StoreFault::Fail(Duration::ZERO), 3);
        let node = world.open_node_without_claiming_bucket().await;
        node.assert_serves(&model).await;
        world.sleep_secs(2).await;
        assert!(requests.get() > 3);
        assert_eq!((node.log.stats().repaired_segments, node.log.stats().repair_errors), (1, 0));
    });
}

/// Opening the log without its manifest leaves the last sealed segment without an upper bound for
/// its timestamps. The test deletes that segment's file, so a timestamp lookup has to search its
/// copy, which is the last segment in the bucket. When that finds no match, the lookup must not
/// simply return the next local batch, because it is older than the requested timestamp.
#[test]
fn a_timestamp_lookup_past_a_lost_segment_returns_no_batch_older_than_requested() {
    let mut world = TestWorld::without_eviction();
    world.sim.run(world.create_closed_log_with_published_segments());
    world.sim.disk().delete(manifest_path()).unwrap();
    world.config.seal_after = None;
    let last = world.sim.run(async {
        let node = world.start_node().await;
        let last = append_and_flush(&node.log, &batch(30, &[10]), Ack::Durable).await;
        node.log.close().await.unwrap();
        last
    });
    assert_eq!(world.bucket_manifest().end(), last.base_offset);
    world.sim.disk().delete(log_file(20)).unwrap();
    delay_repair(&world);
    world.sim.run(async {
        let node = world.start_node().await;
        let from = From::Timestamp(last.base_timestamp + 1);
        assert_eq!(segment_offsets(&world.sim), [0, 10, 30]);
        let served = poll(&node.log, from, 1, 1).await.map(|got| got.message_count);
        assert!(node.log.stats().corrupt_reads > 0, "the lookup has met the loss");
        assert!(matches!(served, Ok(0) | Err(PollError::Corrupt { .. })), "{served:?}");
        world.sleep_secs(20).await;
        assert_eq!(poll_one(&node.log, from).await.message_count, 0);
    });
}

#[test]
fn a_lookup_by_time_succeeds_despite_a_damaged_file_and_a_damaged_next_object() {
    TestWorld::without_eviction().run(async |world| {
        let wanted = world.create_closed_log_with_published_segments().await.batches[5].1;
        world.sim.disk().flip_bit(log_file(0), 3_000, 0).unwrap();
        world.flip_bit_in_segment_object(1, 1_000);
        delay_repair(world);
        let node = world.start_node().await;
        let got = poll_one(&node.log, From::Timestamp(wanted.base_timestamp)).await;
        assert_eq!(got.next_offset, wanted.base_offset + 1);
        assert_eq!(node.log.stats().repaired_segments, 1);
    });
}

#[test]
fn a_transient_read_corruption_does_not_trigger_the_repair_of_an_intact_file() {
    for nth in 0..4 {
        TestWorld::without_eviction().run(async |world| {
            world.create_closed_log_with_published_segments().await;
            let disk = world.sim.disk();
            disk.put(log_file(10).with_extension("damaged"), b"").unwrap();
            disk.inject(Fault::flip_read().of(IoOp::Read).on("10.log").from_nth(nth));
            let node = world.start_node_and_wait(5).await;
            assert!(!disk.exists(log_file(10).with_extension("damaged")));
            assert_eq!(node.log.stats().repaired_segments, 0, "read {nth}");
        });
    }
}

#[test]
fn a_poll_of_damage_in_a_poisoned_partition_fails_without_waiting_for_the_bucket() {
    let world = TestWorld::without_eviction();
    world.sim.run(world.create_closed_log_with_published_segments());
    world.sim.disk().delete(manifest_copy_path()).unwrap();
    world.sim.disk().flip_bit(log_file(10), 1_000, 0).unwrap();
    assert_poll_of_poisoned_partition_fails_immediately(&world);
    let (world, _) = world_with_evicted_segments();
    world.remove_object(&world.object_key(1, FileKind::Log));
    assert_poll_of_poisoned_partition_fails_immediately(&world);
}

fn assert_poll_of_poisoned_partition_fails_immediately(world: &TestWorld) {
    world.sim.run(async {
        let disk = world.sim.disk();
        let clock = world.sim.clock();
        let node = world.open_node_without_claiming_bucket().await;
        disk.inject(Fault::fail(corelog_io::sim::errno::EIO).of(IoOp::Write).on("30.log"));
        append(&node.log, &batch(1, &[10]), Ack::Written);
        node.log.flush(Ack::Written).await.unwrap_err();
        let began = clock.elapsed();
        let polled = poll(&node.log, From::Offset(10), 1, 1).await.map(drop);
        assert!(matches!(polled, Err(PollError::Io(_))), "{polled:?}");
        assert!(clock.elapsed() - began < Duration::from_secs(1));
    });
}
