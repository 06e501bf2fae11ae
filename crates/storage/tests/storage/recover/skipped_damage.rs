//! When recovery moves the mark past damage, that mark must be durable before the new segment
//! accepts appends.

use corelog_format::SLOT_LEN;
use corelog_storage::{MANIFEST_FILE, OpenDamage};

use crate::common::*;

/// Returns a simulator with a log whose batches above the mark are unreadable until the faults are
/// lifted.
fn log_with_unreadable_tail(seed: u64) -> Sim {
    let sim = Sim::new(seed);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        log.close().await.unwrap();
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(2, &[9_000]), Ack::Written).await;
    });
    sim.disk().process_kill(seed);
    fail_all(&sim, errno::EIO, IoOp::Read, file_name(&log_file(0)));
    sim
}

fn fail_manifest_writes(sim: &Sim, code: i32) {
    fail_all(sim, code, IoOp::Write, MANIFEST_FILE);
}

/// Opens the log and appends a durable batch while the mark cannot advance. Returns the batch's
/// offset, or `None` if the log did not open for writing.
fn try_open_and_append(sim: &Sim) -> Option<u64> {
    sim.run(async {
        let opened = try_open(sim.platform(), LogConfig::default()).await;
        let (log, _) = opened.ok().filter(|(_, report)| !report.read_only)?;
        fail_manifest_writes(sim, errno::ENOSPC);
        Some(append_one(&log, 3, 10).await)
    })
}

fn assert_reopened_log_serves(sim: &Sim, offset: u64) {
    sim.disk().lift_all();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(log.watermarks().durable(), offset + 1, "{report:?}");
        assert_eq!(poll(&log, From::Offset(offset), 9, 1 << 20).await.unwrap().message_count, 1);
    });
}

#[test]
fn appends_after_skipped_damage_survive_failed_manifest_writes() {
    for (seed, code) in (0..600).zip([errno::EIO, errno::ENOSPC].into_iter().cycle()) {
        let sim = log_with_unreadable_tail(seed);
        let failures = 1 + seed % 3;
        let offset = (0..=failures).find_map(|attempt| {
            if attempt < failures {
                fail_manifest_writes(&sim, code);
            }
            let offset = try_open_and_append(&sim);
            sim.disk().process_kill(seed);
            sim.disk().lift_all();
            offset
        });
        sim.disk().power_cut(seed);
        assert_reopened_log_serves(&sim, offset.unwrap());
    }
}

/// A manifest write that fails may still take effect. The next open would then scan from the new
/// durable mark, which is past the damage, and never see the damage. This open must therefore
/// report it.
#[test]
fn skipped_damage_is_reported_even_if_the_manifest_write_fails() {
    for code in [errno::EIO, errno::ENOSPC] {
        let sim = log_with_unreadable_tail(1);
        fail_manifest_writes(&sim, code);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(matches!(report.damage[..], [OpenDamage::Unreadable { segment: 0, .. }]));
            assert!(report.read_only && log.fault().is_some(), "{report:?}");
        });
    }
}

#[test]
fn appends_after_skipped_damage_survive_a_damaged_manifest_slot() {
    for slot in [0, SLOT_LEN as u64] {
        let sim = log_with_unreadable_tail(slot);
        let offset = try_open_and_append(&sim).unwrap();
        sim.disk().power_cut(slot);
        sim.disk().flip_bit(manifest_path(), slot + 20, 1).unwrap();
        assert_reopened_log_serves(&sim, offset);
    }
}

/// A sync does not cover the writes of an earlier one that failed.
#[test]
fn batches_after_skipped_damage_survive_a_power_cut_although_their_sync_failed() {
    for seed in 0..8 {
        let sim = Sim::new(seed);
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            for number in 0..5 {
                append_and_flush(&log, &batch(number, &[20_000]), Ack::Written).await;
            }
            fail_all(&sim, errno::EIO, IoOp::Sync, ".log");
            log.close().await.unwrap_err();
        });
        sim.disk().process_kill(seed);
        sim.disk().lift_all();
        inject_bad_sector(&sim, 30_000);
        inject_bad_sector(&sim, 70_000);
        let before = sim.disk().contents(log_file(0)).unwrap();
        sim.run(async { drop(open(sim.platform(), LogConfig::default()).await) });
        sim.disk().power_cut(seed);
        let after = sim.disk().contents(log_file(0)).unwrap();
        for readable in [0, 2, 4] {
            let bytes = readable * 20_304..(readable + 1) * 20_304;
            assert!(after.get(bytes.clone()) == Some(&before[bytes]), "{seed}: batch {readable}");
        }
    }
}
