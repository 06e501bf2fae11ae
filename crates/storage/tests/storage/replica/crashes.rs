//! A truncation or reset is interrupted at each of its operations.

use corelog_io::sim::Image;

use super::*;

const START_OFFSET: u64 = 8;
const END_OFFSET: u64 = 28;

/// Returns the disk image of a closed log with segments at 8, 16 and 24, and the bytes of its
/// batches.
fn initial_image_and_log_bytes() -> (Image, Vec<u8>) {
    let sim = Sim::new(1);
    let stored = sim.run(async {
        let (log, _) = open_replica(&sim).await;
        append_up_to(&log, 0, END_OFFSET).await;
        log.set_visible(START_OFFSET);
        log.trim(START_OFFSET).await.unwrap();
        let stored = read_whole_log(&log).await;
        log.close().await.unwrap();
        stored
    });
    assert_eq!(segment_offsets(&sim), [8, 16, 24]);
    (sim.disk().image_of_power_cut(1), stored)
}

/// The start and end of the log after `cut`.
fn expected_start_and_end_offsets(cut: Cut) -> (u64, u64) {
    match cut {
        Cut::Truncate(end) => (START_OFFSET, end),
        Cut::Reset(offset) => (offset, offset),
    }
}

fn interrupt_at_every_step(cuts: &[Cut], is_linked: bool) {
    let (image, stored) = initial_image_and_log_bytes();
    for cut in cuts.iter().copied() {
        for step in 1.. {
            let mut is_done = false;
            for is_power_cut in [false, true] {
                let sim = Sim::from_image(step, &image);
                if is_linked {
                    [8, 16].into_iter().for_each(|s| sim.disk().hard_link(log_file(s)).unwrap());
                }
                let (log, _) = sim.run(open_replica(&sim));
                let cutting = async { drop(super::truncate_or_reset(&log, cut).await) };
                is_done = run_until_operation(&sim, step, cutting).is_some();
                crash(&sim, is_power_cut, step);
                drop(log);
                let context = format!("{cut:?}, step {step}, power {is_power_cut}");
                check_recovered_log(&sim, cut, is_done, &stored, &context);
            }
            if is_done {
                assert!(step > 10, "{step} operations");
                break;
            }
        }
    }
}

/// Asserts that the log is either the requested result or a prefix of the old log, and that new
/// appends are durable.
fn check_recovered_log(sim: &Sim, requested: Cut, is_done: bool, stored: &[u8], context: &str) {
    let (start, end) = expected_start_and_end_offsets(requested);
    let (bounds, kept) = sim.run(async {
        let (log, report) = open_replica(sim).await;
        assert_eq!((&report.damage[..], &report.quarantined[..]), (&[][..], &[][..]), "{context}");
        assert_no_tail_quarantined_as_altered(sim, context);
        let bounds = log.bounds();
        if (bounds.start, bounds.end) != (start, end) {
            assert!(!is_done && bounds.start == START_OFFSET, "{context}: {bounds:?}");
            assert!(matches!(requested, Cut::Reset(_)) || bounds.end > end, "{context}");
        }
        let kept = read_whole_log(&log).await;
        assert!(stored.starts_with(&kept), "{context}");
        let added = append_up_to(&log, 1, bounds.end + MESSAGES_PER_BATCH).await;
        (log.bounds(), [kept, added].concat())
    });
    sim.disk().power_cut(7);
    sim.run(async {
        let (log, report) = open_replica(sim).await;
        assert_eq!(log.bounds(), bounds, "{context}");
        assert_eq!((report.damage, report.ignored), (vec![], vec![]), "{context}");
        assert_no_tail_quarantined_as_altered(sim, context);
        assert!(read_whole_log(&log).await == kept, "{context}");
        let bounds = truncate_or_reset(&log, requested).await.bounds();
        assert_eq!((bounds.start, bounds.end), (start, end), "{context}");
    });
    assert_eq!(segment_offsets(sim)[0], start, "{context}");
    assert!(sim.disk().files().iter().all(|path| !file_name(path).ends_with("tmp")), "{context}");
}

#[test]
fn an_interrupted_truncation_keeps_every_batch_below_its_target() {
    interrupt_at_every_step(&[8, 12, 16, 26].map(Cut::Truncate), false);
}

#[test]
fn an_interrupted_truncation_of_hard_linked_segments_keeps_every_batch_below_its_target() {
    interrupt_at_every_step(&[Cut::Truncate(12)], true);
}

#[test]
fn an_interrupted_reset_leaves_the_new_log_or_a_prefix_of_the_old_one() {
    interrupt_at_every_step(&[8, 16, 28, 100].map(Cut::Reset), false);
}
