//! Runs the programs on one data directory and bucket, and keeps a transcript of their output.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};

use crate::client::{Client, PASSWORD};
use crate::observe::{get, scrape, until};
use crate::requests::{Log, TOPICS_PER_STREAM};

pub(crate) const SEAL: &str = "--tier-seal-after 1ms";
pub(crate) const EVICT: &str = "--tier-local-bytes 0";
pub(crate) const JOURNAL: &str = "--journal --journal-bytes 256KiB";

const COMMON: &str = "--listen 127.0.0.1:0 --metrics 127.0.0.1:0 --shards 1 \
                      --failed-logins 10000 --engine-registered-bytes 64KiB";

#[derive(Clone)]
pub(crate) struct Node {
    /// The directory of the programs.
    pub(crate) bin: PathBuf,
    /// The parent of the data directory and the bucket.
    pub(crate) root: PathBuf,
    pub(crate) data: PathBuf,
    /// Options of every broker command.
    pub(crate) flags: Vec<&'static str>,
    pub(crate) sets_password: bool,
}

/// A process that is killed when it is dropped.
struct Process {
    child: Child,
    transcript: PathBuf,
    output_at: usize,
}

pub(crate) struct Broker {
    process: Process,
    listen: SocketAddr,
    http: SocketAddr,
}

impl Node {
    pub(crate) fn new(root: PathBuf) -> Node {
        let built = Path::new(env!("CARGO_BIN_EXE_corelog-broker")).parent().unwrap();
        let bin = crate::settings::setting("CORELOG_BIN").unwrap_or(built.to_owned());
        fs::create_dir_all(&root).unwrap();
        Node { bin, data: root.join("data"), root, flags: Vec::new(), sets_password: false }
    }

    pub(crate) fn bucket(&self) -> PathBuf {
        self.root.join("bucket")
    }

    pub(crate) fn partition(&self, (topic, partition): Log) -> PathBuf {
        let (stream, topic) = (topic / TOPICS_PER_STREAM, topic % TOPICS_PER_STREAM);
        self.data.join(format!("streams/{stream}/topics/{topic}/partitions/{partition}"))
    }

    pub(crate) fn transcript(&self) -> PathBuf {
        self.root.with_extension("txt")
    }

    /// Adds a line to the transcript and returns the file.
    pub(crate) fn note(&self, line: &str) -> File {
        let mut file = File::options().append(true).create(true).open(self.transcript()).unwrap();
        file.write_all(format!("# {line}\n").as_bytes()).unwrap();
        file
    }

    /// Starts the broker. Returns its output if it refuses to start.
    pub(crate) fn start(&self, flags: &[&str]) -> Result<Broker, String> {
        let mut process = self.spawn_broker(flags);
        until("started", || process.has_exited() || process.address("listening on ").is_some());
        match (process.address("listening on "), process.address("metrics on ")) {
            (Some(listen), Some(http)) => Ok(Broker { process, listen, http }),
            _ => Err(process.finish().unwrap_err()),
        }
    }

    /// Runs a command of the broker. Returns its output if it fails.
    pub(crate) fn run(&self, flags: &str) -> Result<(), String> {
        self.spawn_broker(&[flags]).finish()
    }

    /// Runs a command of the inspector. Returns its output if it fails.
    pub(crate) fn dump(&self, args: &str, path: &Path) -> Result<(), String> {
        let mut command = Command::new(self.bin.join("corelog-dump"));
        self.spawn(command.args(args.split(' ')).arg(path)).finish()
    }

    fn spawn_broker(&self, flags: &[&str]) -> Process {
        let mut command = Command::new(self.bin.join("corelog-broker"));
        command.env_clear().envs(self.sets_password.then_some(("CORELOG_ROOT_PASSWORD", PASSWORD)));
        command.arg("--data").arg(&self.data).arg("--tier").arg(self.bucket());
        self.spawn(command.args([&[COMMON], &self.flags[..], flags].concat().join(" ").split(' ')))
    }

    fn spawn(&self, command: &mut Command) -> Process {
        let output = self.note(&format!("{command:?}").replace('"', ""));
        let output_at = output.metadata().unwrap().len() as usize;
        let child = command.stdout(output.try_clone().unwrap()).stderr(output).spawn();
        let child = child.unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        Process { child, transcript: self.transcript(), output_at }
    }
}

impl Process {
    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.transcript).unwrap()[self.output_at..]).into_owned()
    }

    fn address(&self, label: &str) -> Option<SocketAddr> {
        self.output().split_once(label)?.1.split_once('\n')?.0.parse().ok()
    }

    fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    fn finish(mut self) -> Result<(), String> {
        until("exited", || self.has_exited());
        let (status, output) = (self.child.wait().unwrap(), self.output());
        assert!(matches!(status.code(), Some(0..=3)), "a program crashed: {status}");
        assert!(!output.contains("_panicked"), "a task panicked");
        if status.success() { Ok(()) } else { Err(output) }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Broker {
    pub(crate) fn log_in(&self, secret: &[&str]) -> Option<Client> {
        let mut client = Client::connect(self.listen);
        client.accepts(secret).then_some(client)
    }

    pub(crate) fn root(&self) -> Option<Client> {
        self.log_in(&["iggy", PASSWORD])
    }

    pub(crate) fn output(&self) -> String {
        self.process.output()
    }

    pub(crate) fn metric(&self, name: &str) -> f64 {
        let text = scrape(self.http);
        let line = text.split_once(&format!("\ncorelog_{name}")).unwrap().1.lines().next();
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    }

    /// Checks that the broker is ready and owns its bucket.
    pub(crate) fn ready(&self) -> Result<(), String> {
        match get(self.http, "/ready") {
            (200, _) if self.metric("tier_catalog_current") == 1.0 => Ok(()),
            (200, _) => Err("the bucket's catalog is not current".to_owned()),
            (_, reasons) => Err(format!("/ready: {reasons}")),
        }
    }

    /// Stops the broker. Returns its output if it exits with an error.
    pub(crate) fn stop(self) -> Result<(), String> {
        kill_process(Pid::from_child(&self.process.child), Signal::TERM).unwrap();
        self.process.finish()
    }
}
