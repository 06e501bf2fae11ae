//! An exact trim hides the messages below its offset and no others, durably, and frees the segments
//! below it.

use std::ops::Range;

use corelog_format::{PartitionManifest, SLOT_LEN};
use corelog_storage::canary::{self, Canary};
use corelog_storage::{MANIFEST_FILE, TrimError};

use crate::common::*;

/// Opens a log and appends `count` batches of three messages. A segment holds 54 messages.
async fn log_with_batches(sim: &Sim, count: u64, ack: Ack) -> (Log, LogModel) {
    let log = open(sim.platform(), small_segment_config()).await;
    let model = append_batches(&log, 0..count, &[20_000; 3], ack).await;
    (log, model)
}

fn current_partition_manifest(sim: &Sim) -> PartitionManifest {
    let slots = sim.disk().contents(manifest_path()).unwrap();
    PartitionManifest::pick(&slots[..SLOT_LEN], &slots[SLOT_LEN..]).unwrap().unwrap().0
}

fn assert_visible_after_power_cut(sim: &Sim, offsets: Range<u64>) {
    sim.disk().power_cut(sim.steps());
    sim.run(async {
        assert_visible_offsets(&open(sim.platform(), small_segment_config()).await, offsets).await;
    });
}

#[test]
fn every_kind_of_poll_begins_at_a_start_inside_a_batch() {
    // The start is in a sealed segment, or in the last batch, which is in memory and not durable.
    for (start, segments) in [(58, &[54, 108][..]), (119, &[108])] {
        let sim = Sim::new(1);
        let assert_polls_begin_at_start = async |log: &Log, model: &LogModel| {
            let time = |offset: u64| model.batches[offset as usize / 3].1.base_timestamp;
            let by_offset = [0, start - 1, start].map(From::Offset);
            let by_time = [0, time(start - 3), time(start)].map(From::Timestamp);
            let by_consumer = [1, 2].map(|id| From::Next(consumer(id)));
            let by_position = [From::First, From::Last(100)];
            for from in [&by_offset[..], &by_time, &by_consumer, &by_position].concat() {
                let mut query = query(from, 2, 1);
                assert!(log.poll_memory(query).is_none_or(|it| it.first_offset == Some(start)));
                for max_wait in [Duration::ZERO, Duration::from_secs(1)] {
                    query.max_wait = max_wait;
                    let polled = log.poll(query).await.unwrap();
                    assert_eq!(polled.first_offset, Some(start), "{from:?}");
                }
            }
            assert_eq!(segment_offsets(&sim), segments);
        };
        let model = sim.run(async {
            let (log, model) = log_with_batches(&sim, 40, Ack::Appended).await;
            log.store_offset(consumer(1), 3, Ack::Durable).await.unwrap();
            let trimmed = log.delete_before(start).await.unwrap();
            assert_eq!((trimmed.start, trimmed.segments), (start, 3 - segments.len()));
            assert_eq!(log.delete_before(start - 1).await.unwrap().start, start);
            assert_polls_begin_at_start(&log, &model).await;
            model
        });
        sim.disk().power_cut(1);
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            assert_polls_begin_at_start(&log, &model).await;
        });
    }
}

#[test]
fn a_crash_at_any_step_leaves_the_old_or_the_new_start() {
    for offset in [58, 60] {
        let mut outcomes = [0; 2];
        for step in 1.. {
            let mut has_ended = true;
            for is_power_cut in [false, true] {
                let sim = Sim::new(step);
                let (log, _) = sim.run(log_with_batches(&sim, 20, Ack::Durable));
                let done =
                    run_until_operation(&sim, step, async { log.delete_before(offset).await });
                drop(log);
                crash(&sim, is_power_cut, step);
                let start = sim.run(async {
                    let (log, report) =
                        try_open(sim.platform(), small_segment_config()).await.unwrap();
                    let start = log.visible_watermarks().start();
                    assert_eq!(report.damage, [], "step {step}");
                    assert!(start == offset || (start == 0 && done.is_none()), "step {step}");
                    append_and_flush(&log, &batch(1, &[1]), Ack::Durable).await;
                    sim.clock().sleep(Duration::from_secs(1)).await;
                    assert_eq!(segment_offsets(&sim)[0] == 0, start == 0, "step {step}");
                    start
                });
                assert_visible_after_power_cut(&sim, start..61);
                outcomes[usize::from(start == offset)] += 1;
                has_ended &= done.is_some();
            }
            if has_ended {
                break;
            }
        }
        assert!(outcomes.iter().all(|count| *count > 1), "{outcomes:?}");
    }
}

#[test]
fn a_trim_frees_space_on_a_full_disk() {
    let sim = Sim::new(1);
    sim.run(async {
        let (log, _) = log_with_batches(&sim, 20, Ack::Written).await;
        let used = sim.disk().used();
        sim.disk().set_capacity(used);
        assert_eq!(log.delete_before(4).await.unwrap().start, 4);
        assert_eq!(log.delete_before(58).await.unwrap().segments, 1);
        assert!(sim.disk().used() < used - 1_000_000);
    });
    assert_visible_after_power_cut(&sim, 58..60);
}

#[test]
fn a_trim_to_the_end_replaces_the_active_segment() {
    let sim = Sim::new(1);
    sim.run(async {
        let (log, _) = log_with_batches(&sim, 20, Ack::Appended).await;
        assert_eq!(log.delete_before(60).await.unwrap().segments, 2);
        assert_eq!(log.delete_before(60).await.unwrap().segments, 0);
        assert_eq!(segment_offsets(&sim), [60]);
        assert_eq!(append_and_flush(&log, &batch(1, &[1, 1]), Ack::Durable).await.base_offset, 60);
        assert_eq!(log.delete_before(61).await.unwrap().segments, 0);
    });
    assert_visible_after_power_cut(&sim, 61..62);
}

#[test]
fn a_trim_beyond_the_end_changes_nothing() {
    let sim = Sim::new(1);
    sim.run(async {
        let (log, _) = log_with_batches(&sim, 2, Ack::Appended).await;
        log.delete_before(1).await.unwrap();
        for offset in [7, u64::MAX] {
            let error = log.delete_before(offset).await.unwrap_err();
            assert!(matches!(error, TrimError::BeyondEnd { end: 6, .. }), "{error}");
        }
        append_and_flush(&log, &batch(1, &[1, 1]), Ack::Durable).await;
        assert_visible_offsets(&log, 1..8).await;
    });
    assert_visible_after_power_cut(&sim, 1..8);
}

#[test]
fn during_a_snapshot_the_start_is_stored_and_the_segments_are_deleted_afterwards() {
    let sim = Sim::new(1);
    sim.run(async {
        let (log, _) = log_with_batches(&sim, 20, Ack::Durable).await;
        let snapshot = log.snapshot().await.unwrap();
        assert_eq!(log.delete_before(58).await.unwrap().segments, 0);
        assert_visible_offsets(&log, 58..60).await;
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(segment_offsets(&sim), [0, 54]);
        drop(snapshot);
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(segment_offsets(&sim), [54]);
    });
    assert_visible_after_power_cut(&sim, 58..60);
}

#[test]
fn segments_whose_deletion_has_failed_are_deleted_once_the_disk_works() {
    simulate(1, async |sim| {
        let (log, _) = log_with_batches(sim, 20, Ack::Durable).await;
        sim.clock().sleep(Duration::from_secs(2)).await;
        // The first two writes store the start.
        let fault = Fault::fail(errno::EIO).of(IoOp::Write).on(MANIFEST_FILE).from_nth(3);
        sim.disk().inject(fault.times(3));
        assert_eq!(log.delete_before(58).await.unwrap().segments, 0);
        sim.clock().sleep(Duration::from_secs(5)).await;
        assert_eq!(segment_offsets(sim), [54]);
    });
}

#[test]
fn an_active_segment_whose_roll_has_failed_is_deleted_later() {
    for restarts in [false, true] {
        let sim = Sim::new(1);
        let log = sim.run(async {
            let (log, _) = log_with_batches(&sim, 20, Ack::Durable).await;
            fail_all(&sim, errno::EMFILE, IoOp::Open, file_name(&log_file(60)));
            assert_eq!(log.delete_before(60).await.unwrap().segments, 1);
            sim.clock().sleep(Duration::from_secs(5)).await;
            assert_eq!(segment_offsets(&sim), [54]);
            log
        });
        let log = (!restarts).then_some(log);
        if restarts {
            sim.disk().process_kill(1);
        }
        sim.disk().lift_all();
        sim.run(async {
            let log = match log {
                Some(log) => log,
                None => open(sim.platform(), small_segment_config()).await,
            };
            sim.clock().sleep(Duration::from_secs(3)).await;
            assert_eq!(segment_offsets(&sim), [60], "restarts: {restarts}");
            append_and_flush(&log, &batch(1, &[1]), Ack::Durable).await;
        });
        assert_visible_after_power_cut(&sim, 60..61);
    }
}

#[test]
fn a_recovery_that_cannot_write_reports_no_start_that_a_power_cut_can_undo() {
    for is_exact in [false, true] {
        let mut readable_failed_writes = 0;
        for seed in 0..24 {
            let sim = Sim::new(seed);
            sim.run(async {
                let (log, _) = log_with_batches(&sim, 20, Ack::Durable).await;
                sim.clock().sleep(Duration::from_secs(2)).await;
                let fault = Fault::fail(errno::ENOSPC).of(IoOp::Write).from_nth(1 + seed % 2);
                sim.disk().inject(fault.for_ever());
                match is_exact {
                    true => log.delete_before(4).await.unwrap_err(),
                    false => log.trim(54).await.unwrap_err(),
                };
                let newer = current_partition_manifest(&sim);
                let shows_trim = newer.visible_start.max(newer.tiered.log_start) > 0;
                readable_failed_writes += u64::from(shows_trim && seed % 2 == 0);
            });
            sim.disk().process_kill(seed);
            sim.disk().lift_all();
            sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever());
            let reported = sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "seed {seed}");
                let start = log.visible_watermarks().start();
                assert_visible_offsets(&log, start..60).await;
                start
            });
            sim.disk().power_cut(seed);
            sim.disk().lift_all();
            sim.run(async {
                let log = open(sim.platform(), small_segment_config()).await;
                let start = log.visible_watermarks().start();
                assert!(start >= reported, "seed {seed}: {start} after {reported}");
                assert_visible_offsets(&log, start..60).await;
            });
        }
        assert!(readable_failed_writes > 0, "no failed write has changed the manifest");
    }
}

#[test]
fn a_recovery_that_cannot_write_reports_the_start() {
    let sim = Sim::new(1);
    sim.run(async {
        let (log, _) = log_with_batches(&sim, 2, Ack::Written).await;
        log.delete_before(5).await.unwrap();
    });
    sim.disk().power_cut(1);
    sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever());
    sim.run(async {
        assert_visible_offsets(&open(sim.platform(), small_segment_config()).await, 5..6).await;
    });
}

#[test]
fn only_the_loss_of_both_manifest_slots_shows_deleted_messages_again() {
    for (damaged_slots, start) in [(&[0][..], 58), (&[1], 58), (&[0, 1], 54)] {
        let sim = Sim::new(1);
        sim.run(async {
            let (log, _) = log_with_batches(&sim, 20, Ack::Durable).await;
            log.delete_before(55).await.unwrap();
            log.delete_before(58).await.unwrap();
        });
        sim.disk().process_kill(1);
        for slot in damaged_slots {
            let path = manifest_path();
            sim.disk().flip_bit(path, (slot * SLOT_LEN + 40) as u64, 0).unwrap();
        }
        assert_visible_after_power_cut(&sim, start..60);
    }
}

/// Stores a start of 8 for a log that ends at 6, as a restore of a shorter log can. Returns the start
/// after an append of three messages and a power cut.
fn start_after_appending_below_the_stored_one() -> u64 {
    let sim = Sim::new(1);
    sim.run(async {
        log_with_batches(&sim, 2, Ack::Durable).await;
    });
    sim.disk().process_kill(1);
    let stored = PartitionManifest::new(current_partition_manifest(&sim).tiered, 8);
    sim.disk().put(manifest_path(), &stored.encode().repeat(2)).unwrap();
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(2, &[100; 3]), Ack::Durable).await;
        assert_visible_offsets(&log, 6..9).await;
    });
    sim.disk().power_cut(1);
    sim.run(open(sim.platform(), small_segment_config())).visible_watermarks().start()
}

#[test]
fn a_start_above_the_end_of_the_log_hides_no_later_message() {
    assert_eq!(start_after_appending_below_the_stored_one(), 6);
    canary::set(Some(Canary::StaleStart));
    assert_eq!(start_after_appending_below_the_stored_one(), 8, "the test detects the fault");
    canary::set(None);
}

#[test]
fn a_start_that_is_not_stored_survives_reopening_the_partition() {
    simulate(1, async |sim| {
        let (log, _) = log_with_batches(sim, 2, Ack::Durable).await;
        log.set_start(4);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        append(&log, &batch(2, &[10]), Ack::Appended);
        assert!(log.flush(Ack::Written).await.is_err());
        let (log, _) = log.reopen().await.unwrap();
        assert_visible_offsets(&log, 4..log.watermarks().appended()).await;
    });
}

#[test]
fn statistics_leave_out_deleted_batches() {
    let sim = Sim::new(1);
    let assert_statistics = async |log: &Log, start: u64| {
        let figures = log.figures().await;
        let batch_bytes = batch(0, &[20_000; 3]).len() as u64;
        let expected = (120 - start, (40 - start / 3) * batch_bytes, 0);
        assert_eq!((figures.messages, figures.bytes, figures.unmeasured_segments), expected);
        assert_eq!(log.stats().readable_messages, 120 - start);
    };
    let (mut log, _) = sim.run(log_with_batches(&sim, 40, Ack::Durable));
    for start in [2, 3, 53, 54, 58, 112, 119, 120] {
        sim.run(async {
            log.delete_before(start).await.unwrap();
            assert_statistics(&log, start).await;
            log.close().await.unwrap();
            log = open(sim.platform(), small_segment_config()).await;
            assert_statistics(&log, start).await;
        });
    }
}
