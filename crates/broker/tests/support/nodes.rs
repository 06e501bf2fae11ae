//! Broker processes that keep their addresses across restarts.
//!
//! They have the default election timeout, so on a loaded machine the leader may change at any
//! time. Only a sole voter is certain to lead. With more voters, send requests through
//! [`leader_client`].

pub(crate) mod leader_client;
pub(crate) mod segments;

use std::cell::Cell;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use corelog_format::names::{Entry, FILE_SYSTEM_NAMES};
use corelog_testkit::broker::{BrokerHttpClient, Launcher, Process, Signal};
use corelog_testkit::wait::until;
use tempfile::TempDir;

use crate::client::{Client, PASSWORD};
use crate::launch::{PASSWORD_VARIABLE, launcher_without_args, temp_dir};

pub(crate) struct TestCluster {
    processes: [Option<Process>; 5],
    /// Command-line options for every node that starts from now on.
    pub(crate) extra_args: Vec<&'static str>,
    pub(crate) env_vars: &'static [(&'static str, &'static str)],
    /// The number that is added to the base client and peer ports for each node.
    pub(crate) port_offsets: [usize; 5],
    /// The peer addresses that the nodes advertise, if not their own.
    pub(crate) proxy_addresses: Vec<String>,
    /// Clients log in with this instead of the root password.
    pub(crate) login_token: Option<String>,
    /// The connection that has served the last request to the leader.
    cached_leader_client: Cell<Option<Client>>,
    /// A listener that reserves an ephemeral port. The nodes' IP address is `127.x.y.1`, where `x`
    /// and `y` are the bytes of that port. No other test can get the same address, so the nodes can
    /// use fixed ports on it.
    loopback_ip_reservation: TcpListener,
    dir: TempDir,
}

impl TestCluster {
    pub(crate) fn new() -> TestCluster {
        let dir = temp_dir();
        // The nodes read the cluster secret from a file with a BOM and CRLF, as a Windows editor
        // writes it, and the admin commands from a file without them. Both must yield the same
        // secret.
        fs::write(dir.path().join("secret"), "\u{feff}a secret of the tests\r\n").unwrap();
        fs::write(dir.path().join("plain"), "a secret of the tests").unwrap();
        TestCluster {
            processes: Default::default(),
            extra_args: Vec::new(),
            env_vars: &[],
            port_offsets: [0, 1, 2, 3, 4],
            proxy_addresses: Vec::new(),
            login_token: None,
            cached_leader_client: Cell::new(None),
            loopback_ip_reservation: TcpListener::bind("127.0.0.1:0").unwrap(),
            dir,
        }
    }

    /// Extracts `directory` from an archive in `tests/fixtures` as the data directory of node 0.
    pub(crate) fn from_fixture(archive: &str, directory: &str) -> TestCluster {
        let nodes = TestCluster::new();
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let archive = root.join("tests/fixtures").join(archive);
        corelog_testkit::archive::extract(&archive, nodes.dir.path());
        fs::rename(nodes.path(directory), nodes.path("0")).unwrap();
        nodes
    }

    /// Starts `count` nodes and forms a cluster, which begins with the existing data of node 0.
    pub(crate) fn start_and_bootstrap(&mut self, count: usize) {
        self.start_all(0..count);
        self.bootstrap_running_nodes(count);
    }

    /// Makes a cluster of the first `count` nodes, which must be running.
    pub(crate) fn bootstrap_running_nodes(&self, count: usize) {
        self.run_cluster_command(0, &["init"]).unwrap();
        for node in 1..count {
            self.add(node - 1, node).unwrap();
        }
    }

    /// Removes and kills the other members, so that `node` leads and serves its own copy.
    pub(crate) fn remove_all_members_except(&mut self, node: usize) {
        self.await_all_caught_up();
        for other in self.other_running_nodes(node) {
            self.run_cluster_command(node, &["remove", &self.advertised_peer_address(other)])
                .unwrap();
            self.kill(other);
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.path(&node.to_string())
    }

    fn address_with_port(&self, port: usize) -> SocketAddr {
        let [low, high] = self.loopback_ip_reservation.local_addr().unwrap().port().to_le_bytes();
        (Ipv4Addr::new(127, high, low, 1), port as u16).into()
    }

    pub(crate) fn client_address(&self, node: usize) -> SocketAddr {
        self.address_with_port(18090 + self.port_offsets[node])
    }

    /// Returns the address on which `node` listens for peers and cluster commands.
    pub(crate) fn peer_listen_address(&self, node: usize) -> String {
        self.address_with_port(18100 + self.port_offsets[node]).to_string()
    }

    /// The peer address under which the cluster knows `node`.
    pub(crate) fn advertised_peer_address(&self, node: usize) -> String {
        self.proxy_addresses.get(node).cloned().unwrap_or_else(|| self.peer_listen_address(node))
    }

    pub(crate) fn http(&self, node: usize) -> BrokerHttpClient {
        BrokerHttpClient(self.address_with_port(18110 + node))
    }

    fn launcher_with_root_password(&self) -> Launcher {
        launcher_without_args().working_dir(self.dir.path()).env(PASSWORD_VARIABLE, PASSWORD)
    }

    /// Spawns a broker on the directory that is named after `node`, with only these `args`.
    fn spawn_with(&mut self, node: usize, args: &[&str]) {
        let listen = self.client_address(node);
        let metrics = self.http(node).0;
        let shards = 1 + node % 2;
        let flags =
            format!("--data {node} --listen {listen} --metrics {metrics} --shards {shards}");
        let launcher =
            self.launcher_with_root_password().flags(&flags).args(args).envs(self.env_vars);
        self.processes[node] = Some(launcher.log_to(self.path(&format!("{node}.log"))).spawn());
    }

    /// Spawns a node of a cluster, and does not wait until it listens.
    pub(crate) fn spawn(&mut self, node: usize) {
        let peer = self.peer_listen_address(node);
        let member = self.advertised_peer_address(node);
        let mut args = vec!["--cluster-listen", &peer, "--cluster-secret-file", "secret"];
        if member != peer {
            args.extend(["--cluster-advertise", &member]);
        }
        args.extend(&self.extra_args);
        self.spawn_with(node, &args);
    }

    fn await_serving(&self, node: usize) {
        self.process(node).http().await_status_and_body("/serving", 200, "");
    }

    /// Starts a broker with only these `args`.
    pub(crate) fn start_with(&mut self, node: usize, args: &[&str]) {
        self.spawn_with(node, args);
        self.await_serving(node);
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.start_all([node]);
    }

    pub(crate) fn start_all(&mut self, nodes: impl IntoIterator<Item = usize> + Clone) {
        nodes.clone().into_iter().for_each(|node| self.spawn(node));
        nodes.into_iter().for_each(|node| self.await_serving(node));
    }

    fn running_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.processes.len()).filter(|node| self.processes[*node].is_some())
    }

    /// The running nodes except `node`.
    pub(crate) fn other_running_nodes(&self, node: usize) -> Vec<usize> {
        self.running_nodes().filter(|other| *other != node).collect()
    }

    pub(crate) fn process(&self, node: usize) -> &Process {
        self.processes[node].as_ref().unwrap()
    }

    fn take_process(&mut self, node: usize) -> Process {
        self.cached_leader_client.take();
        self.processes[node].take().unwrap()
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.take_process(node).kill();
    }

    /// Stops the node cleanly and returns the log of this run.
    pub(crate) fn stop(&mut self, node: usize) -> String {
        self.take_process(node).terminate()
    }

    pub(crate) fn stop_all(&mut self) {
        self.cached_leader_client.take();
        let processes = std::mem::take(&mut self.processes);
        processes.iter().flatten().for_each(|process| process.signal(Signal::TERM));
        processes.into_iter().flatten().for_each(|process| drop(process.wait().assert_success()));
    }

    /// Runs the broker executable. Returns its standard output on success, and its standard error
    /// otherwise.
    pub(crate) fn run_broker_cli(&self, args: &[&str]) -> Result<String, String> {
        run_and_capture_output(&self.launcher_with_root_password().args(args))
    }

    /// Returns a launcher that sends a `cluster` command to `node`.
    pub(crate) fn cluster_command_launcher(&self, node: usize, words: &[&str]) -> Launcher {
        let launcher = self
            .launcher_with_root_password()
            .args(["--cluster-listen", &self.peer_listen_address(node)]);
        launcher.flags("--cluster-secret-file plain cluster").args(words)
    }

    pub(crate) fn run_cluster_command(
        &self,
        node: usize,
        words: &[&str],
    ) -> Result<String, String> {
        run_and_capture_output(&self.cluster_command_launcher(node, words))
    }

    /// Asks the node `via` to replace the member `old` with the node `new`.
    pub(crate) fn replace(&self, via: usize, old: usize, new: usize) -> Result<String, String> {
        let [old, new] = [old, new].map(|node| self.peer_listen_address(node));
        self.run_cluster_command(via, &["replace", &old, &new])
    }

    /// Asks the node `via` to add `node`.
    pub(crate) fn add(&self, via: usize, node: usize) -> Result<String, String> {
        self.run_cluster_command(via, &["add", &self.advertised_peer_address(node)])
    }

    /// Waits until a running node is the leader, and returns that node.
    pub(crate) fn await_leader(&self) -> usize {
        let observe = || {
            let leader = self.running_nodes().find(|node| self.http(*node).get("/leader").0 == 200);
            leader.ok_or_else(|| {
                self.running_nodes()
                    .map(|node| (node, self.readiness_status_and_body(node)))
                    .collect::<Vec<_>>()
            })
        };
        until("a leader", observe, Result::is_ok).unwrap()
    }

    /// Waits until all running nodes are ready and have applied every acknowledged entry.
    pub(crate) fn await_all_caught_up(&self) {
        let observe = || {
            let applied = self.applied_index(self.await_leader());
            let state =
                |node| (node, self.applied_index(node), self.readiness_status_and_body(node));
            (applied, self.running_nodes().map(state).collect::<Vec<_>>())
        };
        until("ready nodes with the leader's entries", observe, |(last, nodes)| {
            nodes.iter().all(|(_, applied, ready)| applied == last && ready.0 == 200)
        });
    }

    pub(crate) fn applied_index(&self, node: usize) -> u64 {
        self.http(node).metric("corelog_broker_cluster_applied_index") as u64
    }

    pub(crate) fn readiness_status_and_body(&self, node: usize) -> (u16, String) {
        self.http(node).get("/ready")
    }

    /// Waits until `node` is not ready, for a reason that contains `why`.
    #[track_caller]
    pub(crate) fn await_unready(&self, node: usize, why: &str) -> String {
        self.http(node).await_status_and_body("/ready", 503, why)
    }

    /// Calls `write` to create a Raft entry, and waits until `node` has stored a new checkpoint.
    pub(crate) fn write_and_await_checkpoint(&self, node: usize, write: impl FnOnce()) {
        let read = || fs::read(self.data_dir(node).join("cluster/checkpoint")).unwrap();
        let before = read();
        write();
        until("another checkpoint", read, |bytes| *bytes != before);
    }

    /// The log of all runs of `node`.
    pub(crate) fn log_output(&self, node: usize) -> String {
        fs::read_to_string(self.path(&format!("{node}.log"))).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn await_logged(&self, node: usize, text: &str) -> String {
        let what = format!("{text:?} in the log of node {node}");
        until(&what, || self.log_output(node), |log| log.contains(text))
    }
}

fn run_and_capture_output(launcher: &Launcher) -> Result<String, String> {
    let exit = launcher.run_to_exit();
    if exit.status.success() { Ok(exit.stdout) } else { Err(exit.log) }
}

fn assert_defined_by_format(data_dir: &Path, path: &Path) {
    assert!(Entry::classify(path).is_some(), "the format does not define {path:?}");
    for entry in fs::read_dir(data_dir.join(path)).into_iter().flatten().flatten() {
        // A volume has entries of its own, such as `lost+found`.
        if !FILE_SYSTEM_NAMES.iter().any(|name| entry.file_name() == *name) {
            assert_defined_by_format(data_dir, &path.join(entry.file_name()));
        }
    }
}

impl Drop for TestCluster {
    /// After a panic, prints the logs of the runs that have ended. A running process prints its own.
    /// Otherwise checks that the format defines all of the nodes' cluster files.
    fn drop(&mut self) {
        for node in (0..self.processes.len()).filter(|_| !std::thread::panicking()) {
            assert_defined_by_format(&self.data_dir(node), Path::new("cluster"));
        }
        for (node, process) in
            self.processes.iter().enumerate().filter(|_| std::thread::panicking())
        {
            let current = process.as_ref().map(Process::log).unwrap_or_default();
            let log = self.log_output(node);
            let earlier = log.rsplit_once(&current).map_or(&*log, |(earlier, _)| earlier);
            earlier.lines().for_each(|line| eprintln!("{node}: {line}"));
        }
    }
}
