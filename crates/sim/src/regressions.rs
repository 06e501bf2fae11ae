//! Regression scenarios with fixed steps, which the tests in `tests/sim` call. They are not unit
//! tests, because a unit test binary would compile the generic storage code a second time.

use std::rc::Rc;
use std::time::Duration;

use corelog_io::sim::{Fault, Rng, errno};
use corelog_io::{IoOp, Platform, Spawn};
use corelog_shard::TopicSettings;
use corelog_storage::{Ack, Appended, LogConfig, Policy, Retention, SEGMENT_BYTES_MIN};

use crate::actors::{
    consumer_key, delete_segments, read_and_check_whole_log, record_append, record_append_outcome,
};
use crate::batches::{BatchSizes, ProducerBatch};
use crate::consumer_offset_and_trim_calls::ConsumerOffsetOutcome;
use crate::engine::Engine;
use crate::handle::AppendOutcome;
use crate::idle_checks::check_retention;
use crate::oracle::{Crash, OffsetValue};
use crate::params::{AccessPath, FaultParams, Params};
use crate::simulation::RunSettings;
use crate::world::World;
use crate::{Scenario, file_damage};

const SETTINGS: RunSettings = RunSettings { scenario: Scenario::Storage, seed: 1, events: 0 };
const LARGE_BATCHES: BatchSizes =
    BatchSizes { max_messages: 1, max_bytes: 10_000, large_one_in: 1 };

/// Returns a world whose first partition has three sealed segments, and a function that reopens
/// that partition.
fn world_with_sealed_segments() -> (Rc<World>, impl Fn(&Rc<World>)) {
    let rng = &mut Rng::new(1);
    let faults = FaultParams { io_errors: true, ..FaultParams::default() };
    let mut params = Params { pool_bytes: 64 << 20, faults, ..Params::random(rng) };
    let part = &mut params.partitions[0];
    part.access_path = AccessPath::Direct;
    part.config = LogConfig { segment_bytes: SEGMENT_BYTES_MIN, ..LogConfig::default() };
    part.retention = Retention { expiry: None, sealed_bytes: Some(1) };
    let setup = params.random_process_setup(rng);
    let world = World::new(SETTINGS, 1, params);
    let open = move |world: &Rc<World>| {
        world
            .sim
            .run(async { Engine::start(world, setup).open_partition(world, 0).await.unwrap() });
    };
    open(&world);
    append_until_segment_count(&world, 4, rng);
    (world, open)
}

/// Appends a durable batch to the first partition. The oracle does not learn the outcome.
fn append_batch(
    world: &World,
    sizes: BatchSizes,
    rng: &mut Rng,
) -> (usize, AppendOutcome<Appended>) {
    let batch = ProducerBatch::random(world.oracle(0).next_batch_number() as u64, sizes, rng);
    let (batch_number, bytes) = record_append(world, 0, batch, Ack::Durable);
    let append = async { world.handle(0).unwrap().append(bytes, Ack::Durable).await };
    (batch_number, world.sim.run(append))
}

fn append_until_segment_count(world: &World, count: usize, rng: &mut Rng) {
    while file_damage::segment_offsets_and_lengths(world, 0).len() < count {
        let (batch_number, outcome) = append_batch(world, LARGE_BATCHES, rng);
        record_append_outcome(world, 0, batch_number, outcome);
        assert_eq!(world.take_failure(), None);
    }
}

fn kill_process(world: &World) {
    world.sim.disk().process_kill(1);
    world.partitions[0].handle.take();
    world.oracle_mut(0).record_crash(Crash::Kill);
}

/// Panics if the oracle rejects a crash during the retention pass that ends a run.
pub fn check_crash_during_retention_pass() {
    let (world, open) = world_with_sealed_segments();
    let sim = &world.sim;
    let oracle = &world.partitions[0].oracle;
    sim.disk().inject(Fault::halt().of(IoOp::Remove).on(".log"));
    assert!(sim.run_until_halt(1 << 24, check_retention(&world, 0)).is_none());
    sim.disk().process_kill(1);
    oracle.borrow_mut().record_crash(Crash::Kill);
    open(&world);
    assert_eq!(world.take_failure(), None);
    assert!(oracle.borrow().start_offset() > 0, "the pass has moved the start");
}

/// Checks retention just after a pass has sealed an idle segment because of its age, on a disk that
/// takes `removal` to remove the file. Returns whether the check fails.
pub fn fails_retention_check_after_roll_by_age(removal: Duration) -> bool {
    let rng = &mut Rng::new(1);
    let mut params =
        Params { pool_bytes: 64 << 20, faults: FaultParams::default(), ..Params::random(rng) };
    let retention = Retention { expiry: Some(Duration::from_secs(2)), sealed_bytes: Some(0) };
    params.partitions.truncate(1);
    let part = &mut params.partitions[0];
    (part.access_path, part.retention) = (AccessPath::Client, retention);
    part.config = LogConfig::default();
    let setup = params.random_process_setup(rng);
    let world = World::new(SETTINGS, 1, params);
    let _engine = world.sim.run(async {
        let engine = Engine::start(&world, setup);
        engine.open_partition(&world, 0).await.unwrap();
        engine
    });
    let (batch_number, outcome) = append_batch(&world, LARGE_BATCHES, rng);
    record_append_outcome(&world, 0, batch_number, outcome);
    world.sim.disk().inject(Fault::delay(removal).of(IoOp::Remove).on(".log"));
    world.sim.run(async {
        let part = &world.partitions[0];
        part.oracle.borrow_mut().set_retention_rule(retention);
        part.has_retention_rule.set(true);
        let handle = world.handle(0).unwrap();
        let mut policy = Policy::default();
        policy.roll_by_age = true;
        handle.set_policy(policy);
        let settings = TopicSettings { retention, ..TopicSettings::default() };
        assert!(handle.try_send_topic_settings(&settings));
        let is_sealed = || file_damage::segment_offsets_and_lengths(&world, 0).len() > 1;
        for _ in (0..10_000).take_while(|_| !is_sealed()) {
            world.sleep_us(1_000).await;
        }
        assert!(is_sealed(), "the segment has expired");
        check_retention(&world, 0).await;
    });
    world.take_failure().is_some()
}

/// A deletion advances the log's start but fails to remove the files, and a consumer then stores an
/// offset below the new start. Panics if the oracle mistakes this for a deletion of unread
/// messages.
pub fn check_failed_deletion_advances_log_start() {
    let world = world_with_sealed_segments().0;
    let consumer = consumer_key(0);
    let oracle = &world.partitions[0].oracle;
    world.sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Remove).on(".log"));
    world.injected_faults.borrow_mut().record_error(IoOp::Remove, errno::EIO);
    world.sim.run(async {
        delete_segments(&world, 0, || u32::MAX).await;
        let attempt =
            oracle.borrow_mut().record_offset_update_attempt(consumer, OffsetValue::At(0), 0);
        let stored = world.handle(0).unwrap().store_offset(consumer, Some(0), Ack::Durable).await;
        assert!(matches!(stored, ConsumerOffsetOutcome::Ok(())), "{stored:?}");
        oracle.borrow_mut().record_offset_stored(consumer, attempt, true);
        delete_segments(&world, 0, || u32::MAX).await;
    });
    assert_eq!(world.take_failure(), None);
    assert!(
        oracle.borrow().start_offset() > 1,
        "the first deletion has passed the consumer's offset"
    );
}

/// Segments are deleted while the whole log is read, and one of them holds a batch that was never
/// acknowledged or polled. Panics if the oracle takes that batch's offsets for a gap.
pub fn check_deletion_during_whole_log_read() {
    let (world, open) = world_with_sealed_segments();
    let rng = &mut Rng::new(2);
    append_batch(&world, LARGE_BATCHES, rng);
    append_until_segment_count(&world, 6, rng);
    kill_process(&world);
    open(&world);
    world.sim.disk().inject(Fault::delay(Duration::from_secs(1)).of(IoOp::Read).on(".log"));
    world.sim.run(async {
        let operator = Rc::clone(&world);
        world.platform().spawn().spawn(async move {
            operator.sleep_us(10_000).await;
            delete_segments(&operator, 0, || u32::MAX).await;
        });
        read_and_check_whole_log(&world, 0, rng).await;
    });
    assert_eq!(world.take_failure(), None);
    assert_eq!(file_damage::segment_offsets_and_lengths(&world, 0).len(), 1);
}

/// The disk misdirects a write of recovery, which then runs out of space and walks the log again.
/// Panics if the oracle does not count that write as damage above the durable mark.
pub fn check_misdirected_write_during_recovery() {
    let (world, open) = world_with_sealed_segments();
    let oracle = &world.partitions[0].oracle;
    let rng = &mut Rng::new(2);
    // Recovery moves the mark into the last segment.
    kill_process(&world);
    open(&world);
    for _ in 0..8 {
        let sizes = BatchSizes { large_one_in: 1_000_000, ..LARGE_BATCHES };
        let (batch_number, outcome) = append_batch(&world, sizes, rng);
        record_append_outcome(&world, 0, batch_number, outcome);
    }
    let end = oracle.borrow().known_end_offset();
    kill_process(&world);
    world.sim.disk().inject(Fault::misdirect_write(1).on(".log"));
    // The second change of the file's length ends the rewrite.
    world.sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::SetLen).on(".log").from_nth(2));
    world.injected_faults.borrow_mut().record_error(IoOp::SetLen, errno::ENOSPC);
    open(&world);
    assert_eq!(world.take_failure(), None);
    assert!(oracle.borrow().known_end_offset() < end, "the write has damaged a batch");
}

/// A crash interrupts a purge before the directory is moved, and reads of its manifest then fail.
/// Panics if the old log is opened as the new incarnation's.
pub fn check_interrupted_purge_with_unreadable_manifest() {
    let (world, open) = world_with_sealed_segments();
    world.partitions[0].incarnation.update(|incarnation| incarnation + 1);
    kill_process(&world);
    world.sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Read).on("manifest").for_ever());
    world.injected_faults.borrow_mut().record_error(IoOp::Read, errno::EIO);
    open(&world);
    world.sim.run(read_and_check_whole_log(&world, 0, &mut Rng::new(2)));
    assert_eq!(world.take_failure(), None);
}
