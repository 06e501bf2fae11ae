//! Lookups by time in files written by another server, whose timestamps may be in any order.
//! Producers' origin timestamps affect no lookup.

use std::collections::BTreeSet;

use crate::common::*;
use corelog_format::layout::batch_header::BATCH_LENGTH;
use corelog_format::{BatchHeader, IndexEntry, Message};
use corelog_storage::Retention;

/// Writes segments as another server would, with one batch per timestamp and `batches_per_segment`
/// batches per segment. Returns the batches' base offsets.
fn write_segments(
    sim: &Sim,
    times: &[u64],
    payload: usize,
    batches_per_segment: usize,
) -> Vec<u64> {
    let mut files: Vec<(u64, Vec<u8>)> = Vec::new();
    for (i, time) in times.iter().enumerate() {
        let bytes = batch(i as u64, &[payload; 3]);
        let offset = i as u64 * 3;
        if i % batches_per_segment == 0 {
            files.push((offset, Vec::new()));
        }
        let file = &mut files.last_mut().unwrap().1;
        file.extend_from_slice(&stamp_batch_header(&bytes, PARTITION_ID, offset, *time));
    }
    for (offset, bytes) in &files {
        sim.disk().put(log_file(*offset), bytes).unwrap();
    }
    (0..times.len() as u64).map(|i| i * 3).collect()
}

/// Writes an index file for every segment, with one entry per batch.
fn write_indexes(sim: &Sim) {
    for segment in segment_offsets(sim) {
        let log = sim.disk().contents(log_file(segment)).unwrap();
        let mut position = 0;
        let mut entries = Vec::new();
        while position < log.len() {
            let BatchHeader { base_offset, base_timestamp, batch_length, .. } =
                BatchHeader::parse(&log[position..]).unwrap();
            let entry = IndexEntry { base_offset, base_timestamp, position: position as u64 };
            entries.extend_from_slice(&entry.encode());
            position += batch_length as usize;
        }
        sim.disk().put(index_file(segment), &entries).unwrap();
    }
}

async fn open_without_cache(sim: &Sim) -> Log {
    let config = LogConfig { index_step: 4096, ..LogConfig::default() };
    open_uncached(sim.platform(), config).await
}

async fn offset_at_time(log: &Log, time: u64) -> Option<u64> {
    let got = poll_one(log, From::Timestamp(time)).await;
    (got.message_count > 0).then(|| got.next_offset - u64::from(got.message_count))
}

/// Returns the timestamps to look up: each of `times`, its two neighbours, and the extremes of
/// `u64`.
fn timestamps_to_look_up(times: &[u64]) -> Vec<u64> {
    let beside = times.iter().flat_map(|t| [t.saturating_sub(1), *t, t.saturating_add(1)]);
    beside.chain([0, 1, u64::MAX - 1, u64::MAX]).collect()
}

#[test]
fn lookups_match_a_linear_scan_when_timestamps_never_decrease() {
    let all_the_same = [7_000; 12];
    let runs: Vec<u64> = (0..40).map(|i| 1_000 + i / 5 * 10).collect();
    let from_zero: Vec<u64> = (0..20).map(|i| i * i).collect();
    let to_the_end: Vec<u64> = (0..20).map(|i| u64::MAX - 5 * (19 - i)).collect();
    for times in [&all_the_same[..], &runs, &from_zero, &to_the_end] {
        for (payload, each) in [(10, 100), (2_000, 100), (10, 4), (2_000, 3), (10, 1)] {
            let sim = Sim::new(1);
            let offsets = write_segments(&sim, times, payload, each);
            sim.run(async {
                for round in 0..2 {
                    let log = open_without_cache(&sim).await;
                    for time in timestamps_to_look_up(times) {
                        let scanned = times.iter().position(|have| *have >= time);
                        let scanned = scanned.map(|i| offsets[i]);
                        let what = format!("{time} of {times:?}, {each} a segment, {round}");
                        assert_eq!(offset_at_time(&log, time).await, scanned, "{what}");
                    }
                    log.close().await.unwrap();
                }
            });
        }
    }
}

/// Returns the offset of the first batch at or after `time`, by a linear scan. `batches` holds
/// pairs of offset and timestamp.
fn offset_at_time_by_linear_scan(batches: &[(u64, u64)], time: u64) -> Option<u64> {
    batches.iter().find(|(_, have)| *have >= time).map(|(offset, _)| *offset)
}

/// Timestamps go backwards in another server's files. The log accepts the files, and every lookup
/// matches a linear scan, also after new appends and after reopening.
#[test]
fn lookups_match_a_linear_scan_when_timestamps_go_backwards() {
    let wild = [100, 50, 200, 10, u64::MAX - 10, 0, 300, 299, 5];
    let mut rng = Rng::new(3);
    let random: Vec<u64> = (0..60).map(|_| rng.below(1_000)).collect();
    // Timestamps ahead of the local clock and behind it, and timestamps from a clock that was set
    // back now and then.
    let beyond: Vec<u64> = (0..60).map(|i| [1 << 40, 1 << 60, 1][i % 3] + i as u64).collect();
    let set_back: Vec<u64> = (0..90).map(|i| 1_000 * (i / 30) + 45 * (i % 30)).collect();
    for times in [&wild[..], &random, &beyond, &set_back] {
        for (payload, each) in [(10, 100), (2_000, 100), (10, 4), (2_000, 3), (10, 1)] {
            let sim = Sim::new(2);
            let offsets = write_segments(&sim, times, payload, each);
            let mut all: Vec<(u64, u64)> = offsets.iter().copied().zip(times.to_vec()).collect();
            sim.run(async {
                for round in 0..3 {
                    let log = open_without_cache(&sim).await;
                    for moment in 0..2 {
                        let have: Vec<u64> = all.iter().map(|(_, time)| *time).collect();
                        for time in timestamps_to_look_up(&have) {
                            let what = format!("{time} of {have:?}, {each} a segment, {round}");
                            let found = offset_at_time(&log, time).await;
                            let scanned = offset_at_time_by_linear_scan(&all, time);
                            assert_eq!(found, scanned, "{what}, {moment}");
                        }
                        // Append new batches, whose timestamps ascend.
                        for i in 0..5 * (1 - moment) {
                            let bytes = batch(i, &[rng.below(5_000) as usize]);
                            let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
                            all.push((appended.base_offset, appended.base_timestamp));
                        }
                    }
                    let mut next = 0;
                    while next < log.watermarks().appended() {
                        let got = poll(&log, From::Offset(next), u32::MAX, 1 << 20).await.unwrap();
                        assert!(got.next_offset > next);
                        next = got.next_offset;
                    }
                    log.close().await.unwrap();
                }
                let log = open_without_cache(&sim).await;
                for sealed in log.sealed_segments().await {
                    let inside = (sealed.first_offset / 3) as usize..;
                    let inside = &times[inside.start..(sealed.end_offset / 3) as usize];
                    let youngest = *inside.iter().max().unwrap();
                    assert!(sealed.last_timestamp >= *inside.last().unwrap());
                    assert!(sealed.last_timestamp <= youngest.max(times[times.len() - 1]));
                }
            });
        }
    }
}

/// The first lookup scans as much of the log as it must. Each later lookup reads only a small part.
#[test]
fn repeated_lookups_among_unordered_timestamps_read_little() {
    let mut rng = Rng::new(5);
    let times: Vec<u64> = (0..900).map(|i| i * 10 + rng.below(500)).collect();
    let sim = Sim::new(4);
    let offsets = write_segments(&sim, &times, 3_000, 300);
    let all: Vec<(u64, u64)> = offsets.into_iter().zip(times.to_vec()).collect();
    sim.run(async {
        let log = open_without_cache(&sim).await;
        let read = || sim.disk().bytes(IoOp::Read);
        let before = read();
        let len = 900 * 9_400;
        assert_eq!(offset_at_time(&log, 9_300).await, offset_at_time_by_linear_scan(&all, 9_300));
        let first = read() - before;
        assert!((len..len + len / 8).contains(&first), "all was walked once: {first}");
        // Lookups by offset rebuild the missing indexes.
        for offset in [100, 1_000, 2_000, 2_600] {
            poll_one(&log, From::Offset(offset)).await;
            sim.clock().sleep(Duration::from_secs(1)).await;
        }
        for _ in 0..40 {
            let time = rng.below(9_500);
            let before = read();
            let scanned = offset_at_time_by_linear_scan(&all, time);
            assert_eq!(offset_at_time(&log, time).await, scanned, "{time}");
            assert!(read() - before < 200_000, "{}", read() - before);
        }
        // Concurrent lookups share one scan.
        log.close().await.unwrap();
        let log = open_without_cache(&sim).await;
        let before = read();
        for _ in 0..2 {
            let log = log.clone();
            spawn_task(&sim, async move { offset_at_time(&log, 9_300).await });
        }
        offset_at_time(&log, 9_300).await;
        assert!(read() - before < first + 300_000, "{} and {first}", read() - before);
    });
}

/// A lookup skips a damaged batch. It reports the damage only if that batch might be the result.
#[test]
fn lookups_among_unordered_timestamps_find_intact_batches_despite_a_damaged_one() {
    let times: Vec<u64> = (0..60).map(|i| 100 * i + [0, 250, 30][i as usize % 3]).collect();
    // The damaged batch is, in turn: the first of the log, a batch with a new highest timestamp, a
    // batch with a lower timestamp than an earlier one, the last of a segment, and the first of the
    // next segment.
    for (damaged, hides) in [(0, true), (7, true), (20, false), (28, true), (29, false)] {
        let sim = Sim::new(6);
        let offsets = write_segments(&sim, &times, 2_000, 29);
        let all: Vec<(u64, u64)> = offsets.iter().copied().zip(times.to_vec()).collect();
        let segment = offsets[damaged / 29 * 29];
        let within = damaged as u64 % 29;
        let len = sim.disk().contents(log_file(0)).unwrap().len() as u64 / 29;
        sim.disk().flip_bit(log_file(segment), within * len + 300, 2).unwrap();
        sim.run(async {
            let log = open_without_cache(&sim).await;
            let mut hidden = 0;
            for time in timestamps_to_look_up(&times) {
                let scanned = all.iter().position(|(_, have)| *have >= time);
                let got = match poll(&log, From::Timestamp(time), 1, 1).await {
                    Ok(got) => (got.message_count > 0)
                        .then(|| got.next_offset - u64::from(got.message_count)),
                    Err(PollError::Corrupt { resume_offset, .. }) => {
                        hidden += 1;
                        assert_eq!(resume_offset, Some(offsets[damaged + 1]), "{time} {damaged}");
                        continue;
                    }
                    Err(error) => panic!("{error}"),
                };
                let expect = scanned.map(|i| if i == damaged { None } else { Some(offsets[i]) });
                let is_expected = expect == got.map(Some) || expect == Some(None);
                assert!(is_expected, "{time} {damaged} {got:?}");
            }
            assert!((hidden > 0) == hides && hidden < 20, "{hidden} {damaged}");
        });
    }
}

/// Looks up `time` with `fault` injected at each read in turn, and returns the offsets that
/// successful lookups found.
fn lookup_results_with_fault(
    fault: &Fault,
    times: &[u64],
    damage: Option<u64>,
    time: u64,
) -> BTreeSet<u64> {
    let look_up = |seed| {
        let sim = Sim::new(seed);
        write_segments(&sim, times, 2_000, times.len() - 1);
        sim.run(async {
            let log = open_without_cache(&sim).await;
            if let Some(position) = damage {
                sim.disk().flip_bit(log_file(0), position, 0).unwrap();
            }
            sim.disk().inject(fault.clone().on("00.log").from_nth(1 + seed % 16));
            poll(&log, From::Timestamp(time), 1, 1).await.ok().map(|got| got.next_offset - 1)
        })
    };
    (0..160).filter_map(look_up).collect()
}

#[test]
fn a_timestamp_lookup_of_a_damaged_batch_fails_even_with_transient_read_faults() {
    for fault in [Fault::flip_read(), Fault::fail(errno::EIO).of(IoOp::Read).times(2)] {
        let results =
            lookup_results_with_fault(&fault, &[100, 200, 300, 400, 500], Some(9_000), 200);
        assert_eq!(results, BTreeSet::new(), "{fault:?}");
    }
}

#[test]
fn a_corrupted_read_does_not_hide_an_intact_batch() {
    let results =
        lookup_results_with_fault(&Fault::flip_read(), &[100, 500, 200, 600, 700], None, 400);
    assert_eq!(results, BTreeSet::from([3]));
    let times = [100, 200, 500, 300, 600, 700];
    let results = lookup_results_with_fault(&Fault::flip_read(), &times, Some(9_000), 400);
    assert_eq!(results, BTreeSet::new());
}

#[test]
fn a_timestamp_lookup_finds_a_batch_whose_length_field_was_misread_once() {
    let sim = Sim::new(1);
    write_segments(&sim, &[100, 500, 200, 600], 10, 3);
    let length = sim.disk().contents(log_file(0)).unwrap().len() / 3 + BATCH_LENGTH.at;
    sim.run(async {
        let log = open_without_cache(&sim).await;
        let disk = sim.disk().clone();
        // Corrupt the length so that it exceeds the file, and restore it once the scan has tried to
        // read that much.
        sim.disk().flip_bit(log_file(0), length as u64 + 2, 0).unwrap();
        let delay = Fault::delay(Duration::from_secs(2));
        sim.disk().inject(delay.of(IoOp::Read).on(".log").from_nth(2));
        spawn_after(&sim, Duration::from_secs(1), async move {
            disk.flip_bit(log_file(0), length as u64 + 2, 0).unwrap();
        });
        assert_eq!(offset_at_time(&log, 400).await, Some(3));
    });
}

#[test]
fn zeroed_batches_at_the_end_are_reported_as_corrupt() {
    for payload in [10, 2_000] {
        let sim = Sim::new(1);
        write_segments(&sim, &[100, 500, 200], payload, 3);
        let len = sim.disk().contents(log_file(0)).unwrap().len() / 3;
        sim.run(async {
            let log = open_without_cache(&sim).await;
            sim.disk().overwrite(log_file(0), len as u64, &vec![0; 2 * len]).unwrap();
            let served = poll(&log, From::Timestamp(400), 1, 1).await.map(|got| got.message_count);
            assert!(matches!(served, Err(PollError::Corrupt { .. })), "{payload}: {served:?}");
        });
    }
}

/// A producer's origin timestamp is returned unchanged. It affects neither lookups nor the age of a
/// segment.
#[test]
fn origin_timestamps_affect_neither_lookups_nor_segment_age() {
    let ten_years = 10 * 365 * 86_400 * 1_000_000_u64;
    simulate(3, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        let now = append_and_flush(&log, &batch(0, &[10]), Ack::Appended).await.base_timestamp;
        let claims = [0, 1, now / 1_000_000, now / 1_000, now + ten_years, u64::MAX];
        let mut kept: Vec<(u64, u64)> = Vec::new();
        for (round, claim) in claims.iter().cycle().take(60).enumerate() {
            let payload = vec![round as u8; 60_000];
            let message = Message::new(&payload).id(1 + round as u128).origin_timestamp(*claim);
            let appended = append_and_flush(&log, &batch_of(message), Ack::Durable).await;
            let clock = now..now + 3_600_000_000;
            assert!(clock.contains(&appended.base_timestamp), "our time, not {claim}");
            kept.push((appended.base_timestamp, appended.base_offset));
            let got = poll_one(&log, From::Timestamp(appended.base_timestamp)).await;
            let batches = got.batches();
            assert_eq!(batches[0].first_offset(), appended.base_offset);
            assert_eq!(batches[0].header().origin_timestamp, *claim, "given back as it came");
            let late = From::Timestamp(appended.base_timestamp + 1);
            assert_eq!(poll_one(&log, late).await.message_count, 0);
        }
        let sealed = log.sealed_segments().await;
        assert!(sealed.len() >= 2);
        for one in sealed {
            let last = kept.iter().rfind(|(_, offset)| *offset < one.end_offset).unwrap();
            assert_eq!(one.last_timestamp, last.0);
        }
        sim.clock().step(-3_600_000_000);
        let after = append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await.base_timestamp;
        assert!(after > kept.last().unwrap().0, "an hour back is not seen");
    });
}

/// Writes five segments of four batches. The second batch is a minute old, and all others are two
/// hours old.
fn write_segments_with_one_recent_batch(sim: &Sim) {
    let now_us = sim.clock().now_us();
    let times: Vec<u64> = (0..20)
        .map(|i| now_us - if i == 1 { MINUTE } else { 2 * HOUR }.as_micros() as u64 + i)
        .collect();
    write_segments(sim, &times, 2_000, 4);
    write_indexes(sim);
}

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const ONE_HOUR_EXPIRY: Retention = Retention { expiry: Some(HOUR), sealed_bytes: None };

/// If timestamps go backwards within a segment, it expires by its newest batch, not by its last.
/// Each retention pass scans at most one segment, and no segment is scanned twice.
#[test]
fn a_segment_expires_only_when_its_newest_batch_does() {
    let sim = Sim::new(8);
    write_segments_with_one_recent_batch(&sim);
    sim.run(async {
        let log = open_without_cache(&sim).await;
        let len = sim.disk().contents(log_file(0)).unwrap().len() as u64;
        let sealed = log.sealed_segments().await;
        assert!(sealed.len() == 4 && sealed.iter().all(|one| one.bytes == Some(len)), "{sealed:?}");
        let pass = async || {
            let before = sim.disk().count(IoOp::Read);
            let segments = log.retain(ONE_HOUR_EXPIRY).await.unwrap().segments;
            (segments, sim.disk().count(IoOp::Read) > before)
        };
        assert_eq!(pass().await, (0, true), "one batch of it is a minute old");
        assert_eq!(pass().await, (0, false), "and that is known now");
        sim.clock().sleep(HOUR - MINUTE - MINUTE).await;
        assert_eq!(pass().await.0, 0);
        sim.clock().sleep(MINUTE).await;
        assert_eq!(pass().await, (2, true), "it expires, and so does the next segment");
        assert_eq!(pass().await, (1, true));
        assert_eq!(pass().await, (1, true));
        assert_eq!(pass().await, (0, false), "the active one stays");
        log.close().await.unwrap();
    });
}

/// A damaged or unreadable batch is treated as if it had been written when the log was opened.
#[test]
fn retention_treats_an_unreadable_batch_as_written_at_startup() {
    for damaged in [true, false] {
        let sim = Sim::new(9);
        write_segments_with_one_recent_batch(&sim);
        let at = sim.disk().contents(log_file(0)).unwrap().len() as u64 / 4 + 500;
        if damaged {
            sim.disk().flip_bit(log_file(0), at, 1).unwrap();
        } else {
            let unreadable = Fault::fail(errno::EIO).of(IoOp::Read).on(".log");
            sim.disk().inject(unreadable.over(at..at + 1).times(3));
        }
        sim.run(async {
            let log = open_without_cache(&sim).await;
            sim.clock().sleep(HOUR - MINUTE).await;
            assert_eq!(log.retain(ONE_HOUR_EXPIRY).await.unwrap().segments, 0, "{damaged}");
            sim.clock().sleep(MINUTE).await;
            // Two segments are deleted: the one with the bad batch, and the next, which this
            // retention pass scans and finds expired.
            assert_eq!(log.retain(ONE_HOUR_EXPIRY).await.unwrap().segments, 2, "{damaged}");
            log.close().await.unwrap();
        });
    }
}

#[test]
fn retention_treats_a_deleted_file_as_written_at_startup() {
    let sim = Sim::new(9);
    write_segments_with_one_recent_batch(&sim);
    sim.run(async {
        let log = open_without_cache(&sim).await;
        log.sealed_segments().await;
        sim.disk().delete(log_file(0)).unwrap();
        for _ in 0..2 {
            assert_eq!(log.retain(ONE_HOUR_EXPIRY).await.unwrap().segments, 0);
        }
        sim.clock().sleep(HOUR).await;
        let is_recorded = sim.disk().exists(log_file(0).with_extension("damaged"));
        assert!(log.retain(ONE_HOUR_EXPIRY).await.unwrap().segments > 0);
        assert!(is_recorded);
    });
}

#[test]
fn an_imported_segment_with_a_damaged_end_expires_by_the_startup_and_not_by_its_successor() {
    let sim = Sim::new(9);
    write_segments_with_one_recent_batch(&sim);
    // Only the two hours old first batch remains.
    let len = sim.disk().contents(log_file(0)).unwrap().len() as u64;
    sim.run(async {
        let log = open_without_cache(&sim).await;
        sim.disk().truncate(log_file(0), len / 4).unwrap();
        for (pause, is_expired) in [(Duration::ZERO, false), (HOUR / 2, false), (HOUR / 2, true)] {
            sim.clock().sleep(pause).await;
            append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
            assert_eq!(
                log.retain(ONE_HOUR_EXPIRY).await.unwrap().segments > 0,
                is_expired,
                "{pause:?}"
            );
        }
    });
}
