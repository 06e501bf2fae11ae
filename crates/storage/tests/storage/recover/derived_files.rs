//! Index files and the manifest are deleted, restored from older copies, swapped or randomly
//! damaged. The batches alone determine the log's contents, and a rebuilt index equals the
//! original.

use crate::common::*;
use corelog_format::{BatchHeader, Expect, IndexEntry, Step, scan};
use corelog_storage::{MANIFEST_FILE, OpenDamage};
use corelog_testkit::sampled_or_all_seeds;

async fn open_without_cache(sim: &Sim) -> Log {
    let limits = SharedLimits { cache_bytes: 0, read_ahead_bytes: 0, ..SharedLimits::default() };
    open_with_limits(sim.platform(), dense_index_config(), limits).await.expect("it opens").0
}

/// Asserts that every index matches its segment: it has one entry per index step, and each entry
/// points to the start of a batch.
fn check_indexes(sim: &Sim, config: &LogConfig) {
    for (path, bytes) in files_ending_with(sim, ".log") {
        let mut expected = Vec::new();
        let mut due = 0;
        for step in scan(&bytes, 0, Expect::default()) {
            let Step::Batch { at, batch, .. } = step else { break };
            if at >= due {
                let BatchHeader { base_offset, base_timestamp, .. } = *batch.header();
                expected.push(IndexEntry { base_offset, base_timestamp, position: at });
                due = (at / config.index_step + 1) * config.index_step;
            }
        }
        let index = sim.disk().contents(path.with_extension("index")).unwrap_or_default();
        let found = index_entries(&index);
        assert_eq!(index.len() % 24, 0, "{}", path.display());
        assert_eq!(found, expected, "{}", path.display());
    }
}

/// Asserts that lookups by offset and by timestamp find a random sample of the batches, and that
/// the whole log reads back.
async fn check_lookups(log: &Log, model: &LogModel, rng: &mut Rng) {
    for (_, appended) in &model.batches {
        if rng.chance(1, 4) {
            let offset = appended.base_offset;
            let got = poll_one(log, From::Offset(offset)).await;
            assert_eq!(got.batches()[0].first_offset(), offset);
            let got = poll_one(log, From::Timestamp(appended.base_timestamp)).await;
            assert_eq!(got.batches()[0].first_offset(), offset);
        }
    }
    model.assert_matches(log, rng).await;
}

#[test]
fn a_log_without_indexes_or_manifest_is_recovered_from_its_batches() {
    let sim = Sim::new(1);
    let model = write_closed_log(&sim, dense_index_config(), &[7_000; 400]);
    check_indexes(&sim, &dense_index_config());
    let original = files_ending_with(&sim, ".index");
    assert!(original.len() >= 3);
    original.keys().for_each(|path| sim.disk().delete(path).unwrap());
    sim.disk().delete(manifest_path()).unwrap();
    sim.run(async {
        let log = open_without_cache(&sim).await;
        assert_eq!(log.watermarks().appended(), model.end_offset());
        // Poll at random offsets, so that buffers are reused while the indexes are rebuilt.
        let mut rng = Rng::new(1);
        for _ in 0..100 {
            let offset = rng.below(400);
            let got = poll(&log, From::Offset(offset), 3, 1 << 20).await.unwrap();
            model.assert_contains(&got);
            sim.clock().sleep(Duration::from_millis(rng.below(20))).await;
        }
        check_lookups(&log, &model, &mut rng).await;
        log.close().await.unwrap();
    });
    check_indexes(&sim, &dense_index_config());
    assert!(files_ending_with(&sim, ".index") == original, "made again, byte for byte");
}

/// Old copies of the index and the manifest come back, as from a backup or a rolled-back file
/// system. Since they were copied, the log has grown and the segment that they describe has been
/// trimmed.
#[test]
fn an_outdated_index_or_manifest_loses_no_batch_or_offset() {
    for (old_index, old_manifest) in [(true, false), (false, true), (true, true)] {
        for killed in [false, true] {
            let context = format!("index {old_index}, manifest {old_manifest}, killed {killed}");
            let sim = Sim::new(2);
            write_closed_log(&sim, dense_index_config(), &[7_000; 100]);
            let old: Vec<_> = files_ending_with(&sim, ".index")
                .into_iter()
                .filter(|_| old_index)
                .chain(files_ending_with(&sim, "manifest").into_iter().filter(|_| old_manifest))
                .collect();
            assert!(!old.is_empty());
            let mut model = sim.run(async {
                let log = open(sim.platform(), dense_index_config()).await;
                let mut model = append_batches(&log, 0..400, &[7_000], Ack::Durable).await;
                let start = log.trim(segment_offsets(&sim)[2]).await.unwrap().start;
                assert!(start > 100, "the segment of the old files is trimmed");
                model.batches.retain(|(_, appended)| appended.base_offset >= start);
                if !killed {
                    log.close().await.unwrap();
                }
                model
            });
            sim.disk().process_kill(2);
            for (path, bytes) in &old {
                sim.disk().put(path, bytes).unwrap();
            }
            for round in 0..3 {
                sim.run(async {
                    let (log, report) =
                        try_open(sim.platform(), dense_index_config()).await.unwrap();
                    let is_missing_segment =
                        |d: &OpenDamage| matches!(d, OpenDamage::MissingSegment { .. });
                    let only_missing_segments = report.damage.iter().all(is_missing_segment);
                    assert!(only_missing_segments, "{context}, round {round}: {:?}", report.damage);
                    assert_eq!(report.damage.is_empty(), !old_manifest || round > 0, "{context}");
                    let first = model.batches[0].1.base_offset;
                    let end = log.watermarks().appended();
                    assert_eq!(end, model.end_offset(), "{context}, round {round}");
                    let got = poll(&log, From::First, 1, 1).await;
                    match got {
                        Ok(got) => assert_eq!(got.batches()[0].first_offset(), first, "{context}"),
                        Err(PollError::Corrupt { resume_offset, .. }) => {
                            assert!(old_manifest, "{context}");
                            assert_eq!(resume_offset, Some(first), "{context}");
                        }
                        Err(error) => panic!("{context}: {error}"),
                    }
                    model.append(&log, batch(round, &[30]), Ack::Durable).await;
                    check_lookups(&log, &model, &mut Rng::new(round)).await;
                    if round == 1 {
                        log.close().await.unwrap();
                    }
                });
                sim.disk().process_kill(round);
            }
        }
    }
}

#[test]
fn an_index_of_another_segment_or_partition_is_not_used() {
    let sim = Sim::new(3);
    let model = write_closed_log(&sim, dense_index_config(), &[7_000; 400]);
    let indexes = files_ending_with(&sim, ".index");
    let paths: Vec<_> = indexes.keys().cloned().collect();
    let other = Sim::new(4);
    write_closed_log(&other, dense_index_config(), &[5_000; 400]);
    let foreign = other.disk().contents(index_file(0)).unwrap();
    for round in 0..3 {
        for (i, path) in paths.iter().enumerate() {
            let bytes = match round {
                0 => &indexes[&paths[(i + 1) % paths.len()]],
                1 => &indexes[&paths[0]],
                _ => &foreign,
            };
            sim.disk().put(path, bytes).unwrap();
        }
        sim.run(async {
            let log = open_without_cache(&sim).await;
            assert_eq!(log.watermarks().appended(), model.end_offset());
            check_lookups(&log, &model, &mut Rng::new(round)).await;
            sim.clock().sleep(Duration::from_secs(1)).await;
            log.close().await.unwrap();
        });
        check_indexes(&sim, &dense_index_config());
    }
}

#[test]
fn an_unreadable_index_does_not_change_poll_results() {
    for (code, op) in [
        (errno::EMFILE, IoOp::Open),
        (errno::EIO, IoOp::Open),
        (errno::EACCES, IoOp::Open),
        (errno::EIO, IoOp::Read),
    ] {
        let sim = Sim::new(5);
        let model = write_closed_log(&sim, dense_index_config(), &[7_000; 400]);
        let original = files_ending_with(&sim, ".index");
        let fault = fail_all(&sim, code, op, ".index");
        sim.run(async {
            let log = open_without_cache(&sim).await;
            let mut rng = Rng::new(1);
            for _ in 0..20 {
                let offset = rng.below(400);
                let got = poll_one(&log, From::Offset(offset)).await;
                let (bytes, appended) = &model.batches[offset as usize];
                assert_same_batch(&got.batches()[0], bytes, *appended);
                let time = From::Timestamp(appended.base_timestamp);
                assert_eq!(poll_one(&log, time).await.bytes, got.bytes);
            }
            assert!(sim.disk().hits(fault) > 0);
            log.close().await.unwrap();
            sim.disk().lift(fault);
            let log = open_without_cache(&sim).await;
            check_lookups(&log, &model, &mut rng).await;
            log.close().await.unwrap();
        });
        assert!(files_ending_with(&sim, ".index") == original, "{code} at {op:?}");
    }
}

#[test]
fn the_index_stays_correct_across_reopens_with_one_append_each() {
    let sim = Sim::new(6);
    let mut model = LogModel::default();
    for round in 0..40 {
        sim.run(async {
            let log = open(sim.platform(), dense_index_config()).await;
            model.append(&log, batch(round, &[3_000 + 100 * round as usize]), Ack::Written).await;
            if round % 3 > 0 {
                log.close().await.unwrap();
            }
        });
        if round % 3 > 0 {
            check_indexes(&sim, &dense_index_config());
        } else {
            sim.disk().process_kill(round);
        }
    }
    sim.run(async {
        check_lookups(&open_without_cache(&sim).await, &model, &mut Rng::new(6)).await
    });
}

/// Zeros follow the entries in a sealed segment's index. Retention must still see the batches' real
/// timestamps.
#[test]
fn zeros_in_an_index_do_not_change_a_segments_last_timestamp() {
    let sim = Sim::new(7);
    let model = write_closed_log(&sim, dense_index_config(), &[7_000; 400]);
    let original = sim.run(async {
        let log = open(sim.platform(), dense_index_config()).await;
        let original = log.sealed_segments().await;
        log.close().await.unwrap();
        original
    });
    assert!(original.len() >= 2);
    let index = sim.disk().contents(index_file(0)).unwrap();
    for entries in [1, 2, 170, 171, 1_000] {
        for keep in [0, 24, index.len()] {
            let mut bytes = index[..keep].to_vec();
            bytes.resize(keep + entries * 24, 0);
            sim.disk().put(index_file(0), &bytes).unwrap();
            sim.run(async {
                let log = open(sim.platform(), dense_index_config()).await;
                let actual = log.sealed_segments().await;
                assert_eq!(actual, original, "{entries} zeros after {keep}");
                let last = model.batches[original[0].end_offset as usize - 1].1.base_timestamp;
                assert_eq!(actual[0].last_timestamp, last);
                let got = poll_one(&log, From::Timestamp(last)).await;
                assert_eq!(got.next_offset, original[0].end_offset);
                log.close().await.unwrap();
            });
        }
    }
}

#[test]
fn a_damaged_timestamp_in_an_index_does_not_postpone_expiry() {
    let sim = Sim::new(7);
    let model = write_closed_log(&sim, dense_index_config(), &[7_000; 400]);
    // An entry ends with an 8-byte timestamp and an 8-byte position, so this is the second most
    // significant byte of the last entry's timestamp.
    let byte = sim.disk().contents(index_file(0)).unwrap().len() as u64 - 10;
    sim.disk().flip_bit(index_file(0), byte, 6).unwrap();
    let log = sim.run(open(sim.platform(), dense_index_config()));
    let first = sim.run(log.sealed_segments())[0];
    let last_batch = model.batches[first.end_offset as usize - 1].1;
    assert_eq!(first.last_timestamp, last_batch.base_timestamp);
}

#[test]
fn randomly_damaged_indexes_are_rebuilt_with_the_original_entries() {
    let sim = Sim::new(8);
    let mut sizes = Rng::new(8);
    let sizes: Vec<usize> = (0..500).map(|_| sizes.below(12_000) as usize).collect();
    let model = write_closed_log(&sim, dense_index_config(), &sizes);
    check_indexes(&sim, &dense_index_config());
    let original = files_ending_with(&sim, ".index");
    let image = sim.disk().image_of_power_cut(1);
    for seed in sampled_or_all_seeds(15, 150) {
        let mut rng = Rng::new(seed);
        let sim = Sim::from_image(seed, &image);
        for (path, bytes) in &original {
            let len = bytes.len() as u64;
            match rng.below(6) {
                0 => sim.disk().delete(path).unwrap(),
                1 => sim.disk().truncate(path, rng.below(len)).unwrap(),
                2 => sim.disk().truncate(path, 0).unwrap(),
                3 => {
                    let at = rng.below(len);
                    sim.disk().zero(path, at..len.min(at + rng.between(1, 100))).unwrap();
                }
                4 => {
                    for _ in 0..rng.between(1, 8) {
                        sim.disk().flip_bit(path, rng.below(len), rng.below(8) as u8).unwrap();
                    }
                }
                _ => {}
            }
        }
        sim.run(async {
            let log = open_without_cache(&sim).await;
            check_lookups(&log, &model, &mut rng).await;
            // Look up every batch, so that every wrong index entry is detected.
            for (_, appended) in &model.batches {
                poll_one(&log, From::Offset(appended.base_offset)).await;
            }
            sim.clock().sleep(Duration::from_secs(1)).await;
            check_lookups(&log, &model, &mut rng).await;
            log.close().await.unwrap();
        });
        // Skip the active segment: a wrong entry there only costs a read, and is removed when the
        // segment is sealed.
        for (path, bytes) in original.iter().take(original.len() - 1) {
            let now = sim.disk().contents(path).unwrap_or_default();
            let entries = |bytes: &[u8]| {
                Vec::from_iter(index_entries(bytes).iter().map(|it| (it.base_offset, it.position)))
            };
            // Two kinds of error are harmless and may remain: a wrong timestamp, and wrong or
            // missing entries in the last two index steps.
            let now = entries(&now);
            let original = entries(bytes);
            let checked_entries = now.iter().take(original.len() - 2);
            let wrong = checked_entries.filter(|entry| !original.contains(entry)).count();
            assert_eq!(wrong, 0, "seed {seed}: {}", path.display());
        }
    }
}

/// The log ends before its index does. Recovery removes the entries beyond the end, and lookups
/// agree with a sequential scan.
#[test]
fn index_entries_beyond_the_end_of_the_log_are_removed() {
    for has_manifest in [true, false] {
        let sim = Sim::new(9);
        let config = LogConfig { index_step: 4096, ..LogConfig::default() };
        let sizes = [500; 60];
        let model = sim.run(async {
            let log = open(sim.platform(), config.clone()).await;
            let manifest_fault = fail_all(&sim, errno::ENOSPC, IoOp::Open, MANIFEST_FILE);
            let model = append_sizes(&log, &sizes, Ack::Durable).await;
            let _ = log.close().await;
            sim.disk().lift(manifest_fault);
            model
        });
        let starts = batch_positions(&model);
        let index = sim.disk().contents(index_file(0)).unwrap();
        assert!(index.len() > 24 * 8, "the index is stored: {} bytes", index.len());
        let image = sim.disk().image_of_power_cut(1);
        let middles = starts.windows(2).map(|pair| pair[0] + (pair[1] - pair[0]) / 2);
        for file_len in starts.iter().copied().chain(middles) {
            let sim = Sim::from_image(file_len, &image);
            if !has_manifest {
                sim.disk().delete(manifest_path()).unwrap();
            }
            sim.disk().truncate(log_file(0), file_len).unwrap();
            let whole = starts[1..].iter().filter(|end| **end <= file_len).count();
            let mut left = LogModel { batches: model.batches[..whole].to_vec() };
            for round in 0..2 {
                sim.run(async {
                    let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
                    assert_eq!(report.damage, [], "cut at {file_len}, manifest {has_manifest}");
                    assert_eq!(log.watermarks().appended(), left.end_offset(), "cut at {file_len}");
                    left.append(&log, batch(900 + round, &[900]), Ack::Durable).await;
                    check_lookups(&log, &left, &mut Rng::new(file_len)).await;
                    log.close().await.unwrap();
                });
                // Without a whole batch no entry is left, and a segment this short gets none.
                match whole {
                    0 => assert_eq!(sim.disk().contents(index_file(0)).unwrap(), [0_u8; 0]),
                    _ => check_indexes(&sim, &config),
                }
            }
        }
    }
}

#[test]
fn a_segment_that_recovery_creates_again_gets_its_index_file_again() {
    let sim = Sim::new(11);
    write_closed_log(&sim, LogConfig::default(), &[100]);
    sim.disk().put(log_file(1), &[]).unwrap();
    sim.disk().put(index_file(1), &[]).unwrap();
    write_closed_log(&sim, LogConfig::default(), &[100]);
    assert_eq!(segment_offsets(&sim), [0, 1]);
    assert_eq!(sim.disk().contents(index_file(1)).unwrap(), [0_u8; 0]);
}

#[test]
fn the_empty_index_of_a_short_segment_is_stored_once() {
    let sim = Sim::new(10);
    for (round, expected_opens) in [(0, 2), (1, 1)] {
        let opens = count_operations(&sim, IoOp::Open, ".index");
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            for tag in 0..4 {
                append_and_flush(&log, &batch(4 * round + tag, &[10]), Ack::Durable).await;
                sim.clock().sleep(Duration::from_secs(2)).await;
            }
            log.close().await.unwrap();
        });
        assert_eq!(sim.disk().contents(index_file(0)).unwrap(), [0_u8; 0]);
        assert_eq!(sim.disk().hits(opens), expected_opens, "round {round}");
        sim.disk().lift(opens);
    }
}
