//! Retention by age and by size, including with damaged segments and arbitrary producer timestamps.
//! Also tests how much disk space a log uses.

use crate::common::*;
use corelog_format::Message;
use corelog_io::align_up;
use corelog_storage::{Retention, RetentionWait};

const HOUR: Duration = Duration::from_secs(3_600);

fn age_based_retention(expiry: Duration) -> Retention {
    Retention { expiry: Some(expiry), ..Retention::default() }
}

/// Repeats retention passes, as a shard's retention task does, until one deletes nothing. Returns
/// the number of deleted segments.
async fn run_retention_to_completion(log: &Log, rule: Retention) -> usize {
    let mut dropped = 0;
    loop {
        match log.retain(rule).await.unwrap().segments {
            0 => return dropped,
            segments => dropped += segments,
        }
    }
}

/// Deletes the segments that are older than `expiry`, and returns their number.
async fn expire(log: &Log, expiry: Duration) -> usize {
    run_retention_to_completion(log, age_based_retention(expiry)).await
}

#[test]
fn segments_created_since_opening_expire_by_age() {
    simulate(1, async |sim| {
        let (log, mut model) = filled_log(sim, 100).await;
        let segments = segment_offsets(sim);
        assert_eq!(segments.len(), 6);
        // The age limit can be tested to the microsecond: segments sealed since the log was opened
        // need no disk read, so no simulated time passes during a retention pass.
        let first = log.sealed_segments().await[0];
        sim.clock().sleep(Duration::from_secs(60)).await;
        let age = Duration::from_micros(sim.clock().now_us() - first.last_timestamp);
        let tick = Duration::from_micros(1);
        let trimmed = log.retain(age_based_retention(age + tick)).await.unwrap();
        assert_eq!(trimmed.segments, 0, "not yet");
        assert_eq!(log.retain(age_based_retention(age)).await.unwrap().segments, 1, "at the limit");
        // The age limit can change between passes.
        assert_eq!(expire(&log, HOUR).await, 0);
        assert_eq!(expire(&log, Duration::from_secs(50)).await, 4);
        assert_eq!(segment_offsets(sim), segments[5..], "the active one stays");
        // Segments that are created later expire too.
        model.fill(&log, 40).await;
        assert_eq!(expire(&log, Duration::from_secs(50)).await, 0);
        sim.clock().sleep(Duration::from_secs(51)).await;
        assert_eq!(expire(&log, Duration::from_secs(50)).await, 2);
        assert_eq!(segment_offsets(sim).len(), 1);
    });
}

#[test]
fn the_active_segment_is_deleted_only_after_it_is_sealed() {
    let sim = Sim::new(2);
    let rule = Retention { sealed_bytes: Some(0), ..age_based_retention(Duration::from_secs(1)) };
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let first = append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        for _ in 0..3 {
            sim.clock().sleep(HOUR).await;
            assert_eq!(run_retention_to_completion(&log, rule).await, 0);
            let got = poll_one(&log, From::First).await;
            assert_eq!(got.batches()[0].header().base_timestamp, first.base_timestamp);
        }
        append_and_flush(&log, &batch(2, &[1 << 20]), Ack::Durable).await;
        append_and_flush(&log, &batch(3, &[10]), Ack::Durable).await;
        sim.clock().sleep(HOUR).await;
        let deleted = run_retention_to_completion(&log, rule).await;
        assert_eq!(deleted, 1, "it was sealed, and with it the first message");
        assert_eq!(poll(&log, From::First, 9, 1).await.unwrap().next_offset, 3);
        log.close().await.unwrap();
    });
}

/// One task applies retention to all partitions of a shard. Limiting the deletions per pass keeps
/// one partition from delaying the others for long.
#[test]
fn a_retention_pass_deletes_at_most_sixteen_segments() {
    let by_size = Retention { sealed_bytes: Some(3 << 20), ..Retention::default() };
    for (rule, left) in [(age_based_retention(HOUR), 0), (by_size, 2)] {
        simulate(9, async |sim| {
            let log = open(sim.platform(), small_segment_config()).await;
            append_batches(&log, 0..41, &[1 << 20], Ack::Durable).await;
            sim.clock().sleep(HOUR).await;
            assert_eq!(segment_offsets(sim).len(), 41, "each batch has a segment");
            for dropped in [16, 16, 8 - left, 0] {
                assert_eq!(log.retain(rule).await.unwrap().segments, dropped, "{rule:?}");
            }
            assert_eq!(segment_offsets(sim).len(), 1 + left);
            log.close().await.unwrap();
        });
    }
}

/// Origin timestamps are ten years ahead, in the wrong unit, zero or the maximum. Only the engine's
/// timestamps determine a message's age.
#[test]
fn producer_timestamps_do_not_affect_retention() {
    simulate(3, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        let now = sim.clock().now_us();
        let claims = [now + 10 * 365 * 86_400_000_000, now / 1_000_000, now / 1_000, 0, u64::MAX];
        for round in 0..90 {
            let payload = [round; 60_000];
            let claim = claims[usize::from(round) % 5];
            let bytes = batch_of(Message::new(&payload).id(1).origin_timestamp(claim));
            append_and_flush(&log, &bytes, Ack::Durable).await;
        }
        let sealed = segment_offsets(sim).len() - 1;
        assert!(sealed >= 4);
        sim.clock().sleep(HOUR - Duration::from_secs(60)).await;
        assert_eq!(expire(&log, HOUR).await, 0, "a minute is left");
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(expire(&log, HOUR).await, 0, "read from the files, too");
        sim.clock().sleep(Duration::from_secs(61)).await;
        assert_eq!(expire(&log, HOUR).await, sealed);
    });
}

#[test]
fn zeros_in_an_index_do_not_make_segments_expire_early() {
    for entries in [1, 2, 170, 171, 1_000] {
        for keeps in [true, false] {
            let sim = Sim::new(4);
            let model = write_closed_log(&sim, small_segment_config(), &[60_000; 80]);
            for first in segment_offsets(&sim) {
                let mut bytes = sim.disk().contents(index_file(first)).unwrap();
                bytes.truncate(if keeps { bytes.len() } else { 0 });
                bytes.resize(bytes.len() + 24 * entries, 0);
                sim.disk().put(index_file(first), &bytes).unwrap();
            }
            sim.run(async {
                let log = open(sim.platform(), small_segment_config()).await;
                sim.clock().sleep(HOUR).await;
                assert_eq!(expire(&log, 24 * HOUR).await, 0, "{entries} zeros, {keeps}");
                model.assert_matches(&log, &mut Rng::new(4)).await;
                sim.clock().sleep(24 * HOUR).await;
                assert_eq!(expire(&log, 24 * HOUR).await, 4, "{entries} zeros, {keeps}");
            });
        }
    }
}

/// In the middle of the log, one segment is empty, one is truncated and one cannot be opened.
#[test]
fn damaged_or_unreadable_segments_do_not_block_retention() {
    for by_age in [false, true] {
        let sim = Sim::new(5);
        let model = write_closed_log(&sim, small_segment_config(), &[60_000; 200]);
        let segments = segment_offsets(&sim);
        assert!(segments.len() > 8);
        sim.disk().truncate(log_file(segments[2]), 0).unwrap();
        sim.disk().truncate(log_file(segments[3]), 100).unwrap();
        let unreadable = file_name(&log_file(segments[5]));
        fail_all(&sim, errno::EACCES, IoOp::Open, &unreadable);
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            // A poll of such a segment reports the problem.
            for damaged in [2, 3] {
                let got = poll(&log, From::Offset(segments[damaged]), 1, 1).await;
                let Err(PollError::Corrupt { segment, .. }) = got else { panic!("{got:?}") };
                assert_eq!(segment, segments[damaged]);
            }
            let error = poll(&log, From::Offset(segments[5]), 1, 1).await.unwrap_err();
            assert!(error.to_string().contains(&unreadable), "{error}");

            let rule = match by_age {
                true => age_based_retention(HOUR),
                false => Retention { sealed_bytes: Some(2_500_000), ..Retention::default() },
            };
            if by_age {
                assert_eq!(run_retention_to_completion(&log, rule).await, 0, "nothing is old");
                sim.clock().sleep(HOUR).await;
            }
            let dropped = run_retention_to_completion(&log, rule).await;
            let left = segment_offsets(&sim);
            assert_eq!(left, segments[dropped..], "the oldest ones, without a hole");
            let bytes: u64 = log.sealed_segments().await.iter().filter_map(|one| one.bytes).sum();
            match by_age {
                true => assert_eq!(left.len(), 1, "all but the active one"),
                false => assert!(dropped > 5 && bytes <= 2_500_000, "{dropped}: {bytes} bytes"),
            }
            assert_eq!(log.watermarks().start(), left[0]);
            let got = poll_one(&log, From::Offset(0)).await;
            let first = got.batches()[0].first_offset();
            assert_eq!(first, left[0], "the damaged segments are deleted");
            assert_eq!(append_one(&log, 1, 10).await, model.end_offset());
        });
    }
}

/// Retention has deleted every sealed segment, and the active one is empty or holds one message.
/// Then the index and the manifest, which record the log's position, may be lost.
#[test]
fn an_expired_log_keeps_its_next_offset_even_without_index_or_manifest() {
    for empty in [false, true] {
        for lost in [&[][..], &["index"], &["manifest"], &["index", "manifest"]] {
            let sim = Sim::new(6);
            let mut next = sim.run(async {
                let log = open(sim.platform(), small_segment_config()).await;
                let mut model = LogModel::default();
                while segment_offsets(&sim).len() < 4 {
                    model.fill(&log, 1).await;
                }
                if empty {
                    append_and_flush(&log, &batch(9, &[1 << 20]), Ack::Durable).await;
                    sim.disk().set_capacity(sim.disk().used() + 8_192);
                    let refused = append(&log, &batch(9, &[100_000]), Ack::Durable);
                    log.flush(Ack::Durable).await.unwrap();
                    assert!(refused.get().unwrap().is_err());
                    sim.disk().set_capacity(u64::MAX);
                }
                sim.clock().sleep(HOUR).await;
                expire(&log, Duration::from_secs(1)).await;
                let marks = log.watermarks();
                assert_eq!(marks.appended() - marks.start(), u64::from(!empty));
                assert_eq!(segment_offsets(&sim), [marks.start()]);
                marks.appended()
            });
            for (round, is_power_cut) in [false, true, false].into_iter().enumerate() {
                crash(&sim, is_power_cut, round as u64);
                for path in sim.disk().files() {
                    let is_lost = |part: &&str| file_name(&path).contains(part);
                    if lost.iter().any(is_lost) {
                        sim.disk().delete(&path).unwrap();
                    }
                }
                sim.run(async {
                    let log = open(sim.platform(), small_segment_config()).await;
                    let context = format!("empty {empty}, without {lost:?}, round {round}");
                    assert_eq!(log.watermarks().appended(), next, "{context}");
                    assert_eq!(append_one(&log, 1, 10).await, next, "{context}");
                    next += 1;
                    if round == 1 {
                        log.close().await.unwrap();
                    }
                });
            }
            assert!(sim.disk().exists(manifest_path()));
        }
    }
}

#[test]
fn preallocation_is_bounded_by_the_segment_size() {
    const MAX_PAYLOAD_BYTES: u64 = 200_000;
    for (enforce_fsync, preallocate_segments) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let config = LogConfig { enforce_fsync, preallocate_segments, ..small_segment_config() };
        simulate(7, async |sim| {
            let log = open(sim.platform(), config.clone()).await;
            let mut rng = Rng::new(7);
            for _ in 0..120 {
                append_and_flush(&log, &random_batch(&mut rng, MAX_PAYLOAD_BYTES), Ack::Written)
                    .await;
                let firsts = segment_offsets(sim);
                let (active, sealed) = firsts.split_last().unwrap();
                let len = sim.disk().contents(log_file(*active)).unwrap().len() as u64;
                let most = config.segment_bytes + align_up(MAX_PAYLOAD_BYTES + 8 * 48 + 256);
                assert!(len <= most, "{config:?}: {len} bytes");
                assert!(!preallocate_segments || len >= config.segment_bytes, "{len} bytes");
                for first in sealed {
                    let file = sim.disk().contents(log_file(*first)).unwrap();
                    let rest = file.len() as u64 - end_of_batches(&file).0;
                    assert_eq!(rest, 0, "a sealed file holds its batches and nothing else");
                }
            }
            assert!(segment_offsets(sim).len() > 5);
            log.close().await.unwrap();
        });
    }
    check_disk_usage_of_idle_partitions();
}

/// Asserts that a new partition uses disk space only for its manifest, and that a small append adds
/// only the first preallocation step.
fn check_disk_usage_of_idle_partitions() {
    simulate(8, async |sim| {
        let all = open_partitions(&default_shared(sim), 1_000, &LogConfig::default()).await;
        let used = sim.disk().used();
        assert!(used <= 1_000 * 8_192, "{used} bytes for a thousand manifests");
        for log in &all {
            append_and_flush(log, &batch(1, &[100]), Ack::Written).await;
        }
        let used = sim.disk().used();
        // Per partition: 64 KiB preallocated, one block for the batch, and the manifest.
        assert!(used <= 1_000 * ((64 << 10) + 4_096 + 8_192), "{used} bytes");
        close_all(&all).await;
        // Per partition: one block for the log, one for the index, and two for the manifest.
        assert!(sim.disk().used() <= 1_000 * 4 * 4_096, "{} bytes", sim.disk().used());
    });
}

#[test]
fn retention_deletes_old_or_excess_segments_only_after_they_are_consumed() {
    simulate(12, async |sim| {
        let (log, _) = filled_log(sim, 100).await;
        let segments = segment_offsets(sim);
        assert!(segments.len() >= 5, "{segments:?}");
        let by_size = Retention { sealed_bytes: Some(3 << 20), ..Retention::default() };
        log.store_offset(consumer(1), segments[1] - 2, Ack::Durable).await.unwrap();
        assert_eq!(log.retain(by_size).await.unwrap().segments, 0, "its last message is unread");
        assert_eq!(log.delete_segments(9).await.unwrap().segments, 0);
        log.store_offset(consumer(1), segments[1] - 1, Ack::Durable).await.unwrap();
        assert_eq!(log.delete_segments(1).await.unwrap().segments, 1);
        assert_eq!(segment_offsets(sim), segments[1..]);
        log.store_offset(consumer(1), 99, Ack::Durable).await.unwrap();
        let trimmed = log.retain(by_size).await.unwrap();
        let left: u64 = log.sealed_segments().await.iter().filter_map(|s| s.bytes).sum();
        assert!(trimmed.segments > 0 && left <= 3 << 20, "{trimmed:?}, {left} bytes left");
        assert_eq!(log.retain(by_size).await.unwrap().segments, 0);

        let expiry = Some(Duration::from_secs(10));
        let by_age = Retention { expiry, ..Retention::default() };
        assert_eq!(log.retain(by_age).await.unwrap().segments, 0);
        sim.clock().sleep(Duration::from_secs(11)).await;
        assert!(log.retain(by_age).await.unwrap().segments > 0);
        assert_eq!(segment_offsets(sim).len(), 1, "the active one always stays");
        assert_eq!(log.retain(Retention::default()).await.unwrap().segments, 0);
        assert_eq!(append_one(&log, 1, 10).await, 100);
        log.close().await.unwrap();
    });
}

/// Writes three sealed segments and an active one, and opens the log again, with none measured.
async fn reopened_log_with_three_sealed_segments(sim: &Sim) -> (Log, LogModel) {
    let (log, model) = filled_log(sim, 56).await;
    log.close().await.unwrap();
    assert_eq!(segment_offsets(sim).len(), 4);
    (open(sim.platform(), small_segment_config()).await, model)
}

#[test]
fn a_segment_whose_end_is_lost_expires_with_the_next_readable_batch_while_appends_continue() {
    for (damaged, kept_bytes) in [(0..1, None), (0..2, Some(0)), (2..3, Some(100_000))] {
        simulate(12, async |sim| {
            let (log, mut model) = reopened_log_with_three_sealed_segments(sim).await;
            for segment in &segment_offsets(sim)[damaged.clone()] {
                match kept_bytes {
                    Some(bytes) => sim.disk().truncate(log_file(*segment), bytes).unwrap(),
                    None => sim.disk().delete(log_file(*segment)).unwrap(),
                }
            }
            for expired in [0, 3] {
                sim.clock().sleep(HOUR * 2 / 3).await;
                model.fill(&log, 1).await;
                let deleted = expire(&log, HOUR).await;
                assert_eq!((deleted, log.retention_wait()), (expired, None), "{damaged:?}");
            }
        });
    }
}

#[test]
fn retention_reports_a_fault_while_the_age_of_the_oldest_segment_is_unknown() {
    simulate(13, async |sim| {
        let (log, mut model) = reopened_log_with_three_sealed_segments(sim).await;
        sim.clock().sleep(2 * HOUR).await;
        model.fill(&log, 1).await;
        fail_all(sim, errno::EIO, IoOp::Read, ".log");
        let deleted = expire(&log, HOUR).await;
        assert_eq!((deleted, log.retention_wait()), (0, Some(RetentionWait::Fault)));
        sim.disk().lift_all();
        let deleted = expire(&log, HOUR).await;
        assert_eq!((deleted, log.retention_wait()), (3, None));
    });
}
