//! One test case per row of the recovery table in `INTERNALS.md`. Each case is a log written by the
//! engine and then modified to match the row, together with the expected outcome of recovery.

use std::ops::RangeInclusive;

use corelog_format::{Manifest, Mark};
use corelog_io::sim::Image;
use corelog_storage::{MANIFEST_FILE, OpenDamage};

use super::*;

/// A disk state and the expected outcome of recovering from it.
pub struct RecoveryCase {
    /// The name of the row in the recovery table.
    pub recovery_table_row: &'static str,
    pub disk_image: Image,
    /// Faults that stay injected during recovery and afterwards.
    pub faults: Vec<Fault>,
    /// The batches that polls must return when they skip damage.
    pub expected_batches: LogModel,
    /// The allowed range for the offset of the next append.
    pub allowed_next_offsets: RangeInclusive<u64>,
    /// The kinds of damage that recovery must report, in order.
    pub expected_damage_kinds: &'static [&'static str],
    /// The frames of the intact batches that recovery must move to quarantine.
    pub expected_quarantined_frames: Vec<Bytes>,
    /// The first offsets of the segments after recovery, including a new active segment if recovery
    /// starts one.
    pub expected_segment_offsets: Vec<u64>,
    /// The first offset and contents of each segment that recovery must not modify.
    pub expected_unchanged_segments: Vec<(u64, Vec<u8>)>,
}

/// How the previous run ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PreviousShutdown {
    /// The log was closed, so the durable mark is at its end.
    Closed,
    /// The process was killed. The durable mark is still at the start, because the manifest could
    /// not be stored.
    KilledBeforeMarkAdvanced,
}

/// Payload sizes that put offset 0 in segment 0 and the other batches in segment 1.
const PAYLOAD_SIZES: [usize; 4] = [1 << 20, 90, 80, 70];
/// Like `PAYLOAD_SIZES`, but two batches of segment 1 are longer than a block.
const LONG_PAYLOAD_SIZES: [usize; 4] = [1 << 20, 5_000, 9_000, 70];

/// A log on a simulated disk that is being modified to build a `RecoveryCase`.
struct CaseBuilder {
    sim: Sim,
    model: LogModel,
}

impl CaseBuilder {
    fn new(sizes: &[usize], previous_run: PreviousShutdown) -> CaseBuilder {
        let sim = Sim::new(11);
        let model = sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            if previous_run == PreviousShutdown::KilledBeforeMarkAdvanced {
                fail_all(&sim, errno::ENOSPC, IoOp::Open, MANIFEST_FILE);
            }
            let model = append_sizes(&log, sizes, Ack::Durable).await;
            if previous_run == PreviousShutdown::Closed {
                log.close().await.unwrap();
            }
            model
        });
        sim.disk().process_kill(1);
        sim.disk().lift_all();
        CaseBuilder { sim, model }
    }

    /// Returns the position in segment 1 of the batch at `offset`, or the end position if `offset`
    /// is the log's end.
    fn position_of(&self, offset: usize) -> u64 {
        self.model.batches[1..offset].iter().map(|(bytes, _)| bytes.len() as u64).sum()
    }

    fn frames_of(&self, offset: usize) -> Bytes {
        self.model.batches[offset].0.slice(256..)
    }

    fn delete(&self, path: PathBuf) {
        self.sim.disk().delete(path).unwrap();
    }

    /// Creates a segment at offset 9, which leaves a gap after the end of the log. Returns the
    /// segment's only batch and that batch's append result.
    fn add_stray_segment(&self) -> (Bytes, Appended) {
        let bytes = batch(77, &[150]);
        let time = self.model.batches[0].1.base_timestamp;
        let file = [&stamp_batch_header(&bytes, PARTITION_ID, 9, time)[..], &[0; 5_000]].concat();
        self.sim.disk().put(log_file(9), &file).unwrap();
        (bytes, Appended { base_offset: 9, base_timestamp: time, message_count: 1 })
    }

    /// Builds the case from the current disk state. The case expects the first `served_batch_count`
    /// batches to be served, the next append at offset `next`, segments that start at the offsets
    /// in `segment_base_offsets`, and no damage or quarantine.
    fn build(
        self,
        row: &'static str,
        served_batch_count: usize,
        next: u64,
        segment_base_offsets: &[u64],
    ) -> RecoveryCase {
        let served = LogModel { batches: self.model.batches[..served_batch_count].to_vec() };
        // All batches are durable. A power cut with a fixed seed decides which other unsynced
        // changes of the killed run survive.
        let image = self.sim.disk().image_of_power_cut(5);
        let unchanged_segments =
            [0, 1, 9].into_iter().filter(|log| segment_base_offsets.contains(log));
        let unchanged_segments = unchanged_segments
            .filter_map(|log| Some((log, image.contents(log_file(log)).ok()?)))
            .collect();
        RecoveryCase {
            recovery_table_row: row,
            disk_image: image,
            faults: Vec::new(),
            expected_batches: served,
            allowed_next_offsets: next..=next,
            expected_damage_kinds: &[],
            expected_quarantined_frames: Vec::new(),
            expected_segment_offsets: segment_base_offsets.to_vec(),
            expected_unchanged_segments: unchanged_segments,
        }
    }
}

/// Returns the row names of the recovery table in `INTERNALS.md`.
pub fn recovery_table_row_names() -> Vec<&'static str> {
    let document = include_str!("../../../INTERNALS.md");
    let rows = document.lines().skip_while(|line| !line.starts_with("| row | the walk stops"));
    rows.skip(2).map_while(|line| line.strip_prefix("| `")?.split('`').next()).collect()
}

/// Returns the case for `row`. Panics if the row has none.
pub fn recovery_case(row: &'static str) -> RecoveryCase {
    let with_mark = case_above_durable_mark(row).or_else(|| case_below_durable_mark(row));
    let found = with_mark.or_else(|| case_without_durable_mark(row));
    found.unwrap_or_else(|| panic!("no case for the row {row}: write one"))
}

fn case_above_durable_mark(row: &'static str) -> Option<RecoveryCase> {
    use PreviousShutdown::{Closed, KilledBeforeMarkAdvanced};
    Some(match row {
        "whole" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, KilledBeforeMarkAdvanced);
            // Two blank segments: one just created, and one created in advance with preallocated
            // space.
            builder.sim.disk().put(log_file(8), &[]).unwrap();
            builder.sim.disk().put(log_file(12), &[0; 9_000]).unwrap();
            allow_truncation(builder.build(row, 4, 4, &[0, 1]))
        }
        "torn tail" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, KilledBeforeMarkAdvanced);
            let third_batch = builder.position_of(2)..builder.position_of(3);
            builder.sim.disk().zero(log_file(1), third_batch).unwrap();
            let (stray, _) = builder.add_stray_segment();
            let quarantined = vec![builder.frames_of(3), stray.slice(256..)];
            RecoveryCase {
                expected_quarantined_frames: quarantined,
                ..allow_truncation(builder.build(row, 2, 2, &[0, 1]))
            }
        }
        "stray segment" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, KilledBeforeMarkAdvanced);
            let (stray, _) = builder.add_stray_segment();
            RecoveryCase {
                expected_quarantined_frames: vec![stray.slice(256..)],
                ..allow_truncation(builder.build(row, 4, 4, &[0, 1]))
            }
        }
        "begun again" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES[..1], Closed);
            let last_timestamp = builder.model.batches[0].1.base_timestamp;
            let mark = Mark { segment: 1, position: 0, next_offset: 1, last_timestamp };
            let next =
                Manifest { sequence: 99, incarnation: 3, first_offset: 0, adopted_end: 0, mark };
            builder.sim.disk().overwrite(manifest_path(), 0, &next.encode()).unwrap();
            let (stray, _) = builder.add_stray_segment();
            RecoveryCase {
                expected_quarantined_frames: vec![stray.slice(256..)],
                ..builder.build(row, 1, 1, &[0, 1])
            }
        }
        "unreadable" => {
            let builder = CaseBuilder::new(&LONG_PAYLOAD_SIZES, KilledBeforeMarkAdvanced);
            let sector = builder.position_of(2).next_multiple_of(4096)
                ..builder.position_of(2).next_multiple_of(4096) + 1;
            assert!(sector.end < builder.position_of(3));
            let bad = Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(1)));
            // Recovery must skip every offset that the unreadable data could hold. A frame takes at
            // least 48 bytes, which bounds the number of messages from the unreadable batch to the
            // end of the data.
            let most = 2 + (builder.position_of(4) - builder.position_of(2)) / 48;
            let case = builder.build(row, 4, 4, &[0, 1]).expect_batch_skipped(2);
            let faults = vec![bad.over(sector).for_ever()];
            RecoveryCase {
                faults,
                allowed_next_offsets: 4..=most,
                expected_damage_kinds: &["Unreadable"],
                ..case
            }
        }
        _ => return None,
    })
}

fn case_below_durable_mark(row: &'static str) -> Option<RecoveryCase> {
    use PreviousShutdown::Closed;
    Some(match row {
        "corrupt" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.sim.disk().flip_bit(log_file(1), builder.position_of(2) + 300, 3).unwrap();
            RecoveryCase {
                expected_damage_kinds: &["Corrupt"],
                ..builder.build(row, 4, 4, &[0, 1, 4]).expect_batch_skipped(2)
            }
        }
        "cut short" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.sim.disk().truncate(log_file(1), builder.position_of(3)).unwrap();
            RecoveryCase {
                expected_damage_kinds: &["Corrupt"],
                ..builder.build(row, 3, 4, &[0, 1, 4])
            }
        }
        "missing segment" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.delete(log_file(1));
            RecoveryCase {
                expected_damage_kinds: &["MissingSegment"],
                ..builder.build(row, 1, 4, &[0, 4])
            }
        }
        _ => return None,
    })
}

fn case_without_durable_mark(row: &'static str) -> Option<RecoveryCase> {
    use PreviousShutdown::Closed;
    Some(match row {
        "new" => {
            let sim = Sim::new(1);
            sim.disk().put(log_file(0), &[]).unwrap();
            CaseBuilder { sim, model: LogModel::default() }.build(row, 0, 0, &[0])
        }
        "adopted" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.delete(manifest_path());
            builder.build(row, 4, 4, &[0, 1])
        }
        "incomplete batch" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.delete(manifest_path());
            builder.sim.disk().truncate(log_file(1), builder.position_of(4) - 5).unwrap();
            allow_truncation(builder.build(row, 3, 3, &[0, 1]))
        }
        "incomplete batch inside" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.delete(manifest_path());
            // Make a batch's length point far beyond the end of the file.
            builder.sim.disk().flip_bit(log_file(1), builder.position_of(2) + 32 + 2, 4).unwrap();
            RecoveryCase {
                expected_damage_kinds: &["Corrupt"],
                ..builder.build(row, 4, 4, &[0, 1, 4]).expect_batch_skipped(2)
            }
        }
        "damage without a mark" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            corrupt_both_manifest_slots(&builder.sim);
            builder.sim.disk().flip_bit(log_file(1), builder.position_of(3) + 300, 3).unwrap();
            let damage = &["Manifest", "Corrupt"];
            // The damaged batch is the last one and the manifest is corrupt, so recovery can learn
            // only from that batch's header that offset 3 is taken.
            RecoveryCase { expected_damage_kinds: damage, ..builder.build(row, 3, 4, &[0, 1, 4]) }
        }
        "gap without a mark" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            builder.delete(manifest_path());
            let (bytes, appended) = builder.add_stray_segment();
            let mut case = builder.build(row, 4, 10, &[0, 1, 9, 10]);
            case.expected_batches.push(bytes, appended);
            RecoveryCase { expected_damage_kinds: &["MissingSegment"], ..case }
        }
        "no log left" => {
            let builder = CaseBuilder::new(&PAYLOAD_SIZES, Closed);
            corrupt_both_manifest_slots(&builder.sim);
            builder.delete(log_file(0));
            builder.delete(log_file(1));
            RecoveryCase {
                expected_damage_kinds: &["Manifest", "MissingSegment"],
                ..builder.build(row, 0, 0, &[0])
            }
        }
        _ => return None,
    })
}

/// Drops the expectation that segments stay unchanged, for cases in which recovery truncates
/// preallocated space or data.
fn allow_truncation(case: RecoveryCase) -> RecoveryCase {
    RecoveryCase { expected_unchanged_segments: Vec::new(), ..case }
}

fn damage_kind(damage: &OpenDamage) -> &'static str {
    match damage {
        OpenDamage::Corrupt { .. } => "Corrupt",
        OpenDamage::Unreadable { .. } => "Unreadable",
        OpenDamage::MissingSegment { .. } => "MissingSegment",
        OpenDamage::Manifest => "Manifest",
        _ => "another",
    }
}

impl RecoveryCase {
    /// Expects polls to skip the batch at index `damaged` and to serve the batches after it.
    fn expect_batch_skipped(mut self, damaged: usize) -> RecoveryCase {
        self.expected_batches.batches.remove(damaged);
        self
    }

    /// Returns a simulator with this case's disk image and faults.
    pub fn build_sim(&self, seed: u64) -> Sim {
        let sim = Sim::from_image(seed, &self.disk_image);
        self.reset_faults(&sim);
        sim
    }

    /// Replaces all injected faults with this case's faults.
    pub fn reset_faults(&self, sim: &Sim) {
        sim.disk().lift_all();
        for fault in &self.faults {
            sim.disk().inject(fault.clone());
        }
    }

    /// Opens the log, kills the process and opens the log again. Each time, checks the served
    /// batches, the next offset and the directory's contents. If `is_first_recovery`, also checks
    /// the recovery table row and the damage that the first open reports.
    pub fn check_recovery(&self, sim: &Sim, is_first_recovery: bool, what: &str) {
        let mut served = self.expected_batches.clone();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            if is_first_recovery {
                assert_eq!(report.row, self.recovery_table_row, "{what}");
                let damage: Vec<&str> = report.damage.iter().map(damage_kind).collect();
                assert_eq!(damage, self.expected_damage_kinds, "{what}");
            }
            assert!(!report.read_only, "{what}");
            check_served_batches(&log, &served, what).await;
            let end = log.watermarks().appended();
            assert!(self.allowed_next_offsets.contains(&end), "{what}: continues at {end}");
            let appended = served.append(&log, batch(99, &[10]), Ack::Durable).await;
            assert_eq!(appended.base_offset, end, "{what}");
            let before = self.expected_batches.batches.last().map_or(0, |(_, a)| a.base_timestamp);
            assert!(appended.base_timestamp > before, "{what}: timestamps increase");
        });
        sim.disk().process_kill(7);
        let logs_now = segment_offsets(sim);
        let new = (self.recovery_table_row == "unreadable")
            .then(|| served.batches.last().unwrap().1.base_offset);
        let expected: Vec<u64> = self.expected_segment_offsets.iter().copied().chain(new).collect();
        assert_eq!(logs_now, expected, "{what}");
        self.check_quarantine(sim, what);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert_eq!((report.cut_bytes, report.quarantined.len()), (0, 0), "{what}: once");
            check_served_batches(&log, &served, what).await;
            assert_eq!(log.watermarks().appended(), served.end_offset(), "{what}: opened again");
            log.close().await.unwrap();
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert_eq!((report.row, report.damage), ("whole", Vec::new()), "{what}: closed");
            log.close().await.unwrap();
        });
        assert_eq!(segment_offsets(sim), expected, "{what}: opened again");
        self.check_quarantine(sim, what);
        for (log, bytes) in &self.expected_unchanged_segments {
            let now = sim.disk().contents(log_file(*log)).unwrap();
            assert!(now.starts_with(bytes), "{what}: segment {log} is left as it is");
            let is_last = self.expected_segment_offsets.last() == Some(log);
            // Without a valid manifest, recovery rewrites a segment in whole blocks and then
            // truncates it to its original length. An interruption between the two steps leaves
            // zero padding.
            let is_rewritten =
                !is_first_recovery && self.expected_damage_kinds.contains(&"Manifest");
            let longer = &now[bytes.len()..];
            let zeros = longer.len() <= 4 * 4096 && longer.iter().all(|byte| *byte == 0);
            let is_same = longer.is_empty() || is_rewritten && zeros;
            assert!(is_last || is_same, "{what}: segment {log} is longer");
        }
        assert_eq!(sim.disk().open_files(), 0, "{what}");
    }

    /// Checks that the quarantine holds each expected batch exactly once, with no partial copies
    /// and no preallocated zeros.
    fn check_quarantine(&self, sim: &Sim, what: &str) {
        let dir = partition_file("quarantine");
        let files = sim.disk().files().into_iter().filter(|path| path.starts_with(&dir));
        let (altered, names): (Vec<PathBuf>, _) =
            files.partition(|path| file_name(path).ends_with(".altered"));
        // Recovery writes an `.altered` file for a tail that no crash can explain. Count these
        // files only in cases without damage: recovering from damage on a full disk can leave the
        // durable mark in a segment that was never created, which also produces one.
        if self.expected_damage_kinds.is_empty() {
            // Every case that quarantines batches has a stray segment beyond the end of the log. No
            // crash leaves such a segment, so recovery writes an `.altered` file.
            assert_eq!(
                altered.len(),
                usize::from(!self.expected_quarantined_frames.is_empty()),
                "{what}: {altered:?}"
            );
        }
        assert_eq!(names.len(), self.expected_quarantined_frames.len(), "{what}: {names:?}");
        for frames in &self.expected_quarantined_frames {
            let holding = names.iter().filter(|path| {
                assert!(!file_name(path).ends_with("tmp"), "{what}: half a copy");
                sim.disk().contents(path).unwrap().ends_with(frames)
            });
            assert_eq!(holding.count(), 1, "{what}: an intact batch is quarantined once");
        }
    }
}

async fn check_served_batches(log: &Log, expected: &LogModel, what: &str) {
    let read = read_skipping_damage(log, what).await;
    assert_eq!(read.offsets(), expected.base_offsets(), "{what}: all that verifies is served");
    read.polls.iter().for_each(|got| expected.assert_contains(got));
}

/// Checks that a partition that was opened read-only serves polls and refuses appends.
pub async fn check_read_only(case: &RecoveryCase, log: &Log, what: &str) {
    check_served_batches(log, &case.expected_batches, what).await;
    let refused = append(log, &batch(5, &[10]), Ack::Appended);
    let error = refused.get().expect("refused at once");
    assert!(matches!(error, Err(AppendError::Poisoned(_))), "{what}: {error:?}");
}
