//! `corelog-powercut`: simulates power cuts under a real file system and verifies acknowledged data.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, Subcommand};
use corelog_crash::campaign::{Failure, Rounds, exit_code};
use corelog_crash::power::device::FileSystem;
use corelog_crash::power::image_check::{ImageCheck, replay_saved_failure};
use corelog_crash::power::plan::WorkloadPlan;
use corelog_crash::power::round::Harness;
use corelog_crash::power::stats::PowerCutStats;
use corelog_crash::power::{machine, replica, writer};
use corelog_crash::runtime::{self, RuntimeFlag};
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
    #[command(flatten)]
    runtime: RuntimeFlag,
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
    Verify { check: PathBuf, dir: PathBuf },
    /// Run the recorded replica (used internally)
    #[command(hide = true)]
    WriteReplica { seed: u64, dir: PathBuf },
}

#[derive(clap::Args)]
struct CampaignArgs {
    /// Record truncations, resets and a backup of a replica or, for every third seed, of an ordinary log
    #[arg(long, conflicts_with = "journal")]
    replica: bool,
    #[command(flatten)]
    rounds: Rounds,
    /// File system [default: alternate between both]
    #[arg(long)]
    fs: Option<FileSystem>,
    /// Power cuts per recording; without --replica, one in three is cut again during recovery
    #[arg(long, default_value_t = 24)]
    cuts: usize,
    /// Directory for temporary files; devices are kept in memory
    #[arg(long, default_value = "target/powercut")]
    work: PathBuf,
    /// Directory for the image and the check of a failure [default: same as --work]
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Self-test: ignore this many flushes before each cut, which must cause a violation
    #[arg(long, default_value_t = 0)]
    lies: usize,
}

fn main() -> ExitCode {
    let args = Args::parse();
    args.runtime.apply();
    exit_code(run_subcommand(args.what))
}

fn run_subcommand(command: PowerCutCommand) -> Result<(), Failure> {
    // A child process must not outlive the harness, which serves its file system.
    if !matches!(command, PowerCutCommand::Run(_) | PowerCutCommand::Replay { .. }) {
        set_parent_process_death_signal(Some(Signal::KILL))
            .map_err(|error| Failure::Harness(error.to_string()))?;
    }
    match command {
        PowerCutCommand::Run(run) => run_campaign(run),
        PowerCutCommand::Replay { dir, work } => {
            machine::check_power_cut_prerequisites(&[])?;
            machine::reexec_in_mount_namespace()?;
            replay_saved_failure(&create_absolute_dir(work)?, &dir)?;
            println!("no violation found in this replay");
            Ok(())
        }
        PowerCutCommand::Write { seed, dir, journal } => {
            writer::run_workload(&WorkloadPlan::generate(seed, journal), &dir.join("data"))
                .map_err(Failure::Violation)
        }
        PowerCutCommand::Verify { check, dir } => ImageCheck::load(&check)?.verify(&dir),
        PowerCutCommand::WriteReplica { seed, dir } => {
            replica::run_recorded_replica(seed, &dir).map_err(Failure::Violation)
        }
    }
}

/// Creates the directory and returns its absolute path, which is valid in every process.
fn create_absolute_dir(path: PathBuf) -> Result<PathBuf, Failure> {
    let made = std::fs::create_dir_all(&path).and_then(|()| path.canonicalize());
    made.map_err(|error| Failure::io("make", &path, error))
}

fn run_campaign(run: CampaignArgs) -> Result<(), Failure> {
    let CampaignArgs { replica, rounds, cuts, .. } = run;
    let systems = run.fs.map_or(vec![FileSystem::Ext4, FileSystem::Xfs], |fs| vec![fs]);
    let programs: Vec<&str> = systems.iter().map(|fs| fs.mkfs_program()).collect();
    machine::check_power_cut_prerequisites(&programs)?;
    machine::reexec_in_mount_namespace()?;
    let work_dir = create_absolute_dir(run.work)?;
    let keep = run.keep.map_or(Ok(work_dir.clone()), create_absolute_dir)?;
    let mut harnesses = Vec::new();
    for fs in systems {
        let harness = Harness {
            work_dir: work_dir.clone(),
            saved_failures_dir: keep.clone(),
            fs,
            empty_fs_image: fs.create_image(&work_dir)?,
            power_cuts_per_recorded_run: cuts,
            flushes_ignored_before_cut: run.lies,
            uses_journal: rounds.journal,
        };
        harnesses.push((harness, PowerCutStats::default(), replica::ReplicaStats::default()));
    }
    let began = Instant::now();
    let mode = if replica {
        " --replica"
    } else if rounds.journal {
        " --journal"
    } else {
        ""
    };
    let done =
        rounds.numbers(10).try_for_each(|number| {
            let seed = rounds.seed.wrapping_add(number);
            harnesses.iter_mut().try_for_each(|(harness, stats, replica_stats)| {
let done = match replica {
true => replica::run_round(harness, seed, replica_stats),
false => harness.run_round(seed, stats),
};
let rerun = format!(
"rerun this seed (timing will differ): corelog-powercut run --fs {} --seed {seed} \
                 --rounds 1 --cuts {cuts}{mode}\n  (add {} to either command)",
harness.fs.name(), runtime::command_line_flag());
done.map_err(|failure| failure.with_note(rerun))
})
        });
    for (harness, stats, replica_stats) in &harnesses {
        let stats = if replica { replica_stats.to_string() } else { stats.to_string() };
        println!("{}: {stats}", harness.fs.name());
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("seeds from {}, runtime {}, {seconds:.0} s", rounds.seed, runtime::chosen());
    done
}
