//! Power cuts between the writes of one step: the entry log and the partitions each keep their state from
//! before it or after it.

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::rig::{LARGE, Rig, SMALL, log_id};
use crate::entry::{Command, Vote};
use crate::{Addresses, Record};

#[tokio::test]
async fn an_append_keeps_the_entries_that_are_whole_and_no_batch_beyond_them() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, LARGE)]).await;
    let before = node.image();
    node.send(1, &[(2, SMALL), (3, LARGE), (4, SMALL)]).await;
    let after = node.image();
    for (log, engine, kept) in
        [(&before, &after, &[1][..]), (&after, &before, &[1, 2]), (&after, &after, &[1, 2, 3, 4])]
    {
        let mut node = log.open_with(engine).await.unwrap();
        assert_eq!(node.next_index(), 1 + kept.len() as u64);
        assert!(!node.store.is_suspect());
        node.send(2, &[(9, LARGE)]).await;
        let mut node = node.image().open().await;
        node.apply().await;
        assert_eq!(node.visible().await, [kept, &[9]].concat());
    }
}

#[tokio::test]
async fn an_interrupted_truncation_is_completed() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, LARGE), (2, LARGE)]).await;
    let before = node.image();
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    let mut node = node.image().open_with(&before).await.unwrap();
    node.send(2, &[(3, LARGE)]).await;
    node.apply().await;
    assert_eq!(node.visible().await, [1, 3]);
}

#[tokio::test]
async fn applying_again_changes_nothing_and_restores_what_was_not_durable() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, SMALL), (2, LARGE)]).await;
    node.change(1, |catalog| catalog.purge_topic("shop", "orders")).await;
    node.send(1, &[(3, LARGE), (4, SMALL)]).await;
    let (unapplied, life) = (node.image(), node.life());
    node.apply().await;
    node.store.flush(&[life]).await.unwrap();
    for image in [unapplied, node.image()] {
        let mut node = image.open().await;
        assert_eq!(node.visible().await, []);
        node.apply().await;
        assert_eq!((node.visible().await, node.life()), (vec![3, 4], life));
    }
}

#[tokio::test]
async fn a_start_neither_takes_the_record_back_nor_keeps_one_from_outside() {
    let mut node = Rig::founder().await;
    node.propose(1, [Command::Record(0, "old".into()), Command::Record(1, "new".into())]).await;
    node.apply().await;
    let mut node = node.image().open().await;
    node.apply_below(2).await;
    assert_eq!(node.record.current(), b"new");
    node.apply().await;
    node.checkpoint().await;
    node.record.replace(b"edited").unwrap();
    assert_eq!(node.image().open().await.record.current(), b"new");
}

#[tokio::test]
async fn a_survivor_applies_its_whole_log_and_is_then_alone() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, SMALL), (2, LARGE), (3, SMALL)]).await;
    let node = node.image().open().await;
    let before = node.store.state().own.cluster;
    node.store.secede(Addresses::default()).await.unwrap();
    let node = node.image().open().await;
    assert_eq!(node.visible().await, [1, 2, 3]);
    assert_ne!(node.store.state().own.cluster, before);
}

#[tokio::test]
async fn a_checkpoint_makes_small_batches_durable_and_the_vote_outlives_the_purge() {
    let (mut node, vote) = (Rig::founder().await, Vote::new(7, 1));
    node.store.save_vote(&vote).await.unwrap();
    // More than a segment of the entry log.
    node.propose(1, (0..3).map(|_| crate::entry::Command::Record(9, vec![0; 12 << 20].into())))
        .await;
    node.send(1, &[(1, SMALL)]).await;
    node.apply().await;
    node.checkpoint().await;
    node.store.trim_wal().await.unwrap();
    let (id, image) = (node.store.state().own.id, node.image());
    assert!(
        !image
            .path("cluster/log/streams/0/topics/0/partitions/0/00000000000000000000.log")
            .exists()
    );
    let mut node = image.open().await;
    assert_eq!(
        (node.store.read_vote().await.unwrap(), node.visible().await),
        (Some(vote), vec![1])
    );
    assert_eq!(node.store.state().own.id, id);
}
