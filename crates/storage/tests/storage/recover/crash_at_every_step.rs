//! Crashes a workload at each of its disk operations, and checks that no acknowledged data is lost.
//! The workload does everything that replaces or removes files: rolls, an index rebuild, a trim and
//! a close.

use crate::common::*;
use corelog_io::sim::Image;

fn config(preallocate_segments: bool) -> LogConfig {
    LogConfig { index_step: 16 << 10, preallocate_segments, ..small_segment_config() }
}

/// Returns a closed log with three sealed segments and part of a fourth. One index is missing.
fn initial_image() -> (Image, LogModel) {
    let sim = Sim::new(1);
    let model = write_closed_log(&sim, config(false), &[300_000; 14]);
    sim.disk().delete(index_file(segment_offsets(&sim)[1])).unwrap();
    (sim.disk().image_of_power_cut(1), model)
}

/// Runs the workload. Once the trim is acknowledged, sets `start` to the log's new start offset.
async fn run_workload(sim: &Sim, preallocate: bool, model: &mut LogModel, start: &mut u64) {
    let log = open_uncached(sim.platform(), config(preallocate)).await;
    let segments = segment_offsets(sim);
    // This segment has no index, so the poll starts a rebuild that runs alongside the appends
    // below.
    poll_one(&log, From::Offset(segments[2] - 1)).await;
    model.append_batches(&log, 100..108, &[300_000], Ack::Durable).await;
    *start = log.trim(segments[1]).await.unwrap().start;
    sim.clock().sleep(Duration::from_secs(2)).await;
    log.close().await.unwrap();
}

#[test]
fn no_acknowledged_data_is_lost_by_a_crash_at_any_step() {
    let (image, old) = initial_image();
    for preallocate in [false, true] {
        let mut moved = [false; 2];
        for step in 1.. {
            let mut is_over = true;
            for is_power_cut in [false, true] {
                let context =
                    format!("step {step}, power {is_power_cut}, preallocate {preallocate}");
                let sim = Sim::from_image(step, &image);
                let mut model = old.clone();
                let mut start = 0;
                let workload = run_workload(&sim, preallocate, &mut model, &mut start);
                is_over &= run_until_operation(&sim, step, workload).is_some();
                crash(&sim, is_power_cut, step);
                let now = check_recovered_log(&sim, model, start, &context);
                moved[usize::from(now > 0)] = true;
            }
            if is_over {
                assert!(step > 60, "{step} operations");
                break;
            }
        }
        assert_eq!(moved, [true, true], "the trim was undone and done");
    }
}

/// Asserts that every batch from the start offset on is present, once and in order, and that
/// appends succeed. Returns the start offset.
fn check_recovered_log(sim: &Sim, mut model: LogModel, start: u64, context: &str) -> u64 {
    let mut first = 0;
    for round in 0..2 {
        sim.run(async {
            let (log, report) = try_open(sim.platform(), config(false)).await.unwrap();
            assert_eq!((&report.damage[..], &report.altered), (&[][..], &None), "{context}");
            first = log.watermarks().start();
            assert!(first >= start, "{context}: an acknowledged trim persists");
            model.batches.retain(|(_, appended)| appended.base_offset >= first);
            assert_eq!(model.batches[0].1.base_offset, first, "{context}");
            let end = log.watermarks().appended();
            let least = model.end_offset();
            assert!((least..=least + 1).contains(&end), "{context}: {end}");
            model.add_unacknowledged_batches(&log).await;
            model.assert_matches(&log, &mut Rng::new(round)).await;
            model.append(&log, batch(900 + round, &[70]), Ack::Durable).await;
            model.assert_matches(&log, &mut Rng::new(round)).await;
            log.close().await.unwrap();
        });
        assert!(files_ending_with(sim, "tmp").is_empty(), "{context}: a temporary file is left");
    }
    first
}
