//! Runs a fixed sample of the bit-rot and misplaced-file cases. `scripts/rot.sh` runs more.

use std::path::Path;

use corelog_crash::rot::{Campaign, FaultCase, ReferenceDir, WriterExit};
use corelog_testkit::sample_or_full_size;

use crate::mounted_disk::temp_dir;
use crate::{parse_summary_count, run_harness};

const PROGRAM: &str = env!("CARGO_BIN_EXE_corelog-rot");

/// Cases that once found a bug, or that a random sample may miss.
const REGRESSION_CASES: &[&str] = &[
    // The index points beyond the end of the log.
    "stale log 2 2 17814636881913057633",
    // The two partitions must not restart empty and have their data moved away.
    "swapped-across manifest 5 1 2856299928829622799",
    "swapped-across partition 0 0 0",
    // The log must not silently begin at its second segment.
    "missing log 3 0 0",
    "link log 3 0 3052914140148379097",
    // The partition must not restart empty without a report.
    "missing partition 1 0 0",
    // Directory entries that are only named like segments must not fail or stall the startup.
    "odd-inside log 5 2 2952073184633757172",
    "odd-inside log 5 2 2952073184633757173",
    "huge-behind log 2 1 8026039648405865606",
    // An empty catalog must not be created next to the existing data.
    "missing engine 0 0 0",
    // Startup must not block on a FIFO.
    "fifo engine 0 0 0",
    "fifo engine 0 1 0",
    "fifo engine 0 2 0",
];

fn check_bit_rot_campaign(ending: WriterExit) {
    let dir = temp_dir();
    let reference = ReferenceDir::create(dir.path(), ending, false, Path::new(PROGRAM))
        .expect("nothing is wrong yet");
    let mut campaign =
        Campaign::new(&reference, dir.path().join("work"), 1, 1).expect("it can be listed");
    for case in REGRESSION_CASES {
        campaign.run_case(case.parse::<FaultCase>().expect("it is a case's name"));
    }
    // A round runs up to eight cases, one per partition, or a single case that damages the catalog,
    // clock or lock file.
    let rounds = sample_or_full_size(10, 24);
    campaign.run_random_cases(rounds, None).expect("the reference directory is readable");
    let failures: Vec<String> = campaign.failures().iter().map(ToString::to_string).collect();
    assert!(failures.is_empty(), "{ending:?}: {}", failures.join("\n"));
    // The campaign only proves something if it checked enough cases.
    let summary = campaign.summary();
    assert!(summary.cases > REGRESSION_CASES.len() as u64 + 5 * rounds, "{summary:?}");
}

/// Runs the program instead of the library, because a process can only use one runtime.
#[test]
fn corruption_is_reported_and_intact_data_is_served_on_glommio() {
    let stdout = run_harness(PROGRAM, &["--rounds=6", "--runtime=glommio"]);
    for ending in ["clean: ", "killed: "] {
        let cases = stdout.split(ending).nth(1).and_then(|rest| rest.split(' ').next());
        let cases: u64 = cases.and_then(|count| count.parse().ok()).expect("a count of cases");
        assert!(cases > 30, "too few cases were checked: {stdout}");
    }
}

#[test]
fn corruption_after_a_clean_shutdown_is_reported_and_intact_data_is_served() {
    check_bit_rot_campaign(WriterExit::Clean);
}

#[test]
fn corruption_after_a_kill_is_reported_and_intact_data_is_served() {
    check_bit_rot_campaign(WriterExit::Killed);
}

/// Runs the program with journals. Three rounds in five damage a journal, cycling through the 15
/// fault kinds.
fn run_with_journals(ending: &str, runtime: &str, rounds: &str) -> String {
    let args = ["--journal", "--ending", ending, "--runtime", runtime, "--rounds", rounds];
    let stdout = run_harness(PROGRAM, &args);
    assert!(
        parse_summary_count(&stdout, " batches journaled") > 1_000
            && parse_summary_count(&stdout, " laps") >= 5,
        "{stdout}"
    );
    stdout
}

fn check_journal_damage_after_kill(runtime: &str) {
    let stdout = run_with_journals("killed", runtime, "24");
    assert_eq!(parse_summary_count(&stdout, " journals damaged"), 15, "{stdout}");
    assert!(parse_summary_count(&stdout, " batches replayed") > 100, "{stdout}");
    assert!(parse_summary_count(&stdout, " with corrupt batches") >= 2, "{stdout}");
    assert!(parse_summary_count(&stdout, " with read-only partitions") >= 6, "{stdout}");
}

#[test]
fn journal_damage_is_always_reported_and_never_served() {
    check_journal_damage_after_kill("glommio");
}

#[test]
fn journal_damage_is_always_reported_and_never_served_on_the_ring_runtime() {
    check_journal_damage_after_kill("ring");
}

#[test]
fn a_clean_shutdown_leaves_every_journaled_batch_in_its_segment() {
    let stdout = run_with_journals("clean", "glommio", "4");
    assert_eq!(parse_summary_count(&stdout, " batches replayed"), 0, "{stdout}");
    assert_eq!(parse_summary_count(&stdout, " with corrupt batches"), 0, "{stdout}");
}
