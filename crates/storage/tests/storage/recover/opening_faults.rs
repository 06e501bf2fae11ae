//! Opening a partition on a failing or full disk. Unreadable data is never truncated, and a lack of
//! space loses no data.

use crate::common::recovery_cases::{check_read_only, recovery_case};
use crate::common::*;
use corelog_storage::OpenDamage;

/// Writes offsets 0..4 to one segment and kills the process, so that all are above the durable
/// mark. Returns the simulator, the model, and the positions of the batch boundaries.
fn fill_log_and_kill_process() -> (Sim, LogModel, [u64; 5]) {
    let sim = Sim::new(1);
    let model = append_batches_and_kill(&sim, LogConfig::default(), &[5_000, 5_000, 9_000, 300]);
    let starts = batch_positions(&model);
    (sim, model, starts.try_into().unwrap())
}

/// The last batch is unreadable at first and readable later. Its offset must not be reused.
#[test]
fn a_transient_read_error_during_recovery_loses_no_offset() {
    let sim = Sim::new(1);
    let model = append_batches_and_kill(&sim, LogConfig::default(), &[5_000]);
    // Fail twice: the recovery scan tries a large read first, and then a minimal one.
    let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(0)));
    sim.disk().inject(fault.times(2));
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.damage, [OpenDamage::Unreadable { segment: 0, position: 0 }]);
        assert_eq!(log.watermarks().appended(), model.end_offset());
        let got = poll(&log, From::First, 9, 1 << 20).await.unwrap();
        assert_eq!(got.next_offset, model.end_offset());
        log.close().await.unwrap();
    });
}

/// The timestamps of unreadable batches are unknown, so a lookup by timestamp must fail instead of
/// returning nothing.
#[test]
fn a_timestamp_lookup_that_may_match_unreadable_data_fails() {
    let (sim, model, starts) = fill_log_and_kill_process();
    inject_bad_sector(&sim, starts[2]);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let time = From::Timestamp(model.batches[3].1.base_timestamp);
        let error = poll(&log, time, 9, 1 << 20).await.map(drop).unwrap_err();
        assert!(matches!(error, PollError::Unreadable { .. }), "{error}");
        log.close().await.unwrap();
    });
}

#[test]
fn unreadable_batches_are_served_once_the_read_error_clears() {
    for code in [errno::EIO, 61, 84] {
        let (sim, model, starts) = fill_log_and_kill_process();
        let at = starts[2].next_multiple_of(4096);
        let fault = Fault::fail(code).of(IoOp::Read).on(file_name(&log_file(0))).over(at..at + 1);
        let fault = sim.disk().inject(fault.for_ever());
        let end = sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            let position = starts[2];
            assert_eq!(report.damage, [OpenDamage::Unreadable { segment: 0, position }]);
            assert_eq!((report.row, report.cut_bytes), ("unreadable", 0));
            // A read error is reported as an error, not as a missing offset. The batches before it
            // are served.
            let error = poll(&log, From::Offset(2), 9, 1 << 20).await.unwrap_err();
            let PollError::Unreadable { resume_offset, error, .. } = error else {
                panic!("{error}")
            };
            assert_eq!(error.source.raw_os_error(), Some(code));
            assert!(resume_offset.is_some_and(|resume| resume > 2), "{resume_offset:?}");
            assert_eq!(poll(&log, From::First, 9, 1 << 20).await.unwrap().message_count, 2);
            let end = log.watermarks().appended();
            assert!(end > 4, "no batch in those bytes can have had this offset: {end}");
            append_and_flush(&log, &batch(9, &[10]), Ack::Durable).await;
            log.close().await.unwrap();
            end
        });
        sim.disk().lift(fault);
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            let got = poll(&log, From::First, 9, 1 << 20).await.unwrap();
            assert_eq!(got.next_offset, 4, "every byte is still there");
            let got = poll(&log, From::Offset(end), 9, 1 << 20).await.unwrap();
            assert_eq!(got.batches()[0].first_offset(), end);
            model.assert_contains(&poll(&log, From::First, 9, 1 << 20).await.unwrap());
        });
    }
}

#[test]
fn a_torn_tail_before_a_bad_sector_is_not_truncated() {
    let (sim, model, starts) = fill_log_and_kill_process();
    let before = sim.disk().contents(log_file(0)).unwrap();
    sim.disk().flip_bit(log_file(0), starts[1] + 300, 1).unwrap();
    let fault = inject_bad_sector(&sim, starts[2]);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.row, "unreadable");
        let [OpenDamage::Corrupt { position, .. }, OpenDamage::Unreadable { position: at, .. }] =
            report.damage[..]
        else {
            panic!("{:?}", report.damage)
        };
        assert_eq!((position, at), (starts[1], starts[2].next_multiple_of(4096)));
        assert!(log.watermarks().appended() >= model.end_offset());
        log.close().await.unwrap();
    });
    sim.disk().lift(fault);
    let after = sim.disk().contents(log_file(0)).unwrap();
    let last_batches = starts[2] as usize..starts[4] as usize;
    assert_eq!(after[last_batches.clone()], before[last_batches]);
}

#[test]
fn a_bad_sector_below_the_mark_does_not_change_the_end_offset() {
    let sim = Sim::new(2);
    let config = LogConfig { index_step: 4096, ..LogConfig::default() };
    let model = write_closed_log(&sim, config.clone(), &[3_000; 6]);
    let fault = inject_bad_sector(&sim, 4 * 3_304);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
        assert!(matches!(report.damage[..], [OpenDamage::Unreadable { segment: 0, .. }]));
        let end = log.watermarks().appended();
        assert_eq!(end, model.end_offset(), "the mark knows the next offset");
        log.close().await.unwrap();
    });
    sim.disk().lift(fault);
    sim.run(async {
        let log = open(sim.platform(), config).await;
        model.assert_matches(&log, &mut Rng::new(1)).await;
    });
}

#[test]
fn without_space_for_the_quarantine_the_log_opens_read_only_and_loses_nothing() {
    let case = recovery_case("torn tail");
    let sim = case.build_sim(3);
    let before = sim.disk().contents(log_file(1)).unwrap();
    sim.disk().set_capacity(sim.disk().used());
    sim.run(async {
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert!(report.read_only && report.row == "torn tail");
        assert!(log.fault().unwrap().error.is_full());
        check_read_only(&case, &log, "full").await;
        assert!(files_ending_with(&sim, "tmp").is_empty(), "half a copy takes no space");
        let now = sim.disk().contents(log_file(1)).unwrap();
        assert_eq!(now.len(), before.len(), "nothing is truncated");
        // While the disk is full, a reopen is read-only again. Once there is space, it completes
        // the recovery.
        let (log, report) = log.reopen().await.unwrap();
        assert!(report.read_only);
        sim.disk().set_capacity(u64::MAX);
        let (log, report) = log.reopen().await.unwrap();
        assert!(!report.read_only && log.fault().is_none());
        assert_eq!(report.quarantined.len(), 2);
    });
    sim.disk().process_kill(3);
    case.check_recovery(&sim, false, "after it was full");
}

#[test]
fn a_failure_to_store_the_mark_blocks_neither_opening_nor_appends() {
    for code in [errno::ENOSPC, errno::EIO] {
        let (sim, mut model, _) = fill_log_and_kill_process();
        let fault = fail_all(&sim, code, IoOp::Write, corelog_storage::MANIFEST_FILE);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage, []);
            model.append(&log, batch(9, &[10]), Ack::Durable).await;
        });
        sim.disk().power_cut(1);
        sim.disk().lift(fault);
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            model.assert_matches(&log, &mut Rng::new(1)).await;
        });
    }
}

#[test]
fn a_log_that_a_full_disk_has_left_read_only_frees_its_space_by_a_trim() {
    for is_cut in [false, true] {
        let (sim, _, starts) = fill_log_and_kill_process();
        // The last batch follows a torn one, and there is no space to quarantine it.
        sim.disk().zero(log_file(0), starts[2]..starts[3] - 1024).unwrap();
        sim.disk().set_capacity(sim.disk().used());
        let check_writable = async |(log, report): (Log, corelog_storage::OpenReport)| {
            assert!(report.damage.is_empty() && report.altered.is_none(), "{report:?}");
            assert_eq!(append_one(&log, 3, 9).await, 2);
            assert_eq!(log.watermarks().start(), 2);
        };
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(report.read_only, "{report:?}");
            assert_eq!(log.delete_before(1).await.unwrap().start, 1);
            // One of the two runs leaves the read cache empty for the lookup by time.
            if is_cut {
                assert_eq!(poll(&log, From::Offset(0), 9, 1 << 20).await.unwrap().message_count, 1);
            }
            assert_eq!(log.delete_before(2).await.unwrap().start, 2);
            assert!(sim.disk().contents(log_file(0)).unwrap().is_empty());
            assert_eq!(poll(&log, From::Timestamp(0), 9, 1 << 20).await.unwrap().message_count, 0);
            if !is_cut {
                check_writable(log.reopen().await.unwrap()).await;
            }
        });
        if is_cut {
            sim.disk().power_cut(1);
            sim.run(async {
                check_writable(try_open(sim.platform(), LogConfig::default()).await.unwrap()).await;
            });
        }
    }
}
