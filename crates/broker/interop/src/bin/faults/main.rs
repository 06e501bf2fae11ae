//! A seeded fault campaign against three or five broker processes, using the released SDK. The seed
//! determines the faults and the batches, but their timing depends on the machine.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `args` | the command line, and the canaries (planted bugs) |
//! | `round` | one cluster, from its start to the final comparison of its nodes |
//! | `fault` | the kinds of fault and their order |
//! | `damage`, `damage_matrix`, `damage_recovery` | damage to files, its cases, and the recovery from it |
//! | `retention` | followers with a wrong view of retention |
//! | `deletion` | unequal disks, and restarts during a grace period |
//! | `volumes` | volumes that are emptied, return in an older state, or fill up |
//! | `backup` | backups of running nodes |
//! | `clock` | a wall clock for each node |
//! | `operator_client` | the client that faults use |
//! | `scratch_stream` | a stream that only one fault uses |
//! | `harness` | controls the processes and undoes faults |
//! | `network` | proxies that cut or slow links between peers |
//! | `session` | a client that keeps working across faults |
//! | `traffic`, `batch` | producers, pollers and a group, and their messages |
//! | `catalog_churn` | continuous creation and deletion of topics and users |
//! | `partition_model` | the replies that clients have received for a partition |
//! | `audit`, `segment_files` | the final checks, through the SDK and on the files |

mod args;
mod audit;
mod backup;
mod batch;
mod catalog_churn;
mod clock;
mod damage;
mod damage_matrix;
mod damage_recovery;
mod deletion;
mod fault;
mod harness;
mod network;
mod operator_client;
mod partition_model;
mod random;
mod retention;
mod round;
mod scratch_stream;
mod segment_files;
mod session;
mod traffic;
mod volumes;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use args::{Args, USAGE};
use corelog_interop::{disk, test_data_parent_dir};
use corelog_io::sim::Rng;
use round::FaultInjectionRound;
use session::{Counters, RoundState};

/// The number of faults that are injected into one cluster.
const FAULTS_PER_ROUND: usize = 100;

fn main() -> ExitCode {
    let Some(args) = Args::parse() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if args.uses_simulated_disks
        && let Err(why) = disk::enter_mount_namespace()
    {
        eprintln!("{why}");
        return ExitCode::FAILURE;
    }
    let begin = Instant::now();
    let mut counters = Counters::new();
    let mut violations = Vec::new();
    for (seed, done) in (args.seed..).zip((0..args.fault_count).step_by(FAULTS_PER_ROUND)) {
        violations =
            run_round(&args, FAULTS_PER_ROUND.min(args.fault_count - done), seed, &mut counters);
        if !violations.is_empty() {
            break;
        }
    }
    for (what, count) in counters {
        println!("{count:12}  {what}");
    }
    violations.sort_by_key(|what| !what.starts_with(partition_model::LOST_BATCH_VIOLATION));
    for what in violations.iter().take(10) {
        println!("violation: {what}");
    }
    let (verdict, code) = match (args.canary.is_some(), args.should_stop_for(&violations)) {
        (false, false) => ("passed", ExitCode::SUCCESS),
        (false, true) => ("FAILED", ExitCode::FAILURE),
        (true, true) => ("passed: the canary was caught", ExitCode::SUCCESS),
        (true, false) => ("FAILED: the canary was not caught", ExitCode::FAILURE),
    };
    println!("{verdict} ({} violations, {:.0?})", violations.len(), begin.elapsed());
    code
}

/// Runs a round and returns its violations. The round's directory is kept if there are violations,
/// unless the canary was caught.
fn run_round(args: &Args, faults: usize, seed: u64, counters: &mut Counters) -> Vec<String> {
    let directory = tempfile::Builder::new().prefix("faults-").tempdir_in(test_data_parent_dir());
    let directory = directory.unwrap().keep().canonicalize().unwrap();
    println!("{faults} faults with seed {seed}, in {}", directory.display());
    let mut random = Rng::new(seed);
    let episodes =
        fault::plan_overlapping_fault_groups(faults, &args.weighted_fault_kinds, &mut random);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let shared = Arc::new(RoundState::new(args.client_think_time_multiplier));
    let round =
        FaultInjectionRound { args, seed, directory: &directory, round_state: shared, runtime };
    let result = round.run(&episodes, &mut random);
    let FaultInjectionRound { round_state: shared, runtime, .. } = round;
    drop(runtime);
    for (what, count) in shared.counters.lock().unwrap().iter() {
        *counters.entry(what.clone()).or_default() += count;
    }
    let mut violations = shared.violations.lock().unwrap().clone();
    violations.extend(result.err());
    if violations.is_empty() || (args.canary.is_some() && args.should_stop_for(&violations)) {
        std::fs::remove_dir_all(&directory).unwrap();
    } else {
        std::fs::write(directory.join("violations.log"), violations.join("\n") + "\n").unwrap();
        println!("logs and data are kept in {}", directory.display());
    }
    violations
}
