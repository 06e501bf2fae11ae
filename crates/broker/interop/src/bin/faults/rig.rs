//! The cluster of a round with its proxies and disks: what can be done to a node, and its undoing.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use corelog_interop::{Cluster, Transport};

use crate::disk::Disk;
use crate::network::Network;
use crate::random::Random;

pub const NODES: [usize; 3] = [0, 1, 2];

/// Events in the log of a node that gets a snapshot.
pub const SNAPSHOT_STARTED: &str = "snapshot_started";
pub const SNAPSHOT_RECEIVED: &str = "snapshot_received";

/// With the short interval a node that lags soon needs a snapshot; with the long one it does not.
const CHECKPOINTS: [&str; 2] = ["1s", "30s"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Running,
    Frozen,
    Stopping,
    Dead,
    Unpowered,
}

pub struct Rig {
    /// First, so that the processes end before their disks.
    pub cluster: Cluster,
    pub network: Network,
    /// Empty without power cuts.
    pub disks: Vec<Disk>,
    pub conditions: [Condition; 3],
    /// Whether each node's process has the short checkpoint interval.
    pub purges_soon: [bool; 3],
    /// The node that has a tier, and its directory.
    pub tier: (usize, PathBuf),
    history: File,
    begin: Instant,
}

impl Rig {
    /// Forms a cluster below `directory`.
    pub fn new(
        program: &str,
        directory: &Path,
        has_disks: bool,
        random: &mut Random,
    ) -> Result<Rig, String> {
        let disk = |node| Disk::new(&directory.join(format!("node-{node}")));
        let disks = NODES.into_iter().filter(|_| has_disks).map(disk).collect::<Result<_, _>>()?;
        let mut rig = Rig {
            cluster: Cluster::new(program, directory, Transport::Tcp),
            network: Network::default(),
            disks,
            conditions: [Condition::Running; 3],
            purges_soon: [true; 3],
            tier: (random.pick(&NODES), directory.join("tier")),
            history: File::create(directory.join("faults.log")).unwrap(),
            begin: Instant::now(),
        };
        let (journaled, shards) = ((rig.tier.0 + 1) % 3, random.pick(&NODES));
        for (number, node) in rig.cluster.nodes.iter_mut().enumerate() {
            node.advertised = rig.network.proxy(number, node.peer.address());
            let (shards, tier) = ((1 + (shards + number) % 3).to_string(), rig.tier.1.display());
            let tier = tier.to_string();
            let mut args = vec!["--cluster-advertise", &node.advertised, "--shards", &shards];
            if number == journaled {
                args.extend(["--journal", "--journal-bytes", "4MiB"]);
            } else if number == rig.tier.0 {
                args.extend(["--tier", &tier, "--tier-local-bytes", "1MiB"]);
            }
            writeln!(rig.history, "node {number}: {}", args.join(" ")).unwrap();
            node.args.extend(args.into_iter().map(str::to_owned));
        }
        rig.cluster.form(&["--cluster-checkpoint", CHECKPOINTS[0]])?;
        rig.learn_ids()?;
        Ok(rig)
    }

    /// Adds a line to `faults.log`, with the time of day as in the nodes' logs.
    pub fn note(&mut self, what: &str) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let [hour, minute, second] = [3600, 60, 1].map(|unit| now.as_secs() % 86_400 / unit % 60);
        let time = format!("{hour:02}:{minute:02}:{second:02}.{:03}", now.subsec_millis());
        writeln!(self.history, "{time} {:6.1} {what}", self.begin.elapsed().as_secs_f64()).unwrap();
    }

    /// How often the nodes have logged an event.
    pub fn events(&self, event: &str) -> u64 {
        let logs = self.cluster.nodes.iter().map(|node| fs::read(&node.log).unwrap());
        logs.map(|log| String::from_utf8_lossy(&log).matches(event).count() as u64).sum()
    }

    pub fn running(&self) -> Vec<usize> {
        NODES.into_iter().filter(|&node| self.conditions[node] == Condition::Running).collect()
    }

    /// A running node that takes itself for the leader.
    pub fn leader(&self) -> Option<usize> {
        let leads = |&node: &usize| self.cluster.nodes[node].metric("leader") == Some(1);
        self.running().into_iter().find(leads)
    }

    /// Sends SIGKILL, SIGSTOP or SIGTERM, whichever leads to `condition`, to all `nodes` at once.
    pub fn strike(&mut self, nodes: &[usize], condition: Condition) -> Result<(), String> {
        let signal = match condition {
            Condition::Frozen => libc::SIGSTOP,
            Condition::Stopping => libc::SIGTERM,
            _ => libc::SIGKILL,
        };
        for &node in nodes {
            if matches!(self.conditions[node], Condition::Running | Condition::Frozen) {
                self.cluster.nodes[node].alive()?;
            }
        }
        for &node in nodes {
            self.cluster.nodes[node].signal(signal);
            if self.conditions[node] != Condition::Unpowered {
                self.conditions[node] = condition;
            }
        }
        self.note(&format!("  nodes {nodes:?}: {condition:?}"));
        Ok(())
    }

    /// Makes a node run again, whatever was done to it. It may not listen yet.
    pub fn revive(&mut self, node: usize, purges_soon: bool) -> Result<(), String> {
        let process = &mut self.cluster.nodes[node];
        match std::mem::replace(&mut self.conditions[node], Condition::Running) {
            Condition::Running => return process.alive(),
            Condition::Frozen => {
                process.signal(libc::SIGCONT);
                return Ok(());
            }
            Condition::Stopping => process.stopped()?,
            Condition::Dead => process.kill(),
            Condition::Unpowered => {
                process.kill();
                self.disks[node].restore_power()?;
                self.disks[node].free();
            }
        }
        let checkpoint = CHECKPOINTS[usize::from(!purges_soon)];
        process.spawn(&["--cluster-checkpoint", checkpoint]);
        self.purges_soon[node] = purges_soon;
        self.note(&format!("  node {node}: started, checkpoints every {checkpoint}"));
        Ok(())
    }

    /// Undoes all faults.
    pub fn heal(&mut self, random: &mut Random) -> Result<(), String> {
        self.note("heal");
        self.network.state().links = Default::default();
        self.disks.iter().for_each(Disk::free);
        let mut nodes = NODES;
        // A graceful stop is waited for, which must not keep the others down.
        nodes.sort_by_key(|&node| self.conditions[node] == Condition::Stopping);
        for node in nodes {
            self.revive(node, !random.once_in(4))?;
        }
        self.cluster.nodes.iter_mut().try_for_each(|node| node.listening())
    }

    /// Kills a node and removes all that it has stored.
    pub fn wipe(&mut self, node: usize) -> Result<(), String> {
        self.strike(&[node], Condition::Dead)?;
        self.cluster.nodes[node].kill();
        fs::remove_dir_all(&self.cluster.nodes[node].data).unwrap();
        if node == self.tier.0 && self.tier.1.exists() {
            fs::remove_dir_all(&self.tier.1).unwrap();
        }
        Ok(())
    }

    /// Tells the proxies the ids of the members, which must be the three nodes, as voters.
    pub fn learn_ids(&mut self) -> Result<(), String> {
        let members = self.cluster.status(self.cluster.ready()?)?;
        for (number, node) in self.cluster.nodes.iter().enumerate() {
            match members.iter().find(|member| member.peer == node.advertised) {
                Some(member) if members.len() == 3 && member.role != "learner" => {
                    self.network.state().ids[number] = member.id;
                }
                _ => return Err(format!("the members are {members:?}")),
            }
        }
        let ids = self.network.state().ids;
        self.note(&format!("  ids: {ids:?}"));
        Ok(())
    }
}
