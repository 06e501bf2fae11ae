//! Tests of power cuts between the writes of one operation. The Raft WAL and the partitions each
//! independently keep their state from before or after the operation.

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::harness::{LARGE_PAYLOAD_BYTES, SMALL_PAYLOAD_BYTES, TestNode, log_id};
use crate::entry::{Command, Vote};
use crate::{Addresses, Record};

#[tokio::test]
async fn a_crash_during_an_append_keeps_complete_entries_and_drops_later_batches() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES)]).await;
    let before = node.disk_image();
    node.propose_batches(
        1,
        &[(2, SMALL_PAYLOAD_BYTES), (3, LARGE_PAYLOAD_BYTES), (4, SMALL_PAYLOAD_BYTES)],
    )
    .await;
    let after = node.disk_image();
    for (log, engine, kept) in
        [(&before, &after, &[1][..]), (&after, &before, &[1, 2]), (&after, &after, &[1, 2, 3, 4])]
    {
        let mut node = log.open_with(engine).await;
        assert_eq!(node.next_index(), 1 + kept.len() as u64);
        assert!(!node.store.may_have_lost_entries());
        node.propose_batches(2, &[(9, LARGE_PAYLOAD_BYTES)]).await;
        let mut node = node.restarted().await;
        assert_eq!(node.apply_and_read_visible_tags().await, [kept, &[9]].concat());
    }
}

#[tokio::test]
async fn recovery_completes_an_interrupted_truncation() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES), (2, LARGE_PAYLOAD_BYTES)]).await;
    let before = node.disk_image();
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    let mut node = node.disk_image().open_with(&before).await;
    node.propose_batches(2, &[(3, LARGE_PAYLOAD_BYTES)]).await;
    assert_eq!(node.apply_and_read_visible_tags().await, [1, 3]);
}

#[tokio::test]
async fn reapplying_entries_is_idempotent_and_restores_unsynced_batches() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(1, &[(1, SMALL_PAYLOAD_BYTES), (2, LARGE_PAYLOAD_BYTES)]).await;
    node.change_catalog(1, |catalog| catalog.purge_topic("shop", "orders")).await;
    node.propose_batches(1, &[(3, LARGE_PAYLOAD_BYTES), (4, SMALL_PAYLOAD_BYTES)]).await;
    let unapplied = node.disk_image();
    let partition = node.partition();
    node.apply_all_entries().await;
    node.store.flush_partitions(&[partition]).await.unwrap();
    for image in [unapplied, node.disk_image()] {
        let mut node = image.open().await;
        assert_eq!(node.visible_payload_tags().await, []);
        assert_eq!(
            (node.apply_and_read_visible_tags().await, node.partition()),
            (vec![3, 4], partition)
        );
    }
}

#[tokio::test]
async fn a_restart_keeps_the_latest_replicated_application_state_and_reverts_local_edits() {
    let mut node = TestNode::bootstrapped().await;
    node.propose(1, [Command::Record(0, "old".into()), Command::Record(1, "new".into())]).await;
    node.apply_all_entries().await;
    let mut node = node.restarted().await;
    node.apply_below(2).await;
    assert_eq!(node.embedder_state.current(), b"new");
    node.apply_and_checkpoint().await;
    node.embedder_state.replace(b"edited").unwrap();
    assert_eq!(node.restarted().await.embedder_state.current(), b"new");
}

#[tokio::test]
async fn force_init_applies_the_whole_log_and_forms_a_new_cluster() {
    let mut node = TestNode::bootstrapped().await;
    node.propose_batches(
        1,
        &[(1, SMALL_PAYLOAD_BYTES), (2, LARGE_PAYLOAD_BYTES), (3, SMALL_PAYLOAD_BYTES)],
    )
    .await;
    let node = node.restarted().await;
    let before = node.store.state().hard_state.cluster;
    node.store.force_new_cluster(Addresses::default()).await.unwrap();
    let node = node.restarted().await;
    assert_eq!(node.visible_payload_tags().await, [1, 2, 3]);
    assert_ne!(node.store.state().hard_state.cluster, before);
}

#[tokio::test]
async fn small_batches_and_the_vote_survive_a_checkpoint_and_log_purge() {
    let mut node = TestNode::bootstrapped().await;
    let vote = Vote::new(7, 1);
    node.store.save_vote(&vote).await.unwrap();
    // Write more than one segment of the Raft WAL.
    node.propose(1, (0..3).map(|_| crate::entry::Command::Record(9, vec![0; 12 << 20].into())))
        .await;
    node.propose_batches(1, &[(1, SMALL_PAYLOAD_BYTES)]).await;
    node.apply_and_checkpoint().await;
    node.store.trim_wal().await.unwrap();
    let id = node.store.state().hard_state.id;
    let image = node.disk_image();
    assert!(
        !image
            .path("cluster/log/streams/0/topics/0/partitions/0/00000000000000000000.log")
            .exists()
    );
    let mut node = image.open().await;
    assert_eq!(
        (node.store.read_vote().await.unwrap(), node.visible_payload_tags().await),
        (Some(vote), vec![1])
    );
    assert_eq!(node.store.state().hard_state.id, id);
}
