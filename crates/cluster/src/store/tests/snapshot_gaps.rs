//! Tests of snapshots that have a gap at offsets for which the receiver holds batches.

use std::ops::Range;

use corelog::Quarantine;
use corelog::format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN};
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

use super::harness::{LARGE, PARTITION_ID, SMALL, TestNode, log_id};
use crate::entry::{Command, batch_of_mut};
use crate::net::peers::Response;

const PAYLOAD_LENGTHS: [[usize; 3]; 3] = [[SMALL; 3], [LARGE; 3], [SMALL, LARGE, SMALL]];

/// Returns a node with uncommitted batches tagged 1 to 3 from term 1, and a node without entries.
async fn holder_and_peer([first, second, third]: [usize; 3]) -> (TestNode, TestNode) {
    let mut holder = TestNode::bootstrapped().await;
    let peer = holder.new_follower().await;
    holder.send(1, &[(1, first), (2, second), (3, third)]).await;
    (holder, peer)
}

/// Appends the entries of `source` without their batches.
async fn fetch_without_payload(node: &mut TestNode, source: &TestNode, indexes: Range<u64>) {
    let mut entries = source.store.clone().try_get_log_entries(indexes).await.unwrap();
    entries.iter_mut().filter_map(batch_of_mut).for_each(|batch| batch.lacks_payload = true);
    node.store.blocking_append(entries).await.unwrap();
}

/// Makes `leader` take a snapshot in `term`, installs it on `holder`, and returns `holder` after a
/// restart.
async fn after_snapshot(mut holder: TestNode, mut leader: TestNode, term: u64) -> TestNode {
    leader.propose(term, [Command::Dropped]).await;
    leader.apply().await;
    leader.checkpoint().await;
    holder.install_snapshot_from(&leader).await;
    holder.disk_image().open().await
}

async fn serves_first_batch_to_peers(node: &TestNode) -> bool {
    matches!(node.store.serve_committed(node.partition(), 0).await, Response::Batches(_))
}

fn quarantined_tags(node: &TestNode) -> Vec<u8> {
    let (quarantine, mut tags) = (Quarantine::new(node.store.dir.parent().unwrap()), Vec::new());
    let tag_at = BATCH_HEADER_LEN + FRAME_HEADER_LEN;
    quarantine.for_each(PARTITION_ID, |_, batch| tags.push(batch.bytes()[tag_at])).unwrap();
    tags
}

#[tokio::test]
async fn local_batches_in_a_snapshot_gap_are_kept_if_the_last_batch_matches() {
    for lengths in PAYLOAD_LENGTHS {
        let (holder, mut leader) = holder_and_peer(lengths).await;
        fetch_without_payload(&mut leader, &holder, 1..4).await;
        let holder = after_snapshot(holder, leader, 2).await;
        assert_eq!(
            (holder.tags_by_offset().await, quarantined_tags(&holder)),
            (vec![1, 2, 3], vec![])
        );
        assert!(serves_first_batch_to_peers(&holder).await);
    }
}

#[tokio::test]
async fn a_batch_after_the_end_of_a_snapshot_is_dropped_and_the_earlier_ones_stay() {
    for len in [SMALL, LARGE] {
        let (holder, mut leader) = holder_and_peer([len; 3]).await;
        fetch_without_payload(&mut leader, &holder, 1..3).await;
        let holder = after_snapshot(holder, leader, 2).await;
        assert_eq!(
            (holder.tags_by_offset().await, holder.stored_batches().await.len()),
            (vec![1, 2], 2)
        );
    }
}

#[tokio::test]
async fn small_batches_in_a_snapshot_gap_are_kept_if_the_term_or_next_batch_matches() {
    for (term, payloadless_end) in [(1, 4), (2, 3)] {
        let (holder, mut leader) = holder_and_peer([SMALL; 3]).await;
        fetch_without_payload(&mut leader, &holder, 1..payloadless_end).await;
        leader.replicate_from(&holder, payloadless_end..4).await;
        leader.send(term, &[(4, SMALL)]).await;
        assert_eq!(after_snapshot(holder, leader, term).await.tags_by_offset().await, [1, 2, 3, 4]);
    }
}

#[tokio::test]
async fn a_suspect_node_keeps_batches_without_entries_if_a_snapshot_confirms_them() {
    let (mut holder, mut leader) = holder_and_peer([LARGE; 3]).await;
    fetch_without_payload(&mut leader, &holder, 1..4).await;
    holder.store.save_hard_state(|hard_state| hard_state.is_suspect = true).await.unwrap();
    holder.store.truncate_after(Some(log_id(0, 0))).await.unwrap();
    assert_eq!(after_snapshot(holder, leader, 2).await.tags_by_offset().await, [1, 2, 3]);
}

#[tokio::test]
async fn unconfirmed_batches_in_a_snapshot_gap_are_quarantined_and_not_served() {
    for lengths in PAYLOAD_LENGTHS {
        let (holder, mut leader) = holder_and_peer(lengths).await;
        let mut other = leader.disk_image().open().await;
        other.send(2, &lengths.map(|len| (9, len))).await;
        fetch_without_payload(&mut leader, &other, 1..4).await;
        let holder = after_snapshot(holder, leader, 2).await;
        assert_eq!(
            (holder.tags_by_offset().await, quarantined_tags(&holder)),
            (vec![0; 3], vec![1, 2, 3])
        );
        assert!(!serves_first_batch_to_peers(&holder).await);
    }
}

#[tokio::test]
async fn a_quarantined_batch_is_served_to_a_peer_that_requests_it_by_entry() {
    let (holder, mut leader) = holder_and_peer([SMALL; 3]).await;
    fetch_without_payload(&mut leader, &holder, 1..4).await;
    let batch = leader.store.state().batch(2).unwrap().clone();
    leader.send(2, &[(4, SMALL)]).await;
    let holder = after_snapshot(holder, leader, 2).await;
    assert!(matches!(holder.store.serve_batch(2, &batch).await, Response::Batches(_)));
}
