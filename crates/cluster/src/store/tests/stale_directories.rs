//! Tests of partition directories that are replaced with an outdated copy. No peer is reachable.

use std::fs;

use corelog::Ack;
use openraft::storage::RaftLogStorage;

use super::harness::{DiskImage, SMALL_PAYLOAD_BYTES, TestNode, log_id, send_command};
use crate::net::peers::QueryResponse;
use crate::store::history_forks::may_have_stale_partition_dir;
use crate::store::mark_partition_data_lost;
use crate::store::peer_batch_fetcher::WAITING_FOR_PEER_MESSAGE;

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";
/// A batch of this length is written to its partition before it is committed.
const WAL_BYPASS_PAYLOAD_BYTES: usize = 70_000;
/// The byte that fills the payloads of messages which are never committed.
const ABANDONED_PAYLOAD_TAG: u8 = 99;

/// Two nodes that agree on the batches tagged 1 and 2.
struct NodePair {
    leader: TestNode,
    follower: TestNode,
}

impl NodePair {
    /// Creates the pair. For each of `counts`, the node also holds an uncommitted batch with that
    /// many messages.
    async fn new(counts: &[usize]) -> NodePair {
        let (mut leader, mut node) = TestNode::leader_and_follower().await;
        leader.propose_batches(1, &[(1, SMALL_PAYLOAD_BYTES), (2, WAL_BYPASS_PAYLOAD_BYTES)]).await;
        node.replicate_from(&leader, 1..3).await;
        let partition = node.partition();
        let payload = vec![ABANDONED_PAYLOAD_TAG; WAL_BYPASS_PAYLOAD_BYTES];
        for count in counts {
            node.propose(1, [send_command(partition, &payload, *count)]).await;
        }
        NodePair { leader, follower: node }
    }

    /// Returns a pair that has replaced one uncommitted batch and taken a checkpoint, and the follower's
    /// files from before that.
    async fn with_old_volume() -> (NodePair, DiskImage) {
        let mut pair = NodePair::new(&[1]).await;
        let volume = pair.follower.disk_image();
        pair.overwrite_uncommitted().await;
        pair.follower.checkpoint_and_purge_log().await;
        (pair, volume)
    }

    /// Commits the batches tagged 3 and 4, which replace the uncommitted ones.
    async fn overwrite_uncommitted(&mut self) {
        self.leader
            .propose_batches(2, &[(3, WAL_BYPASS_PAYLOAD_BYTES), (4, WAL_BYPASS_PAYLOAD_BYTES)])
            .await;
        self.follower.store.truncate_after(Some(log_id(1, 2))).await.unwrap();
        self.follower.replicate_from(&self.leader, 3..5).await;
        self.follower.apply_all_entries().await;
    }
}

/// Returns `image` with its partition directory replaced by that of `volume`.
fn replace_partition_dir(image: DiskImage, volume: &DiskImage) -> DiskImage {
    corelog_testkit::copy_consistent_snapshot(
        &volume.path(PARTITION_DIR),
        &image.path(PARTITION_DIR),
    );
    image
}

async fn restart_with_dir_from(node: &TestNode, volume: &DiskImage) -> TestNode {
    replace_partition_dir(node.disk_image(), volume).open().await
}

fn count_quarantined_messages(node: &TestNode) -> usize {
    let image = node.disk_image();
    let files = fs::read_dir(image.path(PARTITION_DIR).join("quarantine")).into_iter().flatten();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap());
    bytes.filter(|byte| *byte == ABANDONED_PAYLOAD_TAG).count() / WAL_BYPASS_PAYLOAD_BYTES
}

#[tokio::test]
async fn never_committed_batches_in_an_old_partition_copy_are_quarantined_whatever_their_length() {
    for counts in [&[1][..], &[1, 1], &[2], &[1, 3, 1]] {
        let mut pair = NodePair::new(counts).await;
        let volume = pair.follower.disk_image();
        pair.overwrite_uncommitted().await;
        let logged = pair.follower.disk_image();
        pair.follower.checkpoint_and_purge_log().await;
        for image in [logged, pair.follower.disk_image()] {
            let mut node = image.open_with(&volume).await;
            assert_eq!(node.apply_and_read_tags().await, [1, 2, 0, 0], "{counts:?}");
            assert_eq!(count_quarantined_messages(&node), counts.iter().sum::<usize>());
            assert_eq!(node.store.state().missing_messages, 2);
            assert!(matches!(
                node.store.serve_committed_batches(node.partition(), 2).await,
                QueryResponse::Damaged
            ));
        }
    }
}

#[tokio::test]
async fn never_committed_batches_in_an_old_partition_copy_are_removed_even_below_the_log_start() {
    let mut pair = NodePair::new(&[1]).await;
    let volume = pair.follower.disk_image();
    pair.overwrite_uncommitted().await;
    pair.follower.trim(2, 3).await;
    pair.follower.checkpoint_and_purge_log().await;
    let node = restart_with_dir_from(&pair.follower, &volume).await;
    let image = node.disk_image();
    let segment = image.path(PARTITION_DIR).join(corelog::internal::format::segment_file_name(0));
    let abandoned =
        fs::read(segment).unwrap().into_iter().filter(|it| *it == ABANDONED_PAYLOAD_TAG).count();
    assert_eq!(abandoned / WAL_BYPASS_PAYLOAD_BYTES, 0);
    assert!(matches!(
        node.store.serve_committed_batches(node.partition(), 3).await,
        QueryResponse::Damaged
    ));
}

#[tokio::test]
async fn a_remounted_old_volume_keeps_only_its_committed_batches() {
    for (has_entry, gets_snapshot) in [(false, false), (true, false), (true, true)] {
        let (mut leader, mut node) = TestNode::leader_and_follower().await;
        let empty = node.disk_image();
        leader.propose_batches(1, &[(1, SMALL_PAYLOAD_BYTES), (2, WAL_BYPASS_PAYLOAD_BYTES)]).await;
        node.replicate_from(&leader, 1..3).await;
        node.apply_and_checkpoint().await;
        let without_entry = node.disk_image();
        node.propose_batches(1, &[(ABANDONED_PAYLOAD_TAG, WAL_BYPASS_PAYLOAD_BYTES)]).await;
        let volume = node.disk_image();
        let image = if has_entry { node.disk_image() } else { without_entry };
        mark_partition_data_lost(&image.path("cluster"), node.partition().incarnation()).unwrap();
        let mut pair =
            NodePair { leader, follower: replace_partition_dir(image, &empty).open().await };
        if gets_snapshot {
            pair.leader
                .propose_batches(2, &[(3, WAL_BYPASS_PAYLOAD_BYTES), (4, WAL_BYPASS_PAYLOAD_BYTES)])
                .await;
            pair.leader.apply_and_checkpoint().await;
            pair.follower.install_snapshot_from(&pair.leader).await;
        } else {
            pair.overwrite_uncommitted().await;
            pair.follower.checkpoint_and_purge_log().await;
        }
        let node = restart_with_dir_from(&pair.follower, &volume).await;
        assert_eq!(
            node.payload_tags_by_offset().await,
            [1, 2, 0, 0],
            "{has_entry} {gets_snapshot}"
        );
    }
}

#[tokio::test]
async fn an_old_partition_copy_is_truncated_where_it_diverges_even_if_its_last_batch_matches() {
    let mut pair = NodePair::new(&[1]).await;
    let stale = pair.follower.restarted().await;
    pair.overwrite_uncommitted().await;
    pair.follower.checkpoint_and_purge_log().await;
    let last = pair.follower.stored_batches().await.pop().unwrap();
    stale.log().append_stamped(last, Ack::Durable).await.unwrap();
    let image = replace_partition_dir(pair.follower.disk_image(), &stale.disk_image());
    let node = image.open().await;
    let is_stale =
        |image: DiskImage| may_have_stale_partition_dir(&image.path(""), &node.store.catalog);
    assert_eq!([image, node.disk_image()].map(is_stale), [true, false]);
    assert_eq!(node.payload_tags_by_offset().await, [1, 2, 0, 0]);
}

#[tokio::test]
async fn swapping_a_partition_directory_for_an_old_copy_and_back_loses_no_batches() {
    let (pair, volume) = NodePair::with_old_volume().await;
    let node = restart_with_dir_from(&pair.follower, &volume).await;
    assert_eq!(
        restart_with_dir_from(&node, &pair.follower.disk_image())
            .await
            .payload_tags_by_offset()
            .await,
        [1, 2, 3, 4]
    );
}

#[tokio::test]
async fn diverged_batches_are_quarantined_even_if_the_first_startup_is_interrupted() {
    let (pair, volume) = NodePair::with_old_volume().await;
    let image = replace_partition_dir(pair.follower.disk_image(), &volume);
    for steps in 1.. {
        let Some(interrupted) = image.interrupt_startup(steps).await else {
            return assert!(steps > 5);
        };
        let node = interrupted.open().await;
        assert_eq!(node.payload_tags_by_offset().await, [1, 2, 0, 0], "after {steps} steps");
        assert!(count_quarantined_messages(&node) > 0, "after {steps} steps");
    }
}

#[tokio::test]
async fn a_partition_copy_from_after_the_last_truncation_is_accepted_without_asking_a_peer() {
    let mut pair = NodePair::new(&[1]).await;
    pair.overwrite_uncommitted().await;
    let volume = pair.follower.disk_image();
    pair.follower.propose_batches(2, &[(5, SMALL_PAYLOAD_BYTES)]).await;
    pair.follower.apply_and_checkpoint().await;
    assert_eq!(pair.follower.restarted().await.payload_tags_by_offset().await, [1, 2, 3, 4, 5]);
    let node = restart_with_dir_from(&pair.follower, &volume).await;
    assert_eq!(node.restarted().await.payload_tags_by_offset().await, [1, 2, 3, 4, 0]);
}

#[tokio::test]
async fn without_a_fork_marker_repairing_a_diverged_partition_needs_raft_entries_or_a_peer() {
    let mut pair = NodePair::new(&[1, 1]).await;
    let volume = pair.follower.disk_image();
    pair.overwrite_uncommitted().await;
    fs::remove_dir_all(pair.follower.store.dir.join("forks")).unwrap();
    let mut node = pair.follower.disk_image().open_with(&volume).await;
    assert_eq!(
        (node.apply_and_read_tags().await, count_quarantined_messages(&node)),
        (vec![1, 2, 0, 0], 2)
    );
    pair.follower.checkpoint_and_purge_log().await;
    let error = pair.follower.disk_image().try_open_with(&volume).await.map(drop).unwrap_err();
    assert!(error.to_string().contains(WAITING_FOR_PEER_MESSAGE), "{error}");
}

#[tokio::test]
async fn starting_with_an_old_copy_of_the_raft_log_does_not_truncate_newer_batches() {
    let mut pair = NodePair::new(&[1]).await;
    let stale_image = pair.follower.disk_image();
    pair.follower.store.save_vote(&crate::entry::Vote::new(2, 1)).await.unwrap();
    pair.overwrite_uncommitted().await;
    let mut node = stale_image.open_with(&pair.follower.disk_image()).await;
    assert_eq!(
        (node.store.may_have_lost_entries(), node.visible_payload_tags().await),
        (true, vec![])
    );
    assert_eq!(node.stored_batches().await, pair.leader.stored_batches().await);
    node.replicate_from(&pair.leader, node.next_index()..5).await;
    assert_eq!(node.apply_and_read_visible_tags().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_sole_member_truncates_an_old_partition_copy_only_if_it_conflicts_with_the_checkpoint() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(
        1,
        &[
            (1, WAL_BYPASS_PAYLOAD_BYTES),
            (ABANDONED_PAYLOAD_TAG, WAL_BYPASS_PAYLOAD_BYTES),
            (ABANDONED_PAYLOAD_TAG, WAL_BYPASS_PAYLOAD_BYTES),
        ],
    )
    .await;
    let volume = node.disk_image();
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    node.propose_batches(2, &[(2, WAL_BYPASS_PAYLOAD_BYTES), (3, WAL_BYPASS_PAYLOAD_BYTES)]).await;
    node.apply_and_checkpoint().await;
    assert_eq!(
        restart_with_dir_from(&node, &volume).await.payload_tags_by_offset().await,
        [1, 0, 0]
    );
    // Simulate a partition directory that was restored from a backup, which has no `.generation`
    // file.
    let image = node.disk_image();
    let mut files = fs::read_dir(image.path(PARTITION_DIR)).unwrap().map(|it| it.unwrap().path());
    fs::remove_file(files.find(|it| it.extension() == Some("generation".as_ref())).unwrap())
        .unwrap();
    assert_eq!(image.open().await.payload_tags_by_offset().await, [1, 2, 3]);
}
