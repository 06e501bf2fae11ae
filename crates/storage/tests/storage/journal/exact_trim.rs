//! Exact trims of batches that are only in the journal.

use corelog_format::names::MANIFEST_FILE;
use corelog_format::segment_file_name;

use super::test_shard::{JOURNAL_FILE, ShardSetup, TestShard, partition_dir};
use crate::common::*;

/// Returns a partition with five journaled batches of one message, trimmed to `offset`.
fn trimmed_shard(sim: &Sim, offset: u64) -> TestShard<'_> {
    let mut shard = ShardSetup::new(1).start(sim);
    shard.append_rounds(5, 0..1, 100);
    assert_eq!(shard.stats().batches, 5);
    shard.run(async { shard.logs[0].delete_before(offset).await }).unwrap();
    shard
}

fn segment_names(sim: &Sim) -> Vec<String> {
    let files = sim.disk().files().into_iter().filter(|path| path.starts_with(partition_dir(0)));
    files.map(|it| file_name(&it)).filter(|it| it.ends_with(".log")).collect()
}

#[test]
fn a_replay_keeps_the_start_even_if_it_cannot_write_the_segment() {
    for is_full in [false, true] {
        let sim = Sim::new(1);
        let shard = trimmed_shard(&sim, 3);
        let batch_bytes = shard.models[0].batches[0].0.len() as u64;
        assert_eq!(shard.run(shard.logs[0].figures()).bytes, 2 * batch_bytes);
        let shard = shard.restart(|| {
            sim.disk().power_cut(1);
            if is_full {
                fail_all(&sim, errno::ENOSPC, IoOp::Write, ".log");
            }
        });
        assert_eq!(shard.replayed_batch_counts(), [5]);
        shard.run(assert_visible_offsets(&shard.logs[0], 3..5));
    }
}

#[test]
fn a_recovery_that_cannot_write_reports_a_start_above_the_durable_mark() {
    let sim = Sim::new(1);
    let shard = trimmed_shard(&sim, 3);
    let manifest = partition_dir(0) + MANIFEST_FILE;
    let before_drain = sim.disk().contents(&manifest).unwrap();
    assert!(shard.try_close());
    let shard = shard.restart(|| {
        sim.disk().power_cut(1);
        sim.disk().delete(JOURNAL_FILE).unwrap();
        // A drain does not sync the mark, so a power cut can undo it.
        sim.disk().overwrite(&manifest, 0, &before_drain).unwrap();
        fail_all(&sim, errno::ENOSPC, IoOp::Write, ".log");
    });
    assert_eq!(shard.logs[0].watermarks().durable(), 0);
    shard.run(assert_visible_offsets(&shard.logs[0], 3..5));
}

#[test]
fn a_trim_to_the_end_drains_the_journal_and_replaces_the_active_segment() {
    let sim = Sim::new(1);
    let mut shard = trimmed_shard(&sim, 5);
    assert_eq!(segment_names(&sim), [segment_file_name(5)]);
    shard.append_rounds(2, 0..1, 100);
    shard.run(async { shard.logs[0].delete_before(6).await }).unwrap();
    let shard = shard.restart_after_power_cut();
    shard.run(assert_visible_offsets(&shard.logs[0], 6..7));
}

#[test]
fn a_failed_roll_is_repeated_although_later_batches_go_to_the_journal() {
    let sim = Sim::new(1);
    let fault = fail_all(&sim, errno::EMFILE, IoOp::Open, segment_file_name(5));
    let mut shard = trimmed_shard(&sim, 5);
    shard.append_rounds(2, 0..1, 100);
    assert_eq!(segment_names(&sim), [segment_file_name(0)]);
    sim.disk().lift(fault);
    shard.sleep_ms(3_000);
    assert_eq!(segment_names(&sim), [segment_file_name(5)]);
    let shard = shard.restart_after_power_cut();
    shard.run(assert_visible_offsets(&shard.logs[0], 5..7));
}

#[test]
fn a_start_above_the_end_of_a_shortened_log_hides_no_new_message() {
    let sim = Sim::new(1);
    let mut shard = trimmed_shard(&sim, 3).restart(|| {
        sim.disk().power_cut(1);
        sim.disk().delete(JOURNAL_FILE).unwrap();
    });
    shard.models[0].batches.clear();
    shard.replace_journal();
    shard.append_rounds(4, 0..1, 100);
    shard.run(assert_visible_offsets(&shard.logs[0], 0..4));
    let shard = shard.restart_after_power_cut();
    shard.run(assert_visible_offsets(&shard.logs[0], 0..4));
}
