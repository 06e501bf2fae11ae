//! Checks that memory stays within its limits while writes hang, and that the engine survives an
//! unwritable catalog.

use std::sync::Arc;
use std::time::Duration;

use corelog::error::AppendError;
use corelog::{Ack, Client, Limits, PartitionId, TopicConfig};
use corelog_crash::batch_generator::{BatchGenerator, BatchKey};
use corelog_crash::checker::small_limits;
use corelog_crash::hostile::{AffectedOccurrences, FileRole, Op};

use super::support::{RunningEngine, builder, create_topics};
use crate::mounted_disk::{fail, hang, mount_disk};

/// Endless appends to a partition whose writes hang must fail with `Busy` at the limits, instead of
/// using more memory. Another partition on the same shard works until then. Once the fault ends,
/// every append gets a response.
#[test]
fn a_hung_partition_uses_no_more_memory_than_the_limits_allow() {
    let mounted = mount_disk();
    let _watch = mounted.disk.start_watchdog(Duration::from_secs(100), "appends without end");
    let limits = Limits { client_bytes_in_flight: 8 << 20, ..small_limits() };
    let engine =
        builder(&mounted.mount_point).limits(limits.clone()).open().expect("a healthy disk");
    let client = engine.client();
    create_topics(&client);
    mounted.disk.inject_faults(&[hang(Op::Write, FileRole::Log).in_partition(0)]);
    let stuck = PartitionId::new(0, 0, 0);
    let free = PartitionId::new(0, 0, 2);
    let generator = BatchGenerator::new(5);
    let mut calls = Vec::new();
    let mut refused = 0;
    for nth in 0..20_000 {
        let batch = generator.batch(stuck, BatchKey::new(0, 0, nth));
        let call = engine.client().append(stuck, batch, Ack::Written);
        calls.push(call);
        if nth % 64 == 0 {
            let batch = generator.batch(free, BatchKey::new(0, 0, nth));
            let appended = engine.client().append(free, batch, Ack::Durable).wait();
            match appended {
                Ok(_) => {}
                // Cloned clients share their limits, so this partition's appends are rejected too.
                Err(AppendError::Busy) => refused += 1,
                Err(error) => panic!("{error}"),
            }
        }
        if refused > 0 {
            break;
        }
    }
    let memory = client.stats().wait().expect("shards answer").memory;
    assert!(memory.iter().all(|shard| shard.write_bytes <= limits.write_bytes), "{memory:?}");
    mounted.disk.clear_faults();
    let mut stored = 0;
    let mut busy = 0;
    for call in calls {
        match call.wait() {
            Ok(_) => stored += 1,
            Err(AppendError::Busy) => busy += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(stored > 0 && busy > 0, "{stored} stored, {busy} refused");
    engine.close_blocking().expect("nothing is wrong");
}

/// While the catalog is unwritable, changes fail without any visible effect, and the partitions
/// keep working. Changes work again as soon as the fault ends, without a restart. The next startup
/// finds exactly the acknowledged changes.
#[test]
fn catalog_changes_fail_during_write_errors_and_succeed_afterwards() {
    let mounted = mount_disk();
    let _watch = mounted.disk.start_watchdog(Duration::from_secs(100), "a catalog that fails");
    // The automatic journal is recorded in the catalog whenever the traffic first needs it, and that
    // commit could use up a fault that is injected only once.
    let running = RunningEngine::start_with(builder(&mounted.mount_point).journal(false), 6);
    let client = running.engine.client();
    let catalog = client.catalog();
    let name = |nth: usize, what: &str| format!("{what} {nth}");
    let on = |op, errno| fail(op, FileRole::Catalog, errno);
    let rule_sets = [
        vec![on(Op::Write, libc::EIO)],
        vec![on(Op::Write, libc::ENOSPC)],
        // The change is completely written to the file, but may not be durable.
        vec![on(Op::Fsync, libc::EIO), on(Op::Fdatasync, libc::EIO)],
        // A single failed write. The engine then rewrites the catalog to a new file, which the last
        // two rule sets make fail too.
        vec![on(Op::Write, libc::EIO).when(AffectedOccurrences::Nth(0))],
        vec![on(Op::Write, libc::EIO).when(AffectedOccurrences::Nth(0)), on(Op::Rename, libc::EIO)],
        vec![
            on(Op::Write, libc::EIO).when(AffectedOccurrences::Nth(0)),
            on(Op::Create, libc::EMFILE),
        ],
    ];
    let create = |name: &str| catalog.create_topic(0, name, TopicConfig::default()).wait();
    // Deleting a topic ends with a catalog commit in the background. A fault that is injected only
    // once could hit that commit instead of the change under test. So the rule sets with such
    // faults run first, and their topics are deleted later.
    let mut to_delete = Vec::new();
    for (nth, rules) in rule_sets.iter().enumerate().rev() {
        let is_lasting = rules.iter().any(|rule| rule.when == AffectedOccurrences::Always);
        let kept = name(nth, "kept");
        let doomed = name(nth, "goes");
        let lost = name(nth, "lost");
        create(&doomed).expect("the disk is healthy");
        mounted.disk.inject_faults(rules);
        let text = create(&lost).expect_err("it cannot be written").to_string();
        assert!(text.contains("catalog") && text.contains("os error"), "{rules:?}: {text}");
        if is_lasting {
            let error = catalog.delete_topic(0, &*doomed).wait().expect_err("the deletion fails");
            assert!(error.to_string().contains("os error"), "{rules:?}: {error}");
        }
        assert!(catalog.topic(0, &*doomed).is_some() && catalog.topic(0, &*lost).is_none());
        running.wait_for_progress(2).unwrap_or_else(|stalled| panic!("{stalled}"));
        mounted.disk.clear_faults();
        create(&kept).unwrap_or_else(|error| panic!("after the fault ended: {rules:?}: {error}"));
        to_delete.push((doomed, lost));
        for (doomed, lost) in
            to_delete.extract_if(.., |_| rules[0].when == AffectedOccurrences::Always)
        {
            catalog.delete_topic(0, &*doomed).wait().expect("and this works again");
            assert!(catalog.topic(0, &*doomed).is_none() && catalog.topic(0, &*lost).is_none());
        }
    }
    let names = |client: &Client| -> Vec<Arc<str>> {
        let topics = client.catalog().topics(0).expect("the stream is there");
        topics.into_iter().map(|topic| topic.name).collect()
    };
    let before = names(&client);
    drop(client);
    running.stop_and_verify(&mounted.mount_point);
    let engine = builder(&mounted.mount_point).open().expect("a healthy disk");
    assert_eq!(names(&engine.client()), before);
    assert_eq!(before.iter().filter(|name| name.starts_with("kept")).count(), rule_sets.len());
    engine.close_blocking().expect("nothing is wrong");
}
