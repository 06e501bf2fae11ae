//! Tests of snapshots that have a gap at offsets for which the receiver holds batches.

use std::ops::Range;

use corelog::internal::Quarantine;
use corelog::internal::format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN};
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

use super::harness::{LARGE_PAYLOAD_BYTES, PARTITION_ID, SMALL_PAYLOAD_BYTES, TestNode, log_id};
use crate::entry::{Command, batch_of_mut};
use crate::net::peers::QueryResponse;

const PAYLOAD_LENGTHS_PER_TEST_CASE: [[usize; 3]; 3] = [
    [SMALL_PAYLOAD_BYTES; 3],
    [LARGE_PAYLOAD_BYTES; 3],
    [SMALL_PAYLOAD_BYTES, LARGE_PAYLOAD_BYTES, SMALL_PAYLOAD_BYTES],
];

/// Returns a node with uncommitted batches tagged 1 to 3 from term 1, and a node without entries.
async fn node_with_batches_and_empty_peer(
    [first, second, third]: [usize; 3],
) -> (TestNode, TestNode) {
    let (mut holder, peer) = TestNode::leader_and_follower().await;
    holder.propose_batches(1, &[(1, first), (2, second), (3, third)]).await;
    (holder, peer)
}

/// Appends the entries of `source` without their batches.
async fn replicate_entries_without_payload(
    node: &mut TestNode,
    source: &TestNode,
    indexes: Range<u64>,
) {
    let mut entries = source.store.clone().try_get_log_entries(indexes).await.unwrap();
    entries.iter_mut().filter_map(batch_of_mut).for_each(|batch| batch.lacks_payload = true);
    node.store.blocking_append(entries).await.unwrap();
}

/// Makes `leader` take a snapshot in `term`, installs it on `holder`, and returns `holder` after a
/// restart.
async fn install_snapshot_and_restart(
    mut holder: TestNode,
    mut leader: TestNode,
    term: u64,
) -> TestNode {
    leader.propose(term, [Command::Dropped]).await;
    leader.apply_and_checkpoint().await;
    holder.install_snapshot_from(&leader).await;
    holder.restarted().await
}

async fn serves_first_batch_to_peers(node: &TestNode) -> bool {
    matches!(
        node.store.serve_committed_batches(node.partition(), 0).await,
        QueryResponse::Batches(_)
    )
}

fn quarantined_payload_tags(node: &TestNode) -> Vec<u8> {
    let quarantine = Quarantine::new(node.store.dir.parent().unwrap());
    let mut tags = Vec::new();
    let tag_at = BATCH_HEADER_LEN + FRAME_HEADER_LEN;
    quarantine.for_each(PARTITION_ID, |_, batch| tags.push(batch.bytes()[tag_at])).unwrap();
    tags
}

#[tokio::test]
async fn local_batches_missing_from_a_snapshot_are_kept_if_they_end_where_the_snapshot_ends() {
    for lengths in PAYLOAD_LENGTHS_PER_TEST_CASE {
        let (holder, mut leader) = node_with_batches_and_empty_peer(lengths).await;
        replicate_entries_without_payload(&mut leader, &holder, 1..4).await;
        let holder = install_snapshot_and_restart(holder, leader, 2).await;
        assert_eq!(
            (holder.payload_tags_by_offset().await, quarantined_payload_tags(&holder)),
            (vec![1, 2, 3], vec![])
        );
        assert!(serves_first_batch_to_peers(&holder).await);
    }
}

#[tokio::test]
async fn a_batch_after_the_end_of_a_snapshot_is_dropped_and_the_earlier_ones_stay() {
    for len in [SMALL_PAYLOAD_BYTES, LARGE_PAYLOAD_BYTES] {
        let (holder, mut leader) = node_with_batches_and_empty_peer([len; 3]).await;
        replicate_entries_without_payload(&mut leader, &holder, 1..3).await;
        let holder = install_snapshot_and_restart(holder, leader, 2).await;
        assert_eq!(
            (holder.payload_tags_by_offset().await, holder.stored_batches().await.len()),
            (vec![1, 2], 2)
        );
    }
}

#[tokio::test]
async fn small_batches_missing_from_a_snapshot_are_kept_if_it_proves_their_entries_committed() {
    for (term, payloadless_end) in [(1, 4), (2, 3)] {
        let (holder, mut leader) = node_with_batches_and_empty_peer([SMALL_PAYLOAD_BYTES; 3]).await;
        replicate_entries_without_payload(&mut leader, &holder, 1..payloadless_end).await;
        leader.replicate_from(&holder, payloadless_end..4).await;
        leader.propose_batches(term, &[(4, SMALL_PAYLOAD_BYTES)]).await;
        assert_eq!(
            install_snapshot_and_restart(holder, leader, term).await.payload_tags_by_offset().await,
            [1, 2, 3, 4]
        );
    }
}

#[tokio::test]
async fn batches_whose_raft_entries_were_lost_are_kept_if_a_snapshot_confirms_them() {
    let (mut holder, mut leader) = node_with_batches_and_empty_peer([LARGE_PAYLOAD_BYTES; 3]).await;
    replicate_entries_without_payload(&mut leader, &holder, 1..4).await;
    holder.store.save_hard_state(|hard_state| hard_state.is_suspect = true).await.unwrap();
    holder.store.truncate_after(Some(log_id(0, 0))).await.unwrap();
    assert_eq!(
        install_snapshot_and_restart(holder, leader, 2).await.payload_tags_by_offset().await,
        [1, 2, 3]
    );
}

#[tokio::test]
async fn local_batches_that_a_snapshot_lacks_and_cannot_confirm_are_quarantined_and_not_served() {
    for lengths in PAYLOAD_LENGTHS_PER_TEST_CASE {
        let (holder, mut leader) = node_with_batches_and_empty_peer(lengths).await;
        let mut other = leader.restarted().await;
        other.propose_batches(2, &lengths.map(|len| (9, len))).await;
        replicate_entries_without_payload(&mut leader, &other, 1..4).await;
        let holder = install_snapshot_and_restart(holder, leader, 2).await;
        assert_eq!(
            (holder.payload_tags_by_offset().await, quarantined_payload_tags(&holder)),
            (vec![0; 3], vec![1, 2, 3])
        );
        assert!(!serves_first_batch_to_peers(&holder).await);
    }
}

#[tokio::test]
async fn a_quarantined_batch_is_served_to_a_peer_that_requests_it_by_entry() {
    let (holder, mut leader) = node_with_batches_and_empty_peer([SMALL_PAYLOAD_BYTES; 3]).await;
    replicate_entries_without_payload(&mut leader, &holder, 1..4).await;
    let batch = leader.store.state().batch_of_entry(2).unwrap().clone();
    leader.propose_batches(2, &[(4, SMALL_PAYLOAD_BYTES)]).await;
    let holder = install_snapshot_and_restart(holder, leader, 2).await;
    assert!(matches!(
        holder.store.serve_batch_of_entry(2, &batch).await,
        QueryResponse::Batches(_)
    ));
}
