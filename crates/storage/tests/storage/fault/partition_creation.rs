//! Creating a partition may fail at any operation. The next attempt behaves like a first one, and
//! its acknowledged appends are durable.

use crate::common::*;
use corelog_storage::OpenError;

#[test]
fn partition_creation_can_be_retried_after_a_failure_at_any_step() {
    for code in [errno::EIO, errno::ENOSPC, errno::EMFILE] {
        for nth in 1.. {
            let sim = Sim::new(nth);
            let was_hit = sim.run(async {
                let fault = Fault::fail(code).from_nth(nth);
                let opening = try_open(sim.platform(), LogConfig::default());
                let (was_hit, opened) = with_fault(&sim, fault, opening).await;
                match opened {
                    Ok((log, _)) => log.close().await.unwrap(),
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
                assert_eq!(append_one(&log, 1, 10).await, 0);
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
                let opening = try_open(sim.platform(), LogConfig::default());
                let (was_hit, opened) = with_fault(&sim, fault, opening).await;
                if !was_hit {
                    return None;
                }
                assert!(opened.is_err());
                drop(opened);
                let log = open(sim.platform(), LogConfig::default()).await;
                Some(append_batches(&log, 1..2, &[5_000], Ack::Durable).await)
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
    write_closed_log(&sim, LogConfig::default(), &[]);
    // Simulate a creation that was interrupted before it wrote the second manifest slot.
    sim.disk().zero(manifest_path(), 4_096..8_192).unwrap();
    let fault = fail_all(&sim, errno::EIO, IoOp::Write, "manifest");
    let opened = sim.run(try_open(sim.platform(), LogConfig::default())).map(drop);
    assert!(matches!(&opened, Err(OpenError::Io(error)) if error.op == IoOp::Write), "{opened:?}");
    sim.disk().lift(fault);
    let (_, report) = sim.run(try_open(sim.platform(), LogConfig::default())).unwrap();
    assert_eq!(report.damage, []);
}
