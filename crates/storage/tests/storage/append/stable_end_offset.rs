//! The end offset of a log never moves back once it has been reported, because consumers may have
//! advanced to it.

use crate::common::*;

#[test]
fn the_end_offset_does_not_move_back_when_unreadable_bytes_become_readable() {
    for close in [true, false] {
        let sim = Sim::new(1);
        let model = append_batches_and_kill(&sim, LogConfig::default(), &[5_000; 5]);
        let at: u64 = model.batches[..2].iter().map(|(bytes, _)| bytes.len() as u64).sum();
        let at = at.next_multiple_of(4096);
        let fault =
            Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(0))).over(at..at + 1);
        sim.disk().inject(fault.for_ever());
        let end = sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            let end = log.watermarks().appended();
            if close {
                log.close().await.unwrap();
            }
            end
        });
        sim.disk().process_kill(1);
        sim.disk().lift_all();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            let now = log.watermarks().appended();
            assert!(now >= end, "closed {close}: {now} < {end}, {report:?}");
        });
    }
}

/// After unreadable data, recovery skips ahead to a new end offset and starts a segment there.
/// Polls may return that offset even if the disk is too full to create the segment, so a later
/// recovery must not choose a lower one.
#[test]
fn the_end_offset_does_not_move_back_when_segment_creation_lacks_space() {
    let killed = |seed| {
        let sim = Sim::new(seed);
        let model = append_batches_and_kill(&sim, LogConfig::default(), &[5_000; 5]);
        let at: u64 = model.batches[..2].iter().map(|(bytes, _)| bytes.len() as u64).sum();
        let at = at.next_multiple_of(4096);
        let fault =
            Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(0))).over(at..at + 1);
        sim.disk().inject(fault.for_ever());
        sim
    };
    let sim = killed(2);
    let end =
        sim.run(async { open(sim.platform(), LogConfig::default()).await.watermarks().appended() });
    for close in [false, true] {
        let sim = killed(2);
        let no_space = Fault::fail(errno::ENOSPC).of(IoOp::Open).on(file_name(&log_file(end)));
        sim.disk().inject(no_space.for_ever());
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(report.read_only && !sim.disk().exists(log_file(end)));
            assert_eq!(log.watermarks().appended(), end);
            if close {
                assert!(log.close().await.is_err());
            }
        });
        sim.disk().power_cut(1);
        sim.disk().lift_all();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(!report.read_only);
            let now = log.watermarks().appended();
            assert!(now >= end, "closed {close}: {now} < {end}, {report:?}");
            append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
            assert!(poll(&log, From::Offset(0), 9, 1).await.unwrap().message_count > 0);
            log.close().await.unwrap();
        });
    }
}
