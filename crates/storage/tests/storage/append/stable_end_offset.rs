//! The end offset of a log never moves back once it has been reported, because consumers may have
//! advanced to it.

use crate::common::*;

/// Returns a simulator with a killed log whose third batch is unreadable.
fn killed_log_with_bad_sector(seed: u64) -> Sim {
    let sim = Sim::new(seed);
    let model = append_batches_and_kill(&sim, LogConfig::default(), &[5_000; 5]);
    inject_bad_sector(&sim, batch_positions(&model)[2]);
    sim
}

#[test]
fn the_end_offset_does_not_move_back_when_unreadable_bytes_become_readable() {
    for close in [true, false] {
        let sim = killed_log_with_bad_sector(1);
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
    let sim = killed_log_with_bad_sector(2);
    let end = sim.run(open(sim.platform(), LogConfig::default())).watermarks().appended();
    for close in [false, true] {
        let sim = killed_log_with_bad_sector(2);
        fail_all(&sim, errno::ENOSPC, IoOp::Open, file_name(&log_file(end)));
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
