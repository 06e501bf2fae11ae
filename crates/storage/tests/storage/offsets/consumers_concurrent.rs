//! Consumer offsets combined with other activity: segment deletion, directory errors and reopening.

use super::{OFFSETS_FILE, offset_after_reopening};
use crate::common::*;
use corelog_storage::{OffsetError, PollQuery};

/// A consumer moves its offset back while a segment deletion is queued. The segments that it has
/// not read must stay.
#[test]
fn rewinding_a_consumer_stops_a_queued_deletion_from_removing_its_unread_segments() {
    simulate(13, async |sim| {
        let (log, _) = filled_log(sim, 80).await;
        sim.clock().sleep(Duration::from_secs(3)).await;
        let segments = segment_offsets(sim);
        log.store_offset(consumer(1), 79, Ack::Durable).await.unwrap();
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on("manifest"));
        let first = log.trim(segments[1]);
        sim.clock().sleep(Duration::from_millis(50)).await;
        assert_eq!(sim.disk().hits(stall), 1, "the trim is writing the manifest");
        let deleter = log.clone();
        let deleted = spawn_task(sim, async move { deleter.delete_segments(u32::MAX).await });
        sim.clock().sleep(Duration::from_millis(50)).await;
        log.store_offset(consumer(1), segments[1], Ack::Appended).await.unwrap();
        sim.disk().lift(stall);
        assert_eq!(first.await.unwrap().segments, 1);
        sim.clock().sleep(Duration::from_secs(1)).await;
        let deleted = deleted.take().expect("it has ended").unwrap();
        assert_eq!((deleted.start, deleted.segments), (segments[1], 0));
        assert_eq!(segment_offsets(sim), segments[1..]);
        log.close().await.unwrap();
    });
}

/// Other files share the partition's directory, and after a failed directory sync it is unknown
/// which of their entries are durable.
#[test]
fn a_failed_directory_sync_during_an_offset_store_poisons_the_partition() {
    let sim = Sim::new(14);
    sim.run(async {
        let log = log_with_messages(&sim, 10).await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
        let error = log.store_offset(consumer(1), 5, Ack::Durable).await.unwrap_err();
        assert!(matches!(error, OffsetError::Io(_)), "{error}");
        let refused = append(&log, &batch(1, &[10]), Ack::Appended).get().unwrap();
        assert!(refused.is_err(), "{refused:?}");
        let (log, _) = log.reopen().await.unwrap();
        log.store_offset(consumer(1), 6, Ack::Durable).await.unwrap();
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
    });
    sim.disk().power_cut(1);
    assert_eq!(offset_after_reopening(&sim, consumer(1)), Some(6));
}

/// The offsets file grows by being replaced with one that has larger slots. Here the rename
/// succeeds, but the directory sync fails for lack of a descriptor. When the table later shrinks,
/// it must not be written to the new file with the old slot length.
#[test]
fn the_offsets_file_is_recreated_after_a_partly_failed_growth() {
    let sim = Sim::new(15);
    sim.run(async {
        let log = log_with_messages(&sim, 10).await;
        for id in 0..250 {
            log.store_offset(consumer(id), 1, Ack::Appended).await.unwrap();
        }
        log.store_offset(consumer(0), 2, Ack::Durable).await.unwrap();
        let before = sim.disk().contents(partition_file(OFFSETS_FILE)).unwrap().len();
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Rename).on(OFFSETS_FILE));
        for id in 250..300 {
            log.store_offset(consumer(id), 1, Ack::Appended).await.unwrap();
        }
        let growing = log.store_offset(consumer(0), 3, Ack::Durable);
        while sim.disk().hits(stall) == 0 {
            sim.clock().sleep(Duration::from_millis(1)).await;
        }
        sim.disk().set_open_files_max(0);
        sim.disk().lift(stall);
        let error = growing.await.unwrap_err();
        assert!(matches!(error, OffsetError::Io(_)), "{error}");
        sim.disk().set_open_files_max(usize::MAX);
        assert!(sim.disk().contents(partition_file(OFFSETS_FILE)).unwrap().len() > before);
        for id in 100..300 {
            log.delete_offset(consumer(id), Ack::Appended).await.unwrap();
        }
        log.store_offset(consumer(0), 4, Ack::Durable).await.unwrap();
        log.store_offset(consumer(1), 5, Ack::Durable).await.unwrap();
    });
    sim.disk().process_kill(1);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert!(report.damage.is_empty(), "{report:?}");
        let stored_offsets =
            [0, 1, 2, 99, 100].map(|id| log.consumer_offset(consumer(id)).unwrap());
        assert_eq!(stored_offsets, [Some(4), Some(5), Some(1), Some(1), None]);
        log.close().await.unwrap();
    });
}

/// Writes a log of `messages` batches, which ends by a kill or a close. 18 batches fill a segment.
fn sim_after_previous_run(messages: u64, ack: Ack, killed: bool) -> Sim {
    let sim = Sim::new(messages);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        append_batches(&log, 0..messages, &[60_000], ack).await;
        if !killed {
            log.close().await.unwrap();
        }
    });
    sim.disk().process_kill(messages);
    sim
}

/// A log is reopened and more messages are appended. A consumer that polls with auto-commit gets
/// each message exactly once, wherever segments and blocks end (OFF-1 in `known-failures.md`).
#[test]
fn a_consumer_skips_no_message_after_reopening() {
    for (messages, killed) in (0..40).map(|n| (n % 20 + 10, n < 20)) {
        let sim = sim_after_previous_run(messages, Ack::Written, killed);
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            append(&log, &batch(messages, &[100]), Ack::Appended);
            let writer = log.clone();
            let clock = sim.clock().clone();
            sim.platform().spawn().spawn(async move {
                for tag in 1..6 {
                    clock.sleep(Duration::from_micros(700)).await;
                    append(&writer, &batch(messages + tag, &[100]), Ack::Appended);
                }
            });
            let mut served = Vec::new();
            let mut next = query(From::Next(consumer(1)), 3, 1 << 20);
            next.commit = Some(consumer(1));
            next.max_wait = Duration::from_secs(5);
            while served.len() < messages as usize + 6 {
                let polled = log.poll(next).await.unwrap();
                assert!(polled.messages > 0, "{served:?}");
                served.extend(polled.first_offset.unwrap()..polled.next_offset);
            }
            assert_eq!(served, (0..messages + 6).collect::<Vec<_>>(), "killed: {killed}");
            log.close().await.unwrap();
        });
    }
}

/// The first message after reopening wakes a waiting poll and is served from memory before it is
/// written, wherever in a block or segment the log ended.
#[test]
fn the_first_message_after_reopening_is_served_before_it_is_written() {
    for (messages, killed) in (0..20).map(|n| (n % 10 * 2 + 1, n < 10)) {
        let sim = sim_after_previous_run(messages, Ack::Durable, killed);
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
            let writer = log.clone();
            spawn_after(&sim, Duration::from_millis(50), async move {
                append(&writer, &batch(messages, &[100]), Ack::Appended);
            });
            let begun = sim.clock().now_us();
            let waiting_query = PollQuery {
                max_wait: Duration::from_secs(3_600),
                ..PollQuery::new(From::Offset(messages), 9, 1 << 20)
            };
            let polled = log.poll(waiting_query).await.unwrap();
            assert_eq!((polled.messages, polled.first_offset), (1, Some(messages)));
            let waited_us = sim.clock().now_us() - begun;
            assert!(waited_us < 1_000_000, "{waited_us} us, killed: {killed}");
            assert_eq!(log.watermarks().written(), messages, "it is not written yet");
            sim.disk().lift(stall);
            log.close().await.unwrap();
        });
    }
}

/// A failed offset store cleans up its temporary file. The partition must be poisoned before that:
/// otherwise a segment roll that completed during the cleanup would wrongly treat its new directory
/// entry as durable.
#[test]
fn a_failed_directory_sync_poisons_the_partition_before_the_temporary_file_is_removed() {
    let sim = Sim::new(14);
    let log = sim.run(log_with_messages(&sim, 10));
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
    sim.disk().inject(Fault::halt().of(IoOp::Open).on(".tmp").from_nth(2));
    let store = async { log.store_offset(consumer(1), 5, Ack::Durable).await };
    assert!(sim.run_until_halt(1 << 20, store).is_none());
    assert!(log.fault().is_some());
}
