//! `corelog-rot`: injects bit rot and misplaced files into a data directory.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use corelog_crash::campaign::duration_of_minutes;
use corelog_crash::rot::{
    Campaign, CampaignStats, CaseFailure, FaultCase, ReferenceDir, WriterExit, write_reference_dir,
};
use corelog_crash::runtime::{self, RuntimeFlag};

/// Corrupt a data directory, one fault at a time, and verify that the engine reports the corruption
/// and serves the intact data.
///
/// Exit status: 0 if all checks pass, 1 otherwise.
#[derive(Parser)]
#[command(name = "corelog-rot", version, subcommand_negates_reqs = true)]
struct Args {
    /// Data directory with O_DIRECT support; emptied before and after the run
    #[arg(long, required = true)]
    dir: Option<PathBuf>,
    /// How the writer of the data exited [default: both]
    #[arg(long)]
    ending: Option<WriterExit>,
    /// Run this case, as printed in a failure report; repeat for several
    #[arg(long, conflicts_with_all = ["minutes", "every"])]
    case: Vec<String>,
    /// Run random cases for this many minutes
    #[arg(long, conflicts_with = "every")]
    minutes: Option<f64>,
    /// Run every case
    #[arg(long)]
    every: bool,
    /// Write the data with journals and damage them too; each start draws its shard count and journal size
    #[arg(long, global = true)]
    journal: bool,
    /// Stop after this many failures
    #[arg(long, default_value_t = 1)]
    failures: usize,
    /// Rounds of random cases per ending, without --minutes
    #[arg(long, default_value_t = 50)]
    rounds: u64,
    #[command(flatten)]
    runtime: RuntimeFlag,
    /// Seed for the random cases
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(subcommand)]
    child: Option<ChildCommand>,
}

/// Subcommands used internally.
#[derive(Subcommand)]
enum ChildCommand {
    /// Write a data directory (used internally)
    #[command(hide = true)]
    Write { dir: PathBuf, ending: WriterExit },
}

type Error = Box<dyn std::error::Error>;

fn main() -> ExitCode {
    let args = Args::parse();
    args.runtime.apply();
    let done = match &args.child {
        Some(ChildCommand::Write { dir, ending }) => {
            write_reference_dir(dir, *ending, args.journal).map(|()| true)
        }
        None => run_cases_and_check_all_pass(&args),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("corelog-rot: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the selected cases. Returns whether all of them passed.
fn run_cases_and_check_all_pass(args: &Args) -> Result<bool, Error> {
    let dir = args.dir.as_deref().ok_or("--dir is missing")?;
    let endings = args.ending.map_or(vec![WriterExit::Clean, WriterExit::Killed], |end| vec![end]);
    let time_limit = args.minutes.map(duration_of_minutes);
    for end in &endings {
        let scratch = dir.join(end.name());
        let _ = std::fs::remove_dir_all(&scratch);
        std::fs::create_dir_all(&scratch)?;
        let reference =
            ReferenceDir::create(&scratch, *end, args.journal, &std::env::current_exe()?)?;
        let work = scratch.join("work");
        let mut campaign = Campaign::new(&reference, work, args.seed, args.failures)?;
        let begin = Instant::now();
        for case in &args.case {
            match case.parse::<FaultCase>()? {
                case if case.applies_to(&reference) => campaign.run_case(case),
                case => return Err(format!("\"{case}\" needs --journal and shard 0 or 1").into()),
            }
        }
        match (args.case.is_empty(), args.every) {
            (false, _) => {}
            (true, true) => campaign.run_all_cases(print_progress)?,
            (true, false) => {
                let deadline =
                    time_limit.map(|time_limit| begin + time_limit / endings.len() as u32);
                campaign.run_random_cases(
                    if time_limit.is_some() { u64::MAX } else { args.rounds },
                    deadline,
                )?;
            }
        }
        print_summary(*end, args.journal, campaign.summary(), begin.elapsed(), campaign.failures());
        if !campaign.failures().is_empty() {
            return Ok(false);
        }
        std::fs::remove_dir_all(&scratch)?;
    }
    Ok(true)
}

fn print_progress(summary: CampaignStats, left: usize) {
    if summary.startups.is_multiple_of(200) {
        println!("  {} cases, {left} left", summary.cases);
    }
}

fn print_summary(
    end: WriterExit,
    journal: bool,
    summary: CampaignStats,
    took: Duration,
    failures: &[CaseFailure],
) {
    let CampaignStats { cases, startups, failed_startups, journal_cases, .. } = summary;
    let gap_cases = summary.cases_with_journal_gap;
    let read_only_cases = summary.cases_with_read_only_partitions;
    let ending = end.name();
    let seconds = took.as_secs();
    println!(
        "{ending}: {cases} cases, {startups} startups in {seconds} s; {failed_startups} failed with an \
         error that names the file"
    );
    if journal {
        println!(
            "  {}; {journal_cases} journals damaged, {gap_cases} with corrupt batches, {read_only_cases} with \
             read-only partitions",
            summary.journal
        );
    }
    let journal = if journal { " --journal" } else { "" };
    for failure in failures {
        println!("{failure} --ending {ending}{journal} {}", runtime::command_line_flag());
    }
}
