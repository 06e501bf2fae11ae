//! Table-driven tests of disk faults under a running engine: what producers and consumers observe
//! during each fault and after it.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use corelog::error::{AppendError, storage};
use corelog::{Ack, BatchBuilder, Limits, Message, PartitionId, TopicConfig};
use corelog_crash::batch_generator::{BatchGenerator, BatchKey};
use corelog_crash::hostile::{
    AffectedOccurrences, FaultResponse, FileRole, Op, Rule, TrafficCounts,
};
use corelog_testkit::wait::{WAIT_TIMEOUT, until};

use super::support::{
    FSYNC_TOPIC, NO_FSYNC_TOPIC, RunningEngine, builder, create_topics, has_progressed,
    untriggered_fault_rules,
};
use crate::mounted_disk::mount_disk;

/// The effect of a fault on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultEffect {
    /// Producers and consumers are unaffected.
    Unaffected,
    /// Appends are rejected, and succeed again once the fault ends.
    AppendsRejected,
    /// Appends fail with `Poisoned` until the partition is reopened. Polls continue.
    Poisoned,
    /// Polls that must read from disk fail with the I/O error. Appends continue.
    PollErrors,
    /// Requests that need the disk wait until the fault ends.
    Blocked,
}
use FaultEffect::{AppendsRejected, Blocked, Poisoned, PollErrors, Unaffected};

struct FaultScenario {
    rules: Vec<Rule>,
    /// The effect on the targeted partitions in the topic without `enforce_fsync`.
    effect_on_no_fsync_topic: FaultEffect,
    effect_on_fsync_topic: FaultEffect,
}

fn scenario<const N: usize>(
    rules: [Rule; N],
    plain_effect: FaultEffect,
    fsync_effect: FaultEffect,
) -> FaultScenario {
    FaultScenario {
        rules: rules.to_vec(),
        effect_on_no_fsync_topic: plain_effect,
        effect_on_fsync_topic: fsync_effect,
    }
}

const fn fail_with_errno_rule(op: Op, kind: FileRole, errno: i32) -> Rule {
    Rule::new(op, kind, FaultResponse::Errno(errno)).in_partition(0)
}

const fn hang_rule(op: Op, kind: FileRole) -> Rule {
    Rule::new(op, kind, FaultResponse::Held { then: None }).in_partition(0)
}

/// Runs a scenario: a healthy period, the fault, and another healthy period. Then verifies all
/// data.
fn run_scenario(scenario: &FaultScenario) {
    let names: Vec<_> = scenario.rules.iter().map(Rule::to_string).collect();
    let name = names.join(" + ");
    println!("{name}");
    let mounted = mount_disk();
    let _watch = mounted.disk.start_watchdog(Duration::from_secs(150), name.clone());
    let running = RunningEngine::start(&mounted.mount_point, 1);
    let start = running.counts();
    let healthy = running.wait_for_counts(&start, |_, new| has_progressed(new, 4));
    let outcome =
        healthy.and_then(|()| inject_and_await_effects(scenario, &running, &mounted.disk));
    // Release all hung operations, even if the scenario has failed.
    mounted.disk.clear_faults();
    running.traffic.allow_reopen(true);
    let ended = running.counts();
    let after =
        outcome.and_then(|()| running.wait_for_counts(&ended, |_, new| has_progressed(new, 4)));
    if let Err(stalled) = after {
        let violation = running.traffic.stop().err();
        panic!("{name}:\n{stalled}\n{violation:?}");
    }
    for ((id, seen), counts) in running.counters.iter().zip(running.counts()) {
        let effect = expected_effect(scenario, *id);
        assert_eq!(counts.poisoned > 0, effect == Poisoned, "{name}: {id}: {counts:?}");
        assert_eq!(counts.reopened > 0, effect == Poisoned, "{name}: {id}: {counts:?}");
        assert_eq!(counts.refused > 0, effect == AppendsRejected, "{name}: {id}: {counts:?}");
        if effect != PollErrors {
            assert_eq!(counts.poll_errors, 0, "{name}: {id}: {:?}", seen.error_messages());
        }
        if matches!(effect, Poisoned | AppendsRejected | PollErrors) {
            assert_errors_are_actionable(scenario, *id, &seen.error_messages());
        }
    }
    running.stop_and_verify(&mounted.mount_point, true);
}

/// Returns the effect that the scenario must have on partition `id`.
fn expected_effect(scenario: &FaultScenario, id: PartitionId) -> FaultEffect {
    let about = |rule: &Rule| rule.partition.is_none_or(|number| number == id.partition);
    match scenario.rules.iter().any(about) {
        true if id.topic == FSYNC_TOPIC => scenario.effect_on_fsync_topic,
        true => scenario.effect_on_no_fsync_topic,
        false => Unaffected,
    }
}

/// Injects the faults, and waits until every partition has shown its expected effect.
fn inject_and_await_effects(
    scenario: &FaultScenario,
    running: &RunningEngine,
    disk: &corelog_crash::hostile::FuseDisk,
) -> Result<(), String> {
    running.traffic.allow_reopen(false);
    disk.inject_faults(&scenario.rules);
    let start = running.counts();
    let seen = |id: PartitionId, new: &TrafficCounts| match expected_effect(scenario, id) {
        Unaffected => has_progressed(new, 6),
        AppendsRejected => new.refused >= 3 && new.polls >= 3,
        Poisoned => new.poisoned >= 1,
        PollErrors => new.poll_errors >= 2 && new.acked.iter().all(|acked| *acked >= 3),
        Blocked => true,
    };
    running.wait_for_counts(&start, |id, new| {
        seen(id, new) && untriggered_fault_rules(disk).is_empty()
    })?;
    // While the faults are still active, unaffected partitions and operations must keep making
    // progress.
    let then = running.counts();
    running.wait_for_counts(&then, |id, new| match expected_effect(scenario, id) {
        Unaffected => has_progressed(new, 3),
        AppendsRejected | Poisoned => new.polls >= 3,
        PollErrors => new.acked.iter().all(|acked| *acked >= 1),
        Blocked => true,
    })
}

/// Asserts that an error message names each injected OS error, the partition's path and a remedy.
fn assert_errors_are_actionable(scenario: &FaultScenario, id: PartitionId, messages: &[String]) {
    let partition_path = format!("topics/{}/partitions/{}", id.topic, id.partition);
    let errors = scenario.rules.iter().filter_map(|rule| match rule.fault {
        FaultResponse::Errno(errno) | FaultResponse::Held { then: Some(errno) } => {
            Some(std::io::Error::from_raw_os_error(errno).to_string())
        }
        _ => None,
    });
    let actions = ["retry", "reopen", "poll again"];
    for error in errors {
        let is_reported = messages.iter().any(|text| {
            text.contains(&error)
                && text.contains(&partition_path)
                && actions.iter().any(|action| text.contains(action))
        });
        assert!(is_reported, "{error} at {partition_path}, and what to do: {messages:?}");
    }
}

fn run_scenarios(scenarios: &[FaultScenario]) {
    scenarios.iter().for_each(run_scenario);
}

#[test]
fn failed_writes_and_syncs_poison_their_partition_and_no_other() {
    run_scenarios(&[
        scenario([fail_with_errno_rule(Op::Write, FileRole::Log, libc::EIO)], Poisoned, Poisoned),
        scenario(
            [fail_with_errno_rule(Op::Write, FileRole::Log, libc::ENOSPC)
                .when(AffectedOccurrences::From(2))],
            Poisoned,
            Poisoned,
        ),
        scenario(
            [fail_with_errno_rule(Op::Write, FileRole::Log, libc::EDQUOT)],
            Poisoned,
            Poisoned,
        ),
        scenario([fail_with_errno_rule(Op::Write, FileRole::Log, libc::EROFS)], Poisoned, Poisoned),
        scenario(
            [fail_with_errno_rule(Op::Fdatasync, FileRole::Log, libc::EIO)],
            Poisoned,
            Poisoned,
        ),
        scenario([fail_with_errno_rule(Op::SyncDir, FileRole::Dir, libc::EIO)], Poisoned, Poisoned),
    ]);
}

#[test]
fn interrupted_and_short_io_is_retried_transparently() {
    run_scenarios(&[
        scenario(
            [
                fail_with_errno_rule(Op::Write, FileRole::Log, libc::EINTR)
                    .when(AffectedOccurrences::Nth(1)),
                fail_with_errno_rule(Op::Write, FileRole::Log, libc::EAGAIN)
                    .when(AffectedOccurrences::Nth(2)),
                fail_with_errno_rule(Op::Read, FileRole::Log, libc::EINTR)
                    .when(AffectedOccurrences::Nth(0)),
                fail_with_errno_rule(Op::Read, FileRole::Log, libc::EAGAIN)
                    .when(AffectedOccurrences::Nth(1)),
            ],
            Unaffected,
            Unaffected,
        ),
        scenario(
            [Rule::new(Op::Read, FileRole::Log, FaultResponse::Short).in_partition(0)],
            Unaffected,
            Unaffected,
        ),
        scenario(
            [Rule::new(Op::Read, FileRole::Log, FaultResponse::Ragged).in_partition(0)],
            Unaffected,
            Unaffected,
        ),
    ]);
}

#[test]
fn lack_of_space_or_descriptors_rejects_appends_only_while_it_lasts() {
    run_scenarios(&[
        scenario(
            [fail_with_errno_rule(Op::Allocate, FileRole::Log, libc::ENOSPC)],
            AppendsRejected,
            AppendsRejected,
        ),
        scenario(
            [fail_with_errno_rule(Op::Allocate, FileRole::Log, libc::EDQUOT)],
            AppendsRejected,
            AppendsRejected,
        ),
        scenario(
            [fail_with_errno_rule(Op::Create, FileRole::Log, libc::EMFILE)],
            AppendsRejected,
            AppendsRejected,
        ),
        scenario(
            [fail_with_errno_rule(Op::Create, FileRole::Log, libc::EROFS)],
            AppendsRejected,
            AppendsRejected,
        ),
        scenario(
            [fail_with_errno_rule(Op::Create, FileRole::Log, libc::ENOSPC)],
            AppendsRejected,
            AppendsRejected,
        ),
    ]);
}

#[test]
fn index_and_manifest_write_errors_do_not_affect_appends_or_polls() {
    run_scenarios(&[
        scenario(
            [
                fail_with_errno_rule(Op::Write, FileRole::Index, libc::ENOSPC)
                    .when(AffectedOccurrences::From(0)),
                fail_with_errno_rule(Op::Write, FileRole::Manifest, libc::ENOSPC),
            ],
            Unaffected,
            Unaffected,
        ),
        scenario(
            [fail_with_errno_rule(Op::Create, FileRole::Index, libc::EIO)],
            Unaffected,
            Unaffected,
        ),
        scenario(
            [fail_with_errno_rule(Op::Write, FileRole::Manifest, libc::EIO)],
            Unaffected,
            Unaffected,
        ),
    ]);
}

#[test]
fn read_errors_fail_polls_but_do_not_affect_appends() {
    run_scenarios(&[scenario(
        [fail_with_errno_rule(Op::Read, FileRole::Log, libc::EIO)],
        PollErrors,
        PollErrors,
    )]);
}

/// Hangs of the log's `fdatasync` and `fallocate` are omitted. FUSE holds the inode's lock during
/// them, and io_uring's next write then blocks the submitting thread on that lock, unlike on other
/// file systems. They are tested on the simulated disk instead
/// (`crates/storage/tests/storage/fault/slow_io.rs`).
#[test]
fn a_hung_operation_blocks_only_its_own_partition() {
    run_scenarios(&[
        scenario([hang_rule(Op::Write, FileRole::Log)], Blocked, Blocked),
        scenario([hang_rule(Op::Read, FileRole::Log)], Blocked, Blocked),
        scenario([hang_rule(Op::Create, FileRole::Log)], Blocked, Blocked),
        scenario([hang_rule(Op::SyncDir, FileRole::Dir)], Blocked, Blocked),
        scenario([hang_rule(Op::Write, FileRole::Manifest)], Blocked, Blocked),
    ]);
}

/// The scenarios above may hit the fault in any sync, such as a segment roll's. Here it hits the
/// very sync that an append waits for. That append must not be acknowledged, and afterwards it may
/// or may not be stored.
#[test]
fn an_append_whose_sync_fails_is_not_acknowledged() {
    let mounted = mount_disk();
    let _watch = mounted.disk.start_watchdog(Duration::from_secs(60), "a sync that fails");
    let engine = builder(&mounted.mount_point).sync_interval(None).open().expect("a healthy disk");
    let client = engine.client();
    create_topics(&client);
    let id = PartitionId::new(0, NO_FSYNC_TOPIC, 0);
    let generator = BatchGenerator::new(9);
    let append =
        |nth, ack| client.append(id, generator.batch(id, BatchKey::new(0, 0, nth)), ack).wait();
    append(0, Ack::Durable).expect("the disk is healthy");
    mounted.disk.inject_faults(&[fail_with_errno_rule(Op::Fdatasync, FileRole::Log, libc::EIO)]);
    append(1, Ack::Written).expect("nothing is synced for it");
    let error = append(2, Ack::Durable).expect_err("its sync fails");
    let poisoned = matches!(error, AppendError::Storage(storage::AppendError::Poisoned(_)));
    assert!(poisoned && error.to_string().contains("Input/output error"), "{error}");
    // The partition must stay poisoned after the fault ends, because a later successful sync would
    // not prove that the failed sync's data is durable.
    mounted.disk.clear_faults();
    append(3, Ack::Durable).expect_err("the partition waits to be reopened");
    let report = client.reopen_partition(id).wait().expect("the disk is healthy again");
    assert!(report.damage.is_empty(), "{report:?}");
    append(4, Ack::Durable).expect("it goes on");
    engine.close_blocking().expect("nothing is wrong");
}

/// When writes are slow, the shard tries other ways of submitting them. None of these may block the
/// shard's thread on the inode lock that a hung write holds.
#[test]
fn a_write_after_a_hung_one_never_blocks_the_shard() {
    let mounted = mount_disk();
    let _watch = mounted.disk.start_watchdog(Duration::from_secs(150), "writes after a hung one");
    // Disable periodic syncs, because on FUSE a sync also takes the inode lock.
    let builder = builder(&mounted.mount_point).sync_interval(None);
    let engine = builder.shards(1).limits(Limits::default()).open().unwrap();
    let client = engine.client();
    let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
    let stream = client.catalog().create_stream("s").wait().unwrap();
    client.catalog().create_topic(stream.id, "t", config).wait().unwrap();
    // Each batch fills whole blocks, so that a write need not wait for the previous one.
    let append = |partition, blocks: usize| {
        let mut batch = BatchBuilder::new();
        batch.push(Message::new(&vec![1; 4096 * blocks - 304])).unwrap();
        client.append(PartitionId::new(0, 0, partition), batch.finish().unwrap(), Ack::Written)
    };
    for round in 0..40 {
        mounted.disk.inject_faults(&[hang_rule(Op::Write, FileRole::Log)]);
        let first = append(0, 1);
        until("the write is held", || mounted.disk.stalled_op_count(), |held| *held > 0);
        let second = append(0, 300);
        // Hold the write long enough for it to count as slow.
        thread::sleep(Duration::from_millis(10));
        let other = append(1, 1);
        let (done, awaited) = mpsc::channel();
        thread::spawn(move || done.send(other.wait().is_ok()));
        let is_written = awaited.recv_timeout(WAIT_TIMEOUT);
        mounted.disk.clear_faults();
        assert_eq!(is_written, Ok(true), "round {round}");
        first.wait().and(second.wait()).unwrap();
    }
    engine.close_blocking().unwrap();
}
