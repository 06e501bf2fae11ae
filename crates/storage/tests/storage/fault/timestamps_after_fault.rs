//! Timestamps are never reused within a process, even those of batches that were lost to a fault.

use crate::common::*;

#[test]
fn timestamps_of_batches_lost_to_a_fault_are_not_reused() {
    simulate(900, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let kept = append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        // The clock goes back, so each timestamp is now the previous one plus a microsecond.
        sim.clock().step(-10_000_000);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        let lost: Vec<AppendReply> =
            (0..5).map(|tag| append(&log, &batch(tag, &[10]), Ack::Appended)).collect();
        let last =
            lost.iter().filter_map(AppendReply::ok).map(|appended| appended.base_timestamp).max();
        let last = last.expect("acknowledged when appended");
        assert!(last > kept.base_timestamp);
        assert!(log.flush(Ack::Written).await.is_err(), "the write fails");
        let (log, _) = log.reopen().await.unwrap();
        let next = append_and_flush(&log, &batch(7, &[10]), Ack::Durable).await;
        assert!(next.base_timestamp > last, "{} is not after {last}", next.base_timestamp);
        log.close().await.unwrap();
    });
}

#[test]
fn timestamps_keep_increasing_after_damage_and_a_backward_clock_step() {
    simulate(89, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_batches(&log, 0..3, &[10], Ack::Durable).await;
        // When the clock is set back, timestamps keep increasing and so run ahead of it. They never
        // exceed the clock's durably stored upper bound.
        let last = append_and_flush(&log, &batch(4, &[10]), Ack::Durable).await.base_timestamp;
        log.close().await.unwrap();
        sim.clock().step(-1_000_000);
        sim.disk().flip_bit(log_file(0), 300, 1).unwrap();
        sim.disk().delete(index_file(0)).ok();
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.damage.len(), 1, "{report:?}");
        let next = append_and_flush(&log, &batch(7, &[10]), Ack::Durable).await;
        assert!(next.base_timestamp > last, "{} is not after {last}", next.base_timestamp);
        log.close().await.unwrap();
    });
}

#[test]
fn a_lookup_finds_batches_that_were_unreadable_at_a_reopen_after_a_backward_clock_step() {
    simulate(91, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let stored = append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        sim.clock().step(-10_000_000);
        fail_all(sim, errno::EIO, IoOp::Write, "manifest");
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        append(&log, &batch(2, &[10]), Ack::Appended);
        assert!(log.flush(Ack::Written).await.is_err(), "the write fails");
        let unreadable = fail_all(sim, errno::EIO, IoOp::Read, ".log");
        let (log, report) = log.reopen().await.unwrap();
        assert!(!report.damage.is_empty(), "{report:?}");
        sim.disk().lift(unreadable);
        let got = poll(&log, From::Timestamp(stored.base_timestamp), 1, 1 << 20).await.unwrap();
        assert_eq!(got.batches().len(), 1);
    });
}

/// The timestamps in unreadable bytes are unknown. A lookup by time therefore returns the device's
/// error, not an empty result.
#[test]
fn a_timestamp_lookup_in_unreadable_data_returns_an_error() {
    simulate(90, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let model = append_batches(&log, 0..3, &[10], Ack::Durable).await;
        let times = Vec::from_iter(model.batches.iter().map(|(_, it)| it.base_timestamp));
        log.close().await.unwrap();
        corrupt_both_manifest_slots(sim);
        sim.disk().delete(index_file(0)).ok();
        let unreadable = Fault::fail(errno::EIO).of(IoOp::Read).on(".log").times(u64::MAX);
        let unreadable = sim.disk().inject(unreadable);
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert!(!report.damage.is_empty(), "{report:?}");
        for time in &times {
            match poll(&log, From::Timestamp(*time), 10, 1 << 20).await {
                Err(PollError::Io(_) | PollError::Unreadable { .. }) => {}
                other => panic!("{:?}", other.map(|got| got.batches().len())),
            }
        }
        sim.disk().lift(unreadable);
        let got = poll(&log, From::Timestamp(times[1]), 10, 1 << 20).await.unwrap();
        assert_eq!(got.batches()[0].header().base_timestamp, times[1]);
        log.close().await.unwrap();
    });
}
