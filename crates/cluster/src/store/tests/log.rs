//! Appends, truncations and entries whose batches are gone.

use corelog::TopicConfig;
use corelog_testkit::wait::until;
use futures_lite::future::block_on;
use openraft::storage::RaftLogStorage;

use super::rig::{LARGE, Rig, SMALL, log_id};
use crate::entry::{Command, Level};

#[tokio::test]
async fn a_large_batch_is_written_once_and_nothing_is_visible_before_it_is_applied() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, SMALL), (2, LARGE), (3, SMALL)]).await;
    assert_eq!((node.stored().await.len(), node.visible().await), (2, vec![]));
    assert!(node.store.state().logged_bytes < 2000);
    node.apply_below(2).await;
    assert_eq!(node.visible().await, [1]);
    node.apply().await;
    assert_eq!(node.visible().await, [1, 2, 3]);
}

#[tokio::test]
async fn a_truncation_cuts_the_partition_and_its_offsets_are_given_again() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, LARGE), (2, SMALL), (3, LARGE), (4, SMALL)]).await;
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    assert_eq!(node.stored().await.len(), 1);
    node.send(2, &[(5, SMALL), (6, LARGE)]).await;
    for mut node in [node.image().open().await, node] {
        node.apply().await;
        assert_eq!(node.visible().await, [1, 5, 6]);
    }
}

#[tokio::test]
async fn a_follower_takes_batches_of_a_partition_that_it_has_not_created_yet() {
    let mut leader = Rig::founder().await;
    let mut follower = leader.follower().await;
    leader.change(1, |catalog| catalog.delete_topic("shop", "orders")).await;
    leader.change(1, |catalog| catalog.create_topic("shop", "other", TopicConfig::default())).await;
    leader.send(1, &[(1, LARGE), (2, 5 << 20), (3, LARGE)]).await;
    follower.fetch(&leader, 1..5).await;
    let mut follower = follower.image().open().await;
    follower.apply_below(3).await;
    follower.fetch(&leader, 5..6).await;
    assert!(follower.store.state().logged_bytes < LARGE, "the last one is stored by reference");
    follower.apply().await;
    assert_eq!(follower.visible().await, [1, 2, 3]);
    assert!(follower.stored().await == leader.stored().await);
}

#[tokio::test]
async fn a_follower_continues_after_batches_that_retention_has_deleted() {
    for level in [Level::One, Level::Two] {
        let mut leader = Rig::founder().await;
        leader.store.state().level = level;
        leader.checkpoint().await;
        let mut follower = leader.follower().await;
        leader.send(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE))).await;
        follower.fetch(&leader, 1..2).await;
        leader.trim(1, 4).await;
        follower.fetch(&leader, 2..8).await;
        for mut follower in [follower.image().open().await, follower] {
            follower.apply_below(7).await;
            if level == Level::Two {
                assert_eq!(follower.readable().await, [1, 0, 0, 0, 5, 6], "only the start deletes");
            }
            follower.apply().await;
            assert_eq!(follower.visible().await, [5, 6]);
            // Files below the start are removed in the background.
            let expected = leader.stored().await;
            let count = || block_on(follower.stored()).len();
            until(&format!("the leader's batches at {level:?}"), count, |it| *it == expected.len());
            assert!(follower.stored().await == expected);
        }
    }
}

#[tokio::test]
async fn batches_of_a_purged_topic_travel_without_bytes_and_never_reach_its_next_life() {
    let mut leader = Rig::founder().await;
    let mut follower = leader.follower().await;
    leader.send(1, &[(1, LARGE), (2, LARGE)]).await;
    leader.change(1, |catalog| catalog.purge_topic("shop", "orders")).await;
    leader.send(1, &[(3, LARGE)]).await;
    follower.fetch(&leader, 1..3).await;
    follower.apply().await;
    assert_eq!(follower.readable().await, [0, 0]);
    follower.fetch(&leader, 3..5).await;
    follower.apply().await;
    assert_eq!(follower.visible().await, [3]);
}

#[tokio::test]
async fn a_record_that_is_based_on_an_earlier_one_is_not_applied() {
    let mut node = Rig::founder().await;
    let record = |base, text: &'static str| Command::Record(base, text.into());
    node.propose(1, [record(0, "first"), record(0, "late")]).await;
    node.apply().await;
    assert_eq!(*node.record.0.lock().unwrap(), b"first");
    node.propose(1, [record(1, "second")]).await;
    node.apply().await;
    assert_eq!(*node.record.0.lock().unwrap(), b"second");
}

#[tokio::test]
async fn a_deletion_that_waits_for_a_backup_holds_up_no_append_or_vote() {
    let (mut node, is_running) = (Rig::founder().await, std::cell::Cell::new(true));
    let store = node.store.clone();
    let delete = || async {
        if is_running.get() { Err(corelog::error::ChangeError::BackupRunning) } else { Ok(()) }
    };
    let deletion = store.change_catalog(store.disk.lock().await, delete);
    let ((_, result), ()) = tokio::join!(deletion, async {
        node.send(1, &[(1, LARGE)]).await;
        node.store.save_vote(&crate::entry::Vote::new(2, 1)).await.unwrap();
        assert!(node.store.state().awaits_backup);
        is_running.set(false);
    });
    assert!(result.is_ok() && !store.state().awaits_backup);
}

#[tokio::test]
async fn no_record_is_stored_after_one_that_the_engine_refused() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, SMALL)]).await;
    // A refused record has used its offset in the writer only.
    node.store.disk.lock().await.next += 1;
    node.store.truncate(1).await.unwrap_err();
    let mut node = node.image().open().await;
    node.apply().await;
    assert_eq!((node.visible().await, node.store.is_suspect()), (vec![1], false));
}
