//! `corelog-powercut`: simulates power cuts under a real file system and verifies acknowledged data.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use corelog::machine::Runtime;
use corelog_crash::power::device::FileSystem;
use corelog_crash::power::machine::{self, Trouble};
use corelog_crash::power::plan::Plan;
use corelog_crash::power::round::{Failed, Rig, replay};
use corelog_crash::power::tally::{Tally, verdict_line};
use corelog_crash::power::{replica, verify, writer};
use corelog_crash::{damage, runtime};
use rustix::process::{Signal, set_parent_process_death_signal};

/// Simulate power cuts under a real file system and verify that all data acknowledged as durable
/// survives. Requires root.
///
/// Exit status: 0 if all checks pass, 1 on a violation, 2 if the test harness fails.
#[derive(Parser)]
#[command(name = "corelog-powercut", version)]
struct Args {
    #[command(subcommand)]
    what: What,
    /// Runtime: `glommio`, `ring` or `epoll` [default: the engine's default]
    #[arg(long, global = true)]
    runtime: Option<Runtime>,
}

#[derive(Subcommand)]
enum What {
    /// Record a workload, cut the power at random points and verify each image
    Run(Run),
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
struct Run {
    /// Record a replica with truncations, resets and a backup instead of ordinary appends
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
    runtime::choose(args.runtime);
    let done = match args.what {
        What::Run(run) => begin(run),
        What::Replay { dir, work } => again(&dir, &work),
        What::Write { seed, dir, journal } => {
            child(|| writer::write(&Plan::draw(seed, journal), &dir))
        }
        What::Verify { seed, dir, ledger, journal } => child(|| {
            if journal {
                damage::listen();
            }
            let verdict = verify::verify(&Plan::draw(seed, journal), &dir, &ledger)?;
            println!("{}", verdict_line(&verdict));
            Ok(())
        }),
        What::WriteReplica { seed, dir } => child(|| replica::write(seed, &dir)),
        What::VerifyReplica { seed, dir, done, begun } => {
            child(|| replica::verify(seed, &dir, done, begun))
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failed::Engine { report }) => {
            eprintln!("{report}");
            ExitCode::from(1)
        }
        Err(Failed::Rig(trouble)) => {
            eprintln!("corelog-powercut: {trouble}");
            ExitCode::from(2)
        }
    }
}

/// A process that ends when the one that started it does.
fn child(run: impl FnOnce() -> Result<(), String>) -> Result<(), Failed> {
    let tied = set_parent_process_death_signal(Some(Signal::KILL));
    tied.map_err(|error| Failed::Engine { report: error.to_string() })?;
    run().map_err(|report| Failed::Engine { report })
}

fn program() -> Result<PathBuf, Trouble> {
    let found = std::env::current_exe();
    found.map_err(|error| Trouble {
        doing: "locate its own executable".into(),
        what: error.to_string(),
    })
}

/// An absolute path, so that it is the same for every process.
fn directory(path: PathBuf) -> Result<PathBuf, Trouble> {
    let made = std::fs::create_dir_all(&path).and_then(|()| path.canonicalize());
    made.map_err(|error| Trouble::new("make", &path, &error))
}

fn begin(run: Run) -> Result<(), Failed> {
    let systems = run.fs.map_or(vec![FileSystem::Ext4, FileSystem::Xfs], |fs| vec![fs]);
    let programs: Vec<&str> = systems.iter().map(|fs| fs.mkfs()).collect();
    machine::check(&programs)?;
    machine::apart()?;
    let work = directory(run.work)?;
    let keep = run.keep.map_or(Ok(work.clone()), directory)?;
    let mut rigs = Vec::new();
    for fs in systems {
        let pristine = fs.make(&work)?;
        let (program, work, keep) = (program()?, work.clone(), keep.clone());
        let Run { cuts, lies, journal, .. } = run;
        let rig = Rig { program, work, keep, fs, pristine, cuts, lies, journal };
        rigs.push((rig, Tally::default(), replica::Tally::default()));
    }
    let began = Instant::now();
    let rounds = run.rounds.unwrap_or(if run.minutes.is_some() { u64::MAX } else { 10 });
    let minutes =
        run.minutes.map(|minutes| Duration::from_secs_f64(0_f64.max(minutes * 60.0).min(1e9)));
    let mut done = Ok(());
    'all: for seed in (run.seed..).take(rounds.try_into().unwrap_or(usize::MAX)) {
        for (rig, tally, replica_tally) in &mut rigs {
            done = match run.replica {
                true => replica::round(rig, seed, replica_tally),
                false => rig.round(seed, tally),
            };
            if done.is_err() || minutes.is_some_and(|minutes| began.elapsed() > minutes) {
                break 'all;
            }
        }
    }
    for (rig, tally, replica_tally) in &rigs {
        let tally = if run.replica { replica_tally.to_string() } else { tally.to_string() };
        println!("{}: {tally}", rig.fs.name());
    }
    let (seed, runtime) = (run.seed, runtime::chosen());
    println!("seeds from {seed}, runtime {runtime}, {:.0} s", began.elapsed().as_secs_f64());
    done
}

fn again(dir: &std::path::Path, work: &std::path::Path) -> Result<(), Failed> {
    machine::check(&[])?;
    machine::apart()?;
    let replay = if replica::is_kept_in(dir) { replica::replay } else { replay };
    replay(&program()?, &directory(work.to_owned())?, dir)?;
    println!("no violation found in this replay");
    Ok(())
}
