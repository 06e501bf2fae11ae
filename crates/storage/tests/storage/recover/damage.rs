//! Recovery detects, reports and contains torn tails, damage inside a log, and files from other
//! servers.

use crate::common::*;
use corelog_format::BatchHeader;
use corelog_storage::{OpenDamage, OpenError};

#[test]
fn a_file_truncated_at_any_byte_above_the_mark_recovers_its_whole_batches() {
    for file_len in 0..=900 {
        let sim = Sim::new(file_len);
        let model = append_batches_and_kill(&sim, LogConfig::default(), &[0, 100, 200]);
        let starts = batch_positions(&model);
        sim.disk().truncate(log_file(0), file_len).unwrap();
        let whole = starts[1..].iter().filter(|end| **end <= file_len).count();
        assert_recovers_prefix(&sim, &model, whole, &format!("cut at {file_len}"));
    }
}

#[test]
fn lost_pages_or_sectors_in_the_last_batch_count_as_a_torn_tail() {
    // The last batch spans four pages; any of its pages, or any one sector, may be missing.
    let sizes = [3_000, 4 * 4096 - 500];
    let probe = Sim::new(0);
    let model = append_batches_and_kill(&probe, LogConfig::default(), &sizes);
    let starts = batch_positions(&model);
    let from = starts[1];
    let to = starts[2];
    let pages: Vec<u64> = (from / 4096..=(to - 1) / 4096).collect();
    let mut cases: Vec<Vec<(u64, u64)>> = (1..1_u64 << pages.len())
        .map(|set| {
            let chosen = pages.iter().enumerate().filter(|(i, _)| set >> i & 1 == 1);
            chosen.map(|(_, page)| (page * 4096, page * 4096 + 4096)).collect()
        })
        .collect();
    let sectors: Vec<u64> = (from / 512..=(to - 1) / 512).collect();
    cases.extend(sectors.iter().map(|s| vec![(s * 512, s * 512 + 512)]));
    // There are too many subsets of sectors to try them all, so sample 300.
    let mut rng = Rng::new(1);
    cases.extend((0..300).map(|i| {
        let lost = sectors.iter().filter(|_| rng.chance(1 + i % 7, 8));
        lost.map(|s| (s * 512, s * 512 + 512)).collect()
    }));
    cases.retain(|case| !case.is_empty());
    for (seed, case) in cases.iter().enumerate() {
        let sim = Sim::new(seed as u64);
        let model = append_batches_and_kill(&sim, LogConfig::default(), &sizes);
        for (start, end) in case {
            // Bytes in the same sector that precede the batch were written earlier, so they
            // survive.
            sim.disk().zero(log_file(0), (*start).max(from)..(*end).min(to)).unwrap();
        }
        assert_recovers_prefix(&sim, &model, 1, &format!("{case:?}"));
    }
}

#[test]
fn recovery_keeps_only_the_intact_prefix_of_in_flight_writes() {
    // Three batches of equal length follow a good one. Each is present, absent or half written, as
    // a write queue may leave it. A discarded batch must not reappear after a new batch of the same
    // length. A device writes whole sectors, so a missed one is blank to its end.
    for set in 0..27_u64 {
        let states = [set % 3, set / 3 % 3, set / 9];
        let sim = Sim::new(set);
        let model = append_batches_and_kill(&sim, LogConfig::default(), &[40, 1500, 1500, 1500]);
        let starts = batch_positions(&model);
        for (i, state) in states.iter().enumerate() {
            let start = starts[i + 1];
            let end = starts[i + 2] / 512 * 512;
            match state {
                0 => sim.disk().zero(log_file(0), start..end).unwrap(),
                1 => sim.disk().zero(log_file(0), end - 512..end).unwrap(),
                _ => {}
            }
        }
        let present = states.iter().take_while(|state| **state == 2).count();
        assert_recovers_prefix(&sim, &model, 1 + present, &format!("present {states:?}"));
        let quarantined = sim.disk().files().iter().any(|p| p.to_str().unwrap().contains(".from-"));
        let lost_whole = states[present..].contains(&2);
        assert_eq!(quarantined, lost_whole, "truncated whole batches are quarantined: {states:?}");
    }
}

#[test]
fn repeated_torn_tails_leave_no_bytes_after_new_appends() {
    let sim = Sim::new(5);
    let mut model = append_batches_and_kill(&sim, LogConfig::default(), &[10, 20]);
    for round in 0..3 {
        let end = *batch_positions(&model).last().unwrap();
        // The torn remains are shorter or longer than the next appends. Either way, none of their
        // bytes may survive.
        let (len, left) = [(500, 300), (9_000, 8_000), (90_000, 5_000)][round as usize];
        let torn = batch(77 + round, &[len]);
        // The append had reserved its space.
        sim.disk().truncate(log_file(0), 128 << 10).unwrap();
        sim.disk().overwrite(log_file(0), end, &torn[..left]).unwrap();
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            for tag in 0..2 {
                model.append(&log, batch(100 * round + tag, &[30]), Ack::Durable).await;
            }
            model.assert_matches(&log, &mut Rng::new(round)).await;
        });
        let file = sim.disk().contents(log_file(0)).unwrap();
        let end = *batch_positions(&model).last().unwrap() as usize;
        assert!(file[end..].iter().all(|byte| *byte == 0), "nothing of the torn batch is left");
        sim.disk().process_kill(round);
    }
}

/// Polls the whole log, skipping damage. Returns the offsets of the served batches, and the segment
/// and position of each damaged range.
async fn readable_offsets_and_damage_locations(log: &Log) -> (Vec<u64>, Vec<(u64, u64)>) {
    let read = read_skipping_damage(log, "").await;
    (read.offsets(), read.damage.iter().map(|it| it.corrupt_at.unwrap()).collect())
}

#[test]
fn damage_below_the_mark_is_reported_skippable_and_not_truncated() {
    let sizes = [500; 40];
    for victim in [2, 39] {
        let sim = Sim::new(victim);
        let config = LogConfig { index_step: 4096, ..LogConfig::default() };
        let model = write_closed_log(&sim, config.clone(), &sizes);
        let starts = batch_positions(&model);
        let before = sim.disk().contents(log_file(0)).unwrap();
        sim.disk().flip_bit(log_file(0), starts[victim as usize] + 300, 3).unwrap();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
            let end = log.watermarks().appended();
            assert_eq!(end, 40, "the offsets of what is damaged are not used again");
            assert_eq!(append_one(&log, 1000, 10).await, 40);
            let (offsets, damages) = readable_offsets_and_damage_locations(&log).await;
            assert_eq!(damages, [(0, starts[victim as usize])]);
            assert!(!offsets.contains(&victim));
            assert!(offsets.contains(&0) && offsets.contains(&40));
            if victim == 2 {
                assert!(offsets.contains(&39), "batches after the damage are readable");
                assert!(log.stats().corrupt_reads > 0);
            } else {
                let [OpenDamage::Corrupt { segment: 0, position, .. }] = report.damage[..] else {
                    panic!("{:?}", report.damage);
                };
                assert_eq!(position, starts[39]);
            }
            log.close().await.unwrap();
        });
        let after = sim.disk().contents(log_file(0)).unwrap();
        assert!(after.len() >= before.len(), "nothing is truncated");
        let differing = before.iter().zip(&after).filter(|(a, b)| a != b).count();
        assert_eq!(differing, 1, "nothing is written over");
        // After a reopen, polls report the same damage.
        sim.run(async {
            let log = open(sim.platform(), config).await;
            assert_eq!(log.watermarks().appended(), 41);
            let (_, damages) = readable_offsets_and_damage_locations(&log).await;
            assert_eq!(damages, [(0, starts[victim as usize])]);
        });
    }
}

#[test]
fn a_sealed_segment_that_is_damaged_or_missing_leaves_the_rest_readable() {
    let sim = Sim::new(8);
    let model = write_closed_log(&sim, small_segment_config(), &[60_000; 80]);
    let sealed: Vec<u64> = segment_offsets(&sim);
    assert!(sealed.len() >= 4);
    sim.disk().flip_bit(log_file(sealed[1]), 5, 0).unwrap();
    sim.disk().delete(log_file(sealed[2])).unwrap();
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.watermarks().appended(), model.end_offset());
        let (offsets, damages) = readable_offsets_and_damage_locations(&log).await;
        assert_eq!(damages[0], (sealed[1], 0));
        assert!(offsets.contains(&0) && offsets.contains(&(model.end_offset() - 1)));
        assert!(offsets.iter().any(|o| (sealed[1]..sealed[2]).contains(o)), "after the damage");
        assert!(!offsets.iter().any(|o| (sealed[2]..sealed[3]).contains(o)), "the missing file");
        assert_eq!(append_one(&log, 1, 10).await, model.end_offset());
    });
}

#[test]
fn manually_deleted_segments_are_reported_as_damage() {
    let sim = Sim::new(9);
    let model = write_closed_log(&sim, small_segment_config(), &[60_000; 80]);
    let segments = segment_offsets(&sim);
    sim.disk().delete(log_file(segments[0])).unwrap();
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.watermarks().start(), 0, "the manifest says where the log begins");
        let (offsets, damages) = readable_offsets_and_damage_locations(&log).await;
        assert_eq!((offsets[0], damages), (segments[1], vec![(segments[1], 0)]));
        log.close().await.unwrap();
    });
    // Delete the newest segment. The durable mark shows that its offsets were assigned, so they
    // must never be reused.
    sim.disk().delete(log_file(*segments.last().unwrap())).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert!(matches!(report.damage[..], [OpenDamage::MissingSegment { .. }]));
        assert_eq!(append_one(&log, 1, 10).await, model.end_offset());
        let (offsets, _) = readable_offsets_and_damage_locations(&log).await;
        assert!(offsets.contains(&model.end_offset()) && offsets.contains(&segments[1]));
    });
}

#[test]
fn another_servers_log_opens_and_only_its_last_batch_may_be_truncated() {
    let put = |sim: &Sim, batches: &[Bytes], cut: usize| {
        let bytes = batches.concat();
        sim.disk().put(log_file(0), &bytes[..bytes.len() - cut]).unwrap();
    };
    // Logs written by other servers can have decreasing timestamps.
    let batches: Vec<Bytes> = (0..5).map(|i| stored_batch(i, 5_000 - i * 10, i)).collect();
    for (cut, kept_batches) in [(0, 5), (1, 4), (300, 4)] {
        let sim = Sim::new(cut as u64);
        put(&sim, &batches, cut);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(report.adopted);
            assert_eq!(log.watermarks().appended(), kept_batches);
            let got = poll(&log, From::First, 100, 1 << 20).await.unwrap();
            assert_eq!(got.bytes, batches[..kept_batches as usize].concat(), "byte for byte");
            assert_eq!(append_one(&log, 9, 5).await, kept_batches);
            log.close().await.unwrap();
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(!report.adopted, "from now on it is ours");
            assert_eq!(log.watermarks().appended(), kept_batches + 1);
        });
    }
    // Damage in the middle is not an incomplete last batch, so nothing is truncated.
    let sim = Sim::new(77);
    put(&sim, &batches, 0);
    let len = sim.disk().contents(log_file(0)).unwrap().len();
    sim.disk().flip_bit(log_file(0), batches[0].len() as u64 + 300, 1).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert!(matches!(report.damage[..], [OpenDamage::Corrupt { segment: 0, .. }]));
        assert_eq!(append_one(&log, 9, 5).await, 5, "after the last valid batch");
        log.close().await.unwrap();
    });
    assert_eq!(sim.disk().contents(log_file(0)).unwrap().len(), len);
}

#[test]
fn a_misdirected_batch_of_another_partition_is_discarded() {
    let sim = Sim::new(12);
    let model = append_batches_and_kill(&sim, LogConfig::default(), &[10, 20]);
    let bytes = batch(5, &[100]);
    let misdirected = stamp_batch_header(&bytes, PARTITION_ID + 1, 2, u64::MAX / 2);
    let end = *batch_positions(&model).last().unwrap();
    sim.disk().overwrite(log_file(0), end, &misdirected).unwrap();
    assert_recovers_prefix(&sim, &model, 2, "misdirected write");
    // The same in an empty log, where no earlier batch shows the right partition ID.
    let sim = Sim::new(13);
    let nothing = append_batches_and_kill(&sim, LogConfig::default(), &[]);
    sim.disk().put(log_file(0), &stamp_batch_header(&bytes, PARTITION_ID + 1, 0, 5_000)).unwrap();
    assert_recovers_prefix(&sim, &nothing, 0, "misdirected write into an empty log");
}

#[test]
fn a_damaged_manifest_does_not_fail_the_open() {
    let sim = Sim::new(13);
    write_closed_log(&sim, LogConfig::default(), &[10]);
    let path = manifest_path();
    let kept = sim.disk().contents(&path).unwrap();
    // If one slot is damaged, the other is used. If both are, the log is recovered without a
    // manifest.
    for slots in [&[0_u64][..], &[4096], &[0, 4096]] {
        sim.disk().put(&path, &kept).unwrap();
        for slot in slots {
            sim.disk().flip_bit(&path, slot + 20, 1).unwrap();
        }
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage.contains(&OpenDamage::Manifest), slots.len() == 2);
            assert_eq!(log.watermarks().appended(), 1);
            log.close().await.unwrap();
        });
    }
}

#[test]
fn zeroed_batches_of_a_closed_log_are_damage_even_without_a_manifest() {
    let sim = Sim::new(15);
    let starts = batch_positions(&write_closed_log(&sim, LogConfig::default(), &[10, 20, 30]));
    sim.disk().zero(log_file(0), starts[1]..starts[3]).unwrap();
    corrupt_both_manifest_slots(&sim);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        let [OpenDamage::Manifest, OpenDamage::Corrupt { position, .. }] = report.damage[..] else {
            panic!("{report:?}");
        };
        assert_eq!(position, starts[1]);
        assert!(log.watermarks().appended() >= 3, "their offsets stay taken");
    });
}

#[test]
fn a_last_batch_with_a_damaged_header_keeps_its_offsets_even_without_a_manifest() {
    for at in 0..corelog_format::BATCH_HEADER_LEN as u64 {
        let sim = Sim::new(15);
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            append_and_flush(&log, &batch(0, &[10]), Ack::Durable).await;
            append_and_flush(&log, &batch(1, &[0, 0, 0]), Ack::Durable).await;
            log.close().await.unwrap();
        });
        let last_batch = batch(0, &[10]).len() as u64;
        sim.disk().flip_bit(log_file(0), last_batch + at, 0).unwrap();
        corrupt_both_manifest_slots(&sim);
        let (log, report) = sim.run(try_open(sim.platform(), LogConfig::default())).unwrap();
        let end = log.watermarks().appended();
        // A length beyond the end of the file looks like an interrupted write.
        let is_torn = (32..40).contains(&at) && report.row == "incomplete batch";
        assert!(end >= 4 || is_torn, "byte {at}: the log ends at {end}: {report:?}");
    }
}

#[test]
fn a_damaged_last_batch_after_other_damage_keeps_its_offsets_even_without_a_manifest() {
    let sim = Sim::new(15);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_batches(&log, 0..4, &[10], Ack::Durable).await;
        log.close().await.unwrap();
    });
    let len = batch(0, &[10]).len() as u64;
    for batches in [2, 4] {
        sim.disk().flip_bit(log_file(0), batches * len - 1, 0).unwrap();
    }
    corrupt_both_manifest_slots(&sim);
    let (log, report) = sim.run(try_open(sim.platform(), LogConfig::default())).unwrap();
    assert!(log.watermarks().appended() >= 4, "{:?}: {report:?}", log.watermarks());
}

#[test]
fn zeroed_batches_in_a_sealed_segment_do_not_advance_the_end_offset() {
    let sim = Sim::new(15);
    let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    let starts = batch_positions(&write_closed_log(&sim, config.clone(), &[10, 1 << 20, 30]));
    sim.disk().zero(log_file(0), starts[1]..starts[2]).unwrap();
    corrupt_both_manifest_slots(&sim);
    let (log, report) = sim.run(try_open(sim.platform(), config)).unwrap();
    assert_eq!((report.row, log.watermarks().appended()), ("gap without a mark", 3));
}

#[test]
fn a_second_open_fails_while_the_partition_is_locked() {
    simulate(14, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let second = try_open(sim.platform(), LogConfig::default()).await;
        assert!(matches!(second.map(|_| ()), Err(OpenError::Locked { .. })));
        log.close().await.unwrap();
        open(sim.platform(), LogConfig::default()).await;
    });
}

#[test]
fn files_with_unknown_names_are_ignored_and_reported() {
    let sim = Sim::new(15);
    write_closed_log(&sim, LogConfig::default(), &[10]);
    for strange in [
        "0.log",
        "00000000000000000001.log.gz",
        "00000000000000000001.log.corrupt-5",
        "x.tmp",
        ".nfs0001",
        "Thumbs.db",
        "99999999999999999999.log",
    ] {
        sim.disk().put(partition_file(strange), b"junk").unwrap();
    }
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.ignored.len(), 7);
        assert_eq!(log.watermarks().appended(), 1);
    });
}

#[test]
fn opening_reads_only_the_tail_of_a_large_log() {
    let sim = Sim::new(16);
    let model = append_batches_and_kill(&sim, small_segment_config(), &[60_000; 200]);
    assert!(segment_offsets(&sim).len() > 10);
    let before = sim.disk().bytes(IoOp::Read);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.watermarks().appended(), model.end_offset());
    });
    let read = sim.disk().bytes(IoOp::Read) - before;
    assert!(read < 3 << 20, "{read} bytes read of {} MiB", (200 * 60_000) >> 20);
}

#[test]
fn a_batch_that_ends_exactly_at_the_end_of_the_file_is_recovered() {
    // The last batch ends exactly at the end of the file, which is also a block boundary.
    for size in [4096 - 304, (64 << 10) - 304, 8192 - 304] {
        let sim = Sim::new(size as u64);
        let model = append_batches_and_kill(&sim, LogConfig::default(), &[size]);
        let end = *batch_positions(&model).last().unwrap();
        sim.disk().truncate(log_file(0), end).unwrap();
        assert_recovers_prefix(&sim, &model, 1, &format!("batch of {size}"));
    }
}

#[test]
fn a_partition_opens_cleanly_after_a_power_cut_during_its_creation() {
    for steps in 0..120 {
        let sim = Sim::new(steps);
        sim.run_until_halt(steps, async {
            let log = open(sim.platform(), LogConfig::default()).await;
            loop {
                sim.clock().sleep(std::time::Duration::from_secs(1)).await;
                assert_eq!(log.watermarks().appended(), 0);
            }
        });
        sim.disk().power_cut(steps);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage, []);
            assert_eq!(append_one(&log, 1, 10).await, 0);
        });
    }
}

#[test]
fn recovery_bounds_its_search_through_a_tail_of_fake_headers() {
    // A header every 256 bytes, each claiming a batch that extends to the end of the long tail.
    let sim = Sim::new(17);
    let model = append_batches_and_kill(&sim, LogConfig::default(), &[100]);
    let end = *batch_positions(&model).last().unwrap();
    let tail_len = 3_u64 << 20;
    let mut tail = Vec::new();
    for i in 0..tail_len / 256 {
        let header = BatchHeader { batch_checksum: 0, ..forged_header(1, tail_len - i * 256) };
        tail.extend_from_slice(&header.encode());
    }
    let mut file = sim.disk().contents(log_file(0)).unwrap();
    file.truncate(end as usize);
    file.extend_from_slice(&tail);
    sim.disk().put(log_file(0), &file).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert!(report.bytes_read < 40 * tail_len + (128 << 20), "{} read", report.bytes_read);
        assert_eq!(report.quarantined.len(), 1, "an abandoned search quarantines the tail");
        assert_eq!(log.watermarks().appended(), 1);
    });
}

/// The truncated bytes contain a whole batch whose offset is implausibly far ahead. Recovery
/// ignores the offset, but keeps a copy.
#[test]
fn a_whole_batch_with_an_implausible_offset_is_quarantined() {
    let sim = Sim::new(1);
    append_batches_and_kill(&sim, LogConfig::default(), &[500; 10]);
    let bytes = sim.disk().contents(log_file(0)).unwrap();
    let len = 256 + 48 + 500;
    let last = &bytes[9 * len..10 * len];
    // Keep the first and the last batch, with only 310 bytes between them. Those bytes could hold
    // at most six messages, but the last batch's offset implies eight.
    sim.disk().put(log_file(0), &[&bytes[..len + 310], last].concat()).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.row, "torn tail", "{report:?}");
        assert!(sim.disk().contents(&report.quarantined[0]).unwrap().ends_with(last));
        let next = append_one(&log, 9, 10).await;
        assert_eq!(next, 1);
        log.close().await.unwrap();
    });
}

/// A valid batch whose predecessor is missing does not continue the log, but its bytes are never
/// destroyed. If recovery truncates it, it is quarantined. If it stays in the file, its offsets are
/// not reused.
#[test]
fn a_batch_after_a_gap_is_quarantined_with_a_manifest_and_kept_without_one() {
    for has_mark in [true, false] {
        let sim = Sim::new(1);
        append_batches_and_kill(&sim, LogConfig::default(), &[500; 3]);
        let mut bytes = sim.disk().contents(log_file(0)).unwrap();
        let len = 256 + 48 + 500;
        bytes.truncate(3 * len);
        let last = bytes[2 * len..].to_vec();
        bytes.drain(len..2 * len);
        sim.disk().put(log_file(0), &bytes).unwrap();
        if !has_mark {
            sim.disk().delete(manifest_path()).unwrap();
        }
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            let next = append_one(&log, 9, 10).await;
            if has_mark {
                assert_eq!((report.row, next), ("torn tail", 1), "{report:?}");
                let copy = sim.disk().contents(&report.quarantined[0]).unwrap();
                assert_eq!(copy, last);
            } else {
                assert_eq!((report.row, next), ("damage without a mark", 3), "{report:?}");
                assert!(sim.disk().contents(log_file(0)).unwrap().ends_with(&last));
            }
            log.close().await.unwrap();
        });
    }
}

/// Recovery distrusts a batch found after damage, because a producer could have embedded it in a
/// payload. That is impossible if it starts less than 304 bytes (a batch header and a frame header)
/// after the damage begins. Its offsets and those of later batches are then not reused, however
/// many batches before it are missing.
#[test]
fn offsets_of_intact_batches_that_follow_many_missing_ones_are_not_reused() {
    let len = 256 + 48 + 500;
    // Batches 1 to 56 are replaced by `before` bytes: nothing, part of batch 0, or a whole copy of
    // it. Batch 58 is damaged or intact.
    for (before, damaged) in [0, 1, 303, len].into_iter().flat_map(|n| [(n, false), (n, true)]) {
        let sim = Sim::new(1);
        append_batches_and_kill(&sim, LogConfig::default(), &[500; 60]);
        let bytes = sim.disk().contents(log_file(0)).unwrap();
        let mut last = bytes[57 * len..60 * len].to_vec();
        last[len + 20] ^= u8::from(damaged);
        sim.disk().put(log_file(0), &[&bytes[..len], &bytes[..before], &last].concat()).unwrap();
        sim.disk().delete(manifest_path()).unwrap();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage.len(), 1, "{report:?}");
            let next = append_one(&log, 9, 10).await;
            assert_eq!(next, 60, "{before} bytes before, damaged {damaged}");
            log.close().await.unwrap();
        });
    }
}
