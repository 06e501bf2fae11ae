//! Compares Corelog with other embedded logs. All get the same data and give the same durability
//! guarantee, and they run one after another, each in its own process.
//!
//! `peers run` starts a child process for each log in each round (`rounds`). The child appends,
//! reads everything back and verifies it (`child`). The medians become one table per workload class
//! (`table`). A workload class is a durability guarantee with a number of producers (`workload`).
//! Classes are never mixed, because the guarantee determines the cost of an append.
//!
//! `peers jobs` measures whole jobs instead, and compares them with SQLite (`jobs`).

mod args;
mod child;
mod jobs;
mod logs;
mod producer;
mod resource_usage;
mod rounds;
mod table;
#[cfg(test)]
mod tests;
mod workload;

use std::process::ExitCode;

use clap::Parser;

/// Any error. It is only printed, never matched on.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let done = match args::Cli::parse().command {
        args::Command::Run(args) => rounds::run_comparison(&args),
        args::Command::Jobs(args) => jobs::run(&args),
        args::Command::Child(args) => child::measure_log_once(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peers: {error}");
            ExitCode::FAILURE
        }
    }
}
