//! Backups of running nodes. A node may be refilling its partitions from its peers, and a later
//! fault may interrupt the backup.

use std::path::PathBuf;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::harness::Harness;
use crate::network::Link;
use crate::session::{
    HELD_BACK_PARTITION, PARTITIONS, RECOVERY_TIMEOUT, RoundState, partition_directory,
};
use crate::{disk, segment_files, damage_matrix, volumes};

/// Restarts a node with an empty `streams/`, and backs it up twice: while it copies its partitions
/// from the peers, and when it is ready. The first backup may fail. A backup that succeeds must
/// hold everything that was acknowledged before the restart.
pub fn back_up_while_refilling(
    harness: &mut Harness,
    node: usize,
    random: &mut Rng,
) -> Result<(), String> {
    let (required_ends, index) = (end_offsets(&harness.shared), harness.committed_index()?);
    let start = |harness: &mut Harness| {
        let missing = harness.cluster.nodes[node].metric("missing_messages");
        harness.log(&format!("  node {node}: backup with {missing:?} messages missing"));
        let path = harness.directory.join("backup");
        Backup { required_ends, ..Backup::start(harness.command(node), path, &harness.shared) }
    };
    harness.await_applied(node, index, RECOVERY_TIMEOUT)?;
    harness.set_links(node, Link::Slow);
    volumes::restart_with_streams(harness, node, None, random)?;
    harness.cluster.nodes[node].await_listening()?;
    harness.await_applied(node, index, RECOVERY_TIMEOUT)?;
    if random.once_in(2) {
        harness.set_links(node, Link::Stalled);
    }
    let backup = start(harness);
    // The backup may block until the missing messages arrive.
    let _ = backup.wait(Duration::from_secs(3));
    harness.set_links(node, Link::Open);
    backup.finish(true, &harness.shared)?;
    harness.cluster.await_ready()?;
    start(harness).finish(false, &harness.shared)
}

/// Returns the end offsets of the partitions without retention.
fn end_offsets(shared: &RoundState) -> [u64; HELD_BACK_PARTITION] {
    std::array::from_fn(|at| shared.ledger(at).end())
}

pub struct Backup {
    command: JoinHandle<Result<String, String>>,
    path: PathBuf,
    /// The end offsets of the partitions without retention when the backup started. Later batches
    /// may be uncommitted.
    end_offsets: [u64; HELD_BACK_PARTITION],
    /// The end offsets that the backup must reach in those partitions.
    required_ends: [u64; HELD_BACK_PARTITION],
}

impl Backup {
    /// Starts a backup to `path`. `broker` is the broker command with a node's options.
    pub fn start(mut broker: Command, path: PathBuf, shared: &RoundState) -> Backup {
        let (ends, required_ends) = (end_offsets(shared), [0; HELD_BACK_PARTITION]);
        broker.args(["--self-contained", "--backup"]).arg(&path);
        Backup {
            command: thread::spawn(move || disk::run(&mut broker)),
            path,
            end_offsets: ends,
            required_ends,
        }
    }

    fn wait(&self, limit: Duration) -> Result<(), String> {
        wait_for("a backup", limit, || self.command.is_finished().then_some(()))
    }

    /// Checks that the backup holds a prefix of each log, and deletes it.
    pub fn finish(self, may_fail: bool, shared: &RoundState) -> Result<(), String> {
        self.wait(Duration::from_secs(60))?;
        match self.command.join().unwrap() {
            Err(_) if may_fail => shared.add_to_counter("backups interrupted or refused", 1),
            Err(why) => return Err(why),
            Ok(_) => {
                for (at, end) in self.end_offsets.into_iter().enumerate() {
                    let log = segment_files::log(&self.path.join(partition_directory(at)), 0);
                    let (batches, required) = (segment_files::batches(&log), self.required_ends[at]);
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
                    let result = shared.ledger(at).check_poll(0, 0..0, messages);
                    shared.record_if_violation(("a backup", PARTITIONS[at]), result);
                    shared.add_to_counter("backup bytes", log.len() as u64);
                }
            }
        }
        damage_matrix::remove(&self.path);
        Ok(())
    }
}
