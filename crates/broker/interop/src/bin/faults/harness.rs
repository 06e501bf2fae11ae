//! The test harness: a round's cluster with its proxies and disks, and the operations that inject
//! and undo faults.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use corelog_interop::disk::SimulatedDisk;
use corelog_interop::{Cluster, Node, Signal, Transport, wait_for};
use corelog_io::sim::Rng;
use tokio::runtime::Handle;

use crate::args::Args;
use crate::backup::RunningBackup;
use crate::clock::{self, ShiftableClock};
use crate::damage_matrix::{self, DamageCase};
use crate::network::{LinkState, Network};
use crate::operator_client::{OperatorClient, Retention};
use crate::random::RngExt;
use crate::session::{ClientSession, RECOVERY_TIMEOUT, RetryPolicy, RoundState};

/// The list of damage cases is rotated by this many cases per seed. One round covers about that
/// many, so rounds with consecutive seeds test different cases.
const DAMAGE_CASES_PER_SEED: usize = 17;

/// Events in the log of a node that gets a snapshot.
pub const SNAPSHOT_STARTED_EVENT: &str = "snapshot_started";
pub const SNAPSHOT_RECEIVED_EVENT: &str = "snapshot_received";

/// The log event of a node that may have lost entries.
pub const MAY_HAVE_LOST_ENTRIES_EVENT: &str = "node_suspect";

/// The short and the long checkpoint interval. With the short one, a lagging node soon needs a
/// snapshot.
const CHECKPOINT_INTERVALS: [&str; 2] = ["1s", "30s"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    Frozen,
    Stopping,
    Dead,
    Unpowered,
}

pub struct Harness {
    /// Declared first, so that the processes are killed before their disks are dropped.
    pub cluster: Cluster,
    pub network: Network,
    /// Each node's disk. Empty without `--power-cuts`.
    pub disks: Vec<SimulatedDisk>,
    pub process_states: Vec<ProcessState>,
    /// Whether each node's process has the short checkpoint interval.
    pub has_short_checkpoint_interval: Vec<bool>,
    /// Whether the current fault has damaged each node's files. Only such a node is allowed to log
    /// that it may have lost entries.
    pub is_node_damaged: Vec<bool>,
    /// The bucket directory of each node that uses tiering.
    pub buckets: Vec<Option<PathBuf>>,
    /// The damage cases, with the next one first.
    pub damage_cases: Vec<DamageCase>,
    pub backup: Option<RunningBackup>,
    pub operator: OperatorClient,
    pub round_state: Arc<RoundState>,
    pub directory: PathBuf,
    broker_executable: String,
    clocks: Vec<ShiftableClock>,
    /// The bytes of each node's log that have been checked.
    checked_log_file_bytes_by_node: Vec<usize>,
    fault_log: File,
    started_at: Instant,
}

impl Harness {
    /// Forms a cluster below `directory`.
    pub fn new(
        args: &Args,
        seed: u64,
        directory: &Path,
        shared: Arc<RoundState>,
        runtime: Handle,
    ) -> Result<Harness, String> {
        let mut random = Rng::new(seed).fork();
        let count = args.nodes.unwrap_or(if seed.is_multiple_of(4) { 5 } else { 3 });
        let path = |name, node| directory.join(format!("{name}-{node}"));
        let disks = (0..count)
            .filter(|_| args.uses_simulated_disks)
            .map(|it| SimulatedDisk::new(&path("node", it)));
        let cluster =
            Cluster::with_nodes(count, &args.broker_executable, directory, Transport::Tcp);
        let endpoints = (0..count).map(|node| cluster.endpoint(node)).collect();
        let session = ClientSession::new(
            "operator".into(),
            RetryPolicy::FailFast,
            endpoints,
            shared.clone(),
            random.fork(),
        );
        let library = clock::compile_preload_library(directory)?;
        let mut cases = args.damage_cases.clone();
        cases.rotate_left(
            (seed as usize).wrapping_mul(DAMAGE_CASES_PER_SEED) % args.damage_cases.len(),
        );
        // Choose the nodes with a journal and those with tiering. Each feature is enabled on at
        // least one node.
        let [has_journal, has_tier] = [(); 2].map(|()| {
            let mask = random.number_in_range(1..1 << count);
            move |node: usize| mask & (1 << node) != 0
        });
        let mut harness = Harness {
            cluster,
            network: Network::default(),
            disks: disks.collect::<Result<_, _>>()?,
            process_states: vec![ProcessState::Running; count],
            has_short_checkpoint_interval: vec![true; count],
            is_node_damaged: vec![false; count],
            buckets: (0..count).map(|node| has_tier(node).then(|| path("tier", node))).collect(),
            damage_cases: cases,
            backup: None,
            operator: OperatorClient { session, runtime },
            round_state: shared,
            directory: directory.to_owned(),
            broker_executable: args.broker_executable.clone(),
            clocks: (0..count)
                .map(|node| ShiftableClock::new(&library, &path("clock", node)))
                .collect(),
            checked_log_file_bytes_by_node: vec![0; count],
            fault_log: File::create(directory.join("faults.log")).unwrap(),
            started_at: Instant::now(),
        };
        let shards = random.number_in_range(0..3);
        for (number, node) in harness.cluster.nodes.iter_mut().enumerate() {
            node.advertised_peer_address =
                harness.network.start_proxy(number, node.peer_port.address());
            node.env.clone_from(&harness.clocks[number].env);
            node.env.extend(args.canary.map(|bug| ("CORELOG_CANARY", bug.to_owned())));
            let shards = (1 + (shards + number) % 3).to_string();
            let mut args =
                vec!["--cluster-advertise", &node.advertised_peer_address, "--shards", &shards];
            // Registering buffers takes most of the startup time, so keep them small.
            args.extend(["--engine-registered-bytes", "4MiB"]);
            if has_journal(number) {
                args.extend(["--journal", "--journal-bytes", "4MiB"]);
            }
            if let Some(bucket) = &harness.buckets[number] {
                args.extend(["--tier", bucket.to_str().unwrap(), "--tier-local-bytes", "1MiB"]);
            }
            writeln!(harness.fault_log, "node {number}: {}", args.join(" ")).unwrap();
            node.args.extend(args.into_iter().map(str::to_owned));
        }
        harness.cluster.start_and_form(&["--cluster-checkpoint", CHECKPOINT_INTERVALS[0]])?;
        harness.update_node_ids_in_proxies()?;
        Ok(harness)
    }

    /// Returns a broker command with the node's data directory and bucket.
    pub fn broker_command(&self, node: usize) -> Command {
        let mut command = Command::new(&self.broker_executable);
        command.arg("--data").arg(&self.cluster.nodes[node].data_dir);
        if let Some(bucket) = &self.buckets[node] {
            command.env("CORELOG_TIER", bucket);
        }
        command
    }

    /// Adds a line to `faults.log`, with the time of day as in the nodes' logs.
    pub fn append_to_fault_log(&mut self, what: &str) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let [hour, minute, second] = [3600, 60, 1].map(|unit| now.as_secs() % 86_400 / unit % 60);
        let time = format!("{hour:02}:{minute:02}:{second:02}.{:03}", now.subsec_millis());
        writeln!(self.fault_log, "{time} {:6.1} {what}", self.started_at.elapsed().as_secs_f64())
            .unwrap();
    }

    /// Counts the occurrences of `event` in the logs of all nodes.
    pub fn count_events(&self, event: &str) -> u64 {
        let logs = self.cluster.nodes.iter().map(|node| fs::read(&node.log_file).unwrap());
        logs.map(|log| String::from_utf8_lossy(&log).matches(event).count() as u64).sum()
    }

    /// Checks what the nodes have logged since the last call, and clears `is_node_damaged`.
    pub fn check_logs_for_unexpected_errors(&mut self) -> Result<(), String> {
        for node in self.all_nodes() {
            let log = fs::read(&self.cluster.nodes[node].log_file).unwrap();
            let from = std::mem::replace(&mut self.checked_log_file_bytes_by_node[node], log.len());
            let is_damaged = std::mem::take(&mut self.is_node_damaged[node]);
            for line in String::from_utf8_lossy(&log[from..]).lines() {
                if line.contains("panicked")
                    || (line.contains(MAY_HAVE_LOST_ENTRIES_EVENT) && !is_damaged)
                {
                    return Err(format!("node {node} had no reason to log: {line}"));
                }
            }
        }
        Ok(())
    }

    /// Checks that a send and a poll succeed while the current faults are in effect.
    pub fn check_send_and_poll(&mut self) -> Result<(), String> {
        let begin = Instant::now();
        self.operator
            .check_send_and_poll()
            .map_err(|why| format!("a sound majority is down: {why}"))?;
        self.append_to_fault_log(&format!("  served after {:.1?}", begin.elapsed()));
        let seconds = (begin.elapsed().as_secs() + 1).next_power_of_two();
        self.round_state.add_to_counter(&format!("served during a fault within {seconds:2} s"), 1);
        Ok(())
    }

    /// Whether all nodes but at most one are healthy and connected to each other.
    pub fn has_at_most_one_faulty_node(&self) -> bool {
        let links = self.network.state().links;
        self.all_nodes().into_iter().map(|faulty| self.other_nodes(faulty)).any(|rest| {
            rest.iter().all(|&node| {
                self.process_states[node] == ProcessState::Running
                    && !self.disks.get(node).is_some_and(SimulatedDisk::is_full)
                    && rest.iter().all(|&other| links[node][other] == LinkState::Open)
            })
        })
    }

    pub fn all_nodes(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len()).collect()
    }

    pub fn other_nodes(&self, node: usize) -> Vec<usize> {
        self.all_nodes().into_iter().filter(|&other| other != node).collect()
    }

    pub fn running_nodes(&self) -> Vec<usize> {
        self.all_nodes()
            .into_iter()
            .filter(|&node| self.process_states[node] == ProcessState::Running)
            .collect()
    }

    /// Returns a running node that considers itself the leader.
    pub fn leader_index(&self) -> Option<usize> {
        let leads = |&node: &usize| self.cluster.nodes[node].cluster_metric("leader") == Some(1);
        self.running_nodes().into_iter().find(leads)
    }

    /// Returns a Raft log index that is at least the index of every write that was acknowledged
    /// before this call.
    pub fn committed_index(&self) -> Result<u64, String> {
        let applied = || self.cluster.nodes[self.leader_index()?].cluster_metric("applied_index");
        // The metric may predate the latest acknowledgement, so wait until it has increased.
        let first = wait_for("the leader's applied index", RECOVERY_TIMEOUT, applied)?;
        wait_for("a new entry", RECOVERY_TIMEOUT, || applied().filter(|&index| index > first))
    }

    /// Waits until `node` has applied the entry at `index`.
    pub fn await_applied(&self, node: usize, index: u64, limit: Duration) -> Result<(), String> {
        let applied =
            || self.cluster.nodes[node].cluster_metric("applied_index").filter(|&it| it >= index);
        wait_for(&format!("entry {index} on node {node}"), limit, applied).map(drop)
    }

    /// Sends SIGKILL, SIGSTOP or SIGTERM, whichever leads to `state`, to all `nodes` at once.
    pub fn signal_nodes(&mut self, nodes: &[usize], state: ProcessState) -> Result<(), String> {
        let signal = match state {
            ProcessState::Frozen => Signal::STOP,
            ProcessState::Stopping => Signal::TERM,
            _ => Signal::KILL,
        };
        for &node in nodes {
            if matches!(self.process_states[node], ProcessState::Running | ProcessState::Frozen) {
                self.cluster.nodes[node].check_alive()?;
            }
        }
        for &node in nodes {
            self.cluster.nodes[node].signal(signal);
            if self.process_states[node] != ProcessState::Unpowered {
                self.process_states[node] = state;
            }
        }
        self.append_to_fault_log(&format!("  nodes {nodes:?}: {state:?}"));
        Ok(())
    }

    /// Kills or stops `nodes`, and waits until their files no longer change.
    pub fn halt_nodes_and_wait(
        &mut self,
        nodes: &[usize],
        state: ProcessState,
    ) -> Result<(), String> {
        self.signal_nodes(nodes, state)?;
        for &node in nodes {
            if state == ProcessState::Stopping {
                self.cluster.nodes[node].await_stopped()?;
            }
            self.cluster.nodes[node].kill();
            self.process_states[node] = ProcessState::Dead;
        }
        // An io_uring completes its writes after its process has ended.
        sleep(Duration::from_millis(100));
        Ok(())
    }

    pub fn set_link(&mut self, source: usize, target: usize, link: LinkState) {
        self.network.state().links[source][target] = link;
        self.append_to_fault_log(&format!("  link {source} -> {target}: {link:?}"));
    }

    /// Sets all links from and to `node`.
    pub fn set_all_links_of(&mut self, node: usize, link: LinkState) {
        for other in self.other_nodes(node) {
            let links = &mut self.network.state().links;
            (links[node][other], links[other][node]) = (link, link);
        }
        self.append_to_fault_log(&format!("  links of {node}: {link:?}"));
    }

    pub fn shift_clock(&mut self, node: usize, seconds: i64) {
        self.clocks[node].set_shift(seconds);
        self.append_to_fault_log(&format!("  node {node}: clock {seconds:+} s"));
    }

    pub fn set_retention(&mut self, retention: Retention) -> Result<(), String> {
        self.operator.set_retention(retention)?;
        self.append_to_fault_log(&format!("  retention: {retention:?}"));
        Ok(())
    }

    /// Makes `node` the leader and opens all links. The former leader keeps running.
    pub fn make_leader(&mut self, node: usize) -> Result<(), String> {
        for _ in 0..8 {
            self.network.state().links = Default::default();
            if self.cluster.await_ready_leader()? == node {
                return Ok(());
            }
            self.append_to_fault_log(&format!("  electing node {node}"));
            // Close links in two steps. First only `node` can receive entries, so that its log
            // becomes the longest. Then only `node` can send requests, so that no other node can
            // win the election.
            for targets in [self.other_nodes(node), vec![node]] {
                for source in self.other_nodes(node) {
                    let links = &mut self.network.state().links[source];
                    targets.iter().for_each(|&target| links[target] = LinkState::Closed);
                }
                sleep(Duration::from_millis(300));
            }
            let leads = || self.cluster.nodes[node].role_if_ready().filter(|role| role == "leader");
            // After a timeout, the loop tries again.
            let _ = wait_for("an election", Duration::from_secs(10), leads);
        }
        Err(format!("node {node} cannot become the leader"))
    }

    /// Resumes or restarts a node, whatever its state. It may not be listening yet on return.
    pub fn resume_or_restart(
        &mut self,
        node: usize,
        has_short_checkpoints: bool,
    ) -> Result<(), String> {
        let process = &mut self.cluster.nodes[node];
        match std::mem::replace(&mut self.process_states[node], ProcessState::Running) {
            ProcessState::Running => return process.check_alive(),
            ProcessState::Frozen => {
                process.signal(Signal::CONT);
                return Ok(());
            }
            ProcessState::Stopping => process.await_stopped()?,
            ProcessState::Dead => process.kill(),
            ProcessState::Unpowered => {
                process.kill();
                self.disks[node].restore_power()?;
                self.disks[node].remove_filler_file();
            }
        }
        let checkpoint = CHECKPOINT_INTERVALS[usize::from(!has_short_checkpoints)];
        process.spawn(&["--cluster-checkpoint", checkpoint]);
        self.has_short_checkpoint_interval[node] = has_short_checkpoints;
        self.append_to_fault_log(&format!(
            "  node {node}: started, checkpoints every {checkpoint}"
        ));
        Ok(())
    }

    /// Undoes all faults.
    pub fn undo_faults(&mut self, random: &mut Rng) -> Result<(), String> {
        self.append_to_fault_log("heal");
        self.network.state().links = Default::default();
        self.disks.iter().for_each(SimulatedDisk::remove_filler_file);
        self.clocks.iter().for_each(|clock| clock.set_shift(0));
        let mut nodes = self.all_nodes();
        // Revive stopping nodes last, so that waiting for a graceful stop does not keep the others
        // down.
        nodes.sort_by_key(|&node| self.process_states[node] == ProcessState::Stopping);
        for node in nodes {
            self.resume_or_restart(node, !random.once_in(4))?;
        }
        self.cluster.nodes.iter_mut().try_for_each(|node| node.await_listening())
    }

    /// Wipes a node's data and runs `cluster replace`, identifying the old member by its id or by
    /// its address.
    pub fn wipe_and_replace_node(&mut self, node: usize, by_id: bool) -> Result<(), String> {
        let id = self.network.state().node_ids[node];
        let address = self.cluster.nodes[node].advertised_peer_address.clone();
        self.halt_nodes_and_wait(&[node], ProcessState::Dead)?;
        damage_matrix::remove_if_exists(&self.cluster.nodes[node].data_dir);
        self.buckets[node].as_deref().and_then(damage_matrix::remove_if_exists);
        self.resume_or_restart(node, true)?;
        self.cluster.nodes[node].await_listening()?;
        let old = if by_id { id.to_string() } else { address.clone() };
        let others = self.other_nodes(node);
        let through = self.operator.session.random.pick(&others);
        self.cluster.run_admin_command(through, &["replace", &old, &address])?;
        self.update_node_ids_in_proxies()?;
        if self.network.state().node_ids[node] == id {
            return Err(format!("the wiped node {node} is a member under its old id"));
        }
        Ok(())
    }

    /// Swaps the peer and client addresses of nodes `a` and `b`, and restarts those two or all
    /// nodes. The cluster must serve and record the new addresses without an operator's command.
    pub fn swap_addresses(&mut self, a: usize, b: usize, random: &mut Rng) -> Result<(), String> {
        let ids = self.network.state().node_ids;
        let stopped = if random.once_in(3) { vec![a, b] } else { self.all_nodes() };
        self.halt_nodes_and_wait(
            &stopped,
            random.pick(&[ProcessState::Dead, ProcessState::Stopping]),
        )?;
        self.append_to_fault_log(&format!("  nodes {a} and {b}: addresses swapped"));
        self.network.swap_proxy_targets([a, b]);
        let [one, other] = self.cluster.nodes.get_disjoint_mut([a, b]).unwrap();
        std::mem::swap(&mut one.client_port, &mut other.client_port);
        std::mem::swap(&mut one.advertised_peer_address, &mut other.advertised_peer_address);
        for node in [one, other] {
            let flag = node.args.iter().position(|it| it == "--cluster-advertise").unwrap();
            node.args[flag + 1].clone_from(&node.advertised_peer_address);
        }
        self.undo_faults(random)?;
        self.check_send_and_poll()?;
        wait_for("the swapped addresses in the status", Duration::from_secs(60), || {
            let status = self.cluster.run_admin_command(a, &["status"]).ok()?;
            let is_listed = |(node, id): (&Node, u64)| {
                let row = [
                    id.to_string(),
                    node.advertised_peer_address.clone(),
                    node.client_port.address(),
                ];
                status.lines().any(|line| line.split_whitespace().take(3).eq(&row))
            };
            self.cluster.nodes.iter().zip(ids).all(is_listed).then_some(())
        })
    }

    /// Passes the members' ids to the proxies. Fails unless all nodes are voters.
    fn update_node_ids_in_proxies(&mut self) -> Result<(), String> {
        let members = self.cluster.status(self.cluster.await_ready_leader()?)?;
        for (number, node) in self.cluster.nodes.iter().enumerate() {
            match members.iter().find(|member| member.peer_address == node.advertised_peer_address)
            {
                Some(member)
                    if members.len() == self.all_nodes().len() && member.role != "learner" =>
                {
                    self.network.state().node_ids[number] = member.id;
                }
                _ => return Err(format!("the members are {members:?}")),
            }
        }
        let ids = self.network.state().node_ids;
        self.append_to_fault_log(&format!("  ids: {ids:?}"));
        Ok(())
    }
}
