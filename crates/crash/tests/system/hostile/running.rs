//! Table-driven tests of disk faults under a running engine: what producers and consumers observe
//! during each fault and after it.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use corelog::error::{AppendError, storage};
use corelog::{Ack, BatchBuilder, Limits, Message, PartitionId, TopicConfig};
use corelog_crash::batch_generator::{BatchGenerator, BatchKey};
use corelog_crash::hostile::AffectedOccurrences::{From, Nth};
use corelog_crash::hostile::{FaultResponse, FileRole, Op, Rule, TrafficCounts};
use corelog_testkit::wait::{WAIT_TIMEOUT, until};
use libc::{EAGAIN, EDQUOT, EINTR, EIO, EMFILE, ENOSPC, EROFS};

use super::support::{
    NO_FSYNC_TOPIC, RunningEngine, builder, create_topics, untriggered_fault_rules,
};
use crate::mounted_disk::{fail, hang, mount_disk};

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

/// Applies `rules` to partition 0 of both topics, between two healthy periods. Those partitions must
/// show `effect`, and no other. Then verifies all data.
fn run_scenario(rules: &[Rule], effect: FaultEffect) {
    let rules = Vec::from_iter(rules.iter().map(|rule| rule.in_partition(0)));
    let names: Vec<_> = rules.iter().map(Rule::to_string).collect();
    let name = names.join(" + ");
    println!("{name}");
    let mounted = mount_disk();
    let _watch = mounted.disk.start_watchdog(Duration::from_secs(150), name.clone());
    let running = RunningEngine::start(&mounted.mount_point, 1);
    let healthy = running.wait_for_progress(4);
    let outcome =
        healthy.and_then(|()| inject_and_await_effects(&rules, effect, &running, &mounted.disk));
    // Release all hung operations, even if the scenario has failed.
    mounted.disk.clear_faults();
    running.traffic.allow_reopen(true);
    let after = outcome.and_then(|()| running.wait_for_progress(4));
    if let Err(stalled) = after {
        let violation = running.traffic.stop().err();
        panic!("{name}:\n{stalled}\n{violation:?}");
    }
    for (id, counts) in running.traffic.counts() {
        let effect = expected_effect(effect, id);
        let messages = running.traffic.error_messages(id);
        assert_eq!(counts.poisoned > 0, effect == Poisoned, "{name}: {id}: {counts:?}");
        assert_eq!(counts.reopened > 0, effect == Poisoned, "{name}: {id}: {counts:?}");
        assert_eq!(counts.refused > 0, effect == AppendsRejected, "{name}: {id}: {counts:?}");
        if effect != PollErrors {
            assert_eq!(counts.poll_errors, 0, "{name}: {id}: {messages:?}");
        }
        if matches!(effect, Poisoned | AppendsRejected | PollErrors) {
            assert_errors_are_actionable(&rules, id, &messages);
        }
    }
    running.stop_and_verify(&mounted.mount_point);
}

/// Returns the effect that the scenario must have on partition `id`.
fn expected_effect(effect: FaultEffect, id: PartitionId) -> FaultEffect {
    if id.partition == 0 { effect } else { Unaffected }
}

/// Injects the faults, and waits until every partition has shown its expected effect.
fn inject_and_await_effects(
    rules: &[Rule],
    effect: FaultEffect,
    running: &RunningEngine,
    disk: &corelog_crash::hostile::FuseDisk,
) -> Result<(), String> {
    running.traffic.allow_reopen(false);
    disk.inject_faults(rules);
    let seen = |id: PartitionId, new: &TrafficCounts| match expected_effect(effect, id) {
        Unaffected => new.shows_progress(6),
        AppendsRejected => new.refused >= 3 && new.polls >= 3,
        // This happens once, and possibly before the counting of `new` begins.
        Poisoned => running.traffic.counts().iter().any(|it| it.0 == id && it.1.poisoned >= 1),
        PollErrors => new.poll_errors >= 2 && new.acked.iter().all(|acked| *acked >= 3),
        Blocked => true,
    };
    running.wait_for_counts(|id, new| seen(id, new) && untriggered_fault_rules(disk).is_empty())?;
    // While the faults are still active, unaffected partitions and operations must keep making
    // progress.
    running.wait_for_counts(|id, new| match expected_effect(effect, id) {
        Unaffected => new.shows_progress(3),
        AppendsRejected | Poisoned => new.polls >= 3,
        PollErrors => new.acked.iter().all(|acked| *acked >= 1),
        Blocked => true,
    })
}

/// Asserts that an error message names each injected OS error, the partition's path and a remedy.
fn assert_errors_are_actionable(rules: &[Rule], id: PartitionId, messages: &[String]) {
    let partition_path = format!("topics/{}/partitions/{}", id.topic, id.partition);
    let errors = rules.iter().filter_map(|rule| match rule.fault {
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

#[test]
fn failed_writes_and_syncs_poison_their_partition_and_no_other() {
    run_scenario(&[fail(Op::Write, FileRole::Log, EIO)], Poisoned);
    run_scenario(&[fail(Op::Write, FileRole::Log, ENOSPC).when(From(2))], Poisoned);
    run_scenario(&[fail(Op::Write, FileRole::Log, EDQUOT)], Poisoned);
    run_scenario(&[fail(Op::Write, FileRole::Log, EROFS)], Poisoned);
    run_scenario(&[fail(Op::Fdatasync, FileRole::Log, EIO)], Poisoned);
    run_scenario(&[fail(Op::SyncDir, FileRole::Dir, EIO)], Poisoned);
}

#[test]
fn interrupted_and_short_io_is_retried_transparently() {
    run_scenario(
        &[
            fail(Op::Write, FileRole::Log, EINTR).when(Nth(1)),
            fail(Op::Write, FileRole::Log, EAGAIN).when(Nth(2)),
            fail(Op::Read, FileRole::Log, EINTR).when(Nth(0)),
            fail(Op::Read, FileRole::Log, EAGAIN).when(Nth(1)),
        ],
        Unaffected,
    );
    run_scenario(&[Rule::new(Op::Read, FileRole::Log, FaultResponse::Short)], Unaffected);
    run_scenario(&[Rule::new(Op::Read, FileRole::Log, FaultResponse::Ragged)], Unaffected);
}

#[test]
fn lack_of_space_or_descriptors_rejects_appends_only_while_it_lasts() {
    run_scenario(&[fail(Op::Allocate, FileRole::Log, ENOSPC)], AppendsRejected);
    run_scenario(&[fail(Op::Allocate, FileRole::Log, EDQUOT)], AppendsRejected);
    run_scenario(&[fail(Op::Create, FileRole::Log, EMFILE)], AppendsRejected);
    run_scenario(&[fail(Op::Create, FileRole::Log, EROFS)], AppendsRejected);
    run_scenario(&[fail(Op::Create, FileRole::Log, ENOSPC)], AppendsRejected);
}

#[test]
fn index_and_manifest_write_errors_do_not_affect_appends_or_polls() {
    run_scenario(
        &[
            fail(Op::Write, FileRole::Index, ENOSPC).when(From(0)),
            fail(Op::Write, FileRole::Manifest, ENOSPC),
        ],
        Unaffected,
    );
    run_scenario(&[fail(Op::Create, FileRole::Index, EIO)], Unaffected);
    run_scenario(&[fail(Op::Write, FileRole::Manifest, EIO)], Unaffected);
}

#[test]
fn read_errors_fail_polls_but_do_not_affect_appends() {
    run_scenario(&[fail(Op::Read, FileRole::Log, EIO)], PollErrors);
}

/// Hangs of the log's `fdatasync` and `fallocate` are omitted. FUSE holds the inode's lock during
/// them, and io_uring's next write then blocks the submitting thread on that lock, unlike on other
/// file systems. They are tested on the simulated disk instead
/// (`crates/storage/tests/storage/fault/slow_io.rs`).
#[test]
fn a_hung_operation_blocks_only_its_own_partition() {
    run_scenario(&[hang(Op::Write, FileRole::Log)], Blocked);
    run_scenario(&[hang(Op::Read, FileRole::Log)], Blocked);
    run_scenario(&[hang(Op::Create, FileRole::Log)], Blocked);
    run_scenario(&[hang(Op::SyncDir, FileRole::Dir)], Blocked);
    run_scenario(&[hang(Op::Write, FileRole::Manifest)], Blocked);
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
    mounted.disk.inject_faults(&[fail(Op::Fdatasync, FileRole::Log, EIO).in_partition(0)]);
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
        mounted.disk.inject_faults(&[hang(Op::Write, FileRole::Log).in_partition(0)]);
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
