//! `corelog-hostile`: runs an engine on a disk that injects random faults.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use corelog_crash::campaign::exit_code;
use corelog_crash::hostile::{Campaign, CampaignStats};
use corelog_crash::runtime::{self, RuntimeFlag};

/// Run producers and consumers on a FUSE disk that injects errors, short reads, delays and hangs.
/// Verify that no acknowledged data is lost and that the engine resumes when the faults end.
/// Requires root.
///
/// Exit status: 0 if all checks pass, 1 on a violation (the files are kept in `backing`), 2 if the
/// test harness fails, 101 on a hang.
#[derive(Parser)]
#[command(name = "corelog-hostile", version)]
struct Args {
    #[command(flatten)]
    campaign: Campaign,
    #[command(flatten)]
    runtime: RuntimeFlag,
}

fn main() -> ExitCode {
    let args = Args::parse();
    args.runtime.apply();
    let begin = Instant::now();
    let mut summary = CampaignStats::default();
    let result = args.campaign.run(&mut summary);
    let seed = args.campaign.rounds.seed;
    let seconds = begin.elapsed().as_secs_f64();
    println!("{summary}\nseeds from {seed}, runtime {}, {seconds:.0} s", runtime::chosen());
    exit_code(result)
}
