//! Journals that are torn, corrupt or partly lost at startup.

use corelog_format::layout::{journal_group, journal_record};
use corelog_format::{JOURNAL_RING_AT, SLOT_LEN};
use corelog_io::align_down;
use corelog_storage::OpenDamage;

use super::test_shard::{JOURNAL_FILE, RING_BYTES, ShardSetup, TestShard};
use crate::common::*;

/// Kills the process, flips a bit in the journal at position `byte`, and restarts. Unlike a power
/// cut, a kill keeps the journal's unsynced writes.
fn restart_with_bit_flip<'a>(sim: &Sim, shard: TestShard<'a>, byte: u64) -> TestShard<'a> {
    shard.restart(|| {
        sim.disk().process_kill(1);
        sim.disk().flip_bit(JOURNAL_FILE, byte, 3).unwrap();
    })
}

/// Returns two partitions with offsets 0 and 1 synced, and offsets 2 to 4 only written. Each offset
/// is in its own journal group (the records that share one write).
fn partly_synced_shard(sim: &Sim) -> TestShard<'_> {
    let mut shard = ShardSetup::new(2).start(sim);
    shard.append_rounds(2, 0..2, 100);
    (0..3).for_each(|_| shard.append_to_each(0..2, &[100], Ack::Written));
    shard
}

/// Asserts that the partition ends at offset 3 and that its batch at offset 4 is in quarantine.
/// Truncates the model to match.
fn assert_truncated_at_torn_record(sim: &Sim, shard: &mut TestShard<'_>, partition: usize) {
    let report = &shard.open_reports[partition];
    assert_eq!((report.replayed_batches, report.read_only), (3, false));
    assert_eq!(report.damage, []);
    let (bytes, appended) = &shard.models[partition].batches[4];
    let [kept] = &report.quarantined[..] else { panic!("{report:?}") };
    let stray = stamp_batch_header(bytes, PARTITION_ID, 4, appended.base_timestamp);
    assert!(sim.disk().contents(kept).unwrap().starts_with(&stray));
    shard.models[partition].batches.truncate(3);
}

#[test]
fn a_corrupted_read_is_not_mistaken_for_a_torn_record() {
    for seed in 0..48 {
        let sim = Sim::new(seed);
        let mut shard = ShardSetup::new(2).start(&sim);
        (0..10).for_each(|_| shard.append_to_each(0..2, &[3_000], Ack::Written));
        let shard = shard.restart(|| {
            sim.disk().process_kill(1);
            sim.disk().inject(Fault::flip_read().on(JOURNAL_FILE).from_nth(1 + seed % 4));
        });
        shard.assert_survives_power_cut();
    }
}

#[test]
fn a_torn_record_truncates_its_partition_and_later_batches_are_quarantined() {
    let sim = Sim::new(1);
    let shard = partly_synced_shard(&sim);
    let byte = shard.last_payload_byte_position(0, 3);
    let mut shard = restart_with_bit_flip(&sim, shard, byte);
    assert!(shard.recovered_journal.loss.is_none() && shard.recovered_journal.damaged_batches == 0);
    assert_truncated_at_torn_record(&sim, &mut shard, 0);
    assert_eq!(shard.replayed_batch_counts(), [3, 5]);
    // The next restart reads the old journal again. Its record for offset 4 must not be replayed
    // after the new batch at offset 3.
    shard.append_rounds(1, 0..2, 100);
    shard.assert_survives_power_cut();
}

#[test]
fn later_damage_to_the_journal_does_not_bring_quarantined_batches_back() {
    for appends in 0..2 {
        let sim = Sim::new(1);
        let shard = partly_synced_shard(&sim);
        let torn = shard.last_payload_byte_position(0, 3);
        let synced = shard.record_header_position(0, 0);
        let mut shard = restart_with_bit_flip(&sim, shard, torn);
        assert_truncated_at_torn_record(&sim, &mut shard, 0);
        shard.append_rounds(appends, 0..1, 100);
        let kept = shard.open_reports[0].quarantined.clone();
        let mut shard = restart_with_bit_flip(&sim, shard, synced);
        assert!(shard.recovered_journal.loss.is_some());
        assert_eq!(shard.open_reports[0].damage, []);
        assert_eq!(shard.open_reports[0].quarantined, kept);
        shard.assert_all_partitions_match_models();
        // Recovery noted that the old journal's records from offset 3 on are torn. That note must
        // not apply to a new journal: there, a damaged synced record loses only its own batch and
        // does not truncate the partition.
        shard.replace_journal();
        shard.append_rounds(4, 0..2, 100);
        let byte = shard.last_payload_byte_position(0, 4);
        assert_one_batch_lost(&sim, &restart_with_bit_flip(&sim, shard, byte), 0, 4);
    }
}

#[test]
fn a_synced_record_damaged_after_torn_write_recovery_is_reported_as_a_lost_offset() {
    let sim = Sim::new(1);
    let mut shard = ShardSetup::new(2).start(&sim);
    shard.append_rounds(3, 0..2, 100);
    (0..2).for_each(|_| shard.append_to_each(0..2, &[100], Ack::Written));
    let torn = shard.last_payload_byte_position(0, 3);
    let synced = shard.record_header_position(0, 2);
    // The first restart records the torn write, but cannot write the replayed batches to the
    // segment.
    let segment = format!("/p0/{:020}.log", 0);
    let fault = fail_all(&sim, errno::ENOSPC, IoOp::Write, &segment);
    let mut shard = restart_with_bit_flip(&sim, shard, torn).restart(|| {
        sim.disk().process_kill(1);
        sim.disk().lift(fault);
        // The failed write may still have stored some sectors. Remove them, so that the journal
        // holds the only copy of the batches.
        sim.disk().truncate(&segment, 0).unwrap();
        sim.disk().overwrite(JOURNAL_FILE, synced, &[7; 8]).unwrap();
    });
    assert_eq!(shard.open_reports[0].damage, [OpenDamage::JournaledBatches { start: 2, end: 3 }]);
    shard.models[0].batches.truncate(3);
    assert_one_batch_lost(&sim, &shard, 0, 2);
}

#[test]
fn a_torn_shared_journal_write_truncates_every_partition_with_a_record_in_it() {
    let sim = Sim::new(2);
    let shard = partly_synced_shard(&sim);
    let group = align_down(shard.record_header_position(0, 3));
    let mut shard = restart_with_bit_flip(&sim, shard, group);
    assert!(shard.recovered_journal.loss.is_none());
    (0..2).for_each(|partition| assert_truncated_at_torn_record(&sim, &mut shard, partition));
    shard.replace_journal();
    shard.append_rounds(2, 0..2, 100);
    shard.assert_survives_power_cut();
}

#[test]
fn a_power_cut_loses_only_unsynced_batches() {
    let mut torn = 0;
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let mut shard = partly_synced_shard(&sim).restart_after_power_cut();
        assert!(shard.recovered_journal.loss.is_none());
        assert_eq!(shard.recovered_journal.damaged_batches, 0);
        for (partition, kept) in shard.replayed_batch_counts().into_iter().enumerate() {
            assert!(kept >= 2 && shard.open_reports[partition].damage.is_empty(), "seed {seed}");
            torn += 5 - kept;
            shard.models[partition].batches.truncate(kept as usize);
        }
        shard.assert_survives_power_cut();
    }
    assert!(torn > 0);
}

#[test]
fn journal_corruption_is_harmless_if_the_segment_has_a_copy() {
    let sim = Sim::new(3);
    let mut shard = ShardSetup::new(2).start(&sim);
    shard.append_rounds(3, 0..2, 100);
    // A large batch makes the partition write its backlog to the segment.
    shard.append_rounds(1, 0..1, 70_000);
    let byte = shard.last_payload_byte_position(0, 1);
    let shard = restart_with_bit_flip(&sim, shard, byte);
    assert_eq!(shard.recovered_journal.damaged_batches, 1);
    assert_eq!(shard.replayed_batch_counts(), [0, 3]);
    assert!(shard.open_reports.iter().all(|report| report.damage.is_empty() && !report.read_only));
    shard.assert_all_partitions_match_models();
}

/// Asserts that the partition serves every acknowledged batch except the one at `lost_offset`,
/// which returns `Corrupt`.
pub(super) fn assert_one_batch_lost(
    sim: &Sim,
    shard: &TestShard<'_>,
    partition: usize,
    lost_offset: usize,
) {
    let log = &shard.logs[partition];
    let batches = &shard.models[partition].batches;
    assert_eq!(log.watermarks().appended(), batches.len() as u64, "its offset stays taken");
    for (offset, (bytes, appended)) in batches.iter().enumerate() {
        match sim.run(poll(log, From::Offset(offset as u64), 1, 1)) {
            Ok(got) if offset != lost_offset => {
                assert_same_batch(&got.batches()[0], bytes, *appended)
            }
            Err(PollError::Corrupt { resume_offset, .. }) if offset == lost_offset => {
                assert_eq!(resume_offset, Some(lost_offset as u64 + 1));
            }
            other => panic!("offset {offset}: {other:?}"),
        }
    }
}

#[test]
fn journal_corruption_without_a_copy_is_reported_and_offsets_are_not_reused() {
    for lost in 0..3 {
        let sim = Sim::new(lost);
        let mut shard = ShardSetup::new(2).start(&sim);
        shard.append_rounds(3, 0..2, 100);
        // The header of this later journal group records that the earlier groups were synced.
        shard.append_rounds(1, 1..2, 100);
        let byte = shard.last_payload_byte_position(0, lost);
        let mut shard = restart_with_bit_flip(&sim, shard, byte);
        assert!(shard.recovered_journal.loss.is_none());
        assert_eq!(shard.recovered_journal.damaged_batches, 1);
        let gap = OpenDamage::JournaledBatches { start: lost, end: lost + 1 };
        assert!(shard.open_reports[0].damage.contains(&gap), "{:?}", shard.open_reports[0]);
        assert_eq!(shard.replayed_batch_counts(), [2, 4]);
        assert!(!shard.open_reports[0].read_only);
        assert!(sim.disk().exists(format!("/p0/{:020}.log", lost + 1)), "a new segment");
        // Check first with the old journal, then with a new one.
        for is_renewed in [false, true] {
            if is_renewed {
                shard.replace_journal();
            }
            shard.append_rounds(1, 0..2, 100);
            assert_one_batch_lost(&sim, &shard, 0, lost as usize);
            shard = shard.restart_after_power_cut();
            assert_one_batch_lost(&sim, &shard, 0, lost as usize);
            shard.assert_partition_matches_model(1);
        }
    }
}

/// Asserts that each partition in `victims` serves its first `kept` batches, and refuses appends
/// until the loss is accepted.
fn assert_read_only_until_loss_accepted<'a>(
    mut shard: TestShard<'a>,
    victims: &[usize],
    kept: usize,
) -> TestShard<'a> {
    victims.iter().for_each(|victim| shard.models[*victim].batches.truncate(kept));
    for _ in 0..2 {
        assert!(shard.recovered_journal.loss.is_some());
        for (partition, report) in shard.open_reports.iter().enumerate() {
            let found = (report.read_only, report.damage.contains(&OpenDamage::Journal));
            assert_eq!(found, (victims.contains(&partition), victims.contains(&partition)));
        }
        for &victim in victims {
            let errors = shard.try_append_to_each(victim..victim + 1, 100);
            let [error @ AppendError::Poisoned(_)] = &errors[..] else { panic!("{errors:?}") };
            assert!(error.to_string().contains(JOURNAL_FILE), "{error}");
            // Reopening the partition does not count as accepting the data loss, so it stays
            // read-only.
            let (log, report) = shard.run(shard.logs[victim].reopen()).unwrap();
            assert!(report.read_only && log.fault().is_some());
            shard.logs[victim] = log;
            shard.assert_partition_matches_model(victim);
        }
        shard = shard.restart_after_power_cut();
    }
    shard.setup.accepts_journal_loss = true;
    let mut shard = shard.restart_after_power_cut();
    for &victim in victims {
        shard.append_rounds(1, victim..victim + 1, 100);
        shard.assert_partition_matches_model(victim);
    }
    shard
}

/// Returns three partitions with offsets 0 and 1. Only the second partition has later records.
fn shard_with_one_longer_partition(sim: &Sim) -> TestShard<'_> {
    let mut shard = ShardSetup::new(3).start(sim);
    shard.append_rounds(2, 0..3, 100);
    shard.append_rounds(2, 1..2, 100);
    shard
}

#[test]
fn a_lost_journal_header_makes_partitions_without_a_later_record_read_only() {
    for is_group_header in [false, true] {
        let sim = Sim::new(4);
        let shard = shard_with_one_longer_partition(&sim);
        let record = shard.record_header_position(0, 1);
        let first = if is_group_header { align_down(record) } else { record };
        let shard = shard.restart(|| {
            sim.disk().process_kill(1);
            (first..record + 2)
                .for_each(|byte| sim.disk().flip_bit(JOURNAL_FILE, byte, 3).unwrap());
        });
        let gap = OpenDamage::JournaledBatches { start: 1, end: 2 };
        assert!(shard.open_reports[1].damage.contains(&gap), "{:?}", shard.open_reports[1]);
        let mut shard = assert_read_only_until_loss_accepted(shard, &[0, 2], 1);
        shard.append_rounds(1, 1..2, 100);
        assert_one_batch_lost(&sim, &shard, 1, 1);
    }
}

#[test]
fn an_unreadable_sector_makes_partitions_without_a_later_record_read_only() {
    let sim = Sim::new(5);
    let shard = shard_with_one_longer_partition(&sim);
    let at = shard.record_header_position(0, 1);
    make_unreadable(&sim, JOURNAL_FILE, at);
    let shard = assert_read_only_until_loss_accepted(shard.restart_after_power_cut(), &[0, 2], 1);
    assert_one_batch_lost(&sim, &shard, 1, 1);
}

#[test]
fn an_unreadable_last_journal_group_is_not_mistaken_for_a_torn_write() {
    let sim = Sim::new(6);
    let mut shard = ShardSetup::new(2).start(&sim);
    shard.append_rounds(2, 0..2, 100);
    let at = shard.record_header_position(0, 1);
    make_unreadable(&sim, JOURNAL_FILE, at);
    assert_read_only_until_loss_accepted(shard.restart_after_power_cut(), &[0, 1], 1);
}

#[test]
fn a_destroyed_journal_head_or_truncated_journal_makes_every_partition_read_only() {
    for is_truncated in [false, true] {
        let sim = Sim::new(7);
        let shard = shard_with_one_longer_partition(&sim).restart(|| {
            sim.disk().power_cut(1);
            let mut garbage = [0; JOURNAL_RING_AT as usize];
            Rng::new(7).fill(&mut garbage);
            match is_truncated {
                true => sim.disk().truncate(JOURNAL_FILE, JOURNAL_RING_AT).unwrap(),
                false => sim.disk().overwrite(JOURNAL_FILE, 0, &garbage).unwrap(),
            }
        });
        assert_read_only_until_loss_accepted(shard, &[0, 1, 2], 0);
    }
}

#[test]
fn one_damaged_slot_of_the_journal_head_loses_nothing() {
    for slot in 0..2 {
        let sim = Sim::new(8);
        let mut shard = ShardSetup::new(4).start(&sim);
        shard.append_rounds(40, 0..4, 3_000);
        shard.sleep_ms(50);
        assert!(shard.stats().bytes_written > 2 * RING_BYTES);
        restart_with_bit_flip(&sim, shard, slot * SLOT_LEN as u64 + 50).assert_survives_power_cut();
    }
}

#[test]
fn consumer_offsets_are_clamped_to_the_log_end_only_after_journal_replay() {
    for is_torn in [false, true] {
        let sim = Sim::new(9);
        let shard = partly_synced_shard(&sim);
        sim.run(async { shard.logs[0].store_offset(consumer(1), 4, Ack::Durable).await }).unwrap();
        let byte = shard.last_payload_byte_position(0, 4);
        let shard = match is_torn {
            true => restart_with_bit_flip(&sim, shard, byte),
            false => shard.restart(|| sim.disk().process_kill(1)),
        };
        let last = if is_torn { 3 } else { 4 };
        assert_eq!(shard.replayed_batch_counts()[0], last + 1);
        assert_eq!(shard.logs[0].consumer_offset(consumer(1)).unwrap(), Some(last));
    }
}

#[test]
fn consumer_offsets_are_intact_after_a_truncated_journal_is_restored() {
    let sim = Sim::new(10);
    let mut shard = ShardSetup::new(1).start(&sim);
    shard.append_rounds(3, 0..1, 100);
    sim.run(async { shard.logs[0].store_offset(consumer(1), 2, Ack::Durable).await }).unwrap();
    let whole = sim.disk().contents(JOURNAL_FILE).unwrap();
    let shard = shard.restart(|| {
        sim.disk().power_cut(1);
        sim.disk().truncate(JOURNAL_FILE, JOURNAL_RING_AT).unwrap();
    });
    assert!(shard.open_reports[0].read_only);
    shard.sleep_ms(2_000);
    shard.try_close();
    let shard = shard.restart(|| sim.disk().put(JOURNAL_FILE, &whole).unwrap());
    assert_eq!(shard.replayed_batch_counts(), [3]);
    assert_eq!(shard.logs[0].consumer_offset(consumer(1)).unwrap(), Some(2));
}

#[test]
fn a_changed_byte_in_a_group_or_record_header_loses_no_batch() {
    for byte in 0..(journal_group::LEN + journal_record::LEN) as u64 {
        let sim = Sim::new(byte);
        let mut shard = ShardSetup::new(2).start(&sim);
        shard.append_rounds(3, 0..2, 100);
        let group = align_down(shard.record_header_position(0, 1));
        let shard = restart_with_bit_flip(&sim, shard, group + byte);
        assert!(shard.recovered_journal.loss.is_some(), "byte {byte} is not reported");
        assert_eq!(shard.replayed_batch_counts(), [3, 3], "byte {byte}");
        shard.assert_all_partitions_match_models();
    }
}
