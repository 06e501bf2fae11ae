//! Broker processes that keep their addresses across restarts.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::client::Client;
use crate::observe::{get, scrape, until};
use crate::process::{Program, signal};
use crate::running::PASSWORD;

/// Twice the default, because most tests expect the leader to keep its lease on an overloaded machine.
const ELECTION_TIMEOUT: &str = "3s";

static HOSTS: AtomicU8 = AtomicU8::new(1);

pub(crate) struct Nodes {
    running: [Option<Program>; 5],
    /// For every node that starts from now on.
    pub(crate) options: Vec<&'static str>,
    /// The offset of each node's client and peer ports.
    pub(crate) ports: [usize; 5],
    /// A loopback address of its own, so that fixed ports collide with nothing.
    host: String,
    dir: TempDir,
}

impl Nodes {
    pub(crate) fn new() -> Nodes {
        let [low, high, ..] = std::process::id().to_le_bytes();
        let host = format!("127.{}.{low}.{}", high | 1, HOSTS.fetch_add(1, Ordering::Relaxed));
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        // As an editor on Windows saves it. Commands use the other file.
        fs::write(dir.path().join("secret"), "\u{feff}a secret of the tests\r\n").unwrap();
        fs::write(dir.path().join("plain"), "a secret of the tests").unwrap();
        Nodes {
            running: Default::default(),
            options: Vec::new(),
            ports: [0, 1, 2, 3, 4],
            host,
            dir,
        }
    }

    /// Three voters. Node 0 leads, and has what it had before.
    pub(crate) fn form(&mut self) {
        (0..3).for_each(|node| self.start(node));
        self.command(0, &["init"]).unwrap();
        self.command(0, &["add", &self.peer(1)]).unwrap();
        self.command(1, &["add", &self.peer(2)]).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        format!("{}:{}", self.host, 18090 + self.ports[node]).parse().unwrap()
    }

    pub(crate) fn peer(&self, node: usize) -> String {
        format!("{}:{}", self.host, 18100 + self.ports[node])
    }

    pub(crate) fn metrics(&self, node: usize) -> SocketAddr {
        format!("{}:{}", self.host, 18110 + node).parse().unwrap()
    }

    pub(crate) fn program(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-broker"));
        command.current_dir(self.dir.path()).env("CORELOG_ROOT_PASSWORD", PASSWORD).args(args);
        command
    }

    /// Starts a broker on the directory that is named after `node`, with only these `args`.
    pub(crate) fn start_with(&mut self, node: usize, args: &[&str]) {
        let (listen, metrics) = (self.address(node).to_string(), self.metrics(node).to_string());
        let mut command = self.program(&[
            "--data",
            &node.to_string(),
            "--listen",
            &listen,
            "--metrics",
            &metrics,
        ]);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path(&format!("{node}.log")))
            .unwrap();
        command
            .env("CORELOG_CLUSTER_ELECTION_TIMEOUT", ELECTION_TIMEOUT)
            .args(["--shards", &(1 + node % 2).to_string()])
            .args(args)
            .stdout(Stdio::null())
            .stderr(log);
        self.running[node] = Some(Program(command.spawn().unwrap()));
        until("bound", || std::net::TcpStream::connect(&metrics).is_ok());
        assert_eq!(get(self.metrics(node), "/health").0, 200);
        until("started", || get(self.metrics(node), "/serving").0 == 200);
    }

    pub(crate) fn start(&mut self, node: usize) {
        let (peer, options) = (self.peer(node), self.options.clone());
        let cluster = ["--cluster-listen", &peer, "--cluster-secret-file", "secret"];
        self.start_with(node, &[&cluster, &options[..]].concat());
    }

    /// Waits until all running nodes are ready and have applied the same entries.
    pub(crate) fn settle(&self) {
        // Nodes publish their status every 20 ms, and an older one may agree by chance.
        std::thread::sleep(std::time::Duration::from_millis(100));
        until("settled", || {
            let applied = |node| self.metric(node, "corelog_broker_cluster_applied_index");
            let last = self.up().map(applied).max();
            self.up().all(|node| self.ready(node).0 == 200 && Some(applied(node)) == last)
        });
    }

    /// Restarts leaders until `node` is one.
    pub(crate) fn make_leader(&mut self, node: usize) {
        loop {
            self.settle();
            let leader = self.leader();
            if leader == node {
                return;
            }
            let other = 3 - leader - node;
            self.stop(other);
            self.stop(leader);
            self.start(other);
            self.leader();
            self.start(leader);
        }
    }

    pub(crate) fn metric(&self, node: usize, name: &str) -> u64 {
        let metrics = scrape(self.metrics(node));
        let values = metrics.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        values.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    fn up(&self) -> impl Iterator<Item = usize> {
        (0..self.running.len()).filter(|node| self.running[*node].is_some())
    }

    pub(crate) fn process(&self, node: usize) -> &Program {
        self.running[node].as_ref().unwrap()
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.running[node] = None;
    }

    pub(crate) fn stop(&mut self, node: usize) {
        signal(self.process(node), Signal::TERM);
        assert!(self.running[node].take().unwrap().0.wait().unwrap().success());
    }

    /// Standard output after success, and standard error otherwise.
    pub(crate) fn run(&self, args: &[&str]) -> Result<String, String> {
        let output = self.program(args).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    pub(crate) fn command(&self, node: usize, words: &[&str]) -> Result<String, String> {
        let target =
            ["--cluster-listen", &self.peer(node), "--cluster-secret-file", "plain", "--cluster"];
        self.run(&[&target, words].concat())
    }

    pub(crate) fn ready(&self, node: usize) -> (u16, String) {
        get(self.metrics(node), "/ready")
    }

    /// Waits until one of the running nodes serves.
    pub(crate) fn leader(&self) -> usize {
        let mut leader = None;
        until("a leader", || {
            let leads = |node: &usize| matches!(self.ready(*node), (200, body) if body.contains("role: leader"));
            leader = self.up().find(leads);
            leader.is_some()
        });
        leader.unwrap()
    }

    pub(crate) fn log_in(&self, node: usize) -> Client {
        let mut client = Client::connect(self.address(node));
        client.log_in(PASSWORD).done();
        client
    }

    pub(crate) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.path(&format!("{node}.log"))).unwrap()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in (0..self.running.len()).filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.path(&format!("{node}.log"))).unwrap_or_default();
            log.lines().for_each(|line| eprintln!("{node}: {line}"));
        }
    }
}
