//! Tests of snapshots with uncommitted batches on the receiver, deletions and interruptions.

use corelog_testkit::wait::WAIT_TIMEOUT;
use openraft::RaftLogReader;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftLogStorage;

use super::harness::{LARGE_PAYLOAD_BYTES, PARTITION_ID, SMALL_PAYLOAD_BYTES, TestNode, log_id};
use crate::entry::{FeatureLevel, Vote};
use crate::net::frame::Connection;
use crate::replicate::snapshot;

/// Returns a leader of term 2 that has applied the batches tagged 1 to 6, and a follower that has
/// the first batch and four entries of term 1 that were never committed.
async fn leader_and_diverged_follower() -> (TestNode, TestNode) {
    let (mut leader, mut follower) = TestNode::leader_and_follower().await;
    leader.propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES)]).await;
    follower.replicate_from(&leader, 1..2).await;
    follower
        .propose_batches(
            1,
            &[
                (90, LARGE_PAYLOAD_BYTES),
                (91, SMALL_PAYLOAD_BYTES),
                (92, LARGE_PAYLOAD_BYTES),
                (93, LARGE_PAYLOAD_BYTES),
            ],
        )
        .await;
    leader
        .propose_batches(
            2,
            &[
                (2, SMALL_PAYLOAD_BYTES),
                (3, LARGE_PAYLOAD_BYTES),
                (4, LARGE_PAYLOAD_BYTES),
                (5, LARGE_PAYLOAD_BYTES),
                (6, SMALL_PAYLOAD_BYTES),
            ],
        )
        .await;
    leader.apply_all_entries().await;
    (leader, follower)
}

#[tokio::test]
async fn a_snapshot_replaces_uncommitted_batches_on_a_diverged_follower() {
    let (mut leader, mut follower) = leader_and_diverged_follower().await;
    leader.checkpoint_and_purge_log().await;
    follower.install_snapshot_from(&leader).await;
    leader.propose_batches(2, &[(7, LARGE_PAYLOAD_BYTES)]).await;
    follower.replicate_from(&leader, 7..8).await;
    let mut follower = follower.restarted().await;
    assert_eq!(follower.apply_and_read_visible_tags().await, [1, 2, 3, 4, 5, 6, 7]);
    assert!(follower.stored_batches().await == leader.stored_batches().await);
}

#[tokio::test]
async fn uncommitted_batches_beyond_a_snapshot_are_dropped_unless_the_log_matches_it() {
    let (mut leader, mut agrees) = TestNode::leader_and_follower().await;
    let mut differs = leader.new_follower().await;
    differs.propose_batches(1, &[(90, LARGE_PAYLOAD_BYTES)]).await;
    leader.change_catalog(2, |catalog| catalog.create_stream("one")).await;
    leader.change_catalog(2, |catalog| catalog.create_stream("two")).await;
    leader.propose_batches(2, &[(1, LARGE_PAYLOAD_BYTES)]).await;
    agrees.replicate_from(&leader, 1..4).await;
    leader.checkpoint_and_purge_log().await;
    agrees.install_snapshot_from(&leader).await;
    differs.install_snapshot_from(&leader).await;
    differs.replicate_from(&leader, 3..4).await;
    for mut follower in [agrees, differs] {
        assert_eq!(
            (follower.apply_and_read_visible_tags().await, follower.store.catalog.streams().len()),
            (vec![1], 3)
        );
    }
}

#[tokio::test]
async fn entries_beyond_a_snapshot_from_the_same_leader_are_kept_and_applied() {
    let (mut leader, follower) = TestNode::leader_and_follower().await;
    let bootstrap_log_id = leader.store.state().last_log_id();
    leader.propose_batches(2, &[1, 2, 3, 4].map(|tag| (tag, SMALL_PAYLOAD_BYTES))).await;
    leader.store.evict_cached_batches(u64::MAX);
    let entries = leader.store.limited_get_log_entries(1, 5).await.unwrap();
    assert_eq!(entries.len(), 4);
    leader.apply_below(3).await;
    leader.checkpoint_and_purge_log().await;
    let node = follower.start_raft().await;
    let vote = Vote::new_committed(2, 1);
    let append = async |prev_log_id, entries, leader_commit| {
        let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
        assert!(node.raft.append_entries(request).await.unwrap().is_ok());
    };
    // Give the follower all entries, but no commit index. The leader then sends a snapshot, as it
    // would if the follower's acknowledgement had been lost.
    append(bootstrap_log_id, entries, None).await;
    let checkpoint = leader.store.state().checkpoint.clone().unwrap();
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let [ours, theirs] = [ours, theirs].map(|it| Connection::new(Box::new(it)));
    tokio::try_join!(
        snapshot::send(ours, &leader.store, vote, &checkpoint, FeatureLevel::HIGHEST),
        snapshot::receive(theirs, &node, FeatureLevel::HIGHEST),
    )
    .unwrap();
    append(Some(log_id(2, 4)), Vec::new(), Some(log_id(2, 4))).await;
    node.raft.wait(Some(WAIT_TIMEOUT)).applied_index(Some(4), "all entries").await.unwrap();
    assert_eq!(follower.visible_payload_tags().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_snapshot_transfer_resumes_after_a_crash_from_the_last_synced_batch() {
    let (mut leader, follower) = leader_and_diverged_follower().await;
    leader.checkpoint_and_purge_log().await;
    follower.stage_snapshot_and_count_batches(&leader, 3).await;
    let early = follower.disk_image();
    follower.store.sync_staged_batches().await.unwrap();
    for (image, sent) in [(early, 6), (follower.disk_image(), 3)] {
        let mut follower = image.open().await;
        assert!(follower.next_index() > 1, "it keeps the entry that it has acknowledged");
        assert_eq!(follower.install_snapshot_from(&leader).await, sent);
        assert_eq!(follower.visible_payload_tags().await, [1, 2, 3, 4, 5, 6]);
    }
}

#[tokio::test]
async fn another_leader_can_send_entries_after_an_interrupted_transfer() {
    let (mut leader, mut follower) = leader_and_diverged_follower().await;
    let other = leader.restarted().await;
    leader.checkpoint_and_purge_log().await;
    follower.stage_snapshot_and_count_batches(&leader, 4).await;
    follower.store.sync_staged_batches().await.unwrap();
    follower.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    follower.replicate_from(&other, 2..7).await;
    assert_eq!(follower.apply_and_read_visible_tags().await, [1, 2, 3, 4, 5, 6]);
    assert!(follower.stored_batches().await == leader.stored_batches().await);
}

#[tokio::test]
async fn a_snapshot_transfer_begins_at_the_leaders_start_offset() {
    let (mut leader, mut follower) = leader_and_diverged_follower().await;
    leader.trim(2, 5).await;
    leader.checkpoint_and_purge_log().await;
    assert_eq!(follower.install_snapshot_from(&leader).await, 1);
    assert_eq!(follower.restarted().await.visible_payload_tags().await, [6]);
}

#[tokio::test]
async fn batches_missing_from_a_snapshot_leave_offset_gaps_and_other_batches_are_kept() {
    let (mut leader, mut follower) = TestNode::leader_and_follower().await;
    leader.propose_batches(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE_PAYLOAD_BYTES))).await;
    follower.replicate_from(&leader, 1..3).await;
    leader.apply_and_checkpoint().await;
    let damaged =
        leader.disk_image().flip_bit_in_payload("", 2).flip_bit_in_payload("", 6).open().await;
    assert_eq!(damaged.new_follower().await.payload_tags_by_offset().await, [1, 0, 3, 4, 5, 0]);
    leader.store.engine_client.trim_to(PARTITION_ID, 4).await.unwrap();
    follower.install_snapshot_from(&leader).await;
    assert_eq!(follower.payload_tags_by_offset().await, [1, 2, 0, 0, 5, 6]);
}
