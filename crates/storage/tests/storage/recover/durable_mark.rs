//! The durable mark and the two-slot manifest that stores it. The mark never passes the synced
//! data, and lags by at most a second or 64 MiB. A seal advances it, and a close moves it to the
//! end of the log.

use super::recovery_fixtures::{StartupMode, build_partition_directory};
use crate::common::*;
use corelog_format::{Manifest, ManifestError, Mark, SLOT_LEN, Slot, checksum, names};
use corelog_storage::{MANIFEST_FILE, OpenDamage, OpenError};

/// Decodes a manifest file. Returns the current manifest and the slot that holds it.
fn current_manifest(bytes: &[u8]) -> (Manifest, Slot) {
    let (a, b) = bytes.split_at(SLOT_LEN);
    Manifest::pick(a, b).unwrap().expect("a manifest was stored")
}

fn durable_mark(sim: &Sim) -> Mark {
    current_manifest(&sim.disk().durable_contents(manifest_path()).unwrap()).0.mark
}

#[test]
fn the_durable_mark_lags_by_at_most_one_second() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        for tag in 0..5 {
            append_and_flush(&log, &batch(tag, &[1_000]), Ack::Durable).await;
            sim.clock().sleep(Duration::from_millis(300)).await;
        }
        assert!(durable_mark(sim).next_offset >= 1, "more than a second after the first one");
        // One second for the timer, and some time for the manifest write.
        sim.clock().sleep(Duration::from_millis(1_050)).await;
        assert_eq!(durable_mark(sim).next_offset, 5);
        assert_eq!(durable_mark(sim).next_offset, log.watermarks().durable());
    });
}

#[test]
fn the_durable_mark_lags_by_at_most_64_mib() {
    let sim = Sim::new(2);
    sim.disk().set_delay_us(1..=2);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let began = sim.clock().now_us();
        let mut position = 0;
        let bytes = batch(1, &[4 << 20]);
        for _ in 0..40 {
            append_and_flush(&log, &bytes, Ack::Durable).await;
            position += bytes.len() as u64;
            let lag = position - durable_mark(&sim).position;
            // Allow for batches that are synced while the manifest write is in flight.
            assert!(lag < (64 << 20) + 2 * bytes.len() as u64, "{lag}");
        }
        assert!(sim.clock().now_us() - began < 900_000, "the timer has not fired");
        assert!(durable_mark(&sim).position > 0);
    });
}

#[test]
fn sealing_advances_the_durable_mark_and_closing_moves_it_to_the_log_end() {
    simulate(3, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(1, &[1 << 20]), Ack::Written).await;
        assert_eq!(durable_mark(sim).next_offset, 0);
        append_and_flush(&log, &batch(2, &[10]), Ack::Written).await;
        sim.clock().sleep(Duration::from_millis(100)).await;
        let Mark { segment, position, next_offset, .. } = durable_mark(sim);
        assert_eq!((segment, position, next_offset), (1, 0, 1), "nobody asked for a sync");
        let last = append_and_flush(&log, &batch(3, &[10]), Ack::Appended).await;
        log.close().await.unwrap();
        let Mark { segment, position, next_offset, last_timestamp } = durable_mark(sim);
        let len = sim.disk().durable_contents(log_file(1)).unwrap().len() as u64;
        assert_eq!((segment, position, next_offset), (1, len, 3));
        assert_eq!(last_timestamp, last.base_timestamp);
    });
}

#[test]
fn a_corrupt_closed_log_is_not_truncated_even_if_one_manifest_slot_is_damaged() {
    for slot in [0, SLOT_LEN as u64] {
        let sim = Sim::new(3);
        let starts = batch_positions(&write_closed_log(&sim, LogConfig::default(), &[10, 20, 30]));
        sim.disk().flip_bit(manifest_path(), slot + 40, 1).unwrap();
        sim.disk().flip_bit(log_file(0), starts[2] - 1, 1).unwrap();
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            assert_eq!(log.watermarks().durable(), 3, "slot at {slot}");
        });
    }
}

#[test]
fn the_durable_mark_never_passes_the_synced_data() {
    for (seed, enforce_fsync) in [(1, false), (2, true), (3, false), (4, true)] {
        let sim = Sim::new(seed);
        let config = LogConfig { enforce_fsync, ..small_segment_config() };
        let mut rng = Rng::new(seed);
        sim.run(async {
            let log = open(sim.platform(), config.clone()).await;
            for tag in 0..60 {
                // Most appends request no sync, and are written in the background.
                let ack = if rng.chance(1, 6) { Ack::Durable } else { Ack::Appended };
                append(&log, &batch(tag, &[rng.below(100_000) as usize]), ack);
                sim.clock().sleep(Duration::from_micros(rng.below(400_000))).await;
                // If the power failed now, everything below the mark would have to survive.
                let image = sim.disk().image_of_power_cut(rng.next_u64());
                let (Manifest { mark, .. }, _) =
                    current_manifest(&image.contents(manifest_path()).unwrap());
                let log = image.contents(log_file(mark.segment)).unwrap();
                let mut at = 0;
                while at < mark.position as usize {
                    let (batch, _) = corelog_format::UnverifiedBatch::split_first(&log[at..])
                        .unwrap_or_else(|error| panic!("seed {seed}: byte {at}: {error}"));
                    at += batch.verify().expect("synced").bytes().len();
                }
                assert_eq!(at as u64, mark.position, "seed {seed}");
            }
            log.flush(Ack::Durable).await.unwrap();
        });
    }
}

#[test]
fn a_newer_manifest_version_is_refused_and_no_file_is_changed() {
    for slot in [0, SLOT_LEN] {
        let sim = Sim::new(5);
        write_closed_log(&sim, LogConfig::default(), &[10, 20]);
        let mut bytes = sim.disk().contents(manifest_path()).unwrap();
        bytes[slot + 16] = 5;
        let sum = checksum::xxh3(&bytes[slot + 16..slot + SLOT_LEN]);
        bytes[slot + 8..slot + 16].copy_from_slice(&sum.to_le_bytes());
        sim.disk().put(manifest_path(), &bytes).unwrap();
        let before: Vec<_> = sim.disk().files();
        sim.run(async {
            let opened = try_open(sim.platform(), LogConfig::default()).await.map(|_| ());
            let Err(OpenError::Manifest { path, why }) = opened else { panic!("{opened:?}") };
            assert_eq!(file_name(&path), MANIFEST_FILE);
            assert!(matches!(why, ManifestError::UnknownVersion { found: 5, .. }), "{why}");
        });
        assert_eq!(sim.disk().files(), before);
        assert_eq!(sim.disk().contents(manifest_path()).unwrap(), bytes);
    }
}

#[test]
fn an_unreadable_manifest_slot_counts_as_damaged_and_is_rewritten() {
    for (bad, lost) in [(0..1, false), (4096..4097, false), (0..8192, true)] {
        let sim = Sim::new(6);
        let model = write_closed_log(&sim, LogConfig::default(), &[10, 20, 30]);
        let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(MANIFEST_FILE).over(bad.clone());
        let fault = sim.disk().inject(fault.for_ever());
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            let damage: &[OpenDamage] = if lost { &[OpenDamage::Manifest] } else { &[] };
            assert_eq!(report.damage, damage, "{bad:?}");
            model.assert_matches(&log, &mut Rng::new(1)).await;
            append_and_flush(&log, &batch(9, &[10]), Ack::Durable).await;
        });
        sim.disk().process_kill(1);
        sim.disk().lift(fault);
        let bytes = sim.disk().contents(manifest_path()).unwrap();
        let (manifest, _) = current_manifest(&bytes);
        assert_eq!((manifest.incarnation, manifest.mark.next_offset), (3, 3));
        if lost {
            // Recovery must have rewritten both slots, with sequence numbers that start over.
            // Otherwise, damage to one slot would bring back the old manifest from the other.
            for slot in [0, SLOT_LEN] {
                let mut torn = bytes.clone();
                torn[slot + 100] ^= 1;
                assert!(current_manifest(&torn).0.sequence <= 2);
            }
        }
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!((report.row, log.watermarks().appended()), ("whole", 4));
        });
    }
}

/// The mark points at an empty segment. An open that cannot read the manifest changes that
/// segment's name, and is interrupted. The next open reads the mark.
fn assert_durable_after_interrupted_open_without_manifest(kind: &str) {
    let failing_syncs = [None, Some(1), Some(2)];
    for (failing_sync, seed) in
        failing_syncs.into_iter().flat_map(|it| (0..8).map(move |n| (it, n)))
    {
        for step in 1.. {
            let sim = Sim::new(seed);
            let disk = sim.disk();
            if let StartupMode::WithFault(fault) = build_partition_directory(&sim, kind) {
                disk.inject(fault);
            }
            fail_all(&sim, errno::EIO, IoOp::Read, MANIFEST_FILE);
            if let Some(nth) = failing_sync {
                disk.inject(Fault::fail(errno::EIO).of(IoOp::SyncDir).from_nth(nth));
            }
            let open_log = || try_open(sim.platform(), LogConfig::default());
            let is_done = run_until_operation(&sim, step, open_log()).is_some();
            disk.process_kill(seed);
            disk.lift_all();
            let end = sim.run(async {
                let (log, _) = open_log().await.unwrap();
                append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
                log.watermarks().durable()
            });
            assert!(!disk.exists(partition_file(names::EMPTY_SEGMENT_INTENT_FILE)));
            disk.power_cut(seed);
            let (log, _) = sim.run(open_log()).unwrap();
            assert_eq!(log.watermarks().durable(), end, "{failing_sync:?}, {step}, seed {seed}");
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn appends_are_durable_after_an_interrupted_replacement_of_the_marks_segment() {
    assert_durable_after_interrupted_open_without_manifest("rolled, never created");
}

#[test]
fn appends_are_durable_after_an_interrupted_removal_of_the_marks_segment() {
    assert_durable_after_interrupted_open_without_manifest("rolled, never created, unreadable");
}

#[test]
fn appends_are_durable_after_an_interrupted_creation_of_the_marks_segment() {
    assert_durable_after_interrupted_open_without_manifest("flipped, never created");
}

#[test]
fn a_manifest_error_that_is_not_damage_fails_the_open_and_changes_nothing() {
    let sim = Sim::new(7);
    let model = write_closed_log(&sim, LogConfig::default(), &[10, 20, 30]);
    for (code, op) in [(errno::EMFILE, IoOp::Open), (errno::EACCES, IoOp::Open), (6, IoOp::Read)] {
        let before = (sim.disk().contents(manifest_path()).unwrap(), sim.disk().files());
        let fault = fail_all(&sim, code, op, MANIFEST_FILE);
        sim.run(async {
            let opened = try_open(sim.platform(), LogConfig::default()).await.map(|_| ());
            let Err(OpenError::Io(error)) = opened else { panic!("{code}: {opened:?}") };
            assert_eq!((error.op, error.source.raw_os_error()), (op, Some(code)));
            sim.disk().lift(fault);
            assert_eq!((sim.disk().contents(manifest_path()).unwrap(), sim.disk().files()), before);
            let log = open(sim.platform(), LogConfig::default()).await;
            model.assert_matches(&log, &mut Rng::new(1)).await;
            log.close().await.unwrap();
        });
    }
}

#[test]
fn another_incarnation_is_refused_even_with_one_damaged_manifest_slot() {
    let sim = Sim::new(8);
    write_closed_log(&sim, LogConfig::default(), &[10, 20]);
    for damaged in [None, Some(0), Some(4096)] {
        let kept = sim.disk().contents(manifest_path()).unwrap();
        if let Some(slot) = damaged {
            sim.disk().flip_bit(manifest_path(), slot + 40, 1).unwrap();
        }
        sim.run(async {
            let other = Location { incarnation: 4, ..default_location() };
            let shared = default_shared(&sim);
            let opened = Log::open(shared, other, LogConfig::default()).await.map(|_| ());
            let Err(OpenError::OtherIncarnation { found: 3, expected: 4, .. }) = opened else {
                panic!("{opened:?}");
            };
        });
        sim.disk().put(manifest_path(), &kept).unwrap();
    }
}
