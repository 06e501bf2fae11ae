//! A truncation or reset is interrupted at each of its operations.

use std::cell::Cell;

use corelog_io::sim::{Fault, Image};

use super::*;

const START: u64 = 8;
const END: u64 = 28;

/// A closed log with segments at 8, 16 and 24, and its batches.
fn before() -> (Image, Vec<u8>) {
    let sim = Sim::new(1);
    let stored = sim.run(async {
        let (log, _) = open_replica(&sim).await;
        extend(&log, 0, END).await;
        log.set_visible(START);
        log.trim(START).await.unwrap();
        let stored = contents(&log).await;
        log.close().await.unwrap();
        stored
    });
    assert_eq!(logs(&sim), [8, 16, 24]);
    (sim.disk().image_of_power_cut(1), stored)
}

/// The start and end of the log after `cut`.
fn goal(cut: Cut) -> (u64, u64) {
    match cut {
        Cut::Truncate(end) => (START, end),
        Cut::Reset(offset) => (offset, offset),
    }
}

fn interrupt_everywhere(cuts: &[Cut], is_linked: bool) {
    let (image, stored) = before();
    for cut in cuts.iter().copied() {
        for step in 1.. {
            let is_done = Cell::new(false);
            for power in [false, true] {
                let sim = Sim::from_image(step, &image);
                if is_linked {
                    [8, 16].into_iter().for_each(|s| sim.disk().hard_link(log_file(s)).unwrap());
                }
                let (log, _) = sim.run(open_replica(&sim));
                let halt = sim.disk().inject(Fault::halt().from_nth(step));
                let cutting = async { drop(super::cut(&log, cut).await) };
                is_done.set(sim.run_until_halt(u64::MAX >> 1, cutting).is_some());
                sim.disk().lift(halt);
                match power {
                    true => sim.disk().power_cut(step),
                    false => sim.disk().process_kill(step),
                }
                drop(log);
                check(
                    &sim,
                    cut,
                    is_done.get(),
                    &stored,
                    &format!("{cut:?}, step {step}, power {power}"),
                );
            }
            if is_done.get() {
                assert!(step > 10, "{step} operations");
                break;
            }
        }
    }
}

/// The log is the new one or a prefix of the old one, and what is appended to it is durable.
fn check(sim: &Sim, asked: Cut, is_done: bool, stored: &[u8], what: &str) {
    let (bounds, kept) = sim.run(async {
        let (log, report) = open_replica(sim).await;
        assert_eq!((&report.damage[..], &report.quarantined[..]), (&[][..], &[][..]), "{what}");
        assert_unaltered(sim, what);
        let bounds = log.bounds();
        if (bounds.start, bounds.end) != goal(asked) {
            assert!(!is_done && bounds.start == START, "{what}: {bounds:?}");
            assert!(matches!(asked, Cut::Reset(_)) || bounds.end > goal(asked).1, "{what}");
        }
        let kept = contents(&log).await;
        assert!(stored.starts_with(&kept), "{what}");
        let added = extend(&log, 1, bounds.end + EACH).await;
        (log.bounds(), [kept, added].concat())
    });
    sim.disk().power_cut(7);
    sim.run(async {
        let (log, report) = open_replica(sim).await;
        assert_eq!(log.bounds(), bounds, "{what}");
        assert_eq!((report.damage, report.ignored), (vec![], vec![]), "{what}");
        assert_unaltered(sim, what);
        assert!(contents(&log).await == kept, "{what}");
        let bounds = cut(&log, asked).await.bounds();
        assert_eq!((bounds.start, bounds.end), goal(asked), "{what}");
    });
    assert_eq!(logs(sim)[0], goal(asked).0, "{what}");
    assert!(sim.disk().files().iter().all(|path| !name(path).ends_with("tmp")), "{what}");
}

#[test]
fn a_truncation_leaves_a_prefix_that_reaches_the_cut() {
    interrupt_everywhere(&[8, 12, 16, 26].map(Cut::Truncate), false);
}

#[test]
fn a_truncation_of_linked_segments_leaves_a_prefix_that_reaches_the_cut() {
    interrupt_everywhere(&[Cut::Truncate(12)], true);
}

#[test]
fn a_reset_leaves_the_new_log_or_a_prefix_of_the_old_one() {
    interrupt_everywhere(&[8, 16, 28, 100].map(Cut::Reset), false);
}
