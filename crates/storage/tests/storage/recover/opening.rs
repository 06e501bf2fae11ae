//! Opening a partition that has a wrong index, an empty last segment or an unusual file from
//! another server.

use crate::common::*;
use corelog_format::{IndexEntry, Message};
use corelog_storage::{OpenDamage, OpenError};

#[test]
fn a_wrong_index_entry_at_the_end_does_not_change_the_end_offset() {
    for wrong_offset in [0, 2, 1 << 40] {
        let sim = Sim::new(wrong_offset);
        let mut model = write_closed_log(&sim, LogConfig::default(), &[700; 10]);
        let position = sim.disk().contents(log_file(0)).unwrap().len() as u64;
        let entry = IndexEntry { base_offset: wrong_offset, base_timestamp: u64::MAX, position };
        let mut index = sim.disk().contents(index_file(0)).unwrap();
        index.truncate(24 * usize::from(wrong_offset > 0));
        index.extend(entry.encode());
        sim.disk().put(index_file(0), &index).unwrap();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage, []);
            let end = log.watermarks().appended();
            assert_eq!(end, model.end_offset(), "the index said {wrong_offset}");
            model.append(&log, batch(77, &[10]), Ack::Durable).await;
            model.assert_matches(&log, &mut Rng::new(wrong_offset)).await;
        });
    }
}

#[test]
fn an_index_entry_for_a_lost_batch_does_not_break_timestamp_lookups() {
    // An index may reach the disk before the batch that its last entry points to is durable.
    let sim = Sim::new(4);
    let model = write_closed_log(&sim, LogConfig::default(), &[700; 10]);
    let position = sim.disk().contents(log_file(0)).unwrap().len() as u64;
    let entry = IndexEntry { base_offset: model.end_offset(), base_timestamp: u64::MAX, position };
    let mut index = sim.disk().contents(index_file(0)).unwrap();
    index.extend(entry.encode());
    sim.disk().put(index_file(0), &index).unwrap();
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let time = model.batches[4].1.base_timestamp;
        assert_eq!(poll_one(&log, From::Timestamp(time)).await.next_offset, 5);
    });
}

#[test]
fn timestamps_keep_increasing_after_an_empty_last_segment() {
    simulate(5, async |sim| {
        // The disk is full, so the segment that the roll creates stays empty.
        let log = open(sim.platform(), small_segment_config()).await;
        let first = append_and_flush(&log, &batch(1, &[100]), Ack::Written).await;
        let last = append_and_flush(&log, &batch(2, &[1 << 20]), Ack::Written).await;
        sim.disk().set_capacity(sim.disk().used() + 8192);
        let refused = append(&log, &batch(3, &[100_000]), Ack::Appended);
        log.flush(Ack::Written).await.unwrap();
        assert!(refused.get().unwrap().is_err());
        assert_eq!(log.stats().segments, 2);
        log.close().await.unwrap();
        sim.disk().set_capacity(u64::MAX);
        // Open twice, because the first open must preserve the last timestamp for the second.
        for _ in 0..2 {
            let log = open(sim.platform(), small_segment_config()).await;
            for appended in [first, last] {
                let time = From::Timestamp(appended.base_timestamp);
                let got = poll_one(&log, time).await;
                assert_eq!(got.next_offset, appended.base_offset + 1, "found by its time");
            }
            log.close().await.unwrap();
        }
        // Set the clock back by a year, and reopen without any in-memory state.
        sim.clock().step(-31_536_000_000_000);
        let log = open(sim.platform(), small_segment_config()).await;
        let appended = append_and_flush(&log, &batch(4, &[10]), Ack::Written).await;
        assert!(appended.base_timestamp > last.base_timestamp, "time never goes back");
    });
}

#[test]
fn timestamps_keep_increasing_after_damage_in_the_last_segment() {
    let sim = Sim::new(6);
    let model = write_closed_log(&sim, LogConfig::default(), &[700; 10]);
    sim.disk().flip_bit(log_file(0), 400, 1).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert!(matches!(report.damage[..], [OpenDamage::Corrupt { position: 0, .. }]));
        sim.clock().step(-31_536_000_000_000);
        let appended = append_and_flush(&log, &batch(4, &[10]), Ack::Written).await;
        assert!(appended.base_timestamp > model.batches[9].1.base_timestamp);
    });
}

#[test]
fn an_imported_log_with_a_damaged_batch_length_in_its_middle_is_not_truncated() {
    // Without a mark, only an incomplete last batch may be truncated. A length that points beyond
    // the end of the file resembles such a batch, but here whole batches follow it.
    let batches: Vec<Bytes> = (0..5).map(|i| stored_batch(i, 5_000 + i, i)).collect();
    let bytes = batches.concat();
    let sim = Sim::new(7);
    sim.disk().put(log_file(0), &bytes).unwrap();
    let length_field = batches[0].len() as u64 + 32;
    sim.disk().flip_bit(log_file(0), length_field + 2, 4).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert!(matches!(report.damage[..], [OpenDamage::Corrupt { segment: 0, .. }]));
        assert_eq!((report.cut_bytes, report.quarantined.len()), (0, 0));
        assert_eq!(append_one(&log, 9, 5).await, 5, "after the last valid batch");
    });
    assert_eq!(sim.disk().contents(log_file(0)).unwrap().len(), bytes.len());
}

#[test]
fn a_batch_with_the_maximum_timestamp_causes_no_panic() {
    let sim = Sim::new(8);
    sim.disk().put(log_file(0), &stored_batch(0, u64::MAX, 1)).unwrap();
    sim.run(async { open(sim.platform(), LogConfig::default()).await.close().await.unwrap() });
    // Another program appends to the file after the open above gave the log a manifest.
    let mut bytes = sim.disk().contents(log_file(0)).unwrap();
    let kept = bytes.len();
    bytes.extend_from_slice(&stored_batch(1, 5_000, 2));
    sim.disk().put(log_file(0), &bytes).unwrap();
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        assert_eq!(log.watermarks().appended(), 1, "time went back above the mark");
    });
    assert_eq!(sim.disk().contents(log_file(0)).unwrap().len(), kept);
}

#[test]
fn batches_forged_inside_a_payload_are_not_served_and_do_not_block_appends() {
    // A malicious producer embeds valid-looking batches in a payload, with the right partition ID
    // and a guessed offset. The header of the enclosing batch is then damaged, so recovery finds
    // them while it searches for the next valid batch.
    for (offset, time) in [(2, u64::MAX), (2, 1), (u64::MAX - 1, u64::MAX), (1 << 40, 5)] {
        let sim = Sim::new(9);
        let outer = sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            append_and_flush(&log, &batch(1, &[10]), Ack::Written).await;
            let outer = batch_of(Message::new(&stored_batch(offset, time, 7).repeat(3)).id(1));
            append_and_flush(&log, &outer, Ack::Written).await;
            log.close().await.unwrap();
            outer
        });
        let len = sim.disk().contents(log_file(0)).unwrap().len();
        sim.disk().flip_bit(log_file(0), (len - outer.len()) as u64 + 17, 0).unwrap();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert_eq!(report.damage.len(), 1);
            let end = log.watermarks().appended();
            assert!((2..=3).contains(&end), "the end moves by no more than the bytes could hold");
            let bytes = batch(8, &[10]);
            let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
            assert_eq!(appended.base_offset, end);
            assert_eq!(poll(&log, From::First, 100, 1 << 20).await.unwrap().next_offset, 1);
            assert!(poll(&log, From::Offset(1), 100, 1 << 20).await.is_err());
            let got = poll(&log, From::Offset(end), 100, 1 << 20).await.unwrap();
            assert_same_batch(&got.batches()[0], &bytes, appended);
        });
    }
}

#[test]
fn an_invalid_config_is_refused_before_any_file_is_created() {
    let sim = Sim::new(10);
    sim.run(async {
        for config in [
            LogConfig { segment_bytes: 0, ..LogConfig::default() },
            LogConfig { index_step: 0, ..LogConfig::default() },
        ] {
            let opened = try_open(sim.platform(), config).await.map(|_| ());
            assert!(matches!(opened, Err(OpenError::Config(_))), "{opened:?}");
        }
    });
    assert_eq!(sim.disk().files(), [] as [std::path::PathBuf; 0]);
}

#[test]
fn an_index_that_could_not_be_read_once_is_read_the_next_time() {
    simulate(11, async |sim| {
        append_batches_and_close(sim.platform(), small_segment_config(), &[5_000; 300]).await;
        let log = open_uncached(sim.platform(), small_segment_config()).await;
        let cost = async |offset: u64| {
            let before = log.stats().disk_read_bytes;
            let got = poll_one(&log, From::Offset(offset)).await;
            assert_eq!(got.next_offset, offset + 1);
            log.stats().disk_read_bytes - before
        };
        sim.disk().inject(Fault::fail(errno::EACCES).of(IoOp::Open).on(".index"));
        assert!(cost(150).await > 500_000, "without an index: from the segment's start");
        let read = cost(170).await;
        assert!(read < 100_000, "{read} bytes read with an index");
    });
}

#[test]
fn blank_segment_files_are_skipped_and_removed() {
    for reserved in [0, 9_000] {
        let sim = Sim::new(12);
        // Offsets 0..3 fill the first segment, and the second begins at 3. Manifest writes are
        // lost, so all batches stay above the mark.
        let fault = Fault::lose_write().on("manifest").from_nth(2).for_ever();
        let fault = sim.disk().inject(fault);
        let sizes = [500_000, 500_000, 100_000, 10, 20];
        let model = append_batches_and_kill(&sim, small_segment_config(), &sizes);
        sim.disk().lift(fault);
        assert_eq!(segment_offsets(&sim), [0, 3]);
        for blank in [1, 2, 4, 7] {
            sim.disk().put(log_file(blank), &vec![0; reserved]).unwrap();
            sim.disk().put(index_file(blank), &[1; 24]).unwrap();
        }
        sim.run(async {
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert_eq!((report.row, report.blank_removed), ("whole", 4));
            assert_eq!((report.cut_bytes, report.quarantined.len()), (0, 0));
            model.assert_matches(&log, &mut Rng::new(1)).await;
            assert_eq!(log.watermarks().appended(), 5);
        });
        assert_eq!(segment_offsets(&sim), [0, 3]);
        assert!(!sim.disk().exists(index_file(7)), "a stale index is removed");
    }
}

#[test]
fn removal_of_a_stray_segment_is_durable_even_if_the_mark_is_unchanged() {
    for stray in [&[][..], &stored_batch(9, 7, 1)] {
        let sim = Sim::new(13);
        write_closed_log(&sim, LogConfig::default(), &[10, 20]);
        sim.disk().put(log_file(9), stray).unwrap();
        let log = sim.run(open(sim.platform(), LogConfig::default()));
        for seed in 0..20 {
            let left = sim.disk().image_of_power_cut(seed).files();
            assert!(!left.contains(&log_file(9)), "seed {seed}: {left:?}");
            let quarantined =
                left.iter().filter(|path| path.starts_with(partition_file("quarantine")));
            // The quarantine holds two files: the stray segment, and the `.altered` record that
            // reports a change which no crash explains.
            assert_eq!(quarantined.count(), 2 * usize::from(!stray.is_empty()), "seed {seed}");
        }
        drop(log);
    }
}
