//! Interrupts repairs after each step. The original files must survive, and a second attempt must
//! give the same result as an uninterrupted repair.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use corelog_format::{Manifest, Mark, SLOT_LEN, index_file_name, segment_file_name};

use super::plan::{Plan, plan};
use super::{RepairOutcome, apply, repair_partition};
use crate::failure::Failure;
use crate::scan::durable_mark::DurableState;
use crate::source::AccessOptions;
use crate::source::discover::{self, Partition};
use crate::testing;

/// A temporary partition directory that is removed on drop.
struct TempPartition(PathBuf);

impl TempPartition {
    fn new() -> TempPartition {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("corelog-dump-repair-{}-{number}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        fs::create_dir_all(&dir).expect("a directory");
        TempPartition(dir)
    }

    fn partition(&self) -> Partition {
        let mut found = discover::discover(std::slice::from_ref(&self.0));
        assert!(found.failures.is_empty(), "{:?}", found.failures);
        found.partitions.remove(0)
    }

    fn plan(&self) -> Plan {
        let (durable, _) = DurableState::read(&self.0).expect("a manifest or none");
        plan(&self.partition(), &durable, AccessOptions::default()).expect("a plan")
    }

    fn mark(&self) -> Option<Mark> {
        DurableState::read(&self.0).expect("a manifest or none").0.mark()
    }

    /// Returns the contents of the directory's files, except the manifest, by name.
    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let entries = fs::read_dir(&self.0).expect("listed").flatten();
        let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        files
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .filter(|name| name != "manifest")
            .map(|name| (name.clone(), fs::read(self.0.join(&name)).expect("read")))
            .collect()
    }

    /// Returns the contents of every file in the directory and in its quarantine.
    fn contents(&self) -> Vec<Vec<u8>> {
        let in_dir = |dir: &Path| -> Vec<Vec<u8>> {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            entries.filter_map(|entry| fs::read(entry.path()).ok()).collect()
        };
        [in_dir(&self.0), in_dir(&self.0.join("quarantine"))].concat()
    }
}

impl Drop for TempPartition {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn batch(base_offset: u64) -> Vec<u8> {
    let payload = [base_offset as u8 | 1; 90];
    testing::batch(base_offset, &[&payload, &payload])
}

/// Builds a log of `batches` batches that starts at offset `first`.
fn build_log(first: u64, batches: u64) -> Vec<u8> {
    (0..batches).flat_map(|number| batch(first + 2 * number)).collect()
}

/// A damaged partition, and the expected result of its repair.
struct Scenario {
    name: &'static str,
    /// First offset and content of each segment.
    logs: Vec<(u64, Vec<u8>)>,
    /// The durable mark: its segment's base offset, its byte position and its next offset.
    mark: Option<(u64, u64, u64)>,
    /// The base offset and the number of batches of each segment after the repair.
    expected_segments: Vec<(u64, u64)>,
}

const BATCH_BYTES: usize = 256 + 2 * (48 + 90);

fn corrupt_batches(mut log: Vec<u8>, batches: &[usize]) -> Vec<u8> {
    for number in batches {
        log[number * BATCH_BYTES + 320] ^= 4;
    }
    log
}

fn scenarios() -> Vec<Scenario> {
    let len = |batches: u64| batches * BATCH_BYTES as u64;
    let two = |second: Vec<u8>| vec![(0, build_log(0, 3)), (6, second)];
    let truncated = build_log(6, 4)[..3 * BATCH_BYTES + 100].to_vec();
    vec![
        Scenario {
            name: "torn, no mark",
            logs: two(truncated.clone()),
            mark: None,
            expected_segments: vec![(0, 3), (6, 3)],
        },
        Scenario {
            name: "torn above the mark",
            logs: two(truncated.clone()),
            mark: Some((6, len(2), 10)),
            expected_segments: vec![(0, 3), (6, 3)],
        },
        Scenario {
            name: "cut below the mark",
            logs: two(truncated),
            mark: Some((6, len(4), 14)),
            expected_segments: vec![(0, 3), (6, 3), (14, 0)],
        },
        Scenario {
            name: "one batch in the middle",
            logs: vec![(0, corrupt_batches(build_log(0, 3), &[1])), (6, build_log(6, 4))],
            mark: Some((6, len(4), 14)),
            expected_segments: vec![(0, 1), (4, 1), (6, 4)],
        },
        Scenario {
            name: "the first batch, and two more",
            logs: two(corrupt_batches(build_log(6, 6), &[0, 3])),
            mark: Some((6, len(6), 18)),
            expected_segments: vec![(0, 3), (8, 2), (14, 2)],
        },
        Scenario {
            name: "nothing readable",
            logs: two(vec![0xA5; 3000]),
            mark: Some((6, 3000, 12)),
            expected_segments: vec![(0, 3), (12, 0)],
        },
        Scenario {
            name: "shorter than its mark",
            logs: two(build_log(6, 2)),
            mark: Some((6, len(4), 14)),
            expected_segments: vec![(0, 3), (6, 2), (14, 0)],
        },
        Scenario {
            name: "of other offsets",
            logs: vec![(0, build_log(0, 3)), (6, build_log(2, 4))],
            mark: None,
            expected_segments: vec![(0, 3), (6, 2)],
        },
    ]
}

fn create_partition(scenario: &Scenario) -> TempPartition {
    let scratch = TempPartition::new();
    for (first, bytes) in &scenario.logs {
        fs::write(scratch.0.join(segment_file_name(*first)), bytes).expect("written");
        fs::write(scratch.0.join(index_file_name(*first)), [7; 24]).expect("written");
    }
    if let Some((segment, position, next_offset)) = scenario.mark {
        let mark = Mark { segment, position, next_offset, last_timestamp: 2_000 };
        let manifest =
            Manifest { sequence: 1, incarnation: 1, first_offset: 0, adopted_end: 0, mark };
        let bytes = [manifest.encode(), [0; SLOT_LEN]].concat();
        fs::write(scratch.0.join("manifest"), bytes).expect("written");
    }
    scratch
}

/// Runs a repair that is interrupted once `steps` steps have passed. Returns whether it completed.
fn run_repair(scratch: &TempPartition, steps: usize) -> bool {
    let mut left = steps;
    let done = apply::apply(&scratch.partition(), &scratch.plan(), &mut |_| match left {
        0 => Err(Failure::unusable_path(&scratch.0, "ends here")),
        _ => {
            left -= 1;
            Ok(())
        }
    });
    done.is_ok()
}

#[test]
fn a_repair_interrupted_at_any_step_loses_nothing_and_can_be_rerun() {
    for scenario in scenarios() {
        let name = scenario.name;
        let uninterrupted = create_partition(&scenario);
        assert!(run_repair(&uninterrupted, usize::MAX), "{name}");
        let after: Vec<_> = scenario.expected_segments.iter().collect();
        let logs: Vec<(u64, u64)> = uninterrupted
            .files()
            .iter()
            .filter_map(|(name, bytes)| {
                let first = name.strip_suffix(".log")?.parse().ok()?;
                Some((first, (bytes.len() / BATCH_BYTES) as u64))
            })
            .collect();
        assert_eq!(logs.iter().collect::<Vec<_>>(), after, "{name}");
        assert!(uninterrupted.plan().is_empty(), "{name}: {:?}", uninterrupted.plan());
        let mut steps = 0;
        loop {
            let scratch = create_partition(&scenario);
            let has_completed = run_repair(&scratch, steps);
            let contents = scratch.contents();
            for (first, bytes) in &scenario.logs {
                assert!(contents.contains(bytes), "{name}, {steps} steps: {first} is nowhere");
            }
            assert!(run_repair(&scratch, usize::MAX), "{name}, {steps} steps");
            assert!(scratch.files() == uninterrupted.files(), "{name}, {steps} steps");
            assert_eq!(scratch.mark(), uninterrupted.mark(), "{name}, {steps} steps");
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
fn a_moved_mark_survives_the_loss_of_either_slot() {
    let moves_mark = |scratch: &TempPartition| scratch.plan().manifest.is_some();
    for slot in [0, SLOT_LEN] {
        let scratch =
            scenarios().iter().map(create_partition).find(moves_mark).expect("a scenario");
        assert!(run_repair(&scratch, usize::MAX));
        let (mark, path) = (scratch.mark(), scratch.0.join("manifest"));
        let mut bytes = fs::read(&path).expect("read");
        bytes[slot + 30] ^= 1;
        fs::write(&path, bytes).expect("written");
        assert_eq!(scratch.mark(), mark);
    }
}

#[test]
fn planning_a_repair_changes_no_files() {
    for scenario in scenarios() {
        let scratch = create_partition(&scenario);
        let (files, contents) = (scratch.files(), scratch.contents().len());
        assert!(!scratch.plan().is_empty(), "{}", scenario.name);
        let Ok(RepairOutcome::Finished(done)) =
            repair_partition(&scratch.partition(), super::RepairOptions::default())
        else {
            panic!("{}: nobody holds it", scenario.name);
        };
        assert!(done.quarantined.is_none());
        assert!(scratch.files() == files && scratch.contents().len() == contents);
    }
}

#[test]
fn quarantined_files_are_neither_duplicated_nor_overwritten() {
    let scenario = &scenarios()[0];
    let scratch = create_partition(scenario);
    let quarantine = scratch.0.join("quarantine");
    fs::create_dir(&quarantine).expect("created");
    let taken = quarantine.join(format!("{}.0", segment_file_name(6)));
    fs::write(&taken, b"an older one").expect("written");
    // Interrupt the repair twice after the original is quarantined, then let it complete.
    for steps in [3, 3, usize::MAX] {
        run_repair(&scratch, steps);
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
    let path = scratch.0.join(segment_file_name(0));
    let engine = fs::File::open(&path).expect("opened");
    rustix::fs::flock(&engine, rustix::fs::FlockOperation::LockExclusive).expect("free");
    let files = scratch.files();
    for apply in [false, true] {
        let outcome = repair_partition(
            &scratch.partition(),
            super::RepairOptions { apply, ..Default::default() },
        )
        .expect("looked at");
        assert!(matches!(outcome, RepairOutcome::Locked(held) if held == path));
    }
    assert!(scratch.files() == files && !scratch.0.join("quarantine").exists());
}
