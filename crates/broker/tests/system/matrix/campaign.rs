//! Selects damage cases and runs them concurrently. If the broker recommends several remedies for
//! the first problem that a case causes, the case runs once with each of them.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Mutex;
use std::thread;

use super::case::{BrokerMode, DamageCase};
use super::node::{JOURNAL_FLAGS, NodeUnderTest};
use super::remedy::Remedy;
use super::settings::{parse_env_var, scratch_dir};
use super::snapshot::{DirSnapshot, clear_dir};
use super::specimen::UndamagedNodeFixture;
use super::trial::RecoveryTrial;
use corelog_testkit::sampled_or_all_seeds;

const FAILED_OUTCOME_LABEL: &str = "failed";
/// Pairs of faults that every sample includes, as regression tests.
const REGRESSION_CASE_NAMES: [&str; 6] = [
    "journal+manifest.older+tier-manifest.older",
    "journal+data.older+journal.lost",
    "journal+catalog.lost+streams.lost",
    "journal+data.lost+bucket-catalog.flipped",
    "plain+data.older+streams.lost",
    "evicting+catalog.older+bucket-sealed-log.truncated",
];

struct DamageCaseRunner {
    seed: u64,
    baseline_without_journal: UndamagedNodeFixture,
    baseline_with_journal: UndamagedNodeFixture,
    pending_trials: Mutex<Vec<(DamageCase, Option<Remedy>)>>,
    trial_counts_by_outcome: Mutex<BTreeMap<String, usize>>,
}

#[test]
fn every_message_with_an_intact_copy_survives_damage_and_its_remedies() {
    let seed = parse_env_var("CORELOG_MATRIX_SEED").unwrap_or(1);
    let cases = select_cases(&parse_env_var("CORELOG_MATRIX").unwrap_or("sample".to_owned()), seed);
    // Run many cases at once, because each spends most of its time waiting for the broker's timers.
    let jobs = parse_env_var("CORELOG_MATRIX_JOBS").unwrap_or(16).clamp(1, cases.len());
    println!("{} cases, seed {seed}", cases.len());
    let mut dir = scratch_dir();
    dir.disable_cleanup(true);
    let root = dir.path();
    let build = |name, flags| {
        UndamagedNodeFixture::build(&NodeUnderTest {
            broker_flags: flags,
            ..NodeUnderTest::new(root.join(name))
        })
    };
    let (plain, journaled) = thread::scope(|scope| {
        let journaled = scope.spawn(|| build("journaled", vec![JOURNAL_FLAGS]));
        (build("unjournaled", vec![]), journaled.join().unwrap())
    });
    let queue = Mutex::new(cases.into_iter().map(|case| (case, None)).collect());
    let campaign = &DamageCaseRunner {
        seed,
        baseline_without_journal: plain,
        baseline_with_journal: journaled,
        pending_trials: queue,
        trial_counts_by_outcome: Mutex::default(),
    };
    thread::scope(|scope| {
        for job in 0..jobs {
            scope.spawn(move || campaign.run_worker(root.join(job.to_string())));
        }
    });
    let outcomes = campaign.trial_counts_by_outcome.lock().unwrap();
    outcomes.iter().for_each(|(outcome, count)| println!("{count:6} {outcome}"));
    assert!(
        !outcomes.contains_key(FAILED_OUTCOME_LABEL),
        "the transcripts are in {}",
        root.display()
    );
    dir.disable_cleanup(false);
}

fn select_cases(selection: &str, seed: u64) -> Vec<DamageCase> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut singles = DamageCase::single_fault_cases();
    let mut pairs = DamageCase::fault_pair_cases(&mut rng);
    rng.shuffle(&mut singles);
    rng.shuffle(&mut pairs);
    let regressions = REGRESSION_CASE_NAMES.map(|name| DamageCase::parse(name).unwrap());
    match (selection, selection.parse::<usize>()) {
        ("all", _) => {}
        ("singles", _) => pairs.clear(),
        ("pairs", _) => singles.clear(),
        ("sample", _) => {
            let part = sampled_or_all_seeds(12, 30);
            let part = part.start as usize..part.end as usize;
            (singles, pairs) = (singles[part.clone()].to_vec(), pairs[part].to_vec());
            pairs.extend(regressions);
        }
        (_, Ok(count)) => {
            singles.truncate(count / 2);
            pairs.truncate(count - singles.len());
            pairs.extend(regressions);
        }
        (name, _) if singles.iter().any(|case| case.involves(name)) => {
            singles.retain(|case| case.involves(name));
            pairs.retain(|case| case.involves(name));
        }
        (names, _) => {
            let parse =
                |name| DamageCase::parse(name).unwrap_or_else(|| panic!("no case {name:?}"));
            return names.split(',').map(parse).collect();
        }
    }
    [pairs, singles, DamageCase::undamaged_cases()].concat()
}

impl DamageCaseRunner {
    fn run_worker(&self, root: PathBuf) {
        let node = NodeUnderTest::new(root);
        // A broker writes nothing to the bucket if its data directory is a copy, which it
        // detects by comparing the directory's inode with `tier-owner.origin`. So start a broker
        // once to create that file, and reuse the file and the directory for every case.
        let broker = node.start(&[]).unwrap();
        broker.await_ready();
        broker.stop().unwrap();
        let origin = DirSnapshot::take(&node.root).subtree("data/tier-owner.origin");
        let next = || self.pending_trials.lock().unwrap().pop();
        while let Some((case, alternative)) = next() {
            let outcome = self.run_trial(&node, &origin, &case, alternative);
            let mut outcomes = self.trial_counts_by_outcome.lock().unwrap();
            *outcomes.entry(outcome).or_default() += 1;
            let done: usize = outcomes.values().sum();
            if done.is_multiple_of(100) {
                println!(
                    "{done} trials done, {} queued",
                    self.pending_trials.lock().unwrap().len()
                );
            }
        }
    }

    fn run_trial(
        &self,
        node: &NodeUnderTest,
        origin: &DirSnapshot,
        case: &DamageCase,
        alternative: Option<Remedy>,
    ) -> String {
        let specimen = if case.mode == BrokerMode::Journal {
            &self.baseline_with_journal
        } else {
            &self.baseline_without_journal
        };
        let mut files = specimen.files.clone();
        files.0.extend(origin.0.clone());
        if !case.faults.iter().all(|fault| fault.try_apply(&mut files, specimen, self.seed)) {
            return match case.faults[..] {
                [fault] => format!("skipped: {fault} changes nothing"),
                _ => "skipped: one fault of the pair changes nothing".to_owned(),
            };
        }
        fs::read_dir(&node.root).unwrap().for_each(|dir| clear_dir(&dir.unwrap().path()));
        fs::write(node.transcript_path(), "").unwrap();
        files.write_to_dir(&node.root);

        let mut trial = RecoveryTrial::new(node.clone(), case, specimen, &files, alternative);
        let result = catch_unwind(AssertUnwindSafe(|| trial.run()));
        if alternative.is_none() {
            let others =
                trial.other_recommended_remedies.iter().map(|remedy| (case.clone(), Some(*remedy)));
            self.pending_trials.lock().unwrap().extend(others);
        }
        let Err(panic) = result else {
            return format!("passed with remedies {:?}", trial.applied_remedies);
        };
        let violation = panic.downcast_ref::<String>().map(String::as_str);
        let violation = violation.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        let suffix = alternative.map(|remedy| format!("-{remedy:?}")).unwrap_or_default();
        let kept = node.root.with_file_name(format!("{case}{suffix}"));
        fs::create_dir_all(&kept).unwrap();
        files.write_to_dir(&kept.join("damaged"));
        DirSnapshot::take(&node.root).write_to_dir(&kept.join("final"));
        fs::copy(node.transcript_path(), kept.join("transcript")).unwrap();
        println!(
            "FAILED {case} after {:?}: {}\n  replay: scripts/rot.sh matrix {case} {}",
            trial.applied_remedies,
            violation.trim().replace('\n', " | "),
            self.seed
        );
        FAILED_OUTCOME_LABEL.to_owned()
    }
}
