//! `corelog-kill`: repeatedly kills a writer and verifies what it acknowledged.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use corelog::machine::Runtime;
use corelog_crash::kill::{Campaign, ConditionalAppendCampaign, WriterRun};
use corelog_crash::{damage_events, runtime};

/// Repeatedly kill a writer and verify that every acknowledged append survives.
///
/// Exit status: 0 if all checks pass, 1 on a violation (`data` and the event log `ledger` are kept),
/// 2 if the test harness fails. `corelog-kill once` tests conditional appends instead.
#[derive(Parser)]
#[command(name = "corelog-kill", version)]
struct Args {
    /// Working directory with O_DIRECT support; its `data`, `killed` and `ledger` are overwritten
    #[arg(long)]
    dir: PathBuf,
    /// Maximum number of rounds [default: 100 without --minutes]
    #[arg(long)]
    rounds: Option<u64>,
    /// Time limit in minutes
    #[arg(long)]
    minutes: Option<f64>,
    /// Seed of the first directory; incremented for each further one
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Partitions in each of the three topics
    #[arg(long, default_value_t = 2)]
    partitions: u32,
    /// Shards in the writer's engine
    #[arg(long, default_value_t = 2)]
    shards: usize,
    /// Use small journals; each start draws its shard count, its journal size or none, and lazy opening
    #[arg(long, conflicts_with = "shards")]
    journal: bool,
    /// Producers of each of the three kinds
    #[arg(long, default_value_t = 1)]
    producers: u32,
    /// Runtime: `glommio`, `ring` or `epoll` [default: the engine's default]
    #[arg(long)]
    runtime: Option<Runtime>,
    /// Copy the data to `killed` before recovery
    #[arg(long)]
    copies: bool,
}

/// Run one writer process (used internally)
#[derive(Parser)]
#[command(name = "corelog-kill life")]
struct WriterArgs {
    #[command(flatten)]
    life: WriterRun,
    /// Runtime of the engine
    #[arg(long)]
    runtime: Runtime,
}

#[derive(Parser)]
#[command(name = "corelog-kill once")]
struct ConditionalAppendArgs {
    #[command(flatten)]
    once: ConditionalAppendCampaign,
    /// Runtime: `glommio`, `ring` or `epoll` [default: the engine's default]
    #[arg(long)]
    runtime: Option<Runtime>,
}

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| word == "once") {
        let args = ConditionalAppendArgs::parse_from(std::env::args_os().skip(1));
        runtime::set_for_process(args.runtime);
        let result = args.once.run().inspect_err(|error| eprintln!("corelog-kill: {error}"));
        return ExitCode::from(u8::from(result.is_err()));
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == "life") {
        let args = WriterArgs::parse_from(std::env::args_os().skip(1));
        runtime::set_for_process(Some(args.runtime));
        args.life.run();
        return ExitCode::SUCCESS;
    }
    let args = Args::parse();
    runtime::set_for_process(args.runtime);
    if args.journal {
        damage_events::install_subscriber();
    }
    let begin = Instant::now();
    let exe = match std::env::current_exe() {
        Ok(exe) => exe,
        Err(error) => {
            eprintln!("corelog-kill: cannot locate its own executable: {error}");
            return ExitCode::from(2);
        }
    };
    let campaign = Campaign {
        writer_program: exe,
        dir: args.dir,
        seed: args.seed,
        max_rounds: args.rounds.unwrap_or(if args.minutes.is_some() { u64::MAX } else { 100 }),
        deadline: args
            .minutes
            .map(|minutes| begin + Duration::from_secs_f64(0_f64.max(minutes * 60.0).min(1e9))),
        partitions_per_topic: args.partitions,
        shards: args.shards,
        uses_journal: args.journal,
        producers_per_kind: args.producers,
        copy_data_before_recovery: args.copies,
    };
    let (summary, result) = campaign.run();
    println!("{summary}");
    println!("  on {} in {:.0} s", runtime::chosen(), begin.elapsed().as_secs_f64());
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("{failure}");
            println!("  evidence: {}", campaign.dir.display());
            ExitCode::from(if failure.is_violation() { 1 } else { 2 })
        }
    }
}
