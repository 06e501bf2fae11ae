//! Journals that an engine writes: closed, copied as a crash leaves them, and in use.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::{Ack, Engine, PartitionId};
use corelog_testkit::wait::until;
use serde_json::json;

use crate::engine::{
    JOURNAL_BYTES, append, open_engine, open_with_journal, store_group_offset, with_topic,
};
use crate::follow::FollowProcess;
use crate::journal::journal_report;
use crate::missing_data::run_with_blocked_stdout;
use crate::schema::run_json;
use crate::support::{PARTITION_DIR, ScratchDir, run};

fn open_with_topic(dir: &Path) -> Engine {
    with_topic(open_with_journal(dir, true), 2)
}

fn append_small(engine: &Engine, ack: Ack) {
    append(engine, 0, b"small", ack);
}

fn shown_offsets(dir: &Path) -> Vec<u64> {
    run("show --ndjson", dir, 0).numbers("base_offset")
}

#[test]
fn a_backlog_left_by_a_crash_is_reported_until_the_engine_is_reopened_and_closed() {
    let scratch = ScratchDir::new();
    let crashed = ScratchDir::new();
    let engine = open_with_topic(&scratch);
    (0..5).for_each(|_| append_small(&engine, Ack::Durable));
    store_group_offset(&engine, 4);
    assert_eq!(journal_report(&scratch, 0)["state"], "live");
    assert!(run("repair", &scratch, 3).err.contains("close the engine"));
    corelog_testkit::copy_consistent_snapshot(&scratch, &crashed);

    let verified = run_json("verify", &crashed, 0);
    let partition = &verified["partitions"][0];
    assert_eq!(partition["journal_only"]["last_offset"], 4, "{verified}");
    assert_eq!(partition["findings"], json!([]), "the stored offset is in the backlog");
    assert_eq!(shown_offsets(&crashed), [0, 1, 2, 3, 4]);
    run("repair", &crashed.join(PARTITION_DIR), 3);

    open_with_journal(&crashed, true).close_blocking().unwrap();
    assert!(!crashed.join("journal/0.journal").exists());
    assert_eq!(shown_offsets(&crashed), [0, 1, 2, 3, 4]);
    run("repair", &crashed, 0);
}

#[test]
fn a_catalog_that_is_older_than_the_journal_is_a_fault() {
    let scratch = ScratchDir::new();
    let crashed = ScratchDir::new();
    open_with_journal(&scratch, true).close_blocking().unwrap();
    let older = fs::read(scratch.join("catalog.redb")).unwrap();
    let engine = open_with_topic(&scratch);
    append_small(&engine, Ack::Durable);
    corelog_testkit::copy_consistent_snapshot(&scratch, &crashed);
    crashed.write_file("catalog.redb", &older);
    let out = run("verify", &crashed, 1).out;
    assert!(out.contains("older than the journals"), "{out}");
    assert!(Engine::builder(&*crashed).shards(1).open().is_err());
}

#[test]
fn a_missing_journal_that_the_catalog_lists_is_reported() {
    let running = ScratchDir::new();
    let scratch = ScratchDir::new();
    let _engine = open_with_topic(&running);
    corelog_testkit::copy_consistent_snapshot(&running, &scratch);
    run("verify", &scratch, 0);
    let assert_reported_missing = || {
        assert_eq!(journal_report(&scratch, 1)["state"], "lost");
        let out = run("verify", &scratch, 1).out;
        assert!(out.contains("the file is missing or empty"), "{out}");
    };
    scratch.write_file("journal/0.journal", b"");
    assert_reported_missing();
    fs::remove_dir_all(scratch.join("journal")).unwrap();
    assert_reported_missing();
}

#[test]
fn journal_wraparound_during_a_read_is_not_reported_as_damage() {
    /// Stops the producer even if an assertion fails.
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let scratch = ScratchDir::new();
    let engine = open_with_topic(&scratch);
    let is_stopped = AtomicBool::new(false);
    append_small(&engine, Ack::Durable);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| {
            while !is_stopped.load(Ordering::Relaxed) {
                append_small(&engine, Ack::Written);
            }
        });
        let mut checks = 0;
        let check = || {
            checks += 1;
            let report = journal_report(&scratch.join("journal"), 0);
            assert_eq!(report["faults"], json!([]));
            if checks <= 5 {
                let offsets = shown_offsets(&scratch);
                assert!(offsets.iter().copied().eq(0..offsets.len() as u64), "{offsets:?}");
            }
            (checks, report["head"]["start"].as_u64())
        };
        until("five laps", check, |(checks, at)| {
            *checks > 20 && *at > Some(5 * JOURNAL_BYTES as u64)
        });
    });
}

#[test]
fn follow_prints_each_message_once_while_a_journal_starts_wraps_and_is_replaced() {
    let scratch = ScratchDir::new();
    let mut engine = with_topic(open_engine(&scratch), 2);
    append_small(&engine, Ack::Written);
    let mut follower = FollowProcess::start(&scratch, &["--from", "start"]);
    follower.expect_offsets(0..1);
    let mut next = 1;
    for _ in 0..2 {
        engine.close_blocking().unwrap();
        engine = open_with_journal(&scratch, true);
        // The journal ring holds 48 writes, so the 110 appends overwrite records that the suspended
        // follower has not read. The large batches bypass the journal and roll the segment.
        for sizes in [&[5][..], &[5; 30], &[5; 30], &[5; 110], &[5], &[5, 600_000, 600_000, 5]] {
            follower.run_while_suspended(|| {
                sizes.iter().for_each(|it| append(&engine, 0, &vec![1; *it], Ack::Written))
            });
            follower.expect_offsets(next..next + sizes.len() as u64);
            next += sizes.len() as u64;
        }
        assert!(
            journal_report(&scratch, 0)["head"]["start"].as_u64() > Some(2 * JOURNAL_BYTES as u64)
        );
    }
    assert_eq!(follower.send_sigint_and_wait(), (Some(0), String::new()));
}

#[test]
fn follow_finds_the_journaled_messages_of_new_and_purged_partitions() {
    let scratch = ScratchDir::new();
    let engine = open_with_topic(&scratch);
    let client = engine.client();
    (0..5).for_each(|_| append_small(&engine, Ack::Written));
    let flags = [["--topic=t", "--tail=2"], ["--topic=t", "--from=3"]];
    let mut followers = flags.map(|flags| FollowProcess::start(&scratch, &flags));
    followers.iter_mut().for_each(|it| it.expect_offsets(3..5));
    let mut check = |partition, offset| {
        append(&engine, partition, &[1; 5], Ack::Written);
        followers.iter_mut().for_each(|it| it.expect_offsets(offset..offset + 1));
    };
    check(0, 5);
    check(1, 0);
    client.catalog().purge_topic("s", "t").wait().unwrap();
    check(0, 0);
    check(0, 1);
    for (code, err) in followers.map(FollowProcess::send_sigint_and_wait) {
        assert!(code == Some(0) && err.contains("restarting at offset 0"), "{err}");
    }
}

#[test]
fn follow_reports_offsets_trimmed_from_a_new_or_purged_partition() {
    for partition in [1, 0] {
        let scratch = ScratchDir::new();
        let engine = open_with_topic(&scratch);
        let client = engine.client();
        append_small(&engine, Ack::Written);
        let mut follower = FollowProcess::start(&scratch, &["--from", "start"]);
        follower.expect_offsets(0..1);
        follower.run_while_suspended(|| {
            if partition == 0 {
                client.catalog().purge_topic("s", "t").wait().unwrap();
            }
            (0..3).for_each(|_| append(&engine, partition, &vec![1; 600_000], Ack::Durable));
            client.delete_segments(PartitionId::new(0, 0, partition), 1).wait().unwrap();
        });
        follower.expect_offsets(2..3);
        let (code, err) = follower.send_sigint_and_wait();
        assert!(code == Some(1) && err.contains("offsets 0 to 1 were deleted"), "{code:?} {err}");
    }
}

#[test]
fn a_backlog_that_is_drained_under_a_slow_reader_is_read_from_the_segment() {
    let scratch = ScratchDir::new();
    let engine = Engine::builder(&*scratch).shards(1).journal(true).journal_above(0);
    let engine = with_topic(engine.journal_bytes(1 << 20).open().unwrap(), 2);
    let fill = |id, count| (0..count).for_each(|_| append(&engine, id, &[1; 300], Ack::Written));
    fill(0, 100);
    assert_eq!(journal_report(&scratch, 0)["partitions"][0]["journal_only"]["last_offset"], 99);
    let output =
        run_with_blocked_stdout("show --ndjson --payload text --partition 0", &scratch, || {
            let advance = || {
                fill(1, 100);
                journal_report(&scratch, 0)["head"]["start"].as_u64()
            };
            until("two laps", advance, |start| *start > Some(2 << 20));
        });
    assert_eq!(output.err, "");
    assert!(output.json_lines()[99]["journal"].is_null());
    assert_eq!(output.expect_exit(0).numbers("offset"), Vec::from_iter(0..100));
}
