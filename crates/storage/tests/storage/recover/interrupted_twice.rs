//! Injects an error or a crash at every step of every kind of recovery plan, and then at every step
//! of the next startup. The third startup must produce the same log, damage and quarantined files
//! as an uninterrupted one, and they must survive a power cut.
//!
//! By default, each pair of steps is tested with only one pair of `Interruption` kinds, to save
//! time. An exhaustive run (see `sample_or_full_size`) uses all 16 pairs.

use std::collections::BTreeSet;
use std::path::Path;

use corelog_format::checksum::xxh3;
use corelog_io::sim::Image;
use corelog_storage::canary::{self, Canary};
use corelog_storage::{AdmittedBatch, Journal, MANIFEST_FILE};
use corelog_testkit::{sample_or_full_size, selected_sample_index};

use super::recovery_fixtures::{StartupMode, build_partition_directory};
use crate::common::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Interruption {
    Kill,
    PowerCut,
    /// The operation fails once with this errno. After the startup, the log is closed if it is
    /// read-only, and the process is killed.
    Error(i32),
}

const INTERRUPTIONS: [Interruption; 4] = [
    Interruption::Kill,
    Interruption::PowerCut,
    Interruption::Error(errno::EIO),
    Interruption::Error(errno::ENOSPC),
];

#[derive(Debug, PartialEq)]
struct RecoveredState {
    offset_range: (u64, u64),
    /// The hash of each checked message (the offsets below 12, and the last), or `None` if it is
    /// not served.
    served_message_hashes: Vec<Option<u64>>,
    damaged_segment_count: usize,
    divergence_marker_count: usize,
    quarantine_hashes: BTreeSet<u64>,
}

struct RecoveryPlanCase {
    disk_image: Image,
    startup_mode: StartupMode,
    location: Location,
}

impl RecoveryPlanCase {
    fn new(kind: &str) -> RecoveryPlanCase {
        let sim = Sim::new(1);
        let startup_mode = build_partition_directory(&sim, kind);
        let location = match startup_mode {
            StartupMode::Journaled => {
                Location { dir: "/p0".into(), incarnation: 10, ..default_location() }
            }
            _ => default_location(),
        };
        RecoveryPlanCase { disk_image: sim.disk().image_of_power_cut(1), startup_mode, location }
    }

    async fn open(&self, sim: &Sim) -> Option<(Log, Shared<SimPlatform>)> {
        let shared = default_shared(sim);
        let place = self.location.clone();
        let config = small_segment_config();
        if let StartupMode::TruncateOrReset(_) | StartupMode::ExtendWithMissingOffsets(_) =
            self.startup_mode
        {
            shared.open_as_replicas();
        }
        let opened = if let StartupMode::Journaled = self.startup_mode {
            let journal = Journal::new(shared.clone(), |_| {});
            let mut recovered = journal.read(Path::new("/journal/0.journal")).await.ok()?;
            journal.restore(10, recovered.replays.remove(&10)?);
            Log::open_journaled(shared.clone(), journal, place, config).await
        } else {
            Log::open(shared.clone(), place, config).await
        };
        Some((opened.ok()?.0, shared))
    }

    async fn run_startup(&self, sim: &Sim) -> Option<Log> {
        let (log, _) = self.open(sim).await?;
        let plan = match &self.startup_mode {
            StartupMode::TruncateOrReset(cut) => Some(log.plan_cut(*cut).await.ok()?),
            StartupMode::ExtendWithMissingOffsets(offsets) => {
                log.plan_holes(offsets.clone()).await.ok()?
            }
            _ => None,
        };
        let Some(plan) = plan else { return Some(log) };
        Some(log.cut(plan).await.ok()?.0)
    }

    /// Runs one startup for each entry of `interruptions`, interrupted at the operation with the
    /// given number. Returns the resulting simulator.
    fn run_interrupted(&self, interruptions: &[(u64, Interruption)]) -> Result<Sim, String> {
        let sim = Sim::from_image(1, &self.disk_image);
        match &self.startup_mode {
            StartupMode::WithHardLinkedSegment(segment) => {
                sim.disk().hard_link(log_file(*segment)).unwrap()
            }
            StartupMode::WithFault(fault) => drop(sim.disk().inject(fault.clone())),
            _ => {}
        }
        for &(nth, interruption) in interruptions {
            let fault = match interruption {
                Interruption::Error(code) => Fault::fail(code),
                _ => Fault::halt(),
            };
            let fault = sim.disk().inject(fault.from_nth(nth));
            sim.disk().clear_trace();
            let log = sim.run_until_halt(1 << 24, self.run_startup(&sim));
            let events = sim.disk().trace().into_iter().skip(nth as usize - 1);
            let mut syncs = events.map(|it| it.op == IoOp::SyncDir);
            if syncs.next() == Some(true) && syncs.any(|is_sync| is_sync) {
                return Err(format!(
                    "{interruptions:?}: a failed sync of the directory was repeated"
                ));
            }
            if let Some(log) = log.iter().flatten().find(|log| log.fault().is_some()) {
                sim.run(log.close()).unwrap_err();
            }
            crash(&sim, interruption == Interruption::PowerCut, nth);
            sim.disk().lift(fault);
            drop(log);
        }
        Ok(sim)
    }

    /// Returns the numbers of the operations that can change the disk, in the startup that follows
    /// `interruptions`.
    fn mutating_operation_numbers(
        &self,
        interruptions: &[(u64, Interruption)],
    ) -> Result<Vec<u64>, String> {
        let sim = self.run_interrupted(interruptions)?;
        sim.disk().clear_trace();
        sim.run(self.run_startup(&sim))
            .ok_or(format!("{interruptions:?}: the log does not open"))?;
        let steps = (1..).zip(sim.disk().trace()).filter(|(_, event)| match event.op {
            IoOp::SetLen => event.at.is_some(),
            IoOp::Open => !file_name(&event.path).ends_with("index"),
            op => !matches!(op, IoOp::Read | IoOp::Close | IoOp::List | IoOp::Lock),
        });
        Ok(steps.map(|(nth, _)| nth).collect())
    }

    /// Runs a startup without faults, appends a batch, cuts the power, and returns the state after
    /// another recovery. Unless `seed` is a multiple of three, a manifest slot is also damaged
    /// before that recovery.
    fn recovered_state(&self, sim: &Sim, seed: u64) -> Option<RecoveredState> {
        let log = sim.run(self.run_startup(sim))?;
        let disk = sim.disk();
        let bounds = log.bounds();
        let time = bounds.last_timestamp + 1_000;
        let next = stamp_batch_header(&batch(99, &[10]), PARTITION_ID, bounds.end, time);
        let next = AdmittedBatch::admit(next).unwrap().already_stamped();
        let reply = AppendReply::default();
        sim.run(async {
            log.append(next, Ack::Durable, reply.clone());
            log.flush(Ack::Durable).await.ok()
        })?;
        reply.ok()?;
        disk.power_cut(seed);
        if let Some(slot) = (seed % 3).checked_sub(1) {
            disk.flip_bit(self.location.dir.join(MANIFEST_FILE), slot * 4_096 + 20, 1).unwrap();
        }
        sim.run(async {
            let (log, shared) = self.open(sim).await?;
            sim.clock().sleep(Duration::from_millis(500)).await;
            let damaged_segments = shared.damaged_segments();
            let offset_range = (log.bounds().start, log.bounds().end);
            log.set_visible(u64::MAX);
            let mut served_hashes = Vec::new();
            for offset in
                (offset_range.0..offset_range.1).filter(|at| *at < 12 || at + 1 == offset_range.1)
            {
                let got = poll(&log, From::Offset(offset), 1, 1).await.ok();
                served_hashes.push(got.map(|got| xxh3(&got.batches()[0].bytes()[256..])));
            }
            let mut kept = disk.files();
            kept.retain(|path| path.starts_with(self.location.dir.join("quarantine")));
            kept.retain(|path| !file_name(path).ends_with("tmp"));
            let kept = kept.iter().map(|path| disk.contents(path).unwrap());
            let quarantine_hashes =
                kept.filter(|bytes| !bytes.is_empty()).map(|bytes| xxh3(&bytes)).collect();
            Some(RecoveredState {
                offset_range,
                served_message_hashes: served_hashes,
                damaged_segment_count: damaged_segments,
                divergence_marker_count: files_ending_with(sim, "fork").len(),
                quarantine_hashes,
            })
        })
    }
}

/// Interrupts two consecutive startups at every combination of their steps. Each combination is
/// tested with `pairs` (1, 4 or 16) of the 16 possible pairs of `Interruption`s.
fn check_double_interruptions(kind: &str, pairs: usize) -> Result<(), String> {
    let case = RecoveryPlanCase::new(kind);
    let expected = case
        .recovered_state(&case.run_interrupted(&[])?, 0)
        .expect("an undisturbed start succeeds");
    let mut seed = 0;
    let mut check = |interruptions: &[(u64, Interruption)]| {
        seed += 1;
        match case.recovered_state(&case.run_interrupted(interruptions)?, seed) {
            Some(found) if found == expected => Ok(()),
            found => {
                Err(format!("{interruptions:?}, seed {seed}:\n{found:?} is not\n     {expected:?}"))
            }
        }
    };
    let part = selected_sample_index(16);
    let steps = case.mutating_operation_numbers(&[])?;
    assert!(steps.len() > 3, "{kind} changes nothing");
    for (first_index, first) in steps
        .iter()
        .flat_map(|nth| INTERRUPTIONS.map(|interruption| (*nth, interruption)))
        .enumerate()
    {
        // Each call of `check` uses the next seed, and `seed % 3` selects the manifest slot to
        // damage. Three calls therefore cover no slot, the first and the second.
        (0..3).try_for_each(|_| check(&[first]))?;
        for (step, nth) in case.mutating_operation_numbers(&[first])?.into_iter().enumerate() {
            let is_chosen =
                pairs > 1 || first_index % 4 == (first_index / 16 + step / 4 + part) % 4;
            for round in (0..pairs.div_ceil(4)).filter(|_| is_chosen) {
                let second = INTERRUPTIONS[(first_index / 4 + step + round + part / 4) % 4];
                check(&[first, (nth, second)])?;
            }
        }
    }
    Ok(())
}

fn assert_recovery_converges(kinds: &[&str]) {
    let failed = kinds.iter().filter_map(|kind| {
        let error = check_double_interruptions(kind, sample_or_full_size(1, 16)).err()?;
        Some(format!("{kind}: {error}\n"))
    });
    let failed: String = failed.collect();
    assert!(failed.is_empty(), "{failed}");
}

#[test]
fn interrupted_recovery_converges_when_keeping_or_creating_the_log() {
    assert_recovery_converges(&[
        "create",
        "unmarked, blank",
        "unmarked, rolled",
        "never created",
        "linked",
        "foreign",
        "manifest lost",
    ]);
}

#[test]
fn interrupted_recovery_converges_when_truncating_a_tail() {
    assert_recovery_converges(&["unmarked, torn", "unmarked, flipped", "stray", "foreign, torn"]);
}

#[test]
fn interrupted_recovery_converges_when_continuing_after_damage() {
    assert_recovery_converges(&[
        "flipped",
        "torn, blank",
        "missing",
        "unreadable",
        "manifest lost, flipped",
        "foreign, stray",
    ]);
}

#[test]
fn interrupted_recovery_converges_when_finishing_a_trim_or_a_segment_replacement() {
    assert_recovery_converges(&["trimmed", "swap", "swap, first missing", "cut.tmp", "unlink.tmp"]);
}

#[test]
fn interrupted_recovery_converges_when_the_name_of_the_last_segment_may_not_be_durable() {
    assert_recovery_converges(&[
        "unmarked, empty.record.tmp",
        "rolled, never created, empty.record.tmp",
    ]);
}

#[test]
fn interrupted_recovery_converges_when_reconciling_with_the_bucket_manifest() {
    assert_recovery_converges(&["bucket ahead", "unmarked, first missing, first published"]);
}

#[test]
fn interrupted_recovery_converges_when_using_the_journal() {
    assert_recovery_converges(&["restore", "proven", "replay after a gap"]);
}

#[test]
fn interrupted_recovery_converges_when_changing_a_replicas_offset_range() {
    assert_recovery_converges(&["truncate", "flipped, truncate at 4", "reset", "trimmed, widen"]);
}

#[test]
fn the_recovery_convergence_check_detects_canary_bugs() {
    for (safeguard, kind) in [
        (Canary::NoLatch, "flipped"),
        (Canary::OneSlot, "truncate"),
        (Canary::OneSlot, "trimmed"),
        (Canary::LateEvidence, "flipped"),
    ] {
        canary::set(Some(safeguard));
        let result = check_double_interruptions(kind, 4);
        assert!(result.is_err(), "{safeguard:?} is not caught by {kind}");
    }
    canary::set(None);
}
