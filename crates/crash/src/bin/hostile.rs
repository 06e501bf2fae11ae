//! `corelog-hostile`: runs an engine on a disk that injects random faults.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use corelog::machine::Runtime;
use corelog_crash::hostile::Campaign;
use corelog_crash::{damage_events, runtime};

/// Run producers and consumers on a FUSE disk that injects errors, short reads, delays and hangs.
/// Verify that no acknowledged data is lost and that the engine resumes when the faults end.
/// Requires root.
///
/// Exit status: 0 if all checks pass, 1 on a violation (the files are kept in `backing`), 2 if the
/// test harness fails, 101 on a hang.
#[derive(Parser)]
#[command(name = "corelog-hostile", version)]
struct Args {
    /// Working directory; its `backing` and `point` subdirectories are overwritten
    #[arg(long)]
    dir: PathBuf,
    /// Maximum number of rounds [default: 20 without --minutes]
    #[arg(long)]
    rounds: Option<u64>,
    /// Time limit in minutes
    #[arg(long)]
    minutes: Option<f64>,
    /// Seed of the first round; incremented for each further one
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Use small journals; each start draws its shard count, its journal size or none, and lazy opening
    #[arg(long)]
    journal: bool,
    /// Runtime: `glommio`, `ring` or `epoll` [default: the engine's default]
    #[arg(long)]
    runtime: Option<Runtime>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    runtime::set_for_process(args.runtime);
    if args.journal {
        damage_events::install_subscriber();
    }
    let begin = Instant::now();
    let campaign = Campaign {
        dir: args.dir,
        seed: args.seed,
        uses_journal: args.journal,
        max_rounds: args.rounds.unwrap_or(if args.minutes.is_some() { u64::MAX } else { 20 }),
        deadline: args
            .minutes
            .map(|minutes| begin + Duration::from_secs_f64(0_f64.max(minutes * 60.0).min(1e9))),
    };
    let (summary, done) = campaign.run();
    println!("{summary}");
    let seed = args.seed;
    let runtime = runtime::chosen();
    println!("seeds from {seed}, runtime {runtime}, {:.0} s", begin.elapsed().as_secs_f64());
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("{failure}");
            ExitCode::from(if failure.is_violation() { 1 } else { 2 })
        }
    }
}
