//! Batches of every length at the end of a segment. The padding after them is never read as data,
//! and the durable bytes of a block survive when the block is rewritten.

use crate::common::*;
use corelog_io::{BLOCK, align_up};
use corelog_testkit::sampled_or_all_cases;

#[test]
fn a_scan_finds_the_end_of_the_data_for_every_batch_length() {
    let config = LogConfig::default;
    // Append two batches and vary the length of the first. The second then begins at every position
    // in a block, with and without sharing the block with the first.
    for size in sampled_or_all_cases(1..=8193, 7) {
        let sim = Sim::new(size as u64);
        let mut model = LogModel::default();
        sim.run(async {
            let log = open(sim.platform(), config()).await;
            for (tag, len) in [(1, size), (2, 30)] {
                model.append(&log, batch(tag, &[len]), Ack::Durable).await;
                let end = *batch_positions(&model).last().unwrap();
                // Check the file as a concurrent reader sees it, and as it would be after a power
                // cut now.
                let file = sim.disk().contents(log_file(0)).unwrap();
                assert_eq!(end_of_batches(&file).0, end, "size {size}");
                assert!(file.len() as u64 >= align_up(end), "whole blocks are written");
                let durable = sim.disk().durable_contents(log_file(0)).unwrap();
                assert!(durable[..end as usize] == file[..end as usize], "size {size}");
            }
            log.close().await.unwrap();
        });
        let end = *batch_positions(&model).last().unwrap();
        let file = sim.disk().contents(log_file(0)).unwrap();
        assert_eq!(file.len() as u64, end, "size {size}: a close truncates the padding");
        sim.run(async {
            let log = open(sim.platform(), config()).await;
            assert_eq!(log.watermarks().appended(), 2);
            model.assert_matches(&log, &mut Rng::new(1)).await;
            log.close().await.unwrap();
        });
    }
}

/// The machine or the process crashes while the durable tail block is being rewritten with more
/// data.
#[test]
fn durable_bytes_survive_a_torn_rewrite_of_their_block() {
    for enforce_fsync in [false, true] {
        let mut kept = [0; 2];
        for seed in 0..400 {
            let config = LogConfig { enforce_fsync, ..LogConfig::default() };
            let sim = Sim::new(seed);
            let mut rng = Rng::new(seed);
            let mut model = LogModel::default();
            let log = sim.run(async {
                let log = open(sim.platform(), config.clone()).await;
                for tag in 0..rng.between(1, 4) {
                    model
                        .append(&log, batch(tag, &[rng.below(1_200) as usize]), Ack::Durable)
                        .await;
                }
                log
            });
            let end = *batch_positions(&model).last().unwrap();
            if end.is_multiple_of(BLOCK as u64) {
                continue;
            }
            let next = batch(99, &[rng.below(6_000) as usize]);
            let reply = append(&log, &next, Ack::Durable);
            sim.run_until_halt(rng.below(12), std::future::pending::<()>());
            drop(log);
            crash(&sim, seed % 2 == 0, seed);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
                assert_eq!(report.damage, [], "seed {seed}");
                let all = log.watermarks().appended();
                let acknowledged = model.end_offset() + u64::from(reply.ok().is_some());
                assert!(
                    (acknowledged..=model.end_offset() + 1).contains(&all),
                    "seed {seed}: {all}"
                );
                kept[usize::from(all > model.end_offset())] += 1;
                model.add_unacknowledged_batches(&log).await;
                model.assert_matches(&log, &mut Rng::new(seed)).await;
                // This append rewrites the tail block again, now after recovery.
                let appended = model.append(&log, batch(7, &[30]), Ack::Durable).await;
                assert_eq!(appended.base_offset, all);
                model.assert_matches(&log, &mut Rng::new(seed)).await;
            });
            sim.disk().power_cut(seed);
            sim.run(async {
                let log = open(sim.platform(), config.clone()).await;
                assert_eq!(log.watermarks().appended(), model.end_offset(), "seed {seed}");
                model.assert_matches(&log, &mut Rng::new(seed)).await;
            });
        }
        assert!(kept.iter().all(|count| *count > 20), "torn and whole: {kept:?}");
    }
}
