//! Damage that was found is remembered across restarts, until it is repaired, accepted or deleted.

use corelog_format::gap_file_name;
use corelog_storage::{LogError, LossQuery, OnGap};

use super::recovery_fixtures::{BATCH_LEN, write_manifest, write_segment};
use crate::common::*;

/// Opens the log, runs `work`, and cuts the power. Returns the number of damaged segments before
/// `work` ran.
fn count_damaged_segments_then_run_and_cut_power(sim: &Sim, work: impl AsyncFnOnce(&Log)) -> usize {
    let damaged = sim.run(async {
        let shared = default_shared(sim);
        let (log, report) =
            Log::open(shared.clone(), default_location(), small_segment_config()).await.unwrap();
        assert!(report.ignored.is_empty(), "{report:?}");
        sim.clock().sleep(Duration::from_secs(1)).await;
        let damaged = shared.damaged_segments();
        assert!(damaged == 0 || report.earlier_damage == [0], "{report:?}");
        work(&log).await;
        sim.clock().sleep(Duration::from_secs(1)).await;
        damaged
    });
    sim.disk().power_cut(1);
    damaged
}

#[test]
fn damage_is_remembered_until_it_is_repaired_accepted_or_deleted() {
    for (finder, resolution) in [("scrub", "repair"), ("scrub", "accept"), ("poll", "delete")] {
        let sim = Sim::new(1);
        write_segment(&sim, 0..3);
        write_segment(&sim, 3..4);
        write_manifest(&sim, [0, 0], 3, 4);
        sim.disk().flip_bit(log_file(0), BATCH_LEN + 900, 1).unwrap();
        let run = async |log: &Log| match finder {
            "scrub" => assert_eq!(scrub_and_count_damaged_and_repaired(log, 1 << 30).await, (1, 0)),
            _ => assert!(poll(log, From::Offset(1), 1, 1).await.is_err()),
        };
        assert_eq!(count_damaged_segments_then_run_and_cut_power(&sim, run), 0, "{finder}");
        for _ in 0..2 {
            let damaged = count_damaged_segments_then_run_and_cut_power(&sim, async |_| {});
            assert_eq!(damaged, 1, "{finder}");
        }
        match resolution {
            "repair" => write_segment(&sim, 0..3),
            "accept" => sim.disk().put(partition_file(gap_file_name(&(1..2))), &[]).unwrap(),
            _ => drop(count_damaged_segments_then_run_and_cut_power(&sim, async |log| {
                assert_eq!(log.trim(3).await.unwrap().start, 3)
            })),
        }
        let damaged = count_damaged_segments_then_run_and_cut_power(&sim, async |_| {
            assert!(files_ending_with(&sim, "damaged").is_empty(), "{resolution}")
        });
        assert_eq!(damaged, 0, "{resolution}");
    }
}

#[test]
fn a_data_loss_stays_accepted_after_a_power_cut_and_lookups_skip_the_lost_batch() {
    let sim = Sim::new(1);
    write_segment(&sim, 0..5);
    write_manifest(&sim, [0, 0], 0, 5);
    count_damaged_segments_then_run_and_cut_power(&sim, async |log| {
        sim.disk().flip_bit(log_file(0), BATCH_LEN + 900, 1).unwrap();
        let fault = fail_all(&sim, errno::ENOSPC, IoOp::Open, ".gap");
        assert!(matches!(log.losses(LossQuery::Accept(0..5)).await, Err(LogError::NotRecorded(_))));
        sim.disk().lift(fault);
        assert_eq!(log.losses(LossQuery::Accept(0..5)).await.unwrap()[0].offsets, 1..2);
    });
    let damaged = count_damaged_segments_then_run_and_cut_power(&sim, async |log| {
        set_policy_with(log, |policy| policy.on_gap = OnGap::SkipRepaired);
        assert_eq!(log.losses(LossQuery::All).await.unwrap(), []);
        let first = async |from| {
            log.poll(corelog_storage::PollQuery::new(from, 1, 1)).await.unwrap().first_offset
        };
        assert_eq!(first(From::Offset(1)).await, Some(2));
        assert_eq!(first(From::Timestamp(log.bounds().last_timestamp)).await, Some(4));
    });
    assert_eq!(damaged, 0);
}

#[test]
fn accepting_many_data_losses_causes_no_more_disk_reads_than_listing_them() {
    let sim = Sim::new(1);
    write_segment(&sim, 0..600);
    write_segment(&sim, 600..601);
    write_manifest(&sim, [0, 0], 600, 601);
    let lost: Vec<_> = (0..300).map(|nth| 2 * nth..2 * nth + 1).collect();
    for offsets in &lost {
        sim.disk().flip_bit(log_file(0), offsets.start * BATCH_LEN + 900, 1).unwrap();
    }
    let damaged = count_damaged_segments_then_run_and_cut_power(&sim, async |log| {
        let search = async |query| {
            let before = sim.disk().count(IoOp::Read);
            let found = log.losses(query).await.unwrap().into_iter().map(|loss| loss.offsets);
            (found.collect::<Vec<_>>(), sim.disk().count(IoOp::Read) - before)
        };
        let (listed, listing) = search(LossQuery::All).await;
        let (accepted, accepting) = search(LossQuery::AcceptEach(lost[1..].to_vec())).await;
        assert!(listed == lost && accepted == lost[1..]);
        assert!(accepting <= listing && listing < 30, "{listing} and {accepting} reads");
        assert_eq!(search(LossQuery::Known).await.0, lost[..1]);
        assert!(search(LossQuery::Accept(0..1)).await.1 <= listing);
        assert_eq!(search(LossQuery::Known).await.0, []);
    });
    assert_eq!(damaged, 0);
    assert_eq!(count_damaged_segments_then_run_and_cut_power(&sim, async |_| {}), 0);
}
