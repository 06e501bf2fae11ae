//! Backups of running nodes. A node may be refilling its partitions from its peers, and a later
//! fault may interrupt the backup.

use std::path::PathBuf;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_interop::{disk, wait_for};
use corelog_io::sim::Rng;

use crate::harness::Harness;
use crate::network::LinkState;
use crate::session::{
    RECOVERY_TIMEOUT, RoundState, SLOW_CONSUMER_PARTITION, TOPIC_PARTITION_PAIRS,
    partition_directory,
};
use crate::{damage_matrix, segment_files, volumes};

/// Restarts a node with an empty `streams/`, and backs it up twice: while it copies its partitions
/// from the peers, and when it is ready. The first backup may fail. A backup that succeeds must
/// hold everything that was acknowledged before the restart.
pub fn back_up_during_repair_from_peers(
    harness: &mut Harness,
    node: usize,
    random: &mut Rng,
) -> Result<(), String> {
    let required_ends = end_offsets(&harness.round_state);
    let index = harness.committed_index()?;
    let start = |harness: &mut Harness| {
        let missing = harness.cluster.nodes[node].cluster_metric("missing_messages");
        harness.append_to_fault_log(&format!(
            "  node {node}: backup with {missing:?} messages missing"
        ));
        let path = harness.directory.join("backup");
        RunningBackup {
            required_end_offsets: required_ends,
            ..RunningBackup::start(harness.broker_command(node), path, &harness.round_state)
        }
    };
    harness.await_applied(node, index, RECOVERY_TIMEOUT)?;
    harness.set_all_links_of(node, LinkState::Slow);
    volumes::restart_with_replaced_streams_dir(harness, node, None, random)?;
    harness.cluster.nodes[node].await_listening()?;
    harness.await_applied(node, index, RECOVERY_TIMEOUT)?;
    if random.once_in(2) {
        harness.set_all_links_of(node, LinkState::Stalled);
    }
    let backup = start(harness);
    // The backup may block until the missing messages arrive.
    let _ = backup.wait(Duration::from_secs(3));
    harness.set_all_links_of(node, LinkState::Open);
    backup.wait_and_verify(true, &harness.round_state)?;
    harness.cluster.await_ready_leader()?;
    start(harness).wait_and_verify(false, &harness.round_state)
}

/// Returns the end offsets of the partitions without retention.
fn end_offsets(shared: &RoundState) -> [u64; SLOW_CONSUMER_PARTITION] {
    std::array::from_fn(|at| shared.partition_model(at).end_offset())
}

pub struct RunningBackup {
    command_thread: JoinHandle<Result<String, String>>,
    path: PathBuf,
    /// The end offsets of the partitions without retention when the backup started. Later batches
    /// may be uncommitted.
    end_offsets_at_start: [u64; SLOW_CONSUMER_PARTITION],
    /// The end offsets that the backup must reach in those partitions.
    required_end_offsets: [u64; SLOW_CONSUMER_PARTITION],
}

impl RunningBackup {
    /// Starts a backup to `path`. `broker` is the broker command with a node's options.
    pub fn start(mut broker: Command, path: PathBuf, shared: &RoundState) -> RunningBackup {
        let ends = end_offsets(shared);
        let required_ends = [0; SLOW_CONSUMER_PARTITION];
        broker.arg("backup").arg(&path);
        RunningBackup {
            command_thread: thread::spawn(move || disk::run_command(&mut broker)),
            path,
            end_offsets_at_start: ends,
            required_end_offsets: required_ends,
        }
    }

    fn wait(&self, limit: Duration) -> Result<(), String> {
        wait_for("a backup", limit, || self.command_thread.is_finished().then_some(()))
    }

    /// Checks that the backup holds a prefix of each log, and deletes it.
    pub fn wait_and_verify(self, may_fail: bool, shared: &RoundState) -> Result<(), String> {
        self.wait(Duration::from_secs(60))?;
        match self.command_thread.join().unwrap() {
            Err(_) if may_fail => shared.add_to_counter("backups interrupted or refused", 1),
            Err(why) => return Err(why),
            Ok(_) => {
                for (at, end) in self.end_offsets_at_start.into_iter().enumerate() {
                    let log = segment_files::read_log_from_offset(
                        &self.path.join(partition_directory(at)),
                        0,
                    );
                    let batches = segment_files::parse_batches(&log);
                    let required = self.required_end_offsets[at];
                    let offsets = batches.iter().flat_map(|batch| batch.offsets.clone());
                    let held = offsets.filter(|&offset| offset < required).count() as u64;
                    if held < required {
                        let partition = TOPIC_PARTITION_PAIRS[at];
                        return Err(format!(
                            "a backup succeeded with {held} of {required} messages of {partition:?}"
                        ));
                    }
                    let committed =
                        batches.into_iter().take_while(|batch| batch.offsets.end <= end);
                    let messages = committed.flat_map(|batch| batch.offsets_and_payloads(&log));
                    let result = shared.partition_model(at).check_poll(0, 0..0, messages);
                    shared.record_if_violation(("a backup", TOPIC_PARTITION_PAIRS[at]), result);
                    shared.add_to_counter("backup bytes", log.len() as u64);
                }
            }
        }
        damage_matrix::remove_if_exists(&self.path);
        Ok(())
    }
}
