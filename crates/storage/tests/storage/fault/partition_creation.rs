//! Creating a partition may fail at any operation. The next attempt behaves like a first one, and
//! its acknowledged appends are durable.

use crate::common::*;
use corelog_storage::OpenError;

/// Creates a partition with the `nth` operation failing. Returns whether the fault was hit, and the
/// result.
async fn create_and_check_fault_hit(
    sim: &Sim,
    code: i32,
    nth: u64,
) -> (bool, Result<Log, OpenError>) {
    let fault = sim.disk().inject(Fault::fail(code).from_nth(nth));
    let opened = try_open(sim.platform(), LogConfig::default()).await.map(|(log, _)| log);
    let was_hit = sim.disk().hits(fault) > 0;
    sim.disk().lift(fault);
    (was_hit, opened)
}

#[test]
fn partition_creation_can_be_retried_after_a_failure_at_any_step() {
    for code in [errno::EIO, errno::ENOSPC, errno::EMFILE] {
        for nth in 1.. {
            let sim = Sim::new(nth);
            let was_hit = sim.run(async {
                let (was_hit, opened) = create_and_check_fault_hit(&sim, code, nth).await;
                match opened {
                    Ok(log) => log.close().await.unwrap(),
                    Err(OpenError::Io(error)) => {
                        assert_eq!(error.source.raw_os_error(), Some(code), "{error}");
                        assert!(error.path.starts_with("/"), "{error}");
                    }
                    Err(error) => panic!("{nth}: {error}"),
                }
                assert_eq!(sim.disk().open_files(), 0, "{nth}: nothing is left open");
                was_hit
            });
            sim.disk().process_kill(nth);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
                assert_eq!(report.damage, [], "{nth}");
                let appended = append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
                assert_eq!(appended.base_offset, 0);
                log.close().await.unwrap();
            });
            if !was_hit {
                assert!(nth > 15, "the operations of a creation: {nth}");
                break;
            }
        }
    }
}

/// After a failed directory sync, a later successful sync does not guarantee that the entries
/// created before the failure are durable. The next open therefore creates them again, including
/// those of subdirectories.
#[test]
fn directory_entries_are_recreated_after_a_failed_directory_sync() {
    for nth in 1..30 {
        for cut in 0..4 {
            let sim = Sim::new(nth);
            let model = sim.run(async {
                let fault = Fault::fail(errno::EIO).of(IoOp::SyncDir).from_nth(nth);
                let fault = sim.disk().inject(fault);
                let opened = try_open(sim.platform(), LogConfig::default()).await;
                let was_hit = sim.disk().hits(fault) > 0;
                sim.disk().lift(fault);
                if !was_hit {
                    return None;
                }
                assert!(opened.is_err());
                drop(opened);
                let log = open(sim.platform(), LogConfig::default()).await;
                let mut model = LogModel::default();
                let bytes = batch(1, &[5_000]);
                let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
                model.push(bytes, appended);
                Some(model)
            });
            let Some(model) = model else { return assert!(nth > 1) };
            sim.disk().power_cut(cut);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
                assert_eq!(report.damage, [], "{nth} {cut}");
                assert_eq!(log.watermarks().appended(), 1, "{nth} {cut}");
                model.assert_matches(&log, &mut Rng::new(1)).await;
            });
        }
    }
}

#[test]
fn an_empty_log_does_not_open_until_its_first_manifest_is_durable() {
    let sim = Sim::new(1);
    sim.run(append_batches_and_close(sim.platform(), LogConfig::default(), &[]));
    // Simulate a creation that was interrupted before it wrote the second manifest slot.
    sim.disk().zero(default_location().dir.join("manifest"), 4_096..8_192).unwrap();
    let fault =
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on("manifest").for_ever());
    let opened = sim.run(try_open(sim.platform(), LogConfig::default())).map(drop);
    assert!(matches!(&opened, Err(OpenError::Io(error)) if error.op == IoOp::Write), "{opened:?}");
    sim.disk().lift(fault);
    let (_, report) = sim.run(try_open(sim.platform(), LogConfig::default())).unwrap();
    assert_eq!(report.damage, []);
}
