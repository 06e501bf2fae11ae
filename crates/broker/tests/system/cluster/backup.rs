//! Backups of a node whose log replication changes meanwhile.

use corelog::internal::format::{index_file_name, segment_file_name};
use corelog_testkit::fifo::BlockingFile;
use corelog_testkit::wait::until;

use super::links::NetworkProxies;
use crate::launch::launcher_without_args;
use crate::messages::options_block;
use crate::nodes::TestCluster;
use crate::nodes::leader_client::{RetryableError, payload_prefix, try_send};
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, PARTITION_DIR, await_message_in_segment};

#[test]
fn a_deposed_leader_rejoins_while_its_backup_is_stalled() {
    const UNCOMMITTED_MESSAGE_NUMBER: u64 = 99;
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--stop-timeout", "0s"];
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &options_block(&[("segment_size", "1MiB")]));
    nodes.send_messages(0..6, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    // Any node may be the leader by the time of the send, so all are backed up.
    let start_stalled_backup = |node: usize| {
        let data = nodes.data_dir(node);
        let to = nodes.path(&format!("backup-{node}"));
        let index = data.join(PARTITION_DIR).join(index_file_name(0));
        until("the index", || index.exists(), |exists| *exists);
        let stall = BlockingFile::replace(&index);
        let args = ["backup", "--data", data.to_str().unwrap(), to.to_str().unwrap()];
        let backup = launcher_without_args().args(args).spawn();
        let first = to.join(PARTITION_DIR).join(segment_file_name(0));
        until("the first segment", || first.exists(), |exists| *exists);
        (backup, stall)
    };
    let backups = [0, 1, 2].map(start_stalled_backup);
    links.change_conditions(|it| it.closes_connections_on_large_batches = true);
    let payload = payload_prefix(UNCOMMITTED_MESSAGE_NUMBER) + &"x".repeat(LARGE_PAYLOAD_BYTES);
    let deposed = nodes.retry_on_leader(|leader| {
        let mut client = nodes.try_log_in(leader)?;
        links.change_conditions(|it| {
            it.disconnected_node_pairs =
                nodes.other_running_nodes(leader).iter().map(|to| (leader, *to)).collect()
        });
        match try_send(&mut client, 0, &payload).unwrap_err() {
            RetryableError::ConnectionClosed => Ok(leader),
            refusal => {
                links.change_conditions(|it| it.disconnected_node_pairs.clear());
                Err(refusal)
            }
        }
    });
    await_message_in_segment(&nodes.data_dir(deposed), UNCOMMITTED_MESSAGE_NUMBER);
    nodes.send_messages(6..7, 100);
    links.change_conditions(|it| {
        (it.disconnected_node_pairs, it.closes_connections_on_large_batches) = (Vec::new(), false)
    });
    nodes.await_all_caught_up();
    for (backup, stall) in backups {
        drop(stall);
        backup.wait().assert_success();
    }
    await_message_in_segment(&nodes.path(&format!("backup-{deposed}")), 6);
}
