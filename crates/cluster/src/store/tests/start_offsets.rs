//! Tests of replicated start offsets.

use corelog::internal::Deletion;
use corelog::{Engine, PartitionId, Poll};
use openraft::storage::RaftLogStorage;

use super::harness::{LARGE_PAYLOAD_BYTES, PARTITION_ID, TestNode, log_id};
use crate::entry::{Command, Consumer, FeatureLevel};
use crate::store::bootstrap::start_of_first_visible_batch;

/// Returns a node with six applied batches. Its first segment ends at offset 4.
async fn node_with_six_batches() -> TestNode {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE_PAYLOAD_BYTES))).await;
    node.apply_all_entries().await;
    node
}

async fn plan_deletion(node: &TestNode) -> Command {
    let plan = node.log().plan_start(Deletion::Oldest(1)).await.unwrap().unwrap();
    Command::Delete(node.next_index(), vec![(node.partition(), plan)])
}

#[tokio::test]
async fn a_planned_deletion_is_dropped_if_the_catalog_or_consumer_offsets_change_first() {
    for level in [FeatureLevel::One, FeatureLevel::Two] {
        let mut node = node_with_six_batches().await;
        node.store.state().level = level;
        let partition = node.partition();
        let consumer = Consumer::Numbered(1);
        let offset = |offset| Command::Offsets(vec![(partition, consumer, Some(offset))]);
        let outdated = plan_deletion(&node).await;
        node.change_catalog(1, |catalog| catalog.create_stream("other")).await;
        node.propose(1, [outdated, offset(2), plan_deletion(&node).await]).await;
        node.apply_all_entries().await;
        node.propose(1, [plan_deletion(&node).await, offset(3)]).await;
        assert_eq!(node.apply_and_read_visible_tags().await, [1, 2, 3, 4, 5, 6]);
        node.propose(1, [plan_deletion(&node).await]).await;
        assert_eq!(node.apply_and_read_visible_tags().await, [5, 6]);
        assert_eq!(
            node.store
                .state()
                .entries_by_index
                .values()
                .map(|slot| FeatureLevel::required_by(&slot.entry))
                .max(),
            Some(level)
        );
    }
}

#[tokio::test]
async fn a_start_offset_inside_a_segment_survives_a_restart_and_a_snapshot() {
    let mut node = node_with_six_batches().await;
    node.checkpoint_and_purge_log().await;
    let mut follower = node.new_follower().await;
    node.trim(1, 2).await;
    node.checkpoint_and_purge_log().await;
    follower.install_snapshot_from(&node).await;
    for node in [node.restarted().await, follower] {
        assert_eq!(
            (node.visible_payload_tags().await, node.stored_batches().await.len()),
            (vec![3, 4, 5, 6], 6)
        );
        for poll in [Poll::offset(0), Poll::timestamp(1)] {
            assert_eq!(
                node.store.engine_client.poll(PARTITION_ID, poll).await.unwrap().first_offset(),
                Some(2)
            );
        }
    }
}

#[tokio::test]
async fn a_snapshot_with_a_later_start_offset_installs_over_visible_but_unapplied_batches() {
    for visible in [2, 3] {
        let mut leader = TestNode::bootstrapped().await;
        leader.checkpoint_and_purge_log().await;
        let mut follower = leader.new_follower().await;
        let first = leader.next_index();
        leader.propose_batches(1, &[1, 2, 3].map(|tag| (tag, LARGE_PAYLOAD_BYTES))).await;
        follower.replicate_from(&leader, first..first + 3).await;
        // Make the batches visible without applying them. As with evicted batches after a restart,
        // only the partition then records that they are committed.
        follower.log().set_visible(visible).await.unwrap();
        leader.propose_batches(2, &[4, 5, 6].map(|tag| (tag, LARGE_PAYLOAD_BYTES))).await;
        leader.apply_all_entries().await;
        leader.trim(2, 4).await;
        leader.checkpoint_and_purge_log().await;
        follower.install_snapshot_from(&leader).await;
        assert_eq!(follower.visible_payload_tags().await, [5, 6]);
    }
}

#[tokio::test]
async fn a_prefix_deleted_without_a_committed_entry_is_treated_as_damage() {
    let node = node_with_six_batches().await;
    node.store.engine_client.trim_to(PARTITION_ID, 4).await.unwrap();
    node.store.state().resync_consumer_offsets_at_index = None;
    node.store.request_repair_of_missing_prefixes().await.unwrap();
    assert_eq!(node.payload_tags_by_offset().await, [0, 0, 0, 0, 5, 6]);
}

#[tokio::test]
async fn an_upgrade_keeps_messages_that_only_the_leader_has_deleted() {
    let mut leader = node_with_six_batches().await;
    leader.checkpoint_and_purge_log().await;
    let mut follower = leader.new_follower().await;
    follower.trim(1, 1).await;
    leader.store.engine_client.trim_to(PARTITION_ID, 4).await.unwrap();
    let mut others = follower.store.stored_offset_ranges().await.unwrap();
    assert_eq!(
        leader.store.start_offsets_for_level_upgrade(&others).await.unwrap(),
        [(leader.partition(), 1)]
    );
    others[0].stored.end = 3;
    assert_eq!(
        leader.store.start_offsets_for_level_upgrade(&others).await.unwrap(),
        [(leader.partition(), 4)]
    );
}

#[tokio::test]
async fn a_cluster_that_is_restored_from_a_backup_keeps_the_start_on_every_node() {
    let mut leader = TestNode::bootstrapped().await;
    leader.propose_batches(1, &[1, 2, 3, 4].map(|tag| (tag, 100))).await;
    leader.trim(1, 2).await;
    let restored = leader.bootstrapped_from_backup().await;
    assert_eq!(restored.visible_payload_tags().await, [3, 4]);
    assert_eq!(restored.new_follower().await.visible_payload_tags().await, [3, 4]);
}

#[tokio::test]
async fn a_backup_of_a_stopped_node_has_a_start_that_is_later_than_its_checkpoint() {
    let mut node = node_with_six_batches().await;
    node.trim(1, 1).await;
    node.checkpoint_and_purge_log().await;
    node.propose(1, [Command::Starts(vec![(node.partition(), 3)])]).await;
    node.apply_all_entries().await;
    let last = log_id(1, node.next_index() - 1);
    node.propose(1, [Command::Starts(vec![(node.partition(), 5)])]).await;
    node.store.truncate_after(Some(last)).await.unwrap();
    let image = node.disk_image();
    let data = image.path("");
    let backup = image.path("backup");
    let open = |dir| Engine::builder(dir).shards(1).pin(false).huge_pages(false).open().unwrap();
    let stopped = open(&data);
    let expected = crate::expected_in_backup(&data, &stopped.client(), None);
    stopped.client().backup_expecting(&backup, Default::default(), None, expected).await.unwrap();
    let restored = open(&backup);
    let first = restored.client().poll(PARTITION_ID, Poll::first()).await.unwrap().first_offset();
    assert_eq!(first, Some(3));
}

#[tokio::test]
async fn a_failed_read_does_not_lower_the_start_of_a_new_cluster() {
    let mut node = node_with_six_batches().await;
    node.trim(1, 2).await;
    let client = &node.store.engine_client;
    let log = client.log(PARTITION_ID);
    let unknown = client.log(PartitionId::new(9, 9, 9));
    let bounds = log.bounds().await.unwrap();
    assert_eq!(start_of_first_visible_batch(&log, bounds).await.unwrap(), 2);
    assert!(start_of_first_visible_batch(&unknown, bounds).await.is_err());
}
