//! Snapshots that have a gap where the receiver holds batches.

use std::ops::Range;

use corelog::Quarantine;
use corelog::format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN};
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

use super::rig::{LARGE, P, Rig, SMALL, log_id};
use crate::entry::{Command, batch_of_mut};
use crate::net::peers::Response;

const LENGTHS: [[usize; 3]; 3] = [[SMALL; 3], [LARGE; 3], [SMALL, LARGE, SMALL]];

/// A node that has the tags 1 to 3 from term 1 and knows of no commit, and a node without entries.
async fn holder_and_peer([first, second, third]: [usize; 3]) -> (Rig, Rig) {
    let mut holder = Rig::founder().await;
    let peer = holder.follower().await;
    holder.send(1, &[(1, first), (2, second), (3, third)]).await;
    (holder, peer)
}

/// Appends the entries of `source` without their batches.
async fn fetch_hollow(node: &mut Rig, source: &Rig, indexes: Range<u64>) {
    let mut entries = source.store.clone().try_get_log_entries(indexes).await.unwrap();
    entries.iter_mut().filter_map(batch_of_mut).for_each(|batch| batch.is_hollow = true);
    node.store.blocking_append(entries).await.unwrap();
}

/// Returns `holder` after a snapshot of `term` and a restart.
async fn after_snapshot(mut holder: Rig, mut leader: Rig, term: u64) -> Rig {
    leader.propose(term, [Command::Dropped]).await;
    leader.apply().await;
    leader.checkpoint().await;
    holder.install(&leader).await;
    holder.image().open().await
}

async fn serves_peers(node: &Rig) -> bool {
    matches!(node.store.serve_committed(node.life(), 0).await, Response::Batches(_))
}

fn quarantined(node: &Rig) -> Vec<u8> {
    let (quarantine, mut tags) = (Quarantine::new(node.store.dir.parent().unwrap()), Vec::new());
    let tag_at = BATCH_HEADER_LEN + FRAME_HEADER_LEN;
    quarantine.for_each(P, |_, batch| tags.push(batch.bytes()[tag_at])).unwrap();
    tags
}

#[tokio::test]
async fn the_end_of_a_snapshot_proves_the_batches_in_its_gap() {
    for lengths in LENGTHS {
        let (holder, mut leader) = holder_and_peer(lengths).await;
        fetch_hollow(&mut leader, &holder, 1..4).await;
        let holder = after_snapshot(holder, leader, 2).await;
        assert_eq!((holder.readable().await, quarantined(&holder)), (vec![1, 2, 3], vec![]));
        assert!(serves_peers(&holder).await);
    }
}

#[tokio::test]
async fn a_batch_after_the_end_of_a_snapshot_is_dropped_and_the_earlier_ones_stay() {
    for len in [SMALL, LARGE] {
        let (holder, mut leader) = holder_and_peer([len; 3]).await;
        fetch_hollow(&mut leader, &holder, 1..3).await;
        let holder = after_snapshot(holder, leader, 2).await;
        assert_eq!((holder.readable().await, holder.stored().await.len()), (vec![1, 2], 2));
    }
}

#[tokio::test]
async fn the_term_or_the_batch_after_a_gap_proves_small_batches() {
    for (term, hollow_end) in [(1, 4), (2, 3)] {
        let (holder, mut leader) = holder_and_peer([SMALL; 3]).await;
        fetch_hollow(&mut leader, &holder, 1..hollow_end).await;
        leader.fetch(&holder, hollow_end..4).await;
        leader.send(term, &[(4, SMALL)]).await;
        assert_eq!(after_snapshot(holder, leader, term).await.readable().await, [1, 2, 3, 4]);
    }
}

#[tokio::test]
async fn a_suspect_node_keeps_proven_batches_whose_entries_it_has_lost() {
    let (mut holder, mut leader) = holder_and_peer([LARGE; 3]).await;
    fetch_hollow(&mut leader, &holder, 1..4).await;
    holder.store.save_own(|own| own.is_suspect = true).await.unwrap();
    holder.store.truncate_after(Some(log_id(0, 0))).await.unwrap();
    assert_eq!(after_snapshot(holder, leader, 2).await.readable().await, [1, 2, 3]);
}

#[tokio::test]
async fn unproven_batches_in_a_gap_are_set_aside_and_not_served() {
    for lengths in LENGTHS {
        let (holder, mut leader) = holder_and_peer(lengths).await;
        let mut other = leader.image().open().await;
        other.send(2, &lengths.map(|len| (9, len))).await;
        fetch_hollow(&mut leader, &other, 1..4).await;
        let holder = after_snapshot(holder, leader, 2).await;
        assert_eq!((holder.readable().await, quarantined(&holder)), (vec![0; 3], vec![1, 2, 3]));
        assert!(!serves_peers(&holder).await);
    }
}

#[tokio::test]
async fn a_batch_that_was_set_aside_is_served_to_a_peer_that_names_it() {
    let (holder, mut leader) = holder_and_peer([SMALL; 3]).await;
    fetch_hollow(&mut leader, &holder, 1..4).await;
    let batch = leader.store.state().batch(2).unwrap().clone();
    leader.send(2, &[(4, SMALL)]).await;
    let holder = after_snapshot(holder, leader, 2).await;
    assert!(matches!(holder.store.serve_batch(2, &batch).await, Response::Batches(_)));
}
