//! Runs an engine in a child process, for measurements that need a kill, crash recovery or separate
//! resource limits.
//!
//! The child is the benchmark's own executable with different flags. It reports each measurement as
//! a line `NAME VALUE` on its standard output. When it is ready to be killed, it reports that and
//! waits.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, ExitCode, Stdio};

use super::{Failed, Options, apply_global_options};

/// The line that the child prints when it is ready to be killed.
const READY_FOR_KILL_LINE: &str = "ready";

/// The named values that a child process reported, in order.
pub type Told = Vec<(String, f64)>;

/// The `main` of a measured child process. `what` describes its task in error messages.
pub fn be_measured(
    options: &Options,
    what: impl Display,
    work: impl FnOnce() -> Result<(), Failed>,
) -> ExitCode {
    apply_global_options(options);
    match work() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{what}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Reports a named value to the parent process.
pub fn say(name: &str, value: f64) {
    println!("{name} {value}");
}

/// Returns the value named `name`, if the child reported it.
pub fn find(reported: &Told, name: &str) -> Option<f64> {
    reported.iter().find(|(reported, _)| reported == name).map(|(_, value)| *value)
}

/// Reports that this child is ready to be killed, and waits. Returns only if the parent process has
/// died.
pub fn await_kill() -> Result<(), Failed> {
    println!("{READY_FOR_KILL_LINE}");
    io::stdout().flush()?;
    io::stdin().read_line(&mut String::new())?;
    Ok(())
}

/// Returns a command that runs this executable again with the same runtime and allocator.
pub fn program(options: &Options) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--runtime").arg(options.runtime.name());
    if options.system_alloc {
        command.arg("--system-alloc");
    }
    Ok(command)
}

/// Runs a child process and returns the values that it reported. Kills the child if it waits to be
/// killed; otherwise it must exit successfully.
pub fn observe(mut command: Command) -> Result<Told, Failed> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut child = KillOnDrop(child);
    let stdout = child.0.stdout.take().expect("piped");
    let mut measurements = Told::new();
    let mut is_killed = false;
    for line in BufReader::new(stdout).lines() {
        let line = line?;
        match line.split_once(' ') {
            Some((name, value)) => measurements.push((name.to_owned(), value.parse()?)),
            None if line == READY_FOR_KILL_LINE => {
                child.0.kill()?;
                is_killed = true;
            }
            None => {
                return Err(format!("unexpected output from the measured process: `{line}`").into());
            }
        }
    }
    let status = child.0.wait()?;
    match is_killed || status.success() {
        true => Ok(measurements),
        false => Err(format!("the measured process ended with {status}").into()),
    }
}

/// Kills the child on drop, because an orphan would keep its files open.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_script_and_collect_measurements(script: &str) -> Result<Told, Failed> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(script);
        observe(command)
    }

    #[test]
    fn measurements_printed_by_a_child_are_collected_and_it_is_killed_when_it_prints_ready() {
        let measurements = run_script_and_collect_measurements(
            "echo a 1.5; echo b 2; echo ready; read never; echo c 3",
        )
        .unwrap();
        assert_eq!(measurements, [("a".to_owned(), 1.5), ("b".to_owned(), 2.0)]);
        assert_eq!(run_script_and_collect_measurements("true").unwrap(), []);
    }

    #[test]
    fn a_failing_child_or_malformed_output_is_an_error() {
        for (script, words) in [
            ("echo a 1; exit 3", "exit status: 3"),
            ("echo nonsense; read never", "`nonsense`"),
            ("echo a b; read never", "invalid float"),
        ] {
            let error = run_script_and_collect_measurements(script).unwrap_err().to_string();
            assert!(error.contains(words), "{script}: {error}");
        }
    }
}
