//! The micro-benchmarks in one executable. Each runs in a process of its own.
//!
//! `cargo bench -p corelog-bench --bench micro -- [NAME..] [FLAGS..]` measures the named benchmarks, or all. A test runner
//! gets a quick run of each benchmark that matches its filter.

mod allocations;
mod blocking_appends;
mod cross_shard_requests;
mod durable;
mod journal;
mod long_polls;
mod partitions;
mod scans;
mod tail_buffer_polls;

use std::env;
use std::process::{Command, ExitCode};

use corelog_bench::micro::BenchAlloc;

#[global_allocator]
static ALLOCATOR: BenchAlloc = BenchAlloc;

type EntryPoint = fn() -> ExitCode;

const BENCHMARKS: [(&str, EntryPoint); 9] = [
    ("allocations", allocations::main),
    ("blocking", blocking_appends::main),
    ("durable", durable::main),
    ("hop", cross_shard_requests::main),
    ("journal", journal::main),
    ("memory", tail_buffer_polls::main),
    ("partitions", partitions::main),
    ("scan", scans::main),
    ("waits", long_polls::main),
];

/// The environment variable that selects the benchmark in a child process and in its descendants.
const BENCHMARK_NAME_ENV_VAR: &str = "CORELOG_MICRO";

fn main() -> ExitCode {
    let child = env::var(BENCHMARK_NAME_ENV_VAR).unwrap_or_default();
    if let Some((_, main)) = BENCHMARKS.iter().find(|(name, _)| *name == child) {
        return main();
    }
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let all = BENCHMARKS.map(|(name, _)| name);
    if args.contains(&"--list") {
        if !args.contains(&"--ignored") {
            println!("{}", all.map(|name| format!("{name}: test")).join("\n"));
        }
        return ExitCode::SUCCESS;
    }
    if !args.contains(&"--bench") {
        let filters: Vec<_> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
        let matches =
            |name: &&str| filters.is_empty() || filters.iter().any(|it| name.contains(*it));
        return run_in_child_processes(all.into_iter().filter(matches), &["--quick"]);
    }
    let (names, flags) = args.split_at(args.iter().take_while(|arg| !arg.starts_with('-')).count());
    if let Some(unknown) = names.iter().find(|name| !all.contains(name)) {
        eprintln!("there is no benchmark {unknown:?}; choose from: {}", all.join(", "));
        return ExitCode::from(2);
    }
    run_in_child_processes(
        all.into_iter().filter(|name| names.is_empty() || names.contains(name)),
        flags,
    )
}

fn run_in_child_processes(names: impl Iterator<Item = &'static str>, flags: &[&str]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for name in names {
        let mut command = Command::new(env::current_exe().expect("the executable has a path"));
        let status = command
            .env(BENCHMARK_NAME_ENV_VAR, name)
            .args(flags)
            .status()
            .expect("the executable starts");
        if !status.success() {
            eprintln!("{name} failed: {status}");
            code = ExitCode::FAILURE;
        }
    }
    code
}
