//! `corelog-powercut`: simulates power cuts under a real file system and verifies acknowledged data.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use corelog::machine::Runtime;
use corelog_crash::power::device::FileSystem;
use corelog_crash::power::machine::{self, HarnessError};
use corelog_crash::power::plan::WorkloadPlan;
use corelog_crash::power::round::{Harness, RoundError, replay_saved_failure};
use corelog_crash::power::stats::{PowerCutStats, format_check_stats};
use corelog_crash::power::{replica, verify, writer};
use corelog_crash::{damage_events, runtime};
use rustix::process::{Signal, set_parent_process_death_signal};

/// Simulate power cuts under a real file system and verify that all data acknowledged as durable
/// survives. Requires root.
///
/// Exit status: 0 if all checks pass, 1 on a violation, 2 if the test harness fails.
#[derive(Parser)]
#[command(name = "corelog-powercut", version)]
struct Args {
    #[command(subcommand)]
    what: PowerCutCommand,
    /// Runtime: `glommio`, `ring` or `epoll` [default: the engine's default]
    #[arg(long, global = true)]
    runtime: Option<Runtime>,
}

#[derive(Subcommand)]
enum PowerCutCommand {
    /// Record a workload, cut the power at random points and verify each image
    Run(CampaignArgs),
    /// Verify the image saved by a failed run again
    Replay {
        /// Directory named in the failure report
        dir: PathBuf,
        /// Directory for temporary files
        #[arg(long, default_value = "target/powercut")]
        work: PathBuf,
    },
    /// Run the recorded writer (used internally)
    #[command(hide = true)]
    Write {
        seed: u64,
        dir: PathBuf,
        #[arg(long)]
        journal: bool,
    },
    /// Run the checker (used internally)
    #[command(hide = true)]
    Verify {
        seed: u64,
        dir: PathBuf,
        ledger: PathBuf,
        #[arg(long)]
        journal: bool,
    },
    /// Run the recorded replica (used internally)
    #[command(hide = true)]
    WriteReplica { seed: u64, dir: PathBuf },
    /// Run the replica's checker (used internally)
    #[command(hide = true)]
    VerifyReplica { seed: u64, dir: PathBuf, done: usize, begun: usize },
}

#[derive(clap::Args)]
struct CampaignArgs {
    /// Record truncations, resets and a backup of a replica or, for every third seed, of an ordinary log
    #[arg(long)]
    replica: bool,
    /// Use small journals; each start draws its shard count, its journal size or none, and lazy opening
    #[arg(long, conflicts_with = "replica")]
    journal: bool,
    /// File system [default: alternate between both]
    #[arg(long)]
    fs: Option<FileSystem>,
    /// Seed of the first recording; incremented for each further one
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Maximum number of recordings per file system [default: 10 without --minutes]
    #[arg(long)]
    rounds: Option<u64>,
    /// Time limit in minutes
    #[arg(long)]
    minutes: Option<f64>,
    /// Power cuts per recording; without --replica, one in three is cut again during recovery
    #[arg(long, default_value_t = 24)]
    cuts: usize,
    /// Directory for temporary files; devices are kept in memory
    #[arg(long, default_value = "target/powercut")]
    work: PathBuf,
    /// Directory for the image and ledger of a failure [default: same as --work]
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Self-test: ignore this many flushes before each cut, which must cause a violation
    #[arg(long, default_value_t = 0)]
    lies: usize,
}

fn main() -> ExitCode {
    let args = Args::parse();
    runtime::set_for_process(args.runtime);
    let done = match args.what {
        PowerCutCommand::Run(run) => run_campaign(run),
        PowerCutCommand::Replay { dir, work } => replay_saved_image(&dir, &work),
        PowerCutCommand::Write { seed, dir, journal } => run_with_parent_death_signal(|| {
            writer::run_workload(&WorkloadPlan::generate(seed, journal), &dir)
        }),
        PowerCutCommand::Verify { seed, dir, ledger, journal } => {
            run_with_parent_death_signal(|| {
                if journal {
                    damage_events::install_subscriber();
                }
                let stats = verify::verify(&WorkloadPlan::generate(seed, journal), &dir, &ledger)?;
                println!("{}", format_check_stats(&stats));
                Ok(())
            })
        }
        PowerCutCommand::WriteReplica { seed, dir } => {
            run_with_parent_death_signal(|| replica::run_recorded_replica(seed, &dir))
        }
        PowerCutCommand::VerifyReplica { seed, dir, done, begun } => {
            run_with_parent_death_signal(|| {
                replica::verify_after_power_cut(seed, &dir, done, begun)
            })
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(RoundError::Violation { report }) => {
            eprintln!("{report}");
            ExitCode::from(1)
        }
        Err(RoundError::Harness(trouble)) => {
            eprintln!("corelog-powercut: {trouble}");
            ExitCode::from(2)
        }
    }
}

/// Calls `run` after arranging for this process to be killed when its parent exits.
fn run_with_parent_death_signal(
    run: impl FnOnce() -> Result<(), String>,
) -> Result<(), RoundError> {
    let result = set_parent_process_death_signal(Some(Signal::KILL));
    result.map_err(|error| RoundError::Violation { report: error.to_string() })?;
    run().map_err(|report| RoundError::Violation { report })
}

fn current_program() -> Result<PathBuf, HarnessError> {
    let found = std::env::current_exe();
    found.map_err(|error| HarnessError {
        action: "locate its own executable".into(),
        reason: error.to_string(),
    })
}

/// Creates the directory and returns its absolute path, which is valid in every process.
fn create_absolute_dir(path: PathBuf) -> Result<PathBuf, HarnessError> {
    let made = std::fs::create_dir_all(&path).and_then(|()| path.canonicalize());
    made.map_err(|error| HarnessError::new("make", &path, &error))
}

fn run_campaign(run: CampaignArgs) -> Result<(), RoundError> {
    let systems = run.fs.map_or(vec![FileSystem::Ext4, FileSystem::Xfs], |fs| vec![fs]);
    let programs: Vec<&str> = systems.iter().map(|fs| fs.mkfs_program()).collect();
    machine::check_power_cut_prerequisites(&programs)?;
    machine::reexec_in_mount_namespace()?;
    let work_dir = create_absolute_dir(run.work)?;
    let keep = run.keep.map_or(Ok(work_dir.clone()), create_absolute_dir)?;
    let mut harnesses = Vec::new();
    for fs in systems {
        let pristine = fs.create_image(&work_dir)?;
        let program = current_program()?;
        let work_dir = work_dir.clone();
        let keep = keep.clone();
        let CampaignArgs { cuts, lies: ignored_flushes, journal, .. } = run;
        let harness = Harness {
            program,
            work_dir,
            saved_failures_dir: keep,
            fs,
            empty_fs_image: pristine,
            power_cuts_per_recorded_run: cuts,
            flushes_ignored_before_cut: ignored_flushes,
            uses_journal: journal,
        };
        harnesses.push((harness, PowerCutStats::default(), replica::ReplicaStats::default()));
    }
    let began = Instant::now();
    let rounds = run.rounds.unwrap_or(if run.minutes.is_some() { u64::MAX } else { 10 });
    let minutes =
        run.minutes.map(|minutes| Duration::from_secs_f64(0_f64.max(minutes * 60.0).min(1e9)));
    let mut done = Ok(());
    'all: for seed in (run.seed..).take(rounds.try_into().unwrap_or(usize::MAX)) {
        for (harness, stats, replica_stats) in &mut harnesses {
            done = match run.replica {
                true => replica::run_round(harness, seed, replica_stats),
                false => harness.run_round(seed, stats),
            };
            if done.is_err() || minutes.is_some_and(|minutes| began.elapsed() > minutes) {
                break 'all;
            }
        }
    }
    for (harness, stats, replica_stats) in &harnesses {
        let stats = if run.replica { replica_stats.to_string() } else { stats.to_string() };
        println!("{}: {stats}", harness.fs.name());
    }
    let seed = run.seed;
    let runtime = runtime::chosen();
    println!("seeds from {seed}, runtime {runtime}, {:.0} s", began.elapsed().as_secs_f64());
    done
}

fn replay_saved_image(dir: &std::path::Path, work: &std::path::Path) -> Result<(), RoundError> {
    machine::check_power_cut_prerequisites(&[])?;
    machine::reexec_in_mount_namespace()?;
    let replay = if replica::has_saved_image(dir) {
        replica::replay_saved_failure
    } else {
        replay_saved_failure
    };
    replay(&current_program()?, &create_absolute_dir(work.to_owned())?, dir)?;
    println!("no violation found in this replay");
    Ok(())
}
