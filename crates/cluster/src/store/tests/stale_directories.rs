//! Tests of partition directories that are replaced with an outdated copy. No peer is reachable.

use std::fs;

use corelog::format::admit;
use corelog::{Ack, BatchBuilder, Message};
use openraft::storage::RaftLogStorage;

use super::harness::{DiskImage, PARTITION_ID, SMALL, TestNode, log_id};
use crate::entry::{Command, UnstampedBatch};
use crate::net::peers::Response;
use crate::store::history_forks::may_be_stale;
use crate::store::mark_lost;
use crate::store::peer_batch_fetcher::WAITING_FOR_PEER;

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";
/// A batch of this length is written to its partition before it is committed.
const BY_REFERENCE_LEN: usize = 70_000;
/// The byte that fills the payloads of messages which are never committed.
const ABANDONED_TAG: u8 = 99;

/// Two nodes that agree on the batches tagged 1 and 2.
struct NodePair {
    leader: TestNode,
    node: TestNode,
}

impl NodePair {
    /// Creates the pair. For each of `counts`, the node also holds an uncommitted batch with that
    /// many messages.
    async fn new(counts: &[usize]) -> NodePair {
        let mut leader = TestNode::bootstrapped().await;
        let mut node = leader.new_follower().await;
        leader.send(1, &[(1, SMALL), (2, BY_REFERENCE_LEN)]).await;
        node.replicate_from(&leader, 1..3).await;
        let (partition, payload) = (node.partition(), vec![ABANDONED_TAG; BY_REFERENCE_LEN]);
        for count in counts {
            let bytes = BatchBuilder::build((0..*count).map(|_| Message::new(&payload))).unwrap();
            let send = UnstampedBatch { partition, admitted: admit(&bytes).unwrap(), bytes };
            node.propose(1, [Command::Send(Box::new(send))]).await;
        }
        NodePair { leader, node }
    }

    /// Commits the batches tagged 3 and 4, which replace the uncommitted ones.
    async fn overwrite_uncommitted(&mut self) {
        self.leader.send(2, &[(3, BY_REFERENCE_LEN), (4, BY_REFERENCE_LEN)]).await;
        self.node.store.truncate_after(Some(log_id(1, 2))).await.unwrap();
        self.node.replicate_from(&self.leader, 3..5).await;
        self.node.apply().await;
    }
}

/// Returns `image` with its partition directory replaced by that of `volume`.
fn replace_partition_dir(image: DiskImage, volume: &DiskImage) -> DiskImage {
    corelog_testkit::copy_at_one_moment(&volume.path(PARTITION_DIR), &image.path(PARTITION_DIR));
    image
}

fn quarantined_messages(node: &TestNode) -> usize {
    let image = node.disk_image();
    let files = fs::read_dir(image.path(PARTITION_DIR).join("quarantine")).into_iter().flatten();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap());
    bytes.filter(|byte| *byte == ABANDONED_TAG).count() / BY_REFERENCE_LEN
}

#[tokio::test]
async fn a_stale_directorys_abandoned_batches_are_quarantined_whatever_their_length() {
    for counts in [&[1][..], &[1, 1], &[2], &[1, 3, 1]] {
        let mut pair = NodePair::new(counts).await;
        let volume = pair.node.disk_image();
        pair.overwrite_uncommitted().await;
        let logged = pair.node.disk_image();
        pair.node.checkpoint().await;
        for image in [logged, pair.node.disk_image()] {
            let mut node = image.open_with(&volume).await.unwrap();
            node.apply().await;
            assert_eq!(node.tags_by_offset().await, [1, 2, 0, 0], "{counts:?}");
            assert_eq!(quarantined_messages(&node), counts.iter().sum::<usize>());
            assert_eq!(node.store.state().missing_messages, 2);
            assert!(matches!(
                node.store.serve_committed(node.partition(), 2).await,
                Response::Damaged
            ));
        }
    }
}

#[tokio::test]
async fn an_abandoned_tail_below_the_committed_start_offset_is_removed() {
    let mut pair = NodePair::new(&[1]).await;
    let volume = pair.node.disk_image();
    pair.overwrite_uncommitted().await;
    pair.node.trim(2, 3).await;
    pair.node.checkpoint().await;
    let node = replace_partition_dir(pair.node.disk_image(), &volume).open().await;
    let image = node.disk_image();
    let segment = image.path(PARTITION_DIR).join(corelog::format::segment_file_name(0));
    let abandoned =
        fs::read(segment).unwrap().into_iter().filter(|it| *it == ABANDONED_TAG).count();
    assert_eq!(abandoned / BY_REFERENCE_LEN, 0);
    assert!(matches!(node.store.serve_committed(node.partition(), 3).await, Response::Damaged));
}

#[tokio::test]
async fn a_remounted_volume_keeps_only_the_batches_of_surviving_entries() {
    for (has_entry, gets_snapshot) in [(false, false), (true, false), (true, true)] {
        let mut leader = TestNode::bootstrapped().await;
        let mut node = leader.new_follower().await;
        let empty = node.disk_image();
        leader.send(1, &[(1, SMALL), (2, BY_REFERENCE_LEN)]).await;
        node.replicate_from(&leader, 1..3).await;
        node.apply().await;
        node.checkpoint().await;
        let without_entry = node.disk_image();
        node.send(1, &[(ABANDONED_TAG, BY_REFERENCE_LEN)]).await;
        let (volume, image) =
            (node.disk_image(), if has_entry { node.disk_image() } else { without_entry });
        mark_lost(&image.path("cluster"), node.partition().incarnation()).unwrap();
        let mut pair = NodePair { leader, node: replace_partition_dir(image, &empty).open().await };
        if gets_snapshot {
            pair.leader.send(2, &[(3, BY_REFERENCE_LEN), (4, BY_REFERENCE_LEN)]).await;
            pair.leader.apply().await;
            pair.leader.checkpoint().await;
            pair.node.install_snapshot_from(&pair.leader).await;
        } else {
            pair.overwrite_uncommitted().await;
            pair.node.checkpoint().await;
        }
        let node = replace_partition_dir(pair.node.disk_image(), &volume).open().await;
        assert_eq!(node.tags_by_offset().await, [1, 2, 0, 0], "{has_entry} {gets_snapshot}");
    }
}

#[tokio::test]
async fn a_committed_batch_appended_to_a_stale_directory_does_not_validate_earlier_batches() {
    let mut pair = NodePair::new(&[1]).await;
    let stale = pair.node.disk_image().open().await;
    pair.overwrite_uncommitted().await;
    pair.node.checkpoint().await;
    let last = pair.node.stored_batches().await.pop().unwrap();
    stale.store.client.log(PARTITION_ID).append_stamped(last, Ack::Durable).await.unwrap();
    let image = replace_partition_dir(pair.node.disk_image(), &stale.disk_image());
    let node = image.open().await;
    let is_stale = |image: DiskImage| may_be_stale(&image.path(""), &node.store.catalog);
    assert_eq!([image, node.disk_image()].map(is_stale), [true, false]);
    assert_eq!(node.tags_by_offset().await, [1, 2, 0, 0]);
}

#[tokio::test]
async fn a_current_directory_is_kept_intact_after_a_stale_one_was_mounted_over_it() {
    let mut pair = NodePair::new(&[1]).await;
    let volume = pair.node.disk_image();
    pair.overwrite_uncommitted().await;
    pair.node.checkpoint().await;
    let node = replace_partition_dir(pair.node.disk_image(), &volume).open().await;
    assert_eq!(
        replace_partition_dir(node.disk_image(), &pair.node.disk_image())
            .open()
            .await
            .tags_by_offset()
            .await,
        [1, 2, 3, 4]
    );
}

#[tokio::test]
async fn an_interrupted_history_check_is_repeated_at_the_next_startup() {
    let mut pair = NodePair::new(&[1]).await;
    let volume = pair.node.disk_image();
    pair.overwrite_uncommitted().await;
    pair.node.checkpoint().await;
    let image = replace_partition_dir(pair.node.disk_image(), &volume);
    for steps in 1.. {
        let Some(interrupted) = image.interrupt_startup(steps).await else {
            return assert!(steps > 5);
        };
        let node = interrupted.open().await;
        assert_eq!(node.tags_by_offset().await, [1, 2, 0, 0], "after {steps} steps");
        assert!(quarantined_messages(&node) > 0, "after {steps} steps");
    }
}

#[tokio::test]
async fn a_directory_with_the_latest_generation_keeps_its_batches_without_a_peer() {
    let mut pair = NodePair::new(&[1]).await;
    pair.overwrite_uncommitted().await;
    let volume = pair.node.disk_image();
    pair.node.send(2, &[(5, SMALL)]).await;
    pair.node.apply().await;
    pair.node.checkpoint().await;
    assert_eq!(pair.node.disk_image().open().await.tags_by_offset().await, [1, 2, 3, 4, 5]);
    let node = replace_partition_dir(pair.node.disk_image(), &volume).open().await;
    assert_eq!(node.disk_image().open().await.tags_by_offset().await, [1, 2, 3, 4, 0]);
}

#[tokio::test]
async fn an_unrecorded_fork_is_detected_from_the_entries_or_startup_waits_for_a_peer() {
    let mut pair = NodePair::new(&[1, 1]).await;
    let volume = pair.node.disk_image();
    pair.overwrite_uncommitted().await;
    fs::remove_dir_all(pair.node.store.dir.join("forks")).unwrap();
    let mut node = pair.node.disk_image().open_with(&volume).await.unwrap();
    node.apply().await;
    assert_eq!((node.tags_by_offset().await, quarantined_messages(&node)), (vec![1, 2, 0, 0], 2));
    pair.node.checkpoint().await;
    let error = pair.node.disk_image().open_with(&volume).await.map(drop).unwrap_err();
    assert!(error.to_string().contains(WAITING_FOR_PEER), "{error}");
}

#[tokio::test]
async fn a_stale_entry_log_does_not_truncate_newer_batches() {
    let mut pair = NodePair::new(&[1]).await;
    let stale_image = pair.node.disk_image();
    pair.node.store.save_vote(&crate::entry::Vote::new(2, 1)).await.unwrap();
    pair.overwrite_uncommitted().await;
    let mut node = stale_image.open_with(&pair.node.disk_image()).await.unwrap();
    assert_eq!((node.store.is_suspect(), node.visible_tags().await), (true, vec![]));
    assert_eq!(node.stored_batches().await, pair.leader.stored_batches().await);
    node.replicate_from(&pair.leader, node.next_index()..5).await;
    node.apply().await;
    assert_eq!(node.visible_tags().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_single_member_discards_a_stale_tail_only_if_it_is_contradicted() {
    let mut node = TestNode::bootstrapped().await;
    node.send(
        1,
        &[
            (1, BY_REFERENCE_LEN),
            (ABANDONED_TAG, BY_REFERENCE_LEN),
            (ABANDONED_TAG, BY_REFERENCE_LEN),
        ],
    )
    .await;
    let volume = node.disk_image();
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    node.send(2, &[(2, BY_REFERENCE_LEN), (3, BY_REFERENCE_LEN)]).await;
    node.apply().await;
    node.checkpoint().await;
    assert_eq!(
        replace_partition_dir(node.disk_image(), &volume).open().await.tags_by_offset().await,
        [1, 0, 0]
    );
    // Simulate a partition directory that was restored from a backup, which has no `.generation`
    // file.
    let image = node.disk_image();
    let mut files = fs::read_dir(image.path(PARTITION_DIR)).unwrap().map(|it| it.unwrap().path());
    fs::remove_file(files.find(|it| it.extension() == Some("generation".as_ref())).unwrap())
        .unwrap();
    assert_eq!(image.open().await.tags_by_offset().await, [1, 2, 3]);
}
