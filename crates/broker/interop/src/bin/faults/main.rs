//! A seeded fault campaign against a cluster of three broker processes, with the released SDK.
//! The seed fixes the faults and the batches; their timing is the machine's.
//!
//! | file | what it is |
//! | --- | --- |
//! | `round` | one cluster from its start to its comparison |
//! | `fault` | the kinds of fault and their order |
//! | `rig` | the processes, and healing |
//! | `network` | proxies that cut links between peers |
//! | `disk`, `device` | file systems that lose unsynced data, or fill up |
//! | `session` | a client that outlasts faults |
//! | `traffic`, `batch` | producers, pollers and a group, and their messages |
//! | `churn` | topics and users that come and go |
//! | `ledger` | what clients were told about a partition |
//! | `audit`, `logs` | the final checks, through the SDK and on the files |

mod audit;
mod batch;
mod churn;
mod device;
mod disk;
mod fault;
mod ledger;
mod logs;
mod network;
mod random;
mod rig;
mod round;
mod session;
mod traffic;

use std::process::ExitCode;
use std::time::{Instant, SystemTime};

use corelog_interop::{directory_for_data, program};
use random::Random;
use round::Round;
use session::Tally;

const USAGE: &str = "\
Usage: faults [OPTIONS] [FAULTS [SEED]], with CORELOG_BROKER as scripts/cluster-faults.sh sets it
  FAULTS        how many faults to make [500]
  SEED          of the first round; each further round has the next one [the time]
  --power-cuts  also power cuts and full disks; needs root
  --canary      succeed only if an acknowledged batch is lost";

/// Faults that one cluster gets.
const ROUND: usize = 100;

/// What was asked for.
struct Args {
    broker: String,
    faults: usize,
    seed: u64,
    has_disks: bool,
    is_canary: bool,
}

impl Args {
    /// Whether these violations decide the campaign.
    fn ends_with(&self, violations: &[String]) -> bool {
        violations.iter().any(|what| !self.is_canary || what.starts_with(ledger::LOST))
    }
}

fn main() -> ExitCode {
    let Some(args) = parse() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if args.has_disks
        && let Err(why) = disk::enter_namespace()
    {
        eprintln!("{why}");
        return ExitCode::FAILURE;
    }
    let (begin, mut tally) = (Instant::now(), Tally::new());
    let mut violations = Vec::new();
    for (seed, done) in (args.seed..).zip((0..args.faults).step_by(ROUND)) {
        violations = round(&args, ROUND.min(args.faults - done), seed, &mut tally);
        if !violations.is_empty() {
            break;
        }
    }
    for (what, count) in tally {
        println!("{count:12}  {what}");
    }
    violations.sort_by_key(|what| !what.starts_with(ledger::LOST));
    for what in violations.iter().take(10) {
        println!("violation: {what}");
    }
    let (verdict, code) = match (args.is_canary, args.ends_with(&violations)) {
        (false, false) => ("passed", ExitCode::SUCCESS),
        (false, true) => ("FAILED", ExitCode::FAILURE),
        (true, true) => ("passed: the canary was caught", ExitCode::SUCCESS),
        (true, false) => ("FAILED: the canary lost no acknowledged batch", ExitCode::FAILURE),
    };
    println!("{verdict} ({} violations, {:.0?})", violations.len(), begin.elapsed());
    code
}

/// Runs a round and returns its violations. Its directory stays if they are unexpected.
fn round(args: &Args, faults: usize, seed: u64, tally: &mut Tally) -> Vec<String> {
    let directory = tempfile::Builder::new().prefix("faults-").tempdir_in(directory_for_data());
    let directory = directory.unwrap().keep();
    println!("{faults} faults with seed {seed}, in {}", directory.display());
    let mut random = Random(seed);
    let episodes = fault::plan(faults, args.has_disks, &mut random);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let round = Round { args, directory: &directory, shared: Default::default(), runtime };
    let result = round.run(&episodes, &mut random);
    let Round { shared, runtime, .. } = round;
    drop(runtime);
    for (what, count) in shared.tally.lock().unwrap().iter() {
        *tally.entry(what.clone()).or_default() += count;
    }
    let mut violations = shared.violations.lock().unwrap().clone();
    violations.extend(result.err());
    if violations.is_empty() || (args.is_canary && args.ends_with(&violations)) {
        std::fs::remove_dir_all(&directory).unwrap();
    } else {
        std::fs::write(directory.join("violations.log"), violations.join("\n") + "\n").unwrap();
        println!("logs and data are kept in {}", directory.display());
    }
    violations
}

fn parse() -> Option<Args> {
    let (mut numbers, mut has_disks, mut is_canary) = (Vec::new(), false, false);
    for word in std::env::args().skip(1) {
        match word.as_str() {
            "--power-cuts" => has_disks = true,
            "--canary" => is_canary = true,
            number => numbers.push(number.parse::<u64>().ok()?),
        }
    }
    let faults = numbers.first().map_or(500, |&faults| faults as usize);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let seed = numbers.get(1).copied().unwrap_or(now);
    let args = || Args { broker: program("CORELOG_BROKER"), faults, seed, has_disks, is_canary };
    (numbers.len() <= 2 && faults > 0).then(args)
}
