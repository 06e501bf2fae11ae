//! The disk space that a leader's batches take on a follower.

use bytes::Bytes;
use corelog::format::BatchHeader;

use super::rig::{LARGE, Rig, SMALL, log_id};
use crate::entry::Batch;

/// How many copies of the leader's only batch `node` would write for its entry, and for a snapshot.
async fn copies(node: &Rig, leader: &Rig) -> [u64; 2] {
    let bodies: Vec<Bytes> = leader.stored().await.into_iter().map(Bytes::from).collect();
    let batch = Batch::new(leader.life(), &BatchHeader::parse(&bodies[0]).unwrap());
    let appended = node.store.bytes_to_append(log_id(2, 1), &batch).await.unwrap();
    let staged = node.store.bytes_to_stage(batch.life, &bodies).await.unwrap();
    [appended, staged].map(|bytes| bytes / u64::from(batch.len))
}

#[tokio::test]
async fn a_batch_takes_space_unless_the_node_has_the_same_one() {
    for (len, in_entry_log) in [(SMALL, 1), (LARGE, 0)] {
        let mut leader = Rig::founder().await;
        let (mut diverged, mut current) = (leader.follower().await, leader.follower().await);
        diverged.send(1, &[(9, LARGE)]).await;
        leader.send(2, &[(1, len)]).await;
        leader.apply().await;
        assert_eq!(copies(&current, &leader).await, [in_entry_log + 1, 1]);
        assert_eq!(copies(&diverged, &leader).await, [in_entry_log + 1, 1]);

        current.fetch(&leader, 1..2).await;
        assert_eq!(copies(&current, &leader).await, [0, in_entry_log]);

        leader.checkpoint().await;
        diverged.stage(&leader, 1).await;
        assert_eq!(copies(&diverged, &leader).await, [in_entry_log, 0]);
    }
}
