//! Launching and observing the broker executable. All tests use this module to do so.

mod http;
mod metrics;
mod process;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub use http::BrokerHttpClient;
pub use metrics::Metrics;
use process::CapturedOutput;
pub use process::{ExitedProcess, Process};
pub use rustix::process::Signal;

/// A builder for running the broker executable. The process inherits no `CORELOG_*` variable. Its
/// output goes to files, not pipes, so writing it never blocks.
///
/// The methods that run the program panic if it cannot be executed.
#[derive(Debug, Clone)]
#[must_use]
pub struct Launcher {
    /// The wrapper, if any, then the program and its arguments.
    argv: Vec<OsString>,
    /// Changes to the environment, applied in order. `None` removes the variable.
    env: Vec<(OsString, Option<OsString>)>,
    working_dir: Option<PathBuf>,
    uid: Option<u32>,
    log_path: Option<PathBuf>,
}

impl Launcher {
    /// Runs the executable at `program` without arguments.
    pub fn new(program: impl AsRef<OsStr>) -> Launcher {
        let names = std::env::vars_os().map(|(name, _)| name);
        let settings = names.filter(|name| name.as_encoded_bytes().starts_with(b"CORELOG_"));
        let env = settings.map(|name| (name, None)).collect();
        Launcher {
            argv: vec![program.as_ref().into()],
            env,
            working_dir: None,
            uid: None,
            log_path: None,
        }
    }

    /// Adds an argument.
    pub fn arg(self, arg: impl AsRef<OsStr>) -> Launcher {
        self.args([arg])
    }

    /// Adds arguments.
    pub fn args(mut self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Launcher {
        self.argv.extend(args.into_iter().map(|arg| arg.as_ref().into()));
        self
    }

    /// Splits `flags` at white space and adds the pieces as arguments.
    pub fn flags(self, flags: &str) -> Launcher {
        self.args(flags.split_whitespace())
    }

    /// Sets the variables that correspond to the options in `flags`. A command takes those that it
    /// needs, whereas it refuses a flag that it would not use.
    pub fn flags_as_variables(self, flags: &str) -> Launcher {
        flags.split("--").skip(1).fold(self, |launcher, option| {
            let mut words = option.split_whitespace();
            let name = words.next().expect("a flag has a name").replace('-', "_").to_uppercase();
            launcher.env(&format!("CORELOG_{name}"), words.next().unwrap_or("true"))
        })
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Launcher {
        self.env.push((name.into(), Some(value.as_ref().into())));
        self
    }

    /// Sets environment variables.
    pub fn envs(self, variables: &[(&str, &str)]) -> Launcher {
        variables.iter().fold(self, |launcher, (name, value)| launcher.env(name, value))
    }

    /// Removes an environment variable.
    pub fn env_remove(mut self, name: &str) -> Launcher {
        self.env.push((name.into(), None));
        self
    }

    /// Sets the working directory.
    pub fn working_dir(self, dir: impl AsRef<Path>) -> Launcher {
        Launcher { working_dir: Some(dir.as_ref().into()), ..self }
    }

    /// Sets the user and group id, which requires root.
    pub fn run_as_uid(self, id: u32) -> Launcher {
        Launcher { uid: Some(id), ..self }
    }

    /// Appends standard error to the file at `path`, which thus holds the log across restarts.
    pub fn log_to(self, path: impl AsRef<Path>) -> Launcher {
        Launcher { log_path: Some(path.as_ref().into()), ..self }
    }

    /// Puts `wrapper` before the command. It must `exec` the rest, so that signals reach the program.
    pub fn with_wrapper_command(mut self, wrapper: &[&str]) -> Launcher {
        self.argv.splice(..0, wrapper.iter().map(OsString::from));
        self
    }

    /// Runs the shell command `script`, such as `ulimit -n 100`, in the process before the program.
    pub fn with_shell_setup(self, script: &str) -> Launcher {
        self.with_wrapper_command(&["sh", "-c", &format!("{script} && exec \"$@\""), "sh"])
    }

    /// Starts the program and does not wait.
    pub fn spawn(&self) -> Process {
        let log = match &self.log_path {
            Some(path) => {
                let file = File::options().read(true).append(true).create(true).open(path);
                CapturedOutput::starting_at_end_of(file.expect("the log file opens"))
            }
            None => CapturedOutput::in_memory(),
        };
        let stdout = CapturedOutput::in_memory();
        let mut command = Command::new(&self.argv[0]);
        command.args(&self.argv[1..]);
        command.stdin(Stdio::null()).stdout(stdout.writer()).stderr(log.writer());
        for (name, value) in &self.env {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(dir) = &self.working_dir {
            command.current_dir(dir);
        }
        if let Some(id) = self.uid {
            command.uid(id).gid(id);
        }
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {self}: {error}"));
        Process::new(self.to_string(), child, stdout, log)
    }

    /// Starts a broker and waits until it listens.
    ///
    /// # Panics
    /// If it exits instead.
    #[track_caller]
    pub fn start(&self) -> Process {
        match self.try_start() {
            Ok(process) => process,
            Err(exit) => panic!("the broker did not start: {exit}"),
        }
    }

    /// Like [`Launcher::start`], for a broker that may refuse to start.
    ///
    /// # Errors
    /// If it exits before it listens.
    #[track_caller]
    pub fn try_start(&self) -> Result<Process, ExitedProcess> {
        let process = self.spawn();
        if process.try_await_listening() { Ok(process) } else { Err(process.wait()) }
    }

    /// Runs the program and waits for it to exit.
    #[track_caller]
    pub fn run_to_exit(&self) -> ExitedProcess {
        self.spawn().wait()
    }
}

impl std::fmt::Display for Launcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.argv.join(OsStr::new(" ")).display().fmt(f)
    }
}
