//! The process is killed while it writes a partition's first manifest, before the manifest or the
//! directory entries are durable. The partition is either new or being *adopted*: taken over from
//! another server, which left segments but no manifest.

use crate::common::*;
use corelog_io::{Buf, Disk, File, Open};
use corelog_storage::MANIFEST_FILE;

#[test]
fn a_manifest_that_is_only_in_the_page_cache_is_written_again() {
    let mut lost = 0;
    for seed in 0..20 {
        let sim = Sim::new(seed);
        sim.run(async {
            // The process is killed after this write fails, so the manifest is at most in the
            // cache.
            fail_all(&sim, errno::EIO, IoOp::Write, MANIFEST_FILE);
            assert!(try_open(sim.platform(), LogConfig::default()).await.is_err());
        });
        sim.disk().process_kill(seed);
        sim.disk().lift_all();
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        });
        sim.disk().power_cut(seed);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            lost += u64::from(report.adopted);
            assert!(report.damage.is_empty(), "{report:?}");
            assert_eq!(log.watermarks().durable(), 1, "{report:?}");
        });
    }
    assert_eq!(lost, 0, "of 20 logs so many lost their manifest");
}

/// A log written by another server has an unsynced directory entry. The process is killed at each
/// step of opening that log for the first time. Later, the power fails after a durable append.
#[test]
fn an_imported_log_and_its_manifest_become_durable_despite_a_kill_in_the_first_open() {
    let mut nth = 0;
    let mut was_halted = true;
    while was_halted {
        nth += 1;
        for seed in 0..8 {
            let sim = Sim::new(seed);
            sim.disk().put(index_file(0), &[]).unwrap();
            sim.run(write_segment_without_dir_sync(&sim, 0, 5_000));
            let halt = sim.disk().inject(Fault::halt().from_nth(nth));
            drop(sim.run_until_halt(1_000_000, try_open(sim.platform(), LogConfig::default())));
            was_halted = sim.disk().hits(halt) > 0;
            sim.disk().process_kill(seed);
            sim.disk().lift_all();
            sim.disk().inject(Fault::halt().from_nth(1 + (3 * nth + seed) % 16));
            drop(sim.run_until_halt(1_000_000, try_open(sim.platform(), LogConfig::default())));
            sim.disk().process_kill(seed);
            sim.disk().lift_all();
            sim.run(async {
                let log = open(sim.platform(), LogConfig::default()).await;
                append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
                // The durable mark advances within a second.
                sim.platform().clock().sleep(Duration::from_secs(3)).await;
                append_and_flush(&log, &batch(2, &[10]), Ack::Durable).await;
            });
            sim.disk().process_kill(seed);
            sim.run(async {
                let log = open(sim.platform(), LogConfig::default()).await;
                append_and_flush(&log, &batch(3, &[10]), Ack::Durable).await;
            });
            sim.disk().power_cut(seed);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
                assert_eq!(log.watermarks().durable(), 4, "killed at {nth}, power cut {seed}");
                assert!(!report.adopted, "its manifest went, killed at {nth}, power cut {seed}");
            });
        }
    }
    assert!(nth > 10, "{nth} operations");
}

/// A segment file was restored, but its directory entry was not synced. The file either follows the
/// segment that holds the durable mark, or replaces that segment while the mark is at its start.
/// Once the mark has moved into the restored segment, that segment must survive a power cut.
#[test]
fn a_restored_segment_survives_a_power_cut_once_the_durable_mark_points_into_it() {
    for (first, seed) in (0..2).flat_map(|first| (0..12).map(move |seed| (first, seed))) {
        let sim = Sim::new(seed);
        let last = sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            let mut last = 0;
            if first > 0 {
                last = append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await.base_timestamp;
            }
            log.close().await.unwrap();
            last
        });
        if first == 0 {
            sim.disk().delete(log_file(0)).unwrap();
        }
        sim.run(write_segment_without_dir_sync(&sim, first, last + 1));
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!((report.row, log.watermarks().appended()), ("whole", first + 1));
            append_and_flush(&log, &batch(2, &[10]), Ack::Durable).await;
        });
        sim.disk().power_cut(seed);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage, [], "segment {first}, power cut {seed}");
            assert_eq!(log.watermarks().durable(), first + 2, "segment {first}, power cut {seed}");
        });
    }
}

/// Writes and syncs a segment of one message, but does not sync its directory entry.
async fn write_segment_without_dir_sync(sim: &Sim, first: u64, time: u64) {
    let disk = sim.platform().disk();
    let stored = stamp_batch_header(&batch(0, &[100]), PARTITION_ID, first, time);
    let mut block = disk.alloc(4096).unwrap();
    block.as_mut().fill(0);
    block.as_mut()[..stored.len()].copy_from_slice(&stored);
    let how = Open { write: true, create_new: true, ..Open::default() };
    let file = disk.open(&log_file(first), how).await.unwrap();
    file.write_at(block.freeze(4096), 0).await.unwrap();
    file.set_len(stored.len() as u64).await.unwrap();
    file.sync().await.unwrap();
    file.close().await.unwrap();
}
