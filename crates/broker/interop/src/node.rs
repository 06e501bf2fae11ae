//! One process of a cluster, which keeps its directory, addresses and log across restarts.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use crate::{PASSWORD, Port, wait_for};

/// The longest that a start or a graceful stop may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// A node; its process is killed when this is dropped.
pub struct Node {
    /// Its data directory.
    pub data: PathBuf,
    /// What all its processes have printed.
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
    process: Option<Child>,
    /// Where the current process's part of the log begins.
    log_start: usize,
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
            log_start: 0,
        }
    }

    /// Starts its process with `more` options. The process does not outlive the calling thread.
    ///
    /// # Panics
    /// When it is running, or the program cannot be run.
    pub fn spawn(&mut self, more: &[&str]) {
        assert!(self.process.is_none(), "the node is running");
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        self.log_start = log.metadata().unwrap().len() as usize;
        let mut command = Command::new(&self.program);
        command.arg("--data").arg(&self.data).args(&self.args).args(more).envs(self.env.clone());
        command.args(["--listen", &self.client.address(), "--metrics", &self.metrics.address()]);
        command.env("CORELOG_ROOT_PASSWORD", PASSWORD).stdout(log.try_clone().unwrap()).stderr(log);
        // SAFETY: the closure makes one system call, which is allowed between fork and exec.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong);
                Ok(())
            });
        }
        self.process = Some(command.spawn().unwrap());
    }

    /// Waits until its process listens.
    ///
    /// # Errors
    /// It ended, or took too long.
    pub fn listening(&mut self) -> Result<(), String> {
        let what = format!("the start in {}", self.log.display());
        wait_for(&what, PATIENCE, || match self.alive() {
            Ok(()) => self.output().contains("listening on ").then_some(Ok(())),
            ended => Some(ended),
        })?
    }

    /// What its current or last process has printed.
    pub fn output(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(log.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Its process, unless it has been killed or stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Checks that its process has not ended by itself.
    ///
    /// # Errors
    /// It has.
    pub fn alive(&mut self) -> Result<(), String> {
        self.ended().map_or(Ok(()), |status| Err(self.describe(status)))
    }

    /// Sends a signal to its process, if there is one.
    pub fn signal(&self, signal: i32) {
        if let Some(pid) = self.pid() {
            // SAFETY: no memory is passed. The child has not been reaped, so the id is still its.
            unsafe { libc::kill(pid as libc::pid_t, signal) };
        }
    }

    /// Kills its process, if there is one, and waits for its end.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // Dead already is as good.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Waits for the end of a process that has been sent SIGTERM.
    ///
    /// # Errors
    /// It failed, or took too long.
    pub fn stopped(&mut self) -> Result<(), String> {
        let what = format!("the graceful stop in {}", self.log.display());
        let status = wait_for(&what, PATIENCE, || self.ended())?;
        if status.success() { Ok(()) } else { Err(self.describe(status)) }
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

    fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        Some(status)
    }

    fn describe(&self, status: ExitStatus) -> String {
        let output = self.output();
        let last = output.lines().last().unwrap_or_default();
        format!("the process of {} ended with {status}: {last}", self.log.display())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
