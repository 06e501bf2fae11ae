//! `corelog-sim`: replays one seed, or runs many.

use std::num::NonZero;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use corelog_sim::{Campaign, CampaignResult, Scenario};

/// Run the storage and shard layers under simulated faults and check their guarantees.
///
/// Each seed is a deterministic run. Exits with 0 if every seed passes and 1 if one fails.
#[derive(Parser)]
#[command(name = "corelog-sim", version)]
struct Args {
    /// Test the replication primitives instead of ordinary partitions. Some seeds use a journal or tiering.
    #[arg(long)]
    replica: bool,
    /// Test ordinary partitions with a journal per shard.
    #[arg(long, conflicts_with = "replica")]
    journal: bool,
    /// Test tiered storage, with a faulty object store. Half of the seeds use a journal.
    #[arg(long, conflicts_with_all = ["replica", "journal"])]
    tier: bool,
    /// Test the truncation of an ordinary partition. Most seeds use a journal.
    #[arg(long, conflicts_with_all = ["replica", "journal", "tier"])]
    truncate: bool,
    /// Run only this seed.
    #[arg(long, conflicts_with_all = ["from", "count", "minutes"])]
    seed: Option<u64>,
    /// First seed to run.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Maximum number of seeds [default: 100, or unlimited with --minutes].
    #[arg(long)]
    count: Option<u64>,
    /// Start no more seeds after this many minutes.
    #[arg(long)]
    minutes: Option<f64>,
    /// Number of threads [default: one per CPU].
    #[arg(long)]
    threads: Option<usize>,
    /// Number of most recent events to print for a failed seed.
    #[arg(long, default_value_t = 60)]
    events: usize,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
    let begin = Instant::now();
    let count = match (args.seed, args.minutes) {
        (Some(_), _) => 1,
        (None, Some(_)) => u64::MAX,
        (None, None) => 100,
    };
    let campaign = Campaign {
        first_seed: args.seed.unwrap_or(args.from),
        seeds_max: args.count.unwrap_or(count),
        deadline: args
            .minutes
            .map(|minutes| begin + Duration::from_secs_f64(0_f64.max(minutes * 60.0).min(1e9))),
        threads: args.threads.unwrap_or(cpus),
        events_in_failure_report: args.events,
    };
    let scenario = match (args.replica, args.journal) {
        (true, _) => Scenario::Replica,
        (_, true) => Scenario::Journal,
        _ if args.tier => Scenario::Tier,
        _ if args.truncate => Scenario::Truncation,
        _ => Scenario::Storage,
    };
    let CampaignResult { finished_seeds: seeds, probes, failure } = campaign.run(scenario);
    print!("{probes}");
    let seconds = begin.elapsed().as_secs_f64();
    println!("{seeds} seeds in {seconds:.0} s, {:.1} per second", seeds as f64 / seconds);
    match failure {
        None => ExitCode::SUCCESS,
        Some(failure) => {
            println!("{failure}");
            ExitCode::FAILURE
        }
    }
}
