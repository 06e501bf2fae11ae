//! Runs a command under a seccomp filter that denies io_uring.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use clap::Parser;

/// Runs a command under a seccomp filter that denies io_uring
#[derive(Parser)]
struct Args {
    /// The error of the denied system calls
    #[arg(value_parser = ["EPERM", "ENOSYS"])]
    error: String,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

fn main() -> ExitCode {
    let Args { error, command } = Args::parse();
    let errno = if error == "EPERM" { libc::EPERM } else { libc::ENOSYS };
    let exec = || Command::new(&command[0]).args(&command[1..]).exec();
    eprintln!("cannot run {:?}: {}", command[0], corelog_testkit::without_io_uring(errno, exec));
    ExitCode::from(127)
}
