//! Snapshots that meet hidden batches, deletions and interruptions.

use corelog_testkit::wait::LIMIT;
use openraft::RaftLogReader;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftLogStorage;

use super::rig::{LARGE, P, Rig, SMALL, log_id};
use crate::entry::{Level, Vote};
use crate::net::frame::Connection;
use crate::replicate::snapshot;

/// A leader of term 2 with the tags 1 to 6 in its checkpoint, and a follower that has the first one and
/// four entries of term 1 that were never committed.
async fn diverged() -> (Rig, Rig) {
    let mut leader = Rig::founder().await;
    let mut follower = leader.follower().await;
    leader.send(1, &[(1, LARGE)]).await;
    follower.fetch(&leader, 1..2).await;
    follower.send(1, &[(90, LARGE), (91, SMALL), (92, LARGE), (93, LARGE)]).await;
    leader.send(2, &[(2, SMALL), (3, LARGE), (4, LARGE), (5, LARGE), (6, SMALL)]).await;
    leader.apply().await;
    (leader, follower)
}

#[tokio::test]
async fn a_snapshot_replaces_hidden_batches_that_were_never_committed() {
    let (mut leader, mut follower) = diverged().await;
    leader.checkpoint().await;
    follower.install(&leader).await;
    leader.send(2, &[(7, LARGE)]).await;
    follower.fetch(&leader, 7..8).await;
    let mut follower = follower.image().open().await;
    follower.apply().await;
    assert_eq!(follower.visible().await, [1, 2, 3, 4, 5, 6, 7]);
    assert!(follower.stored().await == leader.stored().await);
}

#[tokio::test]
async fn hidden_batches_beyond_a_snapshot_go_unless_the_log_agrees_with_it() {
    let mut leader = Rig::founder().await;
    let (mut agrees, mut differs) = (leader.follower().await, leader.follower().await);
    differs.send(1, &[(90, LARGE)]).await;
    leader.change(2, |catalog| catalog.create_stream("one")).await;
    leader.change(2, |catalog| catalog.create_stream("two")).await;
    leader.send(2, &[(1, LARGE)]).await;
    agrees.fetch(&leader, 1..4).await;
    leader.checkpoint().await;
    agrees.install(&leader).await;
    differs.install(&leader).await;
    differs.fetch(&leader, 3..4).await;
    for mut follower in [agrees, differs] {
        follower.apply().await;
        assert_eq!(
            (follower.visible().await, follower.store.catalog.streams().len()),
            (vec![1], 3)
        );
    }
}

#[tokio::test]
async fn a_snapshot_may_end_within_the_entries_that_its_leader_has_sent() {
    let mut leader = Rig::founder().await;
    let (follower, founded) = (leader.follower().await, leader.store.state().last());
    leader.send(2, &[1, 2, 3, 4].map(|tag| (tag, SMALL))).await;
    leader.store.release(u64::MAX);
    let entries = leader.store.limited_get_log_entries(1, 5).await.unwrap();
    assert_eq!(entries.len(), 4);
    leader.apply_below(3).await;
    leader.checkpoint().await;
    let (node, vote) = (follower.run().await, Vote::new_committed(2, 1));
    let append = async |prev_log_id, entries, leader_commit| {
        let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
        assert!(node.raft.append_entries(request).await.unwrap().is_ok());
    };
    // The leader misses this acknowledgement, and the follower misses the commit.
    append(founded, entries, None).await;
    let checkpoint = leader.store.state().checkpoint.clone().unwrap();
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let [ours, theirs] = [ours, theirs].map(|it| Connection::new(Box::new(it)));
    tokio::try_join!(
        snapshot::send(ours, &leader.store, vote, &checkpoint, Level::Two),
        snapshot::receive(theirs, &node, Level::Two),
    )
    .unwrap();
    append(Some(log_id(2, 4)), Vec::new(), Some(log_id(2, 4))).await;
    node.raft.wait(Some(LIMIT)).applied_index(Some(4), "all entries").await.unwrap();
    assert_eq!(follower.visible().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_transfer_continues_after_a_crash_where_it_was_durable() {
    let (mut leader, follower) = diverged().await;
    leader.checkpoint().await;
    follower.stage(&leader, 3).await;
    let early = follower.image();
    follower.store.settle_staged().await.unwrap();
    for (image, sent) in [(early, 6), (follower.image(), 3)] {
        let mut follower = image.open().await;
        assert!(follower.next_index() > 1, "it keeps the entry that it has acknowledged");
        assert_eq!(follower.install(&leader).await, sent);
        assert_eq!(follower.visible().await, [1, 2, 3, 4, 5, 6]);
    }
}

#[tokio::test]
async fn another_leader_can_send_entries_after_an_interrupted_transfer() {
    let (mut leader, mut follower) = diverged().await;
    let other = leader.image().open().await;
    leader.checkpoint().await;
    follower.stage(&leader, 4).await;
    follower.store.settle_staged().await.unwrap();
    follower.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    follower.fetch(&other, 2..7).await;
    follower.apply().await;
    assert_eq!(follower.visible().await, [1, 2, 3, 4, 5, 6]);
    assert!(follower.stored().await == leader.stored().await);
}

#[tokio::test]
async fn a_snapshot_begins_where_the_leader_retains_messages() {
    let (mut leader, mut follower) = diverged().await;
    leader.trim(2, 5).await;
    leader.checkpoint().await;
    assert_eq!(follower.install(&leader).await, 1);
    assert_eq!(follower.image().open().await.visible().await, [6]);
}

#[tokio::test]
async fn batches_that_do_not_arrive_are_a_gap_and_delete_nothing() {
    let mut leader = Rig::founder().await;
    let mut follower = leader.follower().await;
    leader.send(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE))).await;
    follower.fetch(&leader, 1..3).await;
    leader.apply().await;
    leader.checkpoint().await;
    let damaged = leader.image().flip("", 2).flip("", 6).open().await;
    assert_eq!(damaged.follower().await.readable().await, [1, 0, 3, 4, 5, 0]);
    leader.store.client.trim_to(P, 4).await.unwrap();
    follower.install(&leader).await;
    assert_eq!(follower.readable().await, [1, 2, 0, 0, 5, 6]);
}
