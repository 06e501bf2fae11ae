//! Tests of appends, truncations, and entries whose batches were deleted.

use corelog::TopicConfig;
use corelog_testkit::wait::until;
use futures_lite::future::block_on;
use openraft::storage::RaftLogStorage;

use super::harness::{LARGE_PAYLOAD_BYTES, SMALL_PAYLOAD_BYTES, TestNode, log_id};
use crate::entry::{Command, FeatureLevel};

#[tokio::test]
async fn a_large_batch_is_written_once_and_nothing_is_visible_before_it_is_applied() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(
        1,
        &[(1, SMALL_PAYLOAD_BYTES), (2, LARGE_PAYLOAD_BYTES), (3, SMALL_PAYLOAD_BYTES)],
    )
    .await;
    assert_eq!((node.stored_batches().await.len(), node.visible_payload_tags().await), (2, vec![]));
    assert!(node.store.state().wal_bytes_since_checkpoint < 2000);
    node.apply_below(2).await;
    assert_eq!(node.visible_payload_tags().await, [1]);
    assert_eq!(node.apply_and_read_visible_tags().await, [1, 2, 3]);
}

#[tokio::test]
async fn a_log_truncation_truncates_the_partition_and_its_offsets_are_reused() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(
        1,
        &[
            (1, LARGE_PAYLOAD_BYTES),
            (2, SMALL_PAYLOAD_BYTES),
            (3, LARGE_PAYLOAD_BYTES),
            (4, SMALL_PAYLOAD_BYTES),
        ],
    )
    .await;
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    assert_eq!(node.stored_batches().await.len(), 1);
    node.propose_batches(2, &[(5, SMALL_PAYLOAD_BYTES), (6, LARGE_PAYLOAD_BYTES)]).await;
    for mut node in [node.restarted().await, node] {
        assert_eq!(node.apply_and_read_visible_tags().await, [1, 5, 6]);
    }
}

#[tokio::test]
async fn a_follower_accepts_batches_for_a_partition_that_it_has_not_created_yet() {
    let (mut leader, mut follower) = TestNode::leader_and_follower().await;
    leader.change_catalog(1, |catalog| catalog.delete_topic("shop", "orders")).await;
    leader
        .change_catalog(1, |catalog| catalog.create_topic("shop", "other", TopicConfig::default()))
        .await;
    leader
        .propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES), (2, 5 << 20), (3, LARGE_PAYLOAD_BYTES)])
        .await;
    follower.replicate_from(&leader, 1..5).await;
    let mut follower = follower.restarted().await;
    follower.apply_below(3).await;
    follower.replicate_from(&leader, 5..6).await;
    assert!(
        follower.store.state().wal_bytes_since_checkpoint < LARGE_PAYLOAD_BYTES,
        "the last batch bypasses the WAL"
    );
    assert_eq!(follower.apply_and_read_visible_tags().await, [1, 2, 3]);
    assert!(follower.stored_batches().await == leader.stored_batches().await);
}

#[tokio::test]
async fn a_follower_skips_batches_that_the_leader_has_deleted_and_stores_the_later_ones() {
    for level in [FeatureLevel::One, FeatureLevel::Two] {
        let mut leader = TestNode::bootstrapped().await;
        leader.store.state().level = level;
        leader.checkpoint_and_purge_log().await;
        let mut follower = leader.new_follower().await;
        leader.propose_batches(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE_PAYLOAD_BYTES))).await;
        follower.replicate_from(&leader, 1..2).await;
        leader.trim(1, 4).await;
        follower.replicate_from(&leader, 2..8).await;
        for mut follower in [follower.restarted().await, follower] {
            follower.apply_below(7).await;
            if level == FeatureLevel::Two {
                assert_eq!(
                    follower.payload_tags_by_offset().await,
                    [1, 0, 0, 0, 5, 6],
                    "only a committed start offset deletes messages"
                );
            }
            assert_eq!(follower.apply_and_read_visible_tags().await, [5, 6]);
            // Files below the start offset are removed in the background.
            let expected = leader.stored_batches().await;
            let count = || block_on(follower.stored_batches()).len();
            until(&format!("the leader's batches at {level:?}"), count, |it| *it == expected.len());
            assert!(follower.stored_batches().await == expected);
        }
    }
}

#[tokio::test]
async fn batches_of_a_purged_topic_are_replicated_without_payload_and_do_not_reappear() {
    let (mut leader, mut follower) = TestNode::leader_and_follower().await;
    leader.propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES), (2, LARGE_PAYLOAD_BYTES)]).await;
    leader.change_catalog(1, |catalog| catalog.purge_topic("shop", "orders")).await;
    leader.propose_batches(1, &[(3, LARGE_PAYLOAD_BYTES)]).await;
    follower.replicate_from(&leader, 1..3).await;
    assert_eq!(follower.apply_and_read_tags().await, [0, 0]);
    follower.replicate_from(&leader, 3..5).await;
    assert_eq!(follower.apply_and_read_visible_tags().await, [3]);
}

#[tokio::test]
async fn an_application_state_update_based_on_an_outdated_version_is_not_applied() {
    let mut node = TestNode::bootstrapped().await;
    let record = |base, text: &'static str| Command::Record(base, text.into());
    node.propose(1, [record(0, "first"), record(0, "late")]).await;
    node.apply_all_entries().await;
    assert_eq!(*node.embedder_state.0.lock().unwrap(), b"first");
    node.propose(1, [record(1, "second")]).await;
    node.apply_all_entries().await;
    assert_eq!(*node.embedder_state.0.lock().unwrap(), b"second");
}

#[tokio::test]
async fn a_deletion_that_waits_for_a_backup_does_not_block_appends_or_votes() {
    let mut node = TestNode::bootstrapped().await;
    let is_running = std::cell::Cell::new(true);
    let store = node.store.clone();
    let delete = || async {
        if is_running.get() { Err(corelog::error::ChangeError::BackupRunning) } else { Ok(()) }
    };
    let deletion = store.change_catalog(store.write_lock.lock().await, delete);
    let ((_, result), ()) = tokio::join!(deletion, async {
        node.propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES)]).await;
        node.store.save_vote(&crate::entry::Vote::new(2, 1)).await.unwrap();
        assert!(node.store.state().is_deletion_blocked_by_backup);
        is_running.set(false);
    });
    assert!(result.is_ok() && !store.state().is_deletion_blocked_by_backup);
}

#[tokio::test]
async fn after_the_engine_refuses_a_wal_write_later_wal_writes_fail_too() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(1, &[(1, SMALL_PAYLOAD_BYTES)]).await;
    // Simulate a refused record, which advances the writer's offset but not the engine's.
    node.store.write_lock.lock().await.next_offset += 1;
    node.store.truncate_log(1).await.unwrap_err();
    let mut node = node.restarted().await;
    assert_eq!(
        (node.apply_and_read_visible_tags().await, node.store.may_have_lost_entries()),
        (vec![1], false)
    );
}
