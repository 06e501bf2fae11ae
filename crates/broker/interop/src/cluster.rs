//! Broker processes on the loopback interface, and the commands that form a cluster from them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::{CertificateFiles, Endpoint, Node, Transport, wait_for};

/// The longest that healthy nodes may take to elect a leader and catch up.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The messages that a refill must copy within `READY_TIMEOUT`. Over the fault campaign's throttled
/// links, a node copies about four times as many.
const REFILLED_MESSAGES_MIN: u64 = 40_000;

/// A line of `cluster status`.
#[derive(Debug)]
pub struct Member {
    /// The node's id.
    pub id: u64,
    /// The address that peers dial.
    pub peer_address: String,
    /// `leader`, `follower` or `learner`.
    pub role: String,
}

/// The nodes of one cluster.
pub struct Cluster {
    /// The nodes. They can be configured before [`Cluster::start_and_form`] is called.
    pub nodes: Vec<Node>,
    broker_executable: String,
    /// The secret and CA options, which both nodes and cluster commands need.
    credential_args: Vec<String>,
    ca: Option<PathBuf>,
}

impl Cluster {
    /// Prepares three nodes below `directory` without starting them. `transport` applies to both
    /// clients and peers.
    ///
    /// # Panics
    /// When the directory cannot be written.
    pub fn new(program: &str, directory: &Path, transport: Transport) -> Cluster {
        Cluster::with_nodes(3, program, directory, transport)
    }

    /// Like [`Cluster::new`], with `count` nodes.
    ///
    /// # Panics
    /// When the directory cannot be written.
    pub fn with_nodes(
        count: usize,
        program: &str,
        directory: &Path,
        transport: Transport,
    ) -> Cluster {
        let text = |path: &Path| path.display().to_string();
        let secret = directory.join("secret");
        std::fs::write(&secret, format!("the secret of {}", directory.display())).unwrap();
        let mut credentials = vec!["--cluster-secret-file".to_owned(), text(&secret)];
        let mut identity = Vec::new();
        let ca = (transport == Transport::Tls).then(|| {
            let CertificateFiles { ca, server_certificate: leaf, key } =
                CertificateFiles::generate(directory);
            credentials.extend(["--cluster-tls-ca".to_owned(), text(&ca)]);
            identity = vec!["--tls-cert".into(), text(&leaf), "--tls-key".into(), text(&key)];
            ca
        });
        let node = |number| {
            let mut node = Node::new(program, directory, &format!("node-{number}"));
            let listen = ["--cluster-listen".to_owned(), node.peer_port.address()];
            node.args = [&listen[..], &credentials, &identity].concat();
            node
        };
        Cluster {
            nodes: (0..count).map(node).collect(),
            broker_executable: program.to_owned(),
            credential_args: credentials,
            ca,
        }
    }

    /// Starts the nodes with the additional options `extra_args`, and forms a cluster from them.
    ///
    /// # Errors
    /// A start or a command failed.
    pub fn start_and_form(&mut self, extra_args: &[&str]) -> Result<(), String> {
        self.nodes.iter_mut().for_each(|node| node.spawn(extra_args));
        self.nodes.iter_mut().try_for_each(Node::await_listening)?;
        self.run_admin_command(0, &["init"])?;
        for node in &self.nodes[1..] {
            self.run_admin_command(0, &["add", &node.advertised_peer_address])?;
        }
        self.await_ready_leader().map(drop)
    }

    /// Runs `cluster WORDS` against node `via_node` and returns the command's output.
    ///
    /// # Errors
    /// The command failed.
    pub fn run_admin_command(&self, via_node: usize, words: &[&str]) -> Result<String, String> {
        let mut command = Command::new(&self.broker_executable);
        command.args(["--cluster-listen", &self.nodes[via_node].peer_port.address()]);
        command.args(&self.credential_args).arg("cluster").args(words);
        let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!("cluster {} failed: {}", words.join(" "), errors.trim()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Returns the members that node `via_node` reports.
    ///
    /// # Errors
    /// The command failed, or its output cannot be parsed.
    pub fn status(&self, via_node: usize) -> Result<Vec<Member>, String> {
        let text = self.run_admin_command(via_node, &["status"])?;
        let member = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [id, peer, _, role, _] => {
                Some(Member { id: id.parse().ok()?, peer_address: peer.into(), role: role.into() })
            }
            _ => None,
        };
        let members: Option<_> = text.lines().skip(2).map(member).collect();
        members.ok_or_else(|| format!("cluster status printed {text:?}"))
    }

    /// Waits until all running nodes are ready voters, and returns the leader.
    ///
    /// # Errors
    /// The wait timed out.
    pub fn await_ready_leader(&self) -> Result<usize, String> {
        let leader = || {
            let mut leaders = Vec::new();
            for (number, node) in self.nodes.iter().enumerate().filter(|(_, n)| n.pid().is_some()) {
                match node.role_if_ready()?.as_str() {
                    "leader" => leaders.push(number),
                    "follower" => {}
                    _ => return None,
                }
            }
            (leaders.len() == 1).then(|| leaders[0])
        };
        // The time for a refill grows with the stored data, so each further wait must copy enough of it.
        let mut left_before = u64::MAX;
        loop {
            let why = match wait_for("one leader and ready followers", READY_TIMEOUT, leader) {
                Ok(leader) => return Ok(leader),
                Err(why) => why,
            };
            let bodies: Vec<_> = self.nodes.iter().map(Node::ready_endpoint_body).collect();
            let left = bodies.iter().flatten().filter_map(|body| messages_left_to_copy(body)).sum();
            if left == 0 || left > left_before.saturating_sub(REFILLED_MESSAGES_MIN) {
                return leader().ok_or_else(|| format!("{why}; /ready says {bodies:?}"));
            }
            left_before = left;
        }
    }

    /// Waits until all nodes have applied the same entries, and returns the last one's index.
    ///
    /// # Errors
    /// The wait timed out.
    pub fn await_caught_up(&self) -> Result<u64, String> {
        wait_for("equal applied indexes", READY_TIMEOUT, || {
            let mut indexes = self.nodes.iter().map(|node| node.cluster_metric("applied_index"));
            let first = indexes.next()??;
            indexes.all(|index| index == Some(first)).then_some(first)
        })
    }

    /// Returns the client endpoint of `node`.
    pub fn endpoint(&self, node: usize) -> Endpoint {
        Endpoint { address: self.nodes[node].client_port.address(), ca: self.ca.clone() }
    }
}

/// The backlog that a refilling node states in the body of `/ready`.
fn messages_left_to_copy(body: &str) -> Option<u64> {
    body.split_once(" messages left to check or copy")?.0.rsplit(' ').next()?.parse().ok()
}
