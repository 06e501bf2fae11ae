//! Crashes a workload at each of its disk operations, and checks that no acknowledged data is lost.
//! The workload does everything that replaces or removes files: rolls, an index rebuild, a trim and
//! a close.

use std::cell::{Cell, RefCell};

use crate::common::*;
use corelog_io::sim::Image;

fn config(preallocate_segments: bool) -> LogConfig {
    LogConfig { index_step: 16 << 10, preallocate_segments, ..small_segment_config() }
}

/// Returns a closed log with three sealed segments and part of a fourth. One index is missing.
fn initial_image() -> (Image, LogModel) {
    let sim = Sim::new(1);
    let model = sim.run(append_batches_and_close(sim.platform(), config(false), &[300_000; 14]));
    sim.disk().delete(index_file(segment_offsets(&sim)[1])).unwrap();
    (sim.disk().image_of_power_cut(1), model)
}

/// Runs the workload. Once the trim is acknowledged, sets `start` to the log's new start offset.
async fn run_workload(sim: &Sim, preallocate: bool, model: &RefCell<LogModel>, start: &Cell<u64>) {
    let limits = SharedLimits { cache_bytes: 0, ..SharedLimits::default() };
    let opened = open_with_limits(sim.platform(), config(preallocate), limits).await;
    let (log, _) = opened.unwrap();
    let segments = segment_offsets(sim);
    // This segment has no index, so the poll starts a rebuild that runs alongside the appends
    // below.
    poll(&log, From::Offset(segments[2] - 1), 1, 1).await.unwrap();
    for tag in 100..108 {
        let bytes = batch(tag, &[300_000]);
        let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
        model.borrow_mut().push(bytes, appended);
    }
    start.set(log.trim(segments[1]).await.unwrap().start);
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
                let model = RefCell::new(old.clone());
                let start = Cell::new(0);
                let halt = sim.disk().inject(Fault::halt().from_nth(step));
                let workload = run_workload(&sim, preallocate, &model, &start);
                is_over &= sim.run_until_halt(u64::MAX >> 1, workload).is_some();
                sim.disk().lift(halt);
                match is_power_cut {
                    true => sim.disk().power_cut(step),
                    false => sim.disk().process_kill(step),
                }
                let model = model.into_inner();
                let now = check_recovered_log(&sim, model, start.get(), &context);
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
            assert!(
                (model.end_offset()..=model.end_offset() + 1).contains(&end),
                "{context}: {end}"
            );
            model.add_unacknowledged_batches(&log).await;
            model.assert_matches(&log, &mut Rng::new(round)).await;
            let bytes = batch(900 + round, &[70]);
            model.push(bytes.clone(), append_and_flush(&log, &bytes, Ack::Durable).await);
            model.assert_matches(&log, &mut Rng::new(round)).await;
            log.close().await.unwrap();
        });
        let temporary =
            sim.disk().files().into_iter().filter(|path| file_name(path).ends_with("tmp"));
        assert_eq!(temporary.count(), 0, "{context}: no temporary file is left");
    }
    first
}
