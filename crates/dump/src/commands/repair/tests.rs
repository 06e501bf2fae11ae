//! Interrupts repairs after each step. The original files must survive, and a second attempt must
//! give the same result as an uninterrupted repair.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use corelog_format::{Manifest, Mark, SLOT_LEN, index_file_name, segment_file_name};

use super::plan::{RepairPlan, plan_repair};
use super::{RepairOutcome, apply, repair_partition};
use crate::failure::Failure;
use crate::scan::durable_mark::DurableState;
use crate::source::AccessOptions;
use crate::source::discover::{self, Partition};
use crate::testing;

/// A temporary partition directory that is removed on drop.
struct TempPartition(tempfile::TempDir);

impl TempPartition {
    fn partition(&self) -> Partition {
        let mut found = discover::discover(&[self.0.path().to_owned()]);
        assert!(found.failures.is_empty(), "{:?}", found.failures);
        found.partitions.remove(0)
    }

    fn plan(&self) -> RepairPlan {
        let (durable, _) = DurableState::read(self.0.path()).expect("a manifest or none");
        plan_repair(&self.partition(), &durable, AccessOptions::default()).expect("a plan")
    }

    fn durable_mark(&self) -> Option<Mark> {
        DurableState::read(self.0.path()).expect("a manifest or none").0.mark()
    }

    /// Returns the contents of the directory's files, except the manifest, by name.
    fn files_except_manifest(&self) -> BTreeMap<String, Vec<u8>> {
        let entries = fs::read_dir(self.0.path()).expect("listed").flatten();
        let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        files
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .filter(|name| name != "manifest")
            .map(|name| (name.clone(), fs::read(self.0.path().join(&name)).expect("read")))
            .collect()
    }

    /// Returns the contents of every file in the directory and in its quarantine.
    fn file_contents_including_quarantine(&self) -> Vec<Vec<u8>> {
        let in_dir = |dir: &Path| -> Vec<Vec<u8>> {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            entries.filter_map(|entry| fs::read(entry.path()).ok()).collect()
        };
        [in_dir(self.0.path()), in_dir(&self.0.path().join("quarantine"))].concat()
    }
}

fn two_message_batch(base_offset: u64) -> Vec<u8> {
    let payload = [base_offset as u8 | 1; 90];
    testing::encode_stamped_batch(base_offset, &[&payload, &payload])
}

/// Builds a log of `batches` batches that starts at offset `first`.
fn build_log(first: u64, batches: u64) -> Vec<u8> {
    (0..batches).flat_map(|number| two_message_batch(first + 2 * number)).collect()
}

/// A damaged partition, and the expected result of its repair.
struct DamageScenario {
    name: &'static str,
    /// First offset and content of each segment.
    segments: Vec<(u64, Vec<u8>)>,
    /// The durable mark: its segment's base offset, its byte position and its next offset.
    mark: Option<(u64, u64, u64)>,
    /// The base offset and the number of batches of each segment after the repair.
    expected: Vec<(u64, u64)>,
}

const BATCH_BYTES: usize = 256 + 2 * (48 + 90);

fn corrupt_batches(mut log: Vec<u8>, batches: &[usize]) -> Vec<u8> {
    for number in batches {
        log[number * BATCH_BYTES + 320] ^= 4;
    }
    log
}

fn scenarios() -> Vec<DamageScenario> {
    let len = |batches: u64| batches * BATCH_BYTES as u64;
    let two = |second: Vec<u8>| vec![(0, build_log(0, 3)), (6, second)];
    let truncated = build_log(6, 4)[..3 * BATCH_BYTES + 100].to_vec();
    let middle = vec![(0, corrupt_batches(build_log(0, 3), &[1])), (6, build_log(6, 4))];
    let first_and_more = two(corrupt_batches(build_log(6, 6), &[0, 3]));
    let case = |name, segments, mark, expected: &[_]| DamageScenario {
        name,
        segments,
        mark,
        expected: expected.to_vec(),
    };
    let at = |batches| Some((6, len(batches), 6 + 2 * batches));
    vec![
        case("torn, no mark", two(truncated.clone()), None, &[(0, 3), (6, 3)]),
        case("torn above the mark", two(truncated.clone()), at(2), &[(0, 3), (6, 3)]),
        case("cut below the mark", two(truncated), at(4), &[(0, 3), (6, 3), (14, 0)]),
        case("one batch in the middle", middle, at(4), &[(0, 1), (4, 1), (6, 4)]),
        case("the first batch, and two more", first_and_more, at(6), &[(0, 3), (8, 2), (14, 2)]),
        case("nothing readable", two(vec![0xA5; 3000]), Some((6, 3000, 12)), &[(0, 3), (12, 0)]),
        case("shorter than its mark", two(build_log(6, 2)), at(4), &[(0, 3), (6, 2), (14, 0)]),
        case("of other offsets", two(build_log(2, 4)), None, &[(0, 3), (6, 2)]),
    ]
}

fn create_partition(scenario: &DamageScenario) -> TempPartition {
    let scratch = TempPartition(tempfile::tempdir().expect("a directory"));
    for (first, bytes) in &scenario.segments {
        fs::write(scratch.0.path().join(segment_file_name(*first)), bytes).expect("written");
        fs::write(scratch.0.path().join(index_file_name(*first)), [7; 24]).expect("written");
    }
    if let Some((segment, position, next_offset)) = scenario.mark {
        let mark = Mark { segment, position, next_offset, last_timestamp: 2_000 };
        let manifest =
            Manifest { sequence: 1, incarnation: 1, first_offset: 0, adopted_end: 0, mark };
        let bytes = [manifest.encode(), [0; SLOT_LEN]].concat();
        fs::write(scratch.0.path().join("manifest"), bytes).expect("written");
    }
    scratch
}

/// Runs a repair that is interrupted once `steps` steps have passed. Returns whether it completed.
fn try_repair_with_step_limit(scratch: &TempPartition, steps: usize) -> bool {
    let mut allowed = 0..steps;
    let interruption = || Failure::unusable_path(scratch.0.path(), "ends here");
    apply::apply_and_list_quarantined(&scratch.partition(), &scratch.plan(), &mut |_| {
        allowed.next().map(drop).ok_or_else(interruption)
    })
    .is_ok()
}

#[test]
fn a_repair_interrupted_at_any_step_loses_nothing_and_can_be_rerun() {
    for scenario in scenarios() {
        let name = scenario.name;
        let uninterrupted = create_partition(&scenario);
        assert!(try_repair_with_step_limit(&uninterrupted, usize::MAX), "{name}");
        let logs: Vec<(u64, u64)> = uninterrupted
            .files_except_manifest()
            .iter()
            .filter_map(|(name, bytes)| {
                let first = name.strip_suffix(".log")?.parse().ok()?;
                Some((first, (bytes.len() / BATCH_BYTES) as u64))
            })
            .collect();
        assert_eq!(logs, scenario.expected, "{name}");
        assert!(uninterrupted.plan().is_empty(), "{name}: {:?}", uninterrupted.plan());
        let mut steps = 0;
        loop {
            let scratch = create_partition(&scenario);
            let has_completed = try_repair_with_step_limit(&scratch, steps);
            let contents = scratch.file_contents_including_quarantine();
            for (first, bytes) in &scenario.segments {
                assert!(contents.contains(bytes), "{name}, {steps} steps: segment {first} is lost");
            }
            assert!(try_repair_with_step_limit(&scratch, usize::MAX), "{name}, {steps} steps");
            assert!(
                scratch.files_except_manifest() == uninterrupted.files_except_manifest(),
                "{name}, {steps} steps"
            );
            assert_eq!(
                scratch.durable_mark(),
                uninterrupted.durable_mark(),
                "{name}, {steps} steps"
            );
            assert!(scratch.plan().is_empty(), "{name}, {steps} steps: {:?}", scratch.plan());
            if has_completed {
                break;
            }
            steps += 1;
        }
        assert!(steps > 1, "{name} has steps");
    }
}

#[test]
fn a_durable_mark_moved_by_repair_survives_corruption_of_either_manifest_slot() {
    let moves_mark = |scratch: &TempPartition| scratch.plan().new_manifest.is_some();
    for slot in [0, SLOT_LEN] {
        let scratch =
            scenarios().iter().map(create_partition).find(moves_mark).expect("a scenario");
        assert!(try_repair_with_step_limit(&scratch, usize::MAX));
        let mark = scratch.durable_mark();
        let path = scratch.0.path().join("manifest");
        let mut bytes = fs::read(&path).expect("read");
        bytes[slot + 30] ^= 1;
        fs::write(&path, bytes).expect("written");
        assert_eq!(scratch.durable_mark(), mark);
    }
}

#[test]
fn the_durable_mark_stays_in_an_existing_segment_if_a_file_is_left_unchanged() {
    let foreign = |first| testing::encode_batch_of_partition(1, first, &[b"a", b"b"]);
    let junk = || vec![0xA5; 3000];
    let split = || corrupt_batches(build_log(0, 5), &[2]);
    // Each case has its segments, and the files that must stay unchanged.
    for (name, segments, unchanged) in [
        ("swapped", vec![(0, build_log(6, 2)), (6, build_log(0, 3))], &[0, 6][..]),
        ("needs the name of junk", vec![(0, split()), (6, junk())], &[0]),
        ("before a sound file", vec![(0, split()), (6, junk()), (12, build_log(12, 1))], &[0]),
        ("foreign", vec![(0, build_log(0, 3)), (6, foreign(8))], &[6]),
        ("needs a foreign name", vec![(0, split()), (6, foreign(20))], &[0, 6]),
    ] {
        let scratch = create_partition(&DamageScenario {
            name,
            segments: segments.clone(),
            mark: Some((6, 3 * BATCH_BYTES as u64, 10)),
            expected: Vec::new(),
        });
        let partition = Partition { id: Some(0), ..scratch.partition() };
        let (durable, _) = DurableState::read(scratch.0.path()).expect("a manifest");
        let plan = plan_repair(&partition, &durable, AccessOptions::default()).expect("a plan");
        assert!(!plan.unresolved_problems.is_empty(), "{name}");
        apply::apply_and_list_quarantined(&partition, &plan, &mut |_| Ok(())).expect("applied");
        let files = scratch.files_except_manifest();
        let mark = scratch.durable_mark().expect("set");
        let marked = files.get(&segment_file_name(mark.segment));
        let marked = marked.unwrap_or_else(|| panic!("{name}: no segment has {mark:?}"));
        if plan.new_manifest.is_some() {
            let batches = mark.position / BATCH_BYTES as u64;
            assert!(*marked == build_log(mark.segment, batches), "{name}: {mark:?}");
        }
        for (first, bytes) in segments.iter().filter(|(first, _)| unchanged.contains(first)) {
            assert!(files[&segment_file_name(*first)] == *bytes, "{name}: {first} has changed");
        }
    }
}

#[test]
fn planning_a_repair_changes_no_files() {
    for scenario in scenarios() {
        let scratch = create_partition(&scenario);
        let files = scratch.files_except_manifest();
        let contents = scratch.file_contents_including_quarantine().len();
        assert!(!scratch.plan().is_empty(), "{}", scenario.name);
        crate::source::flock::forget_locks();
        let Ok(RepairOutcome::Finished(done)) =
            repair_partition(&scratch.partition(), super::RepairOptions::default())
        else {
            panic!("{}: the dry run did not finish", scenario.name);
        };
        assert!(done.quarantined.is_none());
        assert!(
            scratch.files_except_manifest() == files
                && scratch.file_contents_including_quarantine().len() == contents
        );
    }
}

#[test]
fn quarantined_files_are_neither_duplicated_nor_overwritten() {
    let scenario = &scenarios()[0];
    let scratch = create_partition(scenario);
    let quarantine = scratch.0.path().join("quarantine");
    fs::create_dir(&quarantine).expect("created");
    let taken = quarantine.join(format!("{}.0", segment_file_name(6)));
    fs::write(&taken, b"an older one").expect("written");
    // Interrupt the repair twice after the original is quarantined, then let it complete.
    for steps in [3, 3, usize::MAX] {
        try_repair_with_step_limit(&scratch, steps);
    }
    let of_log = |entry: &fs::DirEntry| {
        entry.file_name().to_string_lossy().starts_with(&segment_file_name(6))
    };
    let count = fs::read_dir(&quarantine).expect("listed").flatten().filter(of_log).count();
    assert_eq!((fs::read(&taken).expect("read"), count), (b"an older one".to_vec(), 2));
}

#[test]
fn a_partition_locked_by_another_process_is_not_repaired() {
    let scratch = create_partition(&scenarios()[0]);
    let path = scratch.0.path().join(segment_file_name(0));
    let engine = fs::File::open(&path).expect("opened");
    engine.lock().expect("locked");
    let files = scratch.files_except_manifest();
    for apply in [false, true] {
        let outcome = repair_partition(
            &scratch.partition(),
            super::RepairOptions { apply, ..Default::default() },
        )
        .expect("no I/O error");
        assert!(matches!(outcome, RepairOutcome::Locked(held) if held == path));
    }
    assert!(
        scratch.files_except_manifest() == files && !scratch.0.path().join("quarantine").exists()
    );
}
