//! Tests of the disk space that a leader's batches take on a follower.

use bytes::Bytes;
use corelog::format::BatchHeader;

use super::harness::{LARGE, SMALL, TestNode, log_id};
use crate::entry::Batch;

/// Returns how many copies of the leader's only batch `node` would write if it arrived with an
/// entry, and if it arrived with a snapshot.
async fn copies_to_write(node: &TestNode, leader: &TestNode) -> [u64; 2] {
    let bodies: Vec<Bytes> = leader.stored_batches().await.into_iter().map(Bytes::from).collect();
    let batch = Batch::new(leader.partition(), &BatchHeader::parse(&bodies[0]).unwrap());
    let appended = node.store.bytes_to_append(log_id(2, 1), &batch).await.unwrap();
    let staged = node.store.bytes_to_stage(batch.partition, &bodies).await.unwrap();
    [appended, staged].map(|bytes| bytes / u64::from(batch.len))
}

#[tokio::test]
async fn a_batch_needs_disk_space_unless_the_node_already_stores_it() {
    for (len, in_entry_log) in [(SMALL, 1), (LARGE, 0)] {
        let mut leader = TestNode::bootstrapped().await;
        let (mut diverged, mut current) =
            (leader.new_follower().await, leader.new_follower().await);
        diverged.send(1, &[(9, LARGE)]).await;
        leader.send(2, &[(1, len)]).await;
        leader.apply().await;
        assert_eq!(copies_to_write(&current, &leader).await, [in_entry_log + 1, 1]);
        assert_eq!(copies_to_write(&diverged, &leader).await, [in_entry_log + 1, 1]);

        current.replicate_from(&leader, 1..2).await;
        assert_eq!(copies_to_write(&current, &leader).await, [0, in_entry_log]);

        leader.checkpoint().await;
        diverged.stage_snapshot_from(&leader, 1).await;
        assert_eq!(copies_to_write(&diverged, &leader).await, [in_entry_log, 0]);
    }
}
