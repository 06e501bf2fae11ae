//! Backups of running nodes, which may be refilling or be interrupted by later faults.

use std::path::PathBuf;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::network::Link;
use crate::rig::Rig;
use crate::session::{HELD, PARTITIONS, RECOVER_MAX, Shared, directory};
use crate::{disk, logs, matrix, volumes};

/// Backs up a node while it refills an empty `streams/`, and again when it is ready. The first backup
/// may fail. One that succeeds must hold everything that was acknowledged before the restart.
pub fn while_refilling(rig: &mut Rig, node: usize, random: &mut Rng) -> Result<(), String> {
    let (required, index) = (ends(&rig.shared), rig.committed_index()?);
    let start = |rig: &mut Rig| {
        let missing = rig.cluster.nodes[node].metric("missing_messages");
        rig.note(&format!("  node {node}: backup with {missing:?} messages missing"));
        let path = rig.directory.join("backup");
        Backup { required, ..Backup::start(rig.command(node), path, &rig.shared) }
    };
    rig.await_applied(node, index, RECOVER_MAX)?;
    rig.set_links(node, Link::Slow);
    volumes::restart_with_streams(rig, node, None, random)?;
    rig.cluster.nodes[node].listening()?;
    rig.await_applied(node, index, RECOVER_MAX)?;
    if random.once_in(2) {
        rig.set_links(node, Link::Stalled);
    }
    let backup = start(rig);
    // It may wait for the missing messages.
    let _ = backup.wait(Duration::from_secs(3));
    rig.set_links(node, Link::Open);
    backup.finish(true, &rig.shared)?;
    rig.cluster.ready()?;
    start(rig).finish(false, &rig.shared)
}

/// Where the partitions without retention end.
fn ends(shared: &Shared) -> [u64; HELD] {
    std::array::from_fn(|at| shared.ledger(at).end())
}

pub struct Backup {
    command: JoinHandle<Result<String, String>>,
    path: PathBuf,
    /// Where the partitions without retention ended before it. Later batches may be uncommitted.
    ends: [u64; HELD],
    /// The offsets that it must reach in those partitions.
    required: [u64; HELD],
}

impl Backup {
    /// `broker` is the program with a node's options.
    pub fn start(mut broker: Command, path: PathBuf, shared: &Shared) -> Backup {
        let (ends, required) = (ends(shared), [0; HELD]);
        broker.args(["--self-contained", "--backup"]).arg(&path);
        Backup { command: thread::spawn(move || disk::run(&mut broker)), path, ends, required }
    }

    fn wait(&self, limit: Duration) -> Result<(), String> {
        wait_for("a backup", limit, || self.command.is_finished().then_some(()))
    }

    /// Checks that the backup holds a prefix of each log, and deletes it.
    pub fn finish(self, may_fail: bool, shared: &Shared) -> Result<(), String> {
        self.wait(Duration::from_secs(60))?;
        match self.command.join().unwrap() {
            Err(_) if may_fail => shared.count("backups interrupted or refused", 1),
            Err(why) => return Err(why),
            Ok(_) => {
                for (at, end) in self.ends.into_iter().enumerate() {
                    let log = logs::log(&self.path.join(directory(at)), 0);
                    let (batches, required) = (logs::batches(&log), self.required[at]);
                    let offsets = batches.iter().flat_map(|batch| batch.offsets.clone());
                    let held = offsets.filter(|&offset| offset < required).count() as u64;
                    if held < required {
                        let partition = PARTITIONS[at];
                        return Err(format!(
                            "a backup succeeded with {held} of {required} messages of {partition:?}"
                        ));
                    }
                    let committed =
                        batches.into_iter().take_while(|batch| batch.offsets.end <= end);
                    let messages = committed.flat_map(|batch| batch.messages(&log));
                    let result = shared.ledger(at).polled(0, 0..0, messages);
                    shared.check(("a backup", PARTITIONS[at]), result);
                    shared.count("backup bytes", log.len() as u64);
                }
            }
        }
        matrix::remove(&self.path);
        Ok(())
    }
}
