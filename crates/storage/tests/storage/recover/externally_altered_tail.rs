//! Recovery distinguishes a torn tail, which a crash can leave, from an altered one, which no crash
//! explains.

use corelog_format::{BatchBuilder, Message};
use corelog_storage::OpenDamage;
use corelog_testkit::sampled_or_all_cases;

use crate::common::*;

/// The files of a killed partition with two batches above its durable mark.
struct KilledPartition {
    config: LogConfig,
    manifest_contents: Vec<u8>,
    segment_contents: Vec<u8>,
    /// The position in the segment at which the second batch starts.
    last_batch_start: usize,
    last_batch_end: usize,
}

impl KilledPartition {
    fn new(enforce_fsync: bool, start: usize, payloads: &[&[u8]]) -> KilledPartition {
        let sim = Sim::new(1);
        let config = LogConfig { enforce_fsync, ..LogConfig::default() };
        let mut builder = BatchBuilder::new();
        for payload in payloads {
            builder.push(Message::new(payload)).unwrap();
        }
        let last = bytes::Bytes::from(builder.finish().unwrap());
        let manifest = sim.run(async {
            let log = open(sim.platform(), config.clone()).await;
            let manifest = sim.disk().contents(manifest_path()).unwrap();
            append_and_flush(&log, &batch(1, &[start - 304]), Ack::Durable).await;
            append_and_flush(&log, &last, Ack::Durable).await;
            manifest
        });
        let mut log = sim.disk().contents(log_file(0)).unwrap();
        let end = start + last.len();
        log.truncate(end.next_multiple_of(4096));
        KilledPartition {
            config,
            manifest_contents: manifest,
            segment_contents: log,
            last_batch_start: start,
            last_batch_end: end,
        }
    }

    fn sim_with_modified_segment(&self, change: impl FnOnce(&mut Vec<u8>)) -> Sim {
        let sim = Sim::new(1);
        let mut log = self.segment_contents.clone();
        change(&mut log);
        sim.disk().put(manifest_path(), &self.manifest_contents).unwrap();
        sim.disk().put(log_file(0), &log).unwrap();
        sim
    }

    /// Runs recovery and cuts the power. Returns the quarantined copy of the tail if recovery
    /// classified it as altered.
    fn recover_and_read_quarantine(&self, sim: &Sim) -> Option<Vec<u8>> {
        let end = sim.run(async { open(sim.platform(), self.config.clone()).await.bounds().end });
        sim.disk().power_cut(1);
        sim.disk().contents(partition_file(format!("quarantine/{end:020}.altered"))).ok()
    }

    fn is_quarantined_as_altered(&self, change: impl FnOnce(&mut Vec<u8>)) -> bool {
        self.recover_and_read_quarantine(&self.sim_with_modified_segment(change)).is_some()
    }
}

#[test]
fn every_flipped_bit_of_the_last_batch_is_detected() {
    // The cases: an all-zero sector inside a frame, a header that spans two sectors, and a frame
    // that ends in an all-zero sector.
    let cases: [(bool, usize, &[&[u8]]); 3] =
        [(true, 600, &[b"a", &[0; 600], b"z"]), (false, 500, &[b"abc"]), (true, 730, &[b""])];
    for (enforce_fsync, start, payloads) in cases {
        let killed = KilledPartition::new(enforce_fsync, start, payloads);
        assert!(!killed.is_quarantined_as_altered(|_| {}));
        for bit in sampled_or_all_cases(8 * start..8 * killed.last_batch_end, 7) {
            let flip = |log: &mut Vec<u8>| log[bit / 8] ^= 1 << (bit % 8);
            assert!(killed.is_quarantined_as_altered(flip), "{start}: bit {bit}");
        }
    }
}

#[test]
fn unwritten_sectors_in_any_combination_count_as_torn_not_as_externally_altered() {
    // These start positions put a sector boundary in every field of the batch header and of the
    // first frame header.
    for start in (720..=768).chain(970..=1024) {
        let killed = KilledPartition::new(start % 2 == 0, start, &[&[1; 500], b"", &[1; 100]]);
        for lost in 1..16 {
            let tear = |log: &mut Vec<u8>| {
                for sector in (1..5).filter(|sector| lost >> (sector - 1) & 1 == 1) {
                    log[start.max(512 * sector)..512 * (sector + 1)].fill(0);
                }
            };
            assert!(!killed.is_quarantined_as_altered(tear), "{start}: {lost:b}");
        }
    }
}

#[test]
fn a_file_length_that_no_crash_can_cause_counts_as_externally_altered() {
    for enforce_fsync in [false, true] {
        let killed = KilledPartition::new(enforce_fsync, 600, &[&[9; 9000]]);
        for len in [killed.last_batch_start + 20, 5000, killed.last_batch_end - 1] {
            assert!(killed.is_quarantined_as_altered(|log| log.truncate(len)), "{len}");
        }
        assert_eq!(killed.is_quarantined_as_altered(|log| log.truncate(8192)), enforce_fsync);
        let sealed_and_zeroed = |log: &mut Vec<u8>| {
            log.truncate(killed.last_batch_end);
            log[killed.last_batch_start..].fill(0);
        };
        assert_eq!(killed.is_quarantined_as_altered(sealed_and_zeroed), enforce_fsync);
    }
}

#[test]
fn a_file_that_a_crash_has_left_too_short_counts_as_torn_even_if_only_zeros_are_missing() {
    let killed = KilledPartition::new(false, 600, &[b"a", &[0; 9000]]);
    for len in (1024..killed.last_batch_end).step_by(512) {
        assert!(!killed.is_quarantined_as_altered(|log| log.truncate(len)), "{len}");
    }
}

#[test]
fn a_missing_segment_or_an_unexpected_later_one_counts_as_externally_altered() {
    let killed = KilledPartition::new(true, 600, &[b"a"]);
    let sim = Sim::new(1);
    sim.disk().put(manifest_path(), &killed.manifest_contents).unwrap();
    assert_eq!(killed.recover_and_read_quarantine(&sim), Some(Vec::new()));
    let sim = killed.sim_with_modified_segment(|log| log.truncate(killed.last_batch_start));
    sim.disk().put(log_file(2), &stamp_batch_header(&batch(2, &[10]), PARTITION_ID, 2, 1)).unwrap();
    assert_eq!(killed.recover_and_read_quarantine(&sim), Some(Vec::new()));
}

#[test]
fn an_externally_altered_tail_is_quarantined_despite_a_power_cut_at_any_step() {
    let killed = KilledPartition::new(true, 600, &[&[9; 900]]);
    for steps in 1.. {
        let sim = killed.sim_with_modified_segment(|log| log.truncate(1500));
        let opening = async { drop(open(sim.platform(), killed.config.clone()).await) };
        let is_done = sim.run_until_halt(steps, opening).is_some();
        sim.disk().power_cut(steps);
        let quarantined = killed.recover_and_read_quarantine(&sim).unwrap();
        assert_eq!(quarantined, killed.segment_contents[600..1500], "{steps}");
        if is_done {
            break;
        }
    }
}

#[test]
fn a_torn_tail_does_not_mix_with_the_batches_that_replace_it() {
    let killed = KilledPartition::new(false, 9000, &[b"a"]);
    for (steps, seed) in (1..120).flat_map(|steps| (0..8).map(move |seed| (steps, seed))) {
        let sim = killed.sim_with_modified_segment(|log| log[8192..].fill(0));
        let opening = || open(sim.platform(), killed.config.clone());
        let _ = sim.run_until_halt(steps, async { drop(opening().await) });
        sim.disk().process_kill(seed);
        sim.run(async {
            append_and_flush(&opening().await, &batch(5, &[6000]), Ack::Written).await
        });
        sim.disk().power_cut(steps * 8 + seed);
        assert_eq!(killed.recover_and_read_quarantine(&sim), None, "{steps} {seed}");
    }
}

#[test]
fn an_altered_batch_above_the_mark_costs_no_intact_batch_after_it() {
    #[derive(Clone, Copy, PartialEq)]
    enum Ending {
        Closed,
        Rolled,
        Padded,
        TornBatch,
    }
    // The flipped bit is in the first batch's base offset, its length or its payload.
    for (enforce_fsync, byte, ending) in [
        (true, 8, Ending::Closed),
        (false, 32, Ending::Closed),
        (false, 400, Ending::Closed),
        (false, 400, Ending::Rolled),
        (false, 400, Ending::Padded),
        (true, 400, Ending::TornBatch),
    ] {
        let killed = KilledPartition::new(enforce_fsync, 600, &[b"kept"]);
        for steps in 1.. {
            let sim = killed.sim_with_modified_segment(|log| {
                log[byte] ^= 4;
                match ending {
                    Ending::Closed => log.truncate(killed.last_batch_end),
                    Ending::Rolled => log.truncate(killed.last_batch_start),
                    Ending::Padded => {}
                    Ending::TornBatch => log[2048..2560].fill(7),
                }
            });
            if ending == Ending::Rolled {
                sim.disk()
                    .put(log_file(1), &killed.segment_contents[killed.last_batch_start..])
                    .unwrap();
            }
            let opening = || try_open(sim.platform(), killed.config.clone());
            let is_done = sim.run_until_halt(steps, async { drop(opening().await) }).is_some();
            sim.disk().power_cut(steps);
            sim.run(async {
                let (log, report) = opening().await.unwrap();
                assert!(report.damage.len() + report.earlier_damage.len() > 0, "{report:?}");
                let lost = poll(&log, From::Offset(0), 1, 1).await;
                assert!(matches!(lost, Err(PollError::Corrupt { resume_offset: Some(1), .. })));
                assert_eq!(poll_one(&log, From::Offset(1)).await.message_count, 1);
                assert_eq!(append_one(&log, 3, 9).await, 2);
            });
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn an_altered_tail_is_reported_as_damage_until_there_is_space_to_quarantine_it() {
    let killed = KilledPartition::new(false, 600, &[&[9; 900]]);
    let sim = killed.sim_with_modified_segment(|log| log[1000] ^= 1);
    sim.disk().set_capacity(sim.disk().used());
    sim.run(async {
        let (log, report) = try_open(sim.platform(), killed.config.clone()).await.unwrap();
        assert!(report.read_only && report.altered.is_none(), "{report:?}");
        assert!(
            matches!(report.damage[..], [OpenDamage::Corrupt { segment: 0, position: 600, .. }]),
            "{report:?}"
        );
        assert_eq!(poll_one(&log, From::Offset(0)).await.message_count, 1);
        sim.clock().sleep(Duration::from_secs(5)).await;

        sim.disk().set_capacity(u64::MAX);
        let (log, report) = log.reopen().await.unwrap();
        assert!(report.altered.is_some() && report.damage.is_empty(), "{report:?}");
        assert_eq!(append_one(&log, 3, 9).await, 1);
        sim.clock().sleep(Duration::from_secs(5)).await;
        log.close().await.unwrap();

        let (_, report) = try_open(sim.platform(), killed.config.clone()).await.unwrap();
        assert!(report.damage.is_empty() && report.earlier_damage.is_empty(), "{report:?}");
    });
}
