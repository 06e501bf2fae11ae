//! One node of a cluster. It keeps its directory, addresses and log file across restarts.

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
    /// The data directory.
    pub data_dir: PathBuf,
    /// The log of all its processes.
    pub log_file: PathBuf,
    /// Command-line options other than the directory and addresses.
    pub args: Vec<String>,
    /// Environment variables for the node's process.
    pub env: Vec<(&'static str, String)>,
    /// The port for clients.
    pub client_port: Port,
    /// The port for peers.
    pub peer_port: Port,
    /// The address that peers dial.
    pub advertised_peer_address: String,
    metrics_port: Port,
    broker_executable: String,
    process: Option<Process>,
    /// The output of the last process that has ended.
    last_output: String,
}

impl Node {
    /// Prepares a node called `name` below `directory` without starting it.
    pub fn new(program: &str, directory: &Path, name: &str) -> Node {
        let peer = Port::reserve();
        Node {
            data_dir: directory.join(name).join("data"),
            log_file: directory.join(format!("{name}.log")),
            args: Vec::new(),
            env: Vec::new(),
            client_port: Port::reserve(),
            advertised_peer_address: peer.address(),
            peer_port: peer,
            metrics_port: Port::reserve(),
            broker_executable: program.to_owned(),
            process: None,
            last_output: String::new(),
        }
    }

    /// Starts the node's process with the additional options `extra_args`. The process is killed
    /// when the calling thread exits.
    ///
    /// # Panics
    /// When the node is already running, or the program cannot be run.
    pub fn spawn(&mut self, extra_args: &[&str]) {
        assert!(self.process.is_none(), "the node is running");
        let env: Vec<_> = self.env.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let launcher = Launcher::new(&self.broker_executable)
            .with_wrapper_command(&["setpriv", "--pdeathsig", "KILL"])
            .arg("--data")
            .arg(&self.data_dir)
            .args(&self.args)
            .args(extra_args)
            .args([
                "--listen",
                &self.client_port.address(),
                "--metrics",
                &self.metrics_port.address(),
            ])
            .envs(&env)
            .env("CORELOG_ROOT_PASSWORD", PASSWORD)
            .log_to(&self.log_file);
        self.process = Some(launcher.spawn());
    }

    /// Waits until the process listens.
    ///
    /// # Errors
    /// The process exited, or the wait timed out.
    pub fn await_listening(&mut self) -> Result<(), String> {
        let what = format!("the start in {}", self.log_file.display());
        wait_for(&what, START_STOP_TIMEOUT, || match self.check_alive() {
            Ok(()) => self.output().contains("listening on ").then_some(Ok(())),
            ended => Some(ended),
        })?
    }

    /// Returns the output of the current or most recent process.
    pub fn output(&self) -> String {
        self.process.as_ref().map_or_else(|| self.last_output.clone(), |it| it.stdout() + &it.log())
    }

    /// Returns the process id, unless the node has been killed or stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.pid().as_raw_pid().cast_unsigned())
    }

    /// Checks that the process has not exited unexpectedly.
    ///
    /// # Errors
    /// The process has exited.
    pub fn check_alive(&mut self) -> Result<(), String> {
        self.try_reap().map_or(Ok(()), |status| Err(self.describe_exit(status)))
    }

    /// Sends a signal to the process, if there is one.
    pub fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            process.signal(signal);
        }
    }

    /// Kills the process, if there is one, and waits for it to exit.
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            self.last_output = process.kill().combined_output();
        }
    }

    /// Waits for the process to exit after it has been sent SIGTERM.
    ///
    /// # Errors
    /// The process exited with an error, or the wait timed out.
    pub fn await_stopped(&mut self) -> Result<(), String> {
        let what = format!("the graceful stop in {}", self.log_file.display());
        let status = wait_for(&what, START_STOP_TIMEOUT, || self.try_reap())?;
        if status.success() { Ok(()) } else { Err(self.describe_exit(status)) }
    }

    /// Returns the node's role, if the node is ready.
    pub fn role_if_ready(&self) -> Option<String> {
        let reply =
            self.http_get("/ready").filter(|reply| reply.split(' ').nth(1) == Some("200"))?;
        reply.lines().find_map(|line| line.strip_prefix("role: ")).map(str::to_owned)
    }

    /// Returns the body of `/ready`, if the node responds.
    pub fn ready_endpoint_body(&self) -> Option<String> {
        Some(self.http_get("/ready")?.split_once("\r\n\r\n")?.1.to_owned())
    }

    /// Returns the value of `corelog_broker_cluster_NAME`, if the node responds.
    pub fn cluster_metric(&self, name: &str) -> Option<u64> {
        let name = format!("corelog_broker_cluster_{name}");
        let reply = self.http_get("/metrics")?;
        let line = reply.lines().find(|line| line.split([' ', '{']).next() == Some(&name))?;
        line.rsplit(' ').next()?.parse::<f64>().ok().map(|value| value as u64)
    }

    /// Returns the whole response to an HTTP GET of `path`, if the node responds.
    pub fn http_get(&self, path: &str) -> Option<String> {
        self.pid()?;
        let mut stream = TcpStream::connect(self.metrics_port.address()).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).ok()?;
        Some(reply)
    }

    fn try_reap(&mut self) -> Option<ExitStatus> {
        let exit = self.process.take_if(|process| process.has_exited())?.wait();
        self.last_output = exit.combined_output();
        Some(exit.status)
    }

    fn describe_exit(&self, status: ExitStatus) -> String {
        let output = self.output();
        let last = output.lines().last().unwrap_or_default();
        format!("the process of {} ended with {status}: {last}", self.log_file.display())
    }
}
