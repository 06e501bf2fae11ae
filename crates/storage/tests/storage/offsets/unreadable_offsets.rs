//! Consumer offsets that cannot be read at startup. They are not treated as absent, and no segment
//! is deleted. Appends are refused, because an offset beyond the log's end would make new messages
//! count as consumed. The partition recovers by itself once the file can be read.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use super::{
    OFFSETS_FILE, RETRY_WAIT, closed_log_with_offset, fail_offsets_file_opens,
    lose_log_end_below_offset, offset_after_reopening,
};
use crate::common::*;
use corelog_format::{SLOT_LEN, checksum};
use corelog_storage::{ConsumerKey, Notice, Observer, OffsetError, OpenDamage};

fn append_and_get_error(log: &Log) -> Option<AppendError> {
    append(log, &batch(99, &[10]), Ack::Durable).get().expect("completed at once").err()
}

fn stored_offset(log: &Log, key: ConsumerKey) -> Option<u64> {
    log.consumer_offset(key).expect("the offsets are loaded")
}

#[test]
fn unreadable_offsets_are_retried_and_the_partition_resumes() {
    simulate(1, async |sim| {
        let (log, _) = filled_log(sim, 40).await;
        log.store_offset(consumer(1), 30, Ack::Durable).await.unwrap();
        log.close().await.unwrap();
        let segments = segment_offsets(sim);
        assert!(segments.len() > 2 && segments[1] <= 30, "{segments:?}");

        let fault = fail_offsets_file_opens(sim);
        let log = open(sim.platform(), small_segment_config()).await;
        sim.clock().sleep(Duration::from_secs(5)).await;
        let error = log.consumer_offset(consumer(1)).unwrap_err();
        assert!(matches!(error, OffsetError::Unreadable(_)), "{error}");
        let error = log.store_offset(consumer(1), 1, Ack::Durable).await.unwrap_err();
        assert!(matches!(error, OffsetError::Unreadable(_)), "{error}");
        let next = log.poll(query(From::Next(consumer(1)), 1, 1)).await.map(drop).unwrap_err();
        assert!(matches!(next, PollError::Offsets(_)), "{next}");
        assert_eq!(poll_one(&log, From::First).await.message_count, 1);
        let error = append_and_get_error(&log);
        assert!(matches!(error, Some(AppendError::Offsets(_))), "{error:?}");
        assert_eq!(log.stats().append_errors, 1);
        assert_eq!(log.delete_segments(9).await.unwrap().segments, 0, "the offsets are unknown");
        assert!(sim.disk().hits(fault) >= 5, "it was tried again");

        sim.disk().lift(fault);
        sim.clock().sleep(RETRY_WAIT).await;
        assert_eq!(stored_offset(&log, consumer(1)), Some(30));
        assert_eq!(append_one(&log, 40, 10).await, 40);
        assert!(log.delete_segments(9).await.unwrap().segments > 0);
        let opens = count_operations(sim, IoOp::Open, OFFSETS_FILE);
        sim.clock().sleep(Duration::from_secs(10)).await;
        assert_eq!(sim.disk().hits(opens), 0, "once is enough");
        log.close().await.unwrap();
    });
}

/// Like the test of the same name in `consumers.rs`, but the offsets cannot be read at startup.
/// They are clamped to the end that the log had at startup.
#[test]
fn an_offset_beyond_the_end_is_clamped_before_any_append() {
    for seed in 0..20 {
        let sim = lose_log_end_below_offset(seed, consumer(1));
        let last = sim.run(async {
            let fault = fail_offsets_file_opens(&sim);
            let log = open(sim.platform(), small_segment_config()).await;
            let last = log.readable_end() - 1;
            assert!(append_and_get_error(&log).is_some());
            // The offsets can be read now, but the clamped offset cannot be stored, because writes
            // to the file fail.
            sim.disk().lift(fault);
            let full = Fault::fail(errno::ENOSPC).of(IoOp::Write).on(OFFSETS_FILE);
            let full = (last < 39).then(|| sim.disk().inject(full.for_ever()));
            sim.clock().sleep(RETRY_WAIT).await;
            if let Some(full) = full {
                assert!(sim.disk().hits(full) > 0);
                assert!(append_and_get_error(&log).is_some());
                assert!(log.consumer_offset(consumer(1)).is_err());
                sim.disk().lift(full);
                sim.clock().sleep(RETRY_WAIT).await;
            }
            assert_eq!(stored_offset(&log, consumer(1)), Some(last.min(39)), "seed {seed}");
            append_batches(&log, 40..80, &[10], Ack::Written).await;
            last
        });
        sim.disk().process_kill(1);
        assert_eq!(offset_after_reopening(&sim, consumer(1)), Some(last.min(39)), "seed {seed}");
    }
}

/// Groups that were deleted while the offsets were unreadable do not block retention.
#[test]
fn groups_deleted_while_offsets_are_unreadable_lose_their_offsets() {
    let sim = Sim::new(3);
    sim.run(async {
        let log = log_with_messages(&sim, 10).await;
        let all = [ConsumerKey::group(1), ConsumerKey::group(2), consumer(1)];
        for key in all {
            log.store_offset(key, 4, Ack::Durable).await.unwrap();
        }
        log.close().await.unwrap();
        let fault = fail_offsets_file_opens(&sim);
        let log = open(sim.platform(), small_segment_config()).await;
        log.keep_groups(&Arc::from([2]), 3);
        sim.disk().lift(fault);
        sim.clock().sleep(RETRY_WAIT).await;
        assert_eq!(all.map(|key| stored_offset(&log, key)), [None, Some(4), Some(4)]);
        let error = log.store_offset(all[0], 4, Ack::Durable).await.unwrap_err();
        assert!(matches!(error, OffsetError::GroupIsGone { id: 1 }), "{error}");
        sim.clock().sleep(RETRY_WAIT).await;
    });
    sim.disk().process_kill(1);
    assert_eq!(offset_after_reopening(&sim, ConsumerKey::group(1)), None, "that is durable");
}

/// Idle handles are closed to free a descriptor for the offsets file, as for any other file.
#[test]
fn idle_handles_are_closed_to_open_the_offsets_file() {
    simulate(4, async |sim| {
        closed_log_with_offset(sim, 4).await;
        let limits = SharedLimits { cache_bytes: 0, ..SharedLimits::default() };
        let shared = Shared::new(sim.platform().clone(), limits);
        let other = Location { dir: partition_file("other"), ..default_location() };
        let other = open_at(&shared, other, small_segment_config()).await;
        append_batches(&other, 0..40, &[60_000], Ack::Durable).await;
        assert_eq!(poll_one(&other, From::First).await.message_count, 1);
        sim.disk().inject(Fault::fail(errno::EMFILE).of(IoOp::Open).on(OFFSETS_FILE));
        let log = open_at(&shared, default_location(), small_segment_config()).await;
        assert_eq!(stored_offset(&log, consumer(1)), Some(4), "without a second's delay");
        log.close().await.unwrap();
    });
}

/// A file written by a newer release is left unchanged, and reading it is not retried.
#[test]
fn an_offsets_file_from_a_newer_release_is_left_unchanged() {
    simulate(5, async |sim| {
        closed_log_with_offset(sim, 4).await;
        let path = partition_file(OFFSETS_FILE);
        let mut newer = sim.disk().contents(&path).unwrap();
        newer[16] = 3;
        let sum = checksum::xxh3(&newer[16..SLOT_LEN]);
        newer[8..16].copy_from_slice(&sum.to_le_bytes());
        sim.disk().put(&path, &newer).unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        let error = log.consumer_offset(consumer(1)).unwrap_err();
        assert!(matches!(error, OffsetError::Unreadable(_)), "{error}");
        assert!(matches!(append_and_get_error(&log), Some(AppendError::Offsets(_))));
        let opens = count_operations(sim, IoOp::Open, OFFSETS_FILE);
        sim.clock().sleep(Duration::from_secs(10)).await;
        assert_eq!(sim.disk().hits(opens), 0);
        log.close().await.unwrap();
        assert_eq!(sim.disk().contents(&path).unwrap(), newer);
    });
}

/// The partition is closed and reopened while the read is being retried. The observer is notified
/// of each failed startup read, and of the final result.
#[test]
fn a_close_does_not_wait_for_offset_read_retries_and_observers_learn_of_failed_reads() {
    struct NoticeRecorder(RefCell<Vec<String>>);
    impl Observer for NoticeRecorder {
        fn notice(&self, notice: &Notice<'_>) {
            let text = match notice {
                Notice::OffsetsUnread(error) => format!("unread: {:?}", error.op),
                Notice::OffsetsRead { damaged } => format!("read, damaged: {damaged}"),
                _ => return,
            };
            self.0.borrow_mut().push(text);
        }
    }
    simulate(6, async |sim| {
        closed_log_with_offset(sim, 4).await;
        let fault = fail_offsets_file_opens(sim);
        let recorder = Rc::new(NoticeRecorder(RefCell::default()));
        let shared = default_shared(sim).observed_by(recorder.clone());
        for pause_ms in [0, 10, 1_000] {
            let log = open_at(&shared, default_location(), LogConfig::default()).await;
            sim.clock().sleep(Duration::from_millis(pause_ms)).await;
            log.close().await.unwrap();
            assert!(matches!(append_and_get_error(&log), Some(AppendError::Closed)));
        }
        let log = open_at(&shared, default_location(), LogConfig::default()).await;
        sim.disk().lift(fault);
        // The file becomes corrupt before the next retry reads it.
        sim.disk().put(partition_file(OFFSETS_FILE), &[0xA5; 8192]).unwrap();
        sim.clock().sleep(RETRY_WAIT).await;
        assert_eq!(stored_offset(&log, consumer(1)), None);
        log.close().await.unwrap();
        let notices = recorder.0.take();
        assert_eq!(notices.len(), 5, "{notices:?}");
        assert!(notices[..4].iter().all(|text| text == "unread: Open"), "{notices:?}");
        assert_eq!(notices[4], "read, damaged: true");
    });
}

/// Returns a poisoned log in which consumer 1 has stored 3 in the file's first slot, and 7 in the second.
async fn poisoned_log_with_offset(sim: &Sim) -> Log {
    let log = log_with_messages(sim, 10).await;
    log.flush(Ack::Durable).await.unwrap();
    for offset in [3, 7] {
        log.store_offset(consumer(1), offset, Ack::Durable).await.unwrap();
    }
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
    append(&log, &batch(10, &[10]), Ack::Durable);
    log.flush(Ack::Durable).await.unwrap_err();
    log
}

#[test]
fn a_reopened_partition_replaces_a_damaged_offsets_file_once_the_disk_has_space() {
    let sim = Sim::new(1);
    sim.run(async {
        let log = poisoned_log_with_offset(&sim).await;
        for slot in [0, SLOT_LEN as u64] {
            sim.disk().flip_bit(partition_file(OFFSETS_FILE), slot + 20, 1).unwrap();
        }
        let full = fail_all(&sim, errno::ENOSPC, IoOp::Write, OFFSETS_FILE);
        let (log, report) = log.reopen().await.unwrap();
        assert_eq!((report.read_only, report.damage), (false, vec![OpenDamage::ConsumerOffsets]));
        assert_eq!(stored_offset(&log, consumer(1)), Some(7));
        sim.disk().lift(full);
        sim.clock().sleep(2 * RETRY_WAIT).await;
    });
    sim.disk().power_cut(1);
    assert_eq!(offset_after_reopening(&sim, consumer(1)), Some(7));
}

#[test]
fn a_reopened_partition_keeps_the_offsets_that_it_cannot_read_again() {
    for unreadable_bytes in [0..8192, 4096..8192] {
        let sim = Sim::new(1);
        sim.run(async {
            let log = poisoned_log_with_offset(&sim).await;
            let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(OFFSETS_FILE);
            sim.disk().inject(fault.over(unreadable_bytes.clone()).for_ever());
            let (log, report) = log.reopen().await.unwrap();
            assert!(!report.read_only, "{report:?}");
            assert_eq!(stored_offset(&log, consumer(1)), Some(7), "{unreadable_bytes:?}");
        });
        sim.disk().lift_all();
        sim.disk().power_cut(1);
        assert_eq!(offset_after_reopening(&sim, consumer(1)), Some(7), "{unreadable_bytes:?}");
    }
}
