//! `corelog-kill`: repeatedly kills a writer and verifies what it acknowledged.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use corelog_crash::campaign::{Failure, exit_code};
use corelog_crash::kill::{Campaign, CampaignStats, ConditionalAppendCampaign, WriterRun};
use corelog_crash::runtime::{self, RuntimeFlag};

/// Repeatedly kill a writer and verify that every acknowledged append survives.
///
/// Exit status: 0 if all checks pass, 1 on a violation (`data` and the event log `ledger` are kept),
/// 2 if the test harness fails. `corelog-kill once` tests conditional appends instead.
#[derive(Parser)]
#[command(name = "corelog-kill", version)]
struct Args {
    #[command(flatten)]
    campaign: Campaign,
    #[command(flatten)]
    runtime: RuntimeFlag,
}

/// Run one writer process (used internally)
#[derive(Parser)]
#[command(name = "corelog-kill life")]
struct WriterArgs {
    #[arg(value_parser = |json: &str| serde_json::from_str::<WriterRun>(json))]
    run: WriterRun,
    #[command(flatten)]
    runtime: RuntimeFlag,
}

#[derive(Parser)]
#[command(name = "corelog-kill once")]
struct ConditionalAppendArgs {
    #[command(flatten)]
    once: ConditionalAppendCampaign,
    #[command(flatten)]
    runtime: RuntimeFlag,
}

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| word == "once") {
        let args = ConditionalAppendArgs::parse_from(std::env::args_os().skip(1));
        args.runtime.apply();
        return exit_code(args.once.run().map_err(|error| Failure::Violation(error.to_string())));
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == "life") {
        let args = WriterArgs::parse_from(std::env::args_os().skip(1));
        args.runtime.apply();
        args.run.run();
        return ExitCode::SUCCESS;
    }
    let args = Args::parse();
    args.runtime.apply();
    let begin = Instant::now();
    let mut summary = CampaignStats::default();
    let result = args.campaign.run(&mut summary);
    println!("{summary}\n  on {} in {:.0} s", runtime::chosen(), begin.elapsed().as_secs_f64());
    exit_code(result)
}
