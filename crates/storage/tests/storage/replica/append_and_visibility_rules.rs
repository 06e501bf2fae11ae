//! The rules for appends, visibility and truncation on a replica.

use corelog_storage::{LogError, OffsetError, PollQuery, TrimError};

use super::*;

#[test]
fn a_replica_stores_only_leader_batches_with_the_next_offset_and_a_later_timestamp() {
    let sim = Sim::new(1);
    let stored = sim.run(async {
        let (log, _) = open_replica(&sim).await;
        let stored = append_up_to(&log, 0, 2).await;
        let plain = batch(1, &[10]);
        for (partition, offset, time, expected) in [
            (PARTITION_ID + 1, 2, 5_000, "WrongPartition { expected: 7, found: 8 }"),
            (PARTITION_ID, 0, 5_000, "WrongOffset { expected: 2, found: 0 }"),
            (PARTITION_ID, 3, 5_000, "WrongOffset { expected: 2, found: 3 }"),
            (PARTITION_ID, 2, 1_000, "WrongTimestamp { last: 1000, found: 1000 }"),
            (PARTITION_ID, 2, 1 << 63, "WrongTimestamp { last: 1000, found: 9223372036854775808 }"),
        ] {
            let stamped = stamp_batch_header(&plain, partition, offset, time);
            let error = append_from_leader(&log, &stamped).await.unwrap_err();
            assert_eq!(format!("{error:?}"), expected);
        }
        let refused = append(&log, &plain, Ack::Appended);
        log.close().await.unwrap();
        assert!(matches!(refused.get(), Some(Err(AppendError::NotStamped))));
        stored
    });
    assert!(sim.disk().contents(log_file(0)).unwrap() == stored);
}

#[test]
fn local_timestamps_continue_above_a_future_timestamp_from_the_leader() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        let future = sim.clock().now_us() + 5_000_000;
        append_from_leader(&log, &stamp_batch_header(&batch(1, &[10]), PARTITION_ID, 0, future))
            .await
            .unwrap();
        let own = append_and_flush(&log, &batch(2, &[10]), Ack::Durable).await;
        assert_eq!((own.base_offset, own.base_timestamp), (1, future + 1));
    });
}

#[test]
fn polls_consumer_offsets_and_trims_are_limited_to_the_visible_end() {
    simulate(1, async |sim| {
        let (log, _) = open_replica(sim).await;
        append_up_to(&log, 0, 20).await;
        let served = async |from| {
            poll(&log, from, u32::MAX, 8 << 20)
                .await
                .map(|got| (got.message_count, got.next_offset))
        };
        assert_eq!(served(From::First).await.unwrap(), (0, 0));
        assert_eq!(log.trim(20).await.unwrap().start, 0);
        log.set_visible(9);
        log.set_visible(4);
        assert_eq!(served(From::Offset(6)).await.unwrap(), (3, 9));
        assert_eq!(served(From::Last(1)).await.unwrap(), (1, 9));
        assert_eq!(served(From::Timestamp(15_000)).await.unwrap(), (0, 9));
        assert!(log.poll_memory(query(From::Offset(18), 1, 1)).is_none());
        let hidden = log.store_offset(consumer(1), 9, Ack::Appended).await;
        assert!(matches!(hidden, Err(OffsetError::OutOfRange { last: Some(8), .. })));
        assert_eq!(log.trim(20).await.unwrap().start, 8);
        log.close().await.unwrap();
        let bounds = open_replica(sim).await.0.bounds();
        assert_eq!((bounds.start, bounds.visible, bounds.end), (8, 8, 20));
    });
}

#[test]
fn a_long_poll_ends_when_the_visible_end_moves() {
    simulate(1, async |sim| {
        let (log, _) = open_replica(sim).await;
        append_up_to(&log, 0, 2).await;
        let leader = log.clone();
        spawn_after(sim, Duration::from_secs(1), async move { leader.set_visible(1) });
        let began = sim.clock().now_us();
        let waiting = PollQuery { max_wait: Duration::from_secs(60), ..query(From::First, 9, 1) };
        assert_eq!(log.poll(waiting).await.unwrap().messages, 1);
        assert!(sim.clock().now_us() - began < 2_000_000);
    });
}

#[test]
fn a_replication_read_from_mid_batch_returns_the_whole_batch_from_memory_or_disk() {
    simulate(1, async |sim| {
        let (log, _) = open_replica(sim).await;
        append_up_to(&log, 0, 12).await;
        for offset in [1, 11] {
            let read = log.read_batches(query(From::Offset(offset), 1, 8 << 20)).await.unwrap();
            let pieces: Vec<&[u8]> = read.pieces.iter().map(AsRef::as_ref).collect();
            assert!(pieces.concat() == leader_batch(0, offset - 1), "{offset}");
            assert_eq!((read.first_offset, read.next_offset), (Some(offset - 1), offset + 1));
        }
    });
}

#[test]
fn a_refused_truncation_or_reset_changes_nothing() {
    simulate(1, async |sim| {
        let (log, _) = open_replica(sim).await;
        let stored = append_up_to(&log, 0, 12).await;
        log.set_visible(4);
        for (cut, expected) in [
            (Cut::Truncate(2), "Visible { offset: 2, visible: 4 }"),
            (Cut::Reset(3), "Visible { offset: 3, visible: 4 }"),
            (Cut::Truncate(5), "InsideBatch { offset: 5, start: 4, end: 6 }"),
            (Cut::Truncate(11), "InsideBatch { offset: 11, start: 10, end: 12 }"),
            (Cut::Truncate(13), "OutOfRange { offset: 13, start: 0, end: 12 }"),
        ] {
            assert_eq!(format!("{:?}", log.plan_cut(cut).await.unwrap_err()), expected);
        }
        log.set_visible(8);
        let snapshot = log.snapshot().await.unwrap();
        assert!(matches!(log.plan_cut(Cut::Truncate(10)).await, Err(LogError::BackupRunning)));
        assert!(matches!(log.trim(8).await, Err(TrimError::BackupRunning)));
        assert!(read_whole_log(&log).await == stored);
        drop(snapshot);
        assert_eq!(log.trim(8).await.unwrap().start, 8);
        assert_eq!(truncate_or_reset(&log, Cut::Truncate(10)).await.bounds().visible, 8);
    });
}

#[test]
fn a_truncated_follower_ends_up_with_the_same_files_as_its_leader() {
    let files = |sim: &Sim| files_except_manifest(sim.disk());
    for end in (0..=20).step_by(2) {
        let leader = Sim::new(1);
        let follower = Sim::new(2);
        for (sim, diverges_to) in [(&leader, end), (&follower, 20)] {
            sim.run(async {
                let (mut log, _) = open_replica(sim).await;
                append_up_to(&log, 0, diverges_to).await;
                if diverges_to > end {
                    log = truncate_or_reset(&log, Cut::Truncate(end)).await;
                }
                assert_eq!(log.bounds().last_timestamp, 1_000 * end.saturating_sub(1));
                append_up_to(&log, 1, 22).await;
                log.close().await.unwrap();
            });
        }
        assert!(files(&leader) == files(&follower), "truncated to {end}");
    }
}
