//! `peers jobs`: the costs of whole jobs on Corelog's handles with the default settings, compared
//! with SQLite or a raw read where they can do the same job. Each measurement has its own process.

mod corelog;
mod raw_read;
mod sqlite;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use clap::{Args, ValueEnum};
use serde_json::{Map, Value};

use crate::BoxError;
use crate::resource_usage::{UsageSnapshot, allocated_bytes, bytes_read_from_devices};
use crate::table::median;

type Result<T> = std::result::Result<T, BoxError>;
/// The name of each quantity with its unit, and its value.
type Costs = Vec<(&'static str, f64)>;

const MIB: f64 = (1 << 20) as f64;
const SMALL_PAYLOAD: [u8; 200] = [7; 200];
const LARGE_PAYLOAD: [u8; 1000] = [7; 1000];

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Job {
    PointRead,
    LaggingReaders,
    ManyFollowers,
    TrimmedLog,
    SizeLimit,
    SmallTopics,
    CreateTopics,
    AppendAndCommit,
    CloseWithRecord,
    RefuseBatch,
    FirstSize,
    HeldSizes,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Store {
    Corelog,
    Sqlite,
    RawRead,
}

#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    /// Directory to create on the disk to measure; it is removed afterwards
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Jobs to run [default: all]
    #[arg(long = "job", value_name = "JOB", value_delimiter = ',')]
    jobs: Vec<Job>,
    /// Number of rounds; results are medians
    #[arg(long, value_name = "N", default_value_t = 3)]
    rounds: usize,
    /// Percentage of each job's messages, topics and requests
    #[arg(long, value_name = "PERCENT", default_value_t = 100)]
    scale: u64,
    /// Measure this store once, and print JSON
    #[arg(long, hide = true)]
    store: Option<Store>,
}

/// Where one measurement runs, and at which size.
struct Run<'a> {
    dir: &'a Path,
    scale: u64,
}

pub(crate) fn run(args: &JobsArgs) -> Result<()> {
    let jobs = if args.jobs.is_empty() { Job::value_variants() } else { &args.jobs };
    if let Some(store) = args.store {
        return measure_once(jobs[0], store, &Run { dir: &args.dir, scale: args.scale });
    }
    println!("SQLite {}\n", rusqlite::version());
    println!("| Job | Cost | Corelog | SQLite | Corelog / SQLite | Raw read | Corelog / raw |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for job in jobs {
        let stores = Store::value_variants();
        let mut rounds = vec![Vec::new(); stores.len()];
        for turn in 0..args.rounds * stores.len() {
            let index = (turn + turn / stores.len()) % stores.len();
            rounds[index].push(run_child(args, *job, stores[index])?);
        }
        for cost in rounds[0].first().into_iter().flat_map(Map::keys) {
            let median_of = |index: usize| {
                median(rounds[index].iter().filter_map(|it| it.get(cost)?.as_f64()).collect())
            };
            let own = median_of(0).unwrap_or(f64::NAN);
            let peer = |index| {
                median_of(index).map_or("|".into(), |it| format!("{it:.2} | {:.2}", own / it))
            };
            println!("| {} | {cost} | {own:.2} | {} | {} |", name(job), peer(1), peer(2));
        }
    }
    Ok(())
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

fn run_child(args: &JobsArgs, job: Job, store: Store) -> Result<Map<String, Value>> {
    let dir = &args.dir;
    fs::create_dir(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let child = Command::new(std::env::current_exe()?)
        .args(["jobs", "--job", &name(&job), "--store", &name(&store)])
        .args(["--scale", &args.scale.to_string(), "--dir"])
        .arg(dir)
        .stderr(Stdio::inherit())
        .output();
    fs::remove_dir_all(dir)?;
    let costs = serde_json::from_slice(&child?.stdout);
    Ok(costs.map_err(|_| format!("{} failed on {}", name(&job), name(&store)))?)
}

fn measure_once(job: Job, store: Store, run: &Run<'_>) -> Result<()> {
    let costs = match (store, job) {
        (Store::Corelog, _) => corelog::measure(job, run)?,
        (Store::Sqlite, _) => sqlite::measure(job, run)?,
        (Store::RawRead, Job::PointRead) => raw_read::measure(run)?,
        (Store::RawRead, _) => Costs::new(),
    };
    println!("{}", Value::from_iter(costs));
    Ok(())
}

impl Run<'_> {
    fn scaled(&self, count: u64) -> u64 {
        (count * self.scale / 100).max(1)
    }

    /// The number of messages among which point reads choose, in batches of ten.
    fn point_read_messages(&self) -> u64 {
        10 * self.scaled(100_000)
    }

    /// Calls `read` with random offsets, which are the same for every store.
    fn time_point_reads(&self, mut read: impl FnMut(u64) -> Result<()>) -> Result<Costs> {
        let count = self.scaled(2_000);
        let bytes_before = bytes_read_from_devices()?;
        let mut random = 1u64;
        let us = mean_us(count, |_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            read((random >> 33) % self.point_read_messages())
        })?;
        let kib = (bytes_read_from_devices()? - bytes_before) as f64 / 1024.0 / count as f64;
        Ok(vec![("us per read", us), ("KiB from the device per read", kib)])
    }

    /// Returns the time and the CPU time of `create`, in ms for each of its `count` topics.
    fn time_creations(&self, count: u64, create: impl FnOnce() -> Result<()>) -> Result<[f64; 2]> {
        let before = UsageSnapshot::now(self.dir);
        let ms = elapsed_ms(create)?;
        let cpu_ms = before.usage_until(UsageSnapshot::now(self.dir)).cpu_s * 1e3;
        Ok([ms, cpu_ms].map(|ms| ms / count as f64))
    }

    fn disk_mib(&self) -> f64 {
        allocated_bytes(self.dir) as f64 / MIB
    }

    /// Measures the disk space before and after `close`.
    fn disk_costs(&self, close: impl FnOnce() -> Result<()>) -> Result<Costs> {
        let open = self.disk_mib();
        close()?;
        Ok(vec![("MiB on disk", open), ("MiB on disk after closing", self.disk_mib())])
    }
}

fn elapsed_ms(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

fn mean_us(count: u64, step: impl FnMut(u64) -> Result<()>) -> Result<f64> {
    Ok(elapsed_ms(|| (0..count).try_for_each(step))? * 1e3 / count as f64)
}

fn require(is_met: bool, what: &str) -> Result<()> {
    if is_met { Ok(()) } else { Err(format!("expected that {what}").into()) }
}
