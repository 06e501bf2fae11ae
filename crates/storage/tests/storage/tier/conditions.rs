//! Checks that each operation proceeds, waits or fails as `Condition::verdict` specifies for each
//! state of a partition. A failed operation must succeed after the action that `Condition::remedy`
//! recommends. The broker's `tier/partition_conditions.rs` checks the same for the broker's
//! commands.

use std::pin::{Pin, pin};

use corelog_io::IoError;
use corelog_storage::{
    Condition, Event, Journal, LossQuery, Operation, Remedy, RepairSource, Replay, Retention,
    RetentionWait, SourceError, Verdict,
};

use super::*;

/// The offset of the damaged batch. It is in a sealed segment that is initially not uploaded.
const DAMAGED_OFFSET: u64 = 22;
const BATCH_BYTES: usize = 2_352;
/// The position of the inverted byte in the segment that holds the damaged batch.
const DAMAGED_BYTE_POSITION: usize = 3_000;

/// A repair source with an intact copy of the segment that holds [`DAMAGED_OFFSET`].
#[derive(Debug)]
struct IntactRepairSource(Bytes);

impl RepairSource for IntactRepairSource {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        let batches = self.0.chunks(BATCH_BYTES).map(Bytes::copy_from_slice);
        let batch = (20..30).step_by(2).zip(batches).find(|it| it.0 == offset & !1);
        Box::pin(std::future::ready(batch.map(|it| it.1).ok_or(SourceError::Behind)))
    }
}

impl TestWorld {
    /// Creates a closed log with two evicted segments and a damaged local one.
    async fn create_damaged_log(&self) {
        let (node, mut model) = self.start_with_evicted_segments(2).await;
        node.log.store_offset(consumer(1), 5, Ack::Durable).await.unwrap();
        self.start_store_outage(Duration::ZERO);
        self.append_segment(&node, &mut model, 5, 1_000).await;
        node.log.close().await.unwrap();
        self.clear_store_faults();
        self.sim.disk().put(log_file(20), &self.segment_with_one_byte_inverted()).unwrap();
    }

    /// Returns the segment that holds [`DAMAGED_OFFSET`] with one byte inverted, which adds or
    /// undoes the damage. The result is empty if the file is missing.
    fn segment_with_one_byte_inverted(&self) -> Vec<u8> {
        let mut bytes = self.sim.disk().contents(log_file(20)).unwrap_or_default();
        bytes.get_mut(DAMAGED_BYTE_POSITION).into_iter().for_each(|byte| *byte = !*byte);
        bytes
    }

    /// Returns a node whose partition is in `condition`, and a snapshot of the files that an
    /// operator would restore to bring the partition back into service.
    async fn start_node_in_condition(&self, condition: Condition) -> (TestNode, DiskSnapshot) {
        let older = self.snapshot_disk();
        let config = LogConfig::default();
        if let Condition::Reconciling | Condition::Starting = condition {
            let delay = Duration::from_secs((condition == Condition::Starting).into());
            self.store.set_rule(move |_, key| {
                key.ends_with("manifest").then_some(StoreFault::Fail(delay))
            });
            let node = self.open_node_without_claiming_bucket().await;
            self.sleep_secs(1).await;
            return (node, older);
        }
        let mut node = self.start_node().await;
        self.append_segment(&node, &mut LogModel::default(), 1, 100).await;
        node.log.close().await.unwrap();
        let files = self.snapshot_disk();
        let shared = node.shared.clone();
        let inject = |op, file| {
            fail_all(&self.sim, errno::EMFILE, op, file);
        };
        match condition {
            Condition::Reconciling | Condition::Starting | Condition::Closed => {}
            Condition::Refilling => unreachable!("needs a replica; tested in `replica/holes.rs`"),
            Condition::FilesRemoved => unreachable!("tested in the engine's `removed_files.rs`"),
            Condition::Serving => node = self.start_node().await,
            Condition::NoStore => node.log = open(self.sim.platform(), config).await,
            Condition::Stopping => {
                node = self.start_node().await;
                node.log.end_waits();
            }
            Condition::OffsetsUnread => {
                inject(IoOp::Open, "consumer_offsets");
                node = self.start_node().await;
            }
            Condition::RestoredBackup => {
                node.ownership.restrictions.set_backup();
                node.log = open_at(&shared, default_location(), config).await;
            }
            Condition::Fenced => {
                node.ownership.restrictions.set_superseded();
                node.log = open_at(&shared, default_location(), config).await;
            }
            Condition::BehindBucket => {
                self.restore_disk(&older);
                node = self.start_node().await;
            }
            Condition::Diverged => {
                self.restore_disk(&older);
                self.start_store_outage(Duration::ZERO);
                node = self.open_node_without_claiming_bucket().await;
                self.append_segment(&node, &mut LogModel::default(), 3, 200).await;
                self.clear_store_faults();
                self.claim_bucket(&node).await.unwrap();
            }
            Condition::Poisoned => {
                node = self.start_node().await;
                self.sleep_secs(1).await;
                inject(IoOp::Write, ".log");
                append(&node.log, &batch(0, &[1]), Ack::Written);
            }
            Condition::JournalLost => {
                let journal = Journal::new(shared.clone(), |_| {});
                let why = std::io::Error::other("see `corelog-broker losses`");
                let replay =
                    Replay::default().in_doubt(IoError::new(IoOp::Read, "journal", why).into());
                journal.restore(default_location().incarnation, replay);
                let opening = Log::open_journaled(shared, journal, default_location(), config);
                node.log = opening.await.unwrap().0;
            }
            Condition::DirectoryLost => {
                self.restore_disk(&DiskSnapshot::new());
                node.log = Log::open_lost(shared, default_location(), config).await.unwrap().0;
            }
        }
        self.sleep_secs(10).await;
        (node, files)
    }

    async fn run_operation(&self, log: &Log, operation: Operation) -> Result<(), String> {
        fn stringify_error<T>(result: Result<T, impl ToString>) -> Result<(), String> {
            result.map(drop).map_err(|error| error.to_string())
        }
        match operation {
            Operation::Append => {
                let reply = append(log, &batch(0, &[1]), Ack::Durable);
                let _ = log.flush(Ack::Durable).await;
                stringify_error(reply.get().expect("a flush does not overtake an append"))
            }
            Operation::Poll => stringify_error(poll(log, From::Offset(20), 1, 1).await),
            Operation::Fetch => stringify_error(poll(log, From::Offset(0), 1, 1).await),
            Operation::LongRead => stringify_error(log.scrub(0, u64::MAX).await),
            Operation::ConfirmLoss => match poll(log, From::Offset(DAMAGED_OFFSET), 1, 1).await {
                Err(PollError::Corrupt { .. }) => Ok(()),
                Ok(_) => panic!("damage was served"),
                other => stringify_error(other),
            },
            Operation::AcceptLoss => {
                stringify_error(log.losses(LossQuery::Accept(DAMAGED_OFFSET..24)).await)
            }
            Operation::Trim => stringify_error(log.trim(10).await),
            Operation::Retain => {
                let trimmed = log.retain(Retention { expiry: None, sealed_bytes: Some(0) }).await;
                stringify_error(
                    trimmed.ok().filter(|it| it.segments > 0).ok_or("nothing was deleted"),
                )
            }
            Operation::Backup => stringify_error(log.snapshot().await),
            Operation::Maintain => {
                log.set_repair_source(Some(Arc::new(IntactRepairSource(
                    self.segment_with_one_byte_inverted().into(),
                ))));
                let _ = poll(log, From::Offset(DAMAGED_OFFSET), 1, 1).await;
                self.sim.clock().sleep(Duration::from_millis(400)).await;
                // A background repair has no caller to return an error to, so the partition's
                // condition is used as the error message.
                stringify_error(
                    (log.stats().repaired_segments == 1).then_some(()).ok_or(log.condition()),
                )
            }
            Operation::HandOver | Operation::Ready => {
                unreachable!("not partition operations; tested in the broker")
            }
        }
    }

    /// Returns the result of `work`, or `None` if it takes longer than half a second.
    async fn with_short_timeout<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        with_timeout(&self.sim, Duration::from_millis(500), work).await
    }
}

/// Runs `operation` in `condition`. Returns an error if the outcome differs from
/// `Condition::verdict`, or if the operation still fails after the action that `Condition::remedy`
/// recommends.
async fn check_operation_in_condition(
    world: &TestWorld,
    condition: Condition,
    operation: Operation,
) -> Result<(), String> {
    let (node, files) = world.start_node_in_condition(condition).await;
    assert_eq!(node.log.stats().condition, condition);
    let mut call = pin!(world.run_operation(&node.log, operation));
    let outcome = world.with_short_timeout(call.as_mut()).await;
    world.clear_store_faults();
    world.sim.disk().lift_all();
    let verdict = match (operation, condition.verdict(Operation::ConfirmLoss)) {
        // `Maintain` is tested with a repair, which looks for an intact copy in the bucket before
        // it uses the repair source. It therefore waits for the bucket whenever `ConfirmLoss` does.
        (Operation::Maintain, wait @ Verdict::Wait(_)) => wait.max(condition.verdict(operation)),
        _ => condition.verdict(operation),
    };
    let error = match (verdict, outcome) {
        (Verdict::Proceed, Some(Ok(()))) => return Ok(()),
        (Verdict::Wait(Event::BucketRead), None) => {
            world.claim_bucket(&node).await.unwrap();
            return call.await;
        }
        (Verdict::Fail(_), Some(Err(error))) => error,
        unexpected => return Err(format!("{unexpected:?}")),
    };
    let (advice, log) = match condition.remedy() {
        Remedy::Retry => ("retry", node.log.clone()),
        Remedy::Reopen if node.log.fault().is_some() => {
            ("reopen", node.log.reopen().await.unwrap().0)
        }
        remedy @ (Remedy::Reopen | Remedy::Operator) => {
            let _ = node.log.close().await;
            world.restore_disk(&files);
            let advice = match (remedy, condition) {
                (Remedy::Reopen, _) => "open it again",
                (_, Condition::NoStore) => "restart with --tier",
                _ => "`corelog-broker ",
            };
            (advice, world.start_node().await.log)
        }
    };
    world.sleep_secs(2).await;
    assert_eq!(log.condition(), Condition::Serving, "after {condition:?}");
    if error.contains(advice) { world.run_operation(&log, operation).await } else { Err(error) }
}

#[test]
fn every_operation_proceeds_waits_or_fails_as_specified_for_each_partition_condition() {
    use Operation::*;
    let mut wrong = Vec::new();
    for (position, &condition) in Condition::ALL.iter().enumerate() {
        assert_eq!(condition as usize, position);
        if let Condition::Refilling | Condition::FilesRemoved = condition {
            continue;
        }
        for operation in
            [Append, Poll, Fetch, LongRead, ConfirmLoss, AcceptLoss, Trim, Maintain, Backup]
        {
            let mut world = TestWorld::new();
            world.sim.run(world.create_damaged_log());
            world.config.local_bytes = u64::MAX;
            let result = world.sim.run(check_operation_in_condition(&world, condition, operation));
            wrong.extend(result.err().map(|why| format!("{condition:?}, {operation:?}: {why}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn an_outdated_directory_does_not_reuse_offsets_that_the_bucket_holds() {
    for (segments, has_manifest) in [(0, true), (1, true), (1, false)] {
        TestWorld::new().run(async |world| {
            let (node, mut model) = world.start_with_evicted_segments(segments).await;
            let older = world.snapshot_disk();
            world.append_segment(&node, &mut model, 5, 1_000).await;
            node.log.close().await.unwrap();
            world.restore_disk(&older);
            (!has_manifest).then(|| world.remove_object(&manifest_key(3)));
            let node = world.open_node_without_claiming_bucket().await;
            let first = append(&node.log, &batch(0, &[1]), Ack::Appended);
            world.sleep_secs(1).await;
            world.claim_bucket(&node).await.unwrap();
            world.sleep_secs(1).await;
            let error = first.get().unwrap().unwrap_err().to_string();
            assert!(error.contains("corelog-broker tier take-over"));
            world.start_store_outage(Duration::ZERO);
            world.sleep_secs(60).await;
            assert_eq!(node.log.condition(), Condition::BehindBucket, "an outage proves nothing");
        });
    }
}

#[test]
fn with_a_hung_store_an_append_and_close_wait_5_s_only_in_the_first_log_a_shard_opens() {
    TestWorld::new().run(async |world| {
        let node = world.start_with_evicted_segments(1).await.0;
        node.log.close().await.unwrap();
        world.start_store_outage(Duration::from_secs(600));
        for (offset, seconds) in [(10, 5), (11, 0)] {
            let began = world.sim.clock().elapsed();
            let shared = node.shared.clone();
            let log = open_at(&shared, default_location(), LogConfig::default()).await;
            let reply = append(&log, &batch(0, &[1]), Ack::Appended);
            log.close().await.unwrap();
            let waited = (world.sim.clock().elapsed() - began).as_secs();
            assert_eq!((reply.ok().unwrap().base_offset, waited), (offset, seconds));
        }
    });
}

#[test]
fn a_poll_of_a_poisoned_partition_does_not_wait_for_the_bucket_manifest() {
    TestWorld::new().run(async |world| {
        world.create_closed_log_with_evicted_segments(1).await;
        world.delete_local_file("tier-manifest");
        let log = world.open_node_without_claiming_bucket().await.log;
        world.sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        world.run_operation(&log, Operation::Append).await.unwrap_err();
        let error =
            world.with_short_timeout(poll(&log, From::First, 1, 1)).await.unwrap().err().unwrap();
        assert_eq!(error.condition(), Some(Condition::Poisoned));
        world.run_operation(&log.reopen().await.unwrap().0, Operation::Fetch).await.unwrap();
    });
}

#[test]
fn a_timestamp_lookup_in_a_damaged_segment_waits_for_reconciliation_with_the_bucket() {
    TestWorld::new().run(async |world| {
        world.create_damaged_log().await;
        let node = world.open_node_without_claiming_bucket().await;
        let before = poll_one(&node.log, From::Offset(20)).await;
        let time = From::Timestamp(before.batches()[0].header().base_timestamp + 1);
        world.run_operation(&node.log, Operation::ConfirmLoss).await.unwrap();
        // Keep reconciliation from finishing: it has to open this segment to get its size. Polls
        // are not affected, because they have the file open already.
        fail_all(&world.sim, errno::EIO, IoOp::Open, "20.log");
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(2).await;
        assert_eq!(node.log.condition(), Condition::Reconciling);
        let mut lookup = pin!(poll(&node.log, time, 1, 1));
        assert!(world.with_short_timeout(lookup.as_mut()).await.is_none(), "it waits");
        world.sim.disk().lift_all();
        assert!(matches!(lookup.await, Err(PollError::Corrupt { .. })));
    });
}

#[test]
fn a_close_aborts_scrubs_and_loss_queries_that_wait_for_an_unresponsive_store() {
    TestWorld::new().run(async |world| {
        let log = world.start_with_evicted_segments(3).await.0.log;
        world.start_store_outage(Duration::from_secs(600));
        let searches =
            [Operation::LongRead, Operation::AcceptLoss].map(|it| world.run_operation(&log, it));
        let mut searches = pin!(corelog_io::task::join_all(searches));
        assert_eq!(world.with_short_timeout(searches.as_mut()).await, None);
        log.close().await.unwrap();
        assert!(world.with_short_timeout(searches).await.unwrap().iter().all(Result::is_err));
    });
}

/// Creates a directory with one batch, whose bucket has that batch and later ones.
async fn create_directory_older_than_bucket(world: &TestWorld) {
    let node = world.start_node().await;
    world.run_operation(&node.log, Operation::Append).await.unwrap();
    node.log.close().await.unwrap();
    let older = world.snapshot_disk();
    let node = world.start_node().await;
    world.append_segment(&node, &mut LogModel::default(), 5, 1_000).await;
    node.log.close().await.unwrap();
    world.restore_disk(&older);
}

#[test]
fn an_outdated_directory_is_detected_after_a_store_outage_ends() {
    let mut world = TestWorld::new();
    world.sim.run(create_directory_older_than_bucket(&world));
    world.config.seal_after = None;
    world.sim.run(async {
        world.start_store_outage(Duration::ZERO);
        let node = world.open_node_without_claiming_bucket().await;
        world.sleep_secs(10).await;
        world.clear_store_faults();
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(1).await;
        assert_eq!(node.log.condition(), Condition::BehindBucket);
    });
}

#[test]
fn a_fenced_directory_does_not_reuse_offsets_that_the_bucket_holds() {
    for (has_outage, is_outdated) in [(false, true), (true, true), (true, false)] {
        TestWorld::new().run(async |world| {
            match is_outdated {
                true => create_directory_older_than_bucket(world).await,
                false => drop(world.create_closed_log_with_published_segments().await),
            }
            world.bucket_owner.update(|owner| Owner { sequence: owner.sequence - 1, ..owner });
            has_outage.then(|| world.start_store_outage(Duration::ZERO));
            let node = world.open_node_without_claiming_bucket().await;
            world.sleep_secs(1).await;
            world.clear_store_faults();
            assert!(matches!(world.claim_bucket(&node).await, Err(TierError::Fenced)));
            world.sleep_secs(10).await;
            let refusal = world.run_operation(&node.log, Operation::Append).await.err();
            let expected = if is_outdated { Condition::BehindBucket } else { Condition::Fenced };
            assert_eq!(refusal, Some(expected.to_string()), "outage: {has_outage}");
        });
    }
}

#[test]
fn a_read_only_node_refuses_to_mark_offsets_as_lost_if_the_bucket_may_hold_them() {
    TestWorld::new().run(async |world| {
        create_directory_older_than_bucket(world).await;
        let node = world.open_node_without_claiming_bucket().await;
        node.ownership.set_read_only();
        world.sim.disk().overwrite(log_file(0), 260, b"damage").unwrap();
        assert!(node.log.losses(LossQuery::Accept(0..1)).await.unwrap()[0].is_uncertain);
        assert_eq!(node.log.losses(LossQuery::Accepted).await.unwrap(), []);
    });
}

#[test]
fn a_poll_of_a_missing_file_during_an_outage_reports_the_outage() {
    TestWorld::without_eviction().run(async |world| {
        let log = world.start_with_published_segments().await.0.log;
        world.start_store_outage(Duration::ZERO);
        world.sim.disk().delete(log_file(0)).unwrap();
        let error = world.run_operation(&log, Operation::Fetch).await.unwrap_err();
        assert!(error.contains("check the object store"), "{error}");
    });
}

#[test]
fn retention_deletes_segments_only_in_partition_states_that_allow_retention() {
    for &condition in Condition::ALL {
        if let Condition::Refilling | Condition::FilesRemoved = condition {
            continue;
        }
        TestWorld::new().run(async |world| {
            world.create_damaged_log().await;
            let log = world.start_node_in_condition(condition).await.0.log;
            set_policy_with(&log, |policy| policy.ignore_consumers = true);
            let has_deleted = world.run_operation(&log, Operation::Retain).await.is_ok();
            let is_allowed = condition.verdict(Operation::Retain) == Verdict::Proceed;
            assert_eq!(has_deleted, is_allowed, "{condition:?}");
        });
    }
}

#[test]
fn retention_during_an_outage_waits_only_if_consumer_offsets_must_be_restored() {
    for (has_consumer, is_damaged) in [(false, false), (true, false), (true, true)] {
        TestWorld::new().run(async |world| {
            let log = world.start_with_evicted_segments(3).await.0.log;
            if has_consumer {
                log.store_offset(consumer(1), 15, Ack::Durable).await.unwrap();
            }
            world.sleep_secs(70).await;
            log.close().await.unwrap();
            let disk = world.sim.disk();
            let file = partition_file("consumer_offsets");
            has_consumer.then(|| disk.delete(&file).unwrap());
            is_damaged.then(|| disk.put(&file, &[7; 8192]).unwrap());
            for (run, is_store_down) in [true, true, true, false].into_iter().enumerate() {
                if is_store_down {
                    world.start_store_outage(Duration::ZERO)
                } else {
                    world.clear_store_faults()
                }
                let node = world.open_node_without_claiming_bucket().await;
                assert_eq!(world.claim_bucket(&node).await.is_err(), is_store_down);
                world.sleep_secs(10).await;
                let _ = world.run_operation(&node.log, Operation::Retain).await;
                let expected = match (has_consumer, is_store_down) {
                    (false, _) => 30,
                    (true, true) => 0,
                    (true, false) => 10,
                };
                assert_eq!(node.log.watermarks().start(), expected, "damaged: {is_damaged}");
                if has_consumer && run == 1 {
                    // Storing another consumer's offset writes a valid offsets file, from which the
                    // lost offset of consumer 1 is still missing.
                    node.log.store_offset(consumer(2), 29, Ack::Durable).await.unwrap();
                }
                node.log.close().await.unwrap();
                let is_partial = disk.exists(file.with_extension("partial"));
                assert_eq!(is_partial, has_consumer && is_store_down && run > 0);
            }
        });
    }
}

#[test]
fn unreadable_consumer_offsets_that_prove_damaged_are_restored_from_the_bucket() {
    TestWorld::new().run(async |world| {
        let log = world.start_with_evicted_segments(3).await.0.log;
        log.store_offset(consumer(1), 15, Ack::Durable).await.unwrap();
        world.sleep_secs(70).await;
        log.close().await.unwrap();
        let disk = world.sim.disk();
        disk.put(partition_file("consumer_offsets"), &[7; 8192]).unwrap();
        disk.inject(Fault::fail(errno::EIO).of(IoOp::Open).on("consumer_offsets"));
        let node = world.start_node_and_wait(70).await;
        let _ = world.run_operation(&node.log, Operation::Retain).await;
        assert_eq!(node.log.watermarks().start(), 10);
    });
}

#[test]
fn the_buckets_consumer_offsets_do_not_undo_a_rewind_in_a_reopen_with_a_damaged_file() {
    TestWorld::new().run(async |world| {
        let log = world.start_with_evicted_segments(3).await.0.log;
        log.store_offset(consumer(1), 15, Ack::Durable).await.unwrap();
        world.sleep_secs(70).await;
        world.start_store_outage(Duration::ZERO);
        log.store_offset(consumer(1), 5, Ack::Durable).await.unwrap();
        let disk = world.sim.disk();
        disk.inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        world.run_operation(&log, Operation::Append).await.unwrap_err();
        disk.put(partition_file("consumer_offsets"), &[7; 8192]).unwrap();
        let log = log.reopen().await.unwrap().0;
        world.clear_store_faults();
        world.sleep_secs(70).await;
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(5));
    });
}

#[test]
fn a_retention_pass_names_the_reason_for_which_a_condition_makes_it_wait() {
    use RetentionWait::{BucketDiffers, BucketUnread, NotOwner, OffsetsUnknown};
    for (condition, wait) in [
        (Condition::Serving, None),
        (Condition::Reconciling, Some(BucketUnread)),
        (Condition::Starting, Some(BucketUnread)),
        (Condition::OffsetsUnread, Some(OffsetsUnknown)),
        (Condition::RestoredBackup, Some(NotOwner)),
        (Condition::Fenced, Some(NotOwner)),
        (Condition::Diverged, Some(BucketDiffers)),
        (Condition::BehindBucket, Some(BucketDiffers)),
        (Condition::Poisoned, Some(RetentionWait::Fault)),
        (Condition::JournalLost, Some(RetentionWait::Fault)),
        (Condition::DirectoryLost, Some(RetentionWait::Fault)),
    ] {
        TestWorld::new().run(async |world| {
            world.create_damaged_log().await;
            let (node, _) = world.start_node_in_condition(condition).await;
            let _ = node.log.retain(Retention { expiry: None, sealed_bytes: Some(1 << 30) }).await;
            assert_eq!(node.log.retention_wait(), wait, "{condition:?}");
        });
    }
}
