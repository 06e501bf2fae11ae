//! Tests of the disk space that a leader's batches take on a follower.

use bytes::Bytes;
use corelog::internal::format::BatchHeader;

use super::harness::{LARGE_PAYLOAD_BYTES, SMALL_PAYLOAD_BYTES, TestNode, log_id};
use crate::entry::Batch;

/// Returns how many copies of the leader's only batch `node` would write if it arrived with an
/// entry, and if it arrived with a snapshot.
async fn copies_needed(node: &TestNode, leader: &TestNode) -> [u64; 2] {
    let bodies: Vec<Bytes> = leader.stored_batches().await.into_iter().map(Bytes::from).collect();
    let batch = Batch::new(leader.partition(), &BatchHeader::parse(&bodies[0]).unwrap());
    let appended = node.store.disk_bytes_needed_for_entry(log_id(2, 1), &batch).await.unwrap();
    let staged =
        node.store.disk_bytes_needed_for_snapshot_batches(batch.partition, &bodies).await.unwrap();
    [appended, staged].map(|bytes| bytes / u64::from(batch.len))
}

#[tokio::test]
async fn a_batch_needs_disk_space_unless_the_node_already_stores_it() {
    for (len, in_entry_log) in [(SMALL_PAYLOAD_BYTES, 1), (LARGE_PAYLOAD_BYTES, 0)] {
        let (mut leader, mut diverged) = TestNode::leader_and_follower().await;
        let mut current = leader.new_follower().await;
        diverged.propose_batches(1, &[(9, LARGE_PAYLOAD_BYTES)]).await;
        leader.propose_batches(2, &[(1, len)]).await;
        leader.apply_all_entries().await;
        assert_eq!(copies_needed(&current, &leader).await, [in_entry_log + 1, 1]);
        assert_eq!(copies_needed(&diverged, &leader).await, [in_entry_log + 1, 1]);

        current.replicate_from(&leader, 1..2).await;
        assert_eq!(copies_needed(&current, &leader).await, [0, in_entry_log]);

        leader.checkpoint_and_purge_log().await;
        diverged.stage_snapshot_and_count_batches(&leader, 1).await;
        assert_eq!(copies_needed(&diverged, &leader).await, [in_entry_log, 0]);
    }
}
