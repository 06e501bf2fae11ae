//! Backups of a node whose log replication changes meanwhile.

use corelog::internal::format::{index_file_name, segment_file_name};
use corelog_testkit::fifo::BlockingFile;
use corelog_testkit::wait::until;

use super::links::NetworkProxies;
use crate::launch::launcher_without_args;
use crate::nodes::TestCluster;
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, PARTITION_DIR, await_message_in_segment};

#[test]
fn a_deposed_leader_rejoins_while_its_backup_is_stalled() {
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--stop-timeout", "0s"];
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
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
    let deposed = links.isolate_leader_with_uncommitted_send(&nodes);
    nodes.send_messages(6..7, 100);
    links.reconnect_all();
    nodes.await_all_caught_up();
    for (backup, stall) in backups {
        drop(stall);
        backup.wait().assert_success();
    }
    await_message_in_segment(&nodes.path(&format!("backup-{deposed}")), 6);
}
