//! One process of a cluster, which keeps its directory, addresses and log across restarts.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use corelog_testkit::broker::{Launcher, Process, Signal};

use crate::{PASSWORD, Port, wait_for};

/// The longest that a start or a graceful stop may take.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A node; its process is killed when this is dropped.
pub struct Node {
    /// Its data directory.
    pub data: PathBuf,
    /// The log of all its processes.
    pub log: PathBuf,
    /// Options besides its directory and addresses.
    pub args: Vec<String>,
    /// Environment variables of its processes.
    pub env: Vec<(&'static str, String)>,
    /// Its port for clients.
    pub client: Port,
    /// Its port for peers.
    pub peer: Port,
    /// The address that peers dial.
    pub advertised: String,
    metrics: Port,
    program: String,
    process: Option<Process>,
    /// The output of the last process that has ended.
    last_output: String,
}

impl Node {
    /// A node called `name` below `directory` that is not running.
    pub fn new(program: &str, directory: &Path, name: &str) -> Node {
        let peer = Port::reserve();
        Node {
            data: directory.join(name).join("data"),
            log: directory.join(format!("{name}.log")),
            args: Vec::new(),
            env: Vec::new(),
            client: Port::reserve(),
            advertised: peer.address(),
            peer,
            metrics: Port::reserve(),
            program: program.to_owned(),
            process: None,
            last_output: String::new(),
        }
    }

    /// Starts its process with `more` options. The process does not outlive the calling thread.
    ///
    /// # Panics
    /// When it is running, or the program cannot be run.
    pub fn spawn(&mut self, more: &[&str]) {
        assert!(self.process.is_none(), "the node is running");
        let env: Vec<_> = self.env.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let launcher = Launcher::new(&self.program)
            .under(&["setpriv", "--pdeathsig", "KILL"])
            .arg("--data")
            .arg(&self.data)
            .args(&self.args)
            .args(more)
            .args(["--listen", &self.client.address(), "--metrics", &self.metrics.address()])
            .envs(&env)
            .env("CORELOG_ROOT_PASSWORD", PASSWORD)
            .log_to(&self.log);
        self.process = Some(launcher.spawn());
    }

    /// Waits until its process listens.
    ///
    /// # Errors
    /// It ended, or took too long.
    pub fn await_listening(&mut self) -> Result<(), String> {
        let what = format!("the start in {}", self.log.display());
        wait_for(&what, START_STOP_TIMEOUT, || match self.check_alive() {
            Ok(()) => self.output().contains("listening on ").then_some(Ok(())),
            ended => Some(ended),
        })?
    }

    /// What its current or last process has printed.
    pub fn output(&self) -> String {
        self.process.as_ref().map_or_else(|| self.last_output.clone(), |it| it.stdout() + &it.log())
    }

    /// Its process, unless it has been killed or stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.pid().as_raw_pid().cast_unsigned())
    }

    /// Checks that its process has not ended by itself.
    ///
    /// # Errors
    /// It has.
    pub fn check_alive(&mut self) -> Result<(), String> {
        self.try_reap().map_or(Ok(()), |status| Err(self.describe_exit(status)))
    }

    /// Sends a signal to its process, if there is one.
    pub fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            process.signal(signal);
        }
    }

    /// Kills its process, if there is one, and waits for its end.
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            self.last_output = process.kill().text();
        }
    }

    /// Waits for the end of a process that has been sent SIGTERM.
    ///
    /// # Errors
    /// It failed, or took too long.
    pub fn await_stopped(&mut self) -> Result<(), String> {
        let what = format!("the graceful stop in {}", self.log.display());
        let status = wait_for(&what, START_STOP_TIMEOUT, || self.try_reap())?;
        if status.success() { Ok(()) } else { Err(self.describe_exit(status)) }
    }

    /// Its role, if it is ready.
    pub fn role(&self) -> Option<String> {
        let reply = self.get("/ready").filter(|reply| reply.split(' ').nth(1) == Some("200"))?;
        reply.lines().find_map(|line| line.strip_prefix("role: ")).map(str::to_owned)
    }

    /// The body of `/ready`, if it answers.
    pub fn readiness(&self) -> Option<String> {
        Some(self.get("/ready")?.split_once("\r\n\r\n")?.1.to_owned())
    }

    /// The value of `corelog_broker_cluster_NAME`, if it answers.
    pub fn metric(&self, name: &str) -> Option<u64> {
        let name = format!("corelog_broker_cluster_{name}");
        let reply = self.get("/metrics")?;
        let line = reply.lines().find(|line| line.split([' ', '{']).next() == Some(&name))?;
        line.rsplit(' ').next()?.parse::<f64>().ok().map(|value| value as u64)
    }

    /// The whole reply to an HTTP request, if it answers.
    pub fn get(&self, path: &str) -> Option<String> {
        self.pid()?;
        let mut stream = TcpStream::connect(self.metrics.address()).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).ok()?;
        Some(reply)
    }

    fn try_reap(&mut self) -> Option<ExitStatus> {
        let exit = self.process.take_if(|process| process.has_exited())?.wait();
        self.last_output = exit.text();
        Some(exit.status)
    }

    fn describe_exit(&self, status: ExitStatus) -> String {
        let output = self.output();
        let last = output.lines().last().unwrap_or_default();
        format!("the process of {} ended with {status}: {last}", self.log.display())
    }
}
