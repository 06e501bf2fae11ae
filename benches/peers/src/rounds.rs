//! Starts a child process for each log in each round. The order rotates, so that drift in the
//! disk's speed affects all logs alike. Two more children per log only append, while `perf` counts
//! their system calls.

use std::fs;
use std::path::Path;
use std::process::Command;

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::BoxError;
use crate::args::RunArgs;
use crate::logs::LogKind;
use crate::resource_usage::has_ext4_journal;
use crate::table::{self, Row};
use crate::workload::{WorkloadClass, WorkloadSize};

/// Measures the selected classes and logs, and prints the tables.
pub(crate) fn run_comparison(args: &RunArgs) -> Result<(), BoxError> {
    if args.dir.exists() && fs::read_dir(&args.dir)?.next().is_some() {
        return Err(format!("{} is not empty: name another --dir", args.dir.display()).into());
    }
    let mut classes = selected_or_all(&args.classes);
    let is_spread = args.size.partitions.is_some();
    if args.classes.is_empty() {
        classes.retain(|class| (*class == WorkloadClass::DurableSpread) == is_spread);
    } else if is_spread && !classes.contains(&WorkloadClass::DurableSpread) {
        return Err("--partitions applies only to --class durable-spread; omit one of them".into());
    }
    fs::create_dir_all(&args.dir)?;
    if has_ext4_journal(&args.dir) == Some(false) {
        println!("This ext4 has no journal, which makes metadata updates cheap for every log.");
    }
    let mut tables = Vec::new();
    for class in classes {
        let logs: Vec<LogKind> =
            selected_or_all(&args.logs).into_iter().filter(|log| log.supports(class)).collect();
        let rows = measure(args, class, &logs)?;
        print!("{}", table::render_markdown(class, class.workload(args.size), &rows));
        tables.push(json!({
            "class": class.to_string(),
            "partitions": (class == WorkloadClass::DurableSpread).then(|| class.workload(args.size).record_sequence_count),
            "journal_bytes": class.workload(args.size).journal_bytes,
            "rows": rows.iter().map(Row::to_json).collect::<Vec<_>>(),
        }));
    }
    if let Some(path) = &args.json {
        let all = json!({ "schema": 1, "rounds": args.rounds, "scale": args.size.scale,
                          "machine": describe_machine(&args.dir), "classes": tables });
        fs::write(path, format!("{all:#}\n"))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    }
    fs::remove_dir(&args.dir)?;
    Ok(())
}

fn selected_or_all<T: ValueEnum + Clone>(selected: &[T]) -> Vec<T> {
    if selected.is_empty() { T::value_variants().to_vec() } else { selected.to_vec() }
}

fn measure(args: &RunArgs, class: WorkloadClass, logs: &[LogKind]) -> Result<Vec<Row>, BoxError> {
    let mut rows: Vec<Row> = logs.iter().map(|log| Row::new(*log)).collect();
    for round in 0..args.rounds as usize {
        for turn in 0..rows.len() {
            let at = (turn + round) % logs.len();
            let measured = run_child(args, class, logs[at], false)?;
            rows[at].add_round(measured);
        }
    }
    for row in &mut rows {
        row.syscalls_per_batch = syscalls_per_batch(args, class, row.log)?;
    }
    Ok(rows)
}

/// Flushes the file system, runs one child in a new directory, and returns the JSON that it
/// printed.
fn run_child(
    args: &RunArgs,
    class: WorkloadClass,
    log: LogKind,
    append_only: bool,
) -> Result<Value, BoxError> {
    let dir = args.dir.join("log");
    let program = std::env::current_exe()?;
    let mut command = Command::new(program);
    command.args(child_arguments(args, class, log, &dir, append_only));
    let printed = run_and_clean_up(&mut command, &dir, log)?;
    Ok(serde_json::from_str(printed.trim())?)
}

fn child_arguments(
    args: &RunArgs,
    class: WorkloadClass,
    log: LogKind,
    dir: &Path,
    append_only: bool,
) -> Vec<String> {
    let value = log.to_possible_value().expect("no log is hidden");
    let mut arguments = vec![
        "child".to_owned(),
        format!("--log={}", value.get_name()),
        format!("--class={class}"),
        format!("--dir={}", dir.display()),
        format!("--scale={}", args.size.scale),
        format!("--journal-mib={}", args.size.journal_mib),
    ];
    arguments.extend(args.size.partitions.map(|partitions| format!("--partitions={partitions}")));
    arguments.extend(append_only.then(|| "--append-only".to_owned()));
    arguments
}

fn run_and_clean_up(command: &mut Command, dir: &Path, log: LogKind) -> Result<String, BoxError> {
    let parent = dir.parent().expect("the log directory has a parent");
    rustix::fs::syncfs(fs::File::open(parent)?)?;
    command.env("WALRUS_QUIET", "1").env("WALRUS_DATA_DIR", dir);
    let output = command.output()?;
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{}: {}: {stderr}", log.name(), output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the system calls per batch, or `None` if `perf` is unavailable. To exclude startup and
/// shutdown, it subtracts the system calls of a child that appends almost nothing.
fn syscalls_per_batch(
    args: &RunArgs,
    class: WorkloadClass,
    log: LogKind,
) -> Result<Option<f64>, BoxError> {
    let least = RunArgs { size: WorkloadSize { scale: 1, ..args.size }, ..args.clone() };
    let all = count_syscalls(args, class, log)?;
    let minimal = count_syscalls(&least, class, log)?;
    Ok(all.zip(minimal).and_then(|((calls, batches), (startup_calls, fewest))| {
        let more = batches - fewest;
        (more > 0.0).then(|| (calls - startup_calls).max(0.0) / more)
    }))
}

/// Runs an append-only child under `perf`, and returns its numbers of system calls and batches.
fn count_syscalls(
    args: &RunArgs,
    class: WorkloadClass,
    log: LogKind,
) -> Result<Option<(f64, f64)>, BoxError> {
    let dir = args.dir.join("log");
    let perf_output = args.dir.join("perf");
    let mut command = Command::new("perf");
    let event = ["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-o"];
    command.args(event).arg(&perf_output).arg("--").arg(std::env::current_exe()?);
    command.args(child_arguments(args, class, log, &dir, true));
    let done = run_and_clean_up(&mut command, &dir, log);
    let text = fs::read_to_string(&perf_output).unwrap_or_default();
    if perf_output.exists() {
        fs::remove_file(&perf_output)?;
    }
    let Ok(printed) = done else { return Ok(None) };
    let batches = serde_json::from_str::<Value>(printed.trim())?["batches"].as_f64();
    let line = text.lines().find(|line| line.contains("raw_syscalls"));
    let calls = line.and_then(|line| line.split(',').next()?.parse::<f64>().ok());
    Ok(calls.zip(batches))
}

fn describe_machine(dir: &Path) -> Value {
    let read = |path| fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let cpu = read("/proc/cpuinfo").and_then(|text| {
        let line = text.lines().find(|line| line.starts_with("model name"))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    });
    let cpus = std::thread::available_parallelism().ok().map(usize::from);
    json!({ "cpu": cpu, "cpus": cpus, "kernel": read("/proc/sys/kernel/osrelease"),
            "ext4_journal": has_ext4_journal(dir) })
}
