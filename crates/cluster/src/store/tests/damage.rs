//! Files that have lost what was durable.

use std::fs;

use corelog::Ack;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::rig::{LARGE, P, Rig, SMALL};
use crate::Addresses;
use crate::entry::{Level, Vote};
use crate::store::wal::{Found, Record, Wal};

const LOG: &str = "cluster/log";

async fn refusal(opened: impl Future<Output = std::io::Result<Rig>>) -> String {
    let text = opened.await.map(drop).unwrap_err().to_string();
    assert!(text.contains("replace it in the cluster"), "{text}");
    text
}

/// A leader and a follower that has voted for it, with the tags 1 to 4 in four syncs.
async fn pair() -> (Rig, Rig) {
    let mut leader = Rig::founder().await;
    let mut follower = leader.follower().await;
    follower.store.save_vote(&Vote::new(1, 1)).await.unwrap();
    leader.send(1, &[(1, SMALL), (2, 5000), (3, LARGE), (4, SMALL)]).await;
    for index in 1..5 {
        follower.fetch(&leader, index..index + 1).await;
    }
    (leader, follower)
}

#[tokio::test]
async fn lost_entries_make_a_node_suspect_and_their_batches_stay_until_they_return() {
    let (leader, follower) = pair().await;
    let zeroed = follower.image();
    zeroed.damage(LOG, 2, |bytes, at| bytes[at.next_multiple_of(512)..][..512].fill(0));
    let removed = follower.image();
    fs::remove_dir_all(removed.path(LOG)).unwrap();
    for (image, next) in [
        (follower.image().flip(LOG, 2), 2),
        (follower.image().flip(LOG, 4), 4),
        (zeroed, 2),
        (removed, 1),
    ] {
        let mut node = image.open().await.image().open().await;
        assert_eq!(
            (node.store.is_suspect(), node.next_index(), node.stored().await.len()),
            (true, next, 3)
        );
        assert_eq!(node.store.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
        node.fetch(&leader, next..5).await;
        node.store.trust().await.unwrap();
        let mut node = node.image().open().await;
        node.apply().await;
        assert_eq!((node.store.is_suspect(), node.visible().await), (false, vec![1, 2, 3, 4]));
    }
}

#[tokio::test]
async fn unconfirmed_batches_give_way_to_another_history() {
    let image = pair().await.1.image().flip(LOG, 2);
    for is_trusted_first in [false, true] {
        let mut node = image.open().await;
        if is_trusted_first {
            node.store.trust().await.unwrap();
        }
        node.send(2, &[(8, SMALL)]).await;
        let mut node = node.image().open().await;
        node.send(2, &[(9, LARGE)]).await;
        node.apply().await;
        assert_eq!(node.visible().await, [1, 8, 9]);
    }
}

#[tokio::test]
async fn at_level_one_a_trusted_node_keeps_nothing_that_prevents_a_rollback() {
    let node = pair().await.1.image().flip(LOG, 2).open().await;
    let has_mark = async || {
        let mut has_mark = false;
        let look =
            |found| has_mark |= matches!(found, Found::Hole(_) | Found::Record(_, Record::Suspect));
        Wal::replay(node.store.wal.clone(), look).await.unwrap();
        has_mark
    };
    assert!(has_mark().await);
    node.store.state().level = Level::One;
    node.store.trust().await.unwrap();
    assert!(!has_mark().await);
}

#[tokio::test]
async fn damage_that_costs_no_entry_is_repaired_without_a_mark() {
    let (_, mut node) = pair().await;
    node.apply_below(3).await;
    node.checkpoint().await;
    node.store.trim_wal().await.unwrap();
    let image = node.image();
    let id = node.store.state().own.id;
    // Recovery moves the durable mark to the end.
    let image = image.open().await.image().flip(LOG, 2);
    for name in ["cluster/checkpoint", "cluster/node", "cluster/log/catalog.redb"] {
        fs::write(image.path(name), "junk").unwrap();
    }
    let image = image.open().await.image();
    for name in ["cluster/checkpoint.copy", "cluster-node"] {
        fs::remove_file(image.path(name)).unwrap();
    }
    let mut node = image.open().await;
    node.apply().await;
    assert_eq!((node.store.is_suspect(), node.visible().await), (false, vec![1, 2, 3, 4]));
    assert_eq!(node.store.state().own.id, id);
}

#[tokio::test]
async fn either_checkpoint_copy_identifies_a_member() {
    let (_, mut node) = pair().await;
    node.apply().await;
    node.checkpoint().await;
    for name in ["cluster/checkpoint", "cluster/checkpoint.copy"] {
        let image = node.image();
        fs::remove_file(image.path(name)).unwrap();
        assert!(crate::is_member(&image.path("")), "without {name}");
    }
}

#[tokio::test]
async fn a_node_without_its_folder_keeps_its_id_and_gets_a_snapshot() {
    let (mut leader, follower) = pair().await;
    let image = follower.image();
    fs::remove_dir_all(image.path("cluster")).unwrap();
    fs::create_dir(image.path("cluster")).unwrap();
    let mut node = image.open().await;
    assert!(node.store.is_suspect());
    assert_eq!(node.store.state().own.id, follower.store.state().own.id);
    leader.apply().await;
    leader.checkpoint().await;
    node.install(&leader).await;
    assert_eq!(node.visible().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_suspect_survivor_keeps_the_batches_whose_entries_it_has_lost() {
    let (_, mut node) = pair().await;
    node.apply().await;
    node.store.client.flush(P, Ack::Durable).await.unwrap();
    let node = node.image().flip(LOG, 2).open().await;
    node.store.secede(Addresses::default()).await.unwrap();
    let mut node = node.image().open().await;
    node.send(2, &[(5, SMALL)]).await;
    node.apply().await;
    assert_eq!((node.store.is_suspect(), node.visible().await), (false, vec![1, 2, 3, 4, 5]));
}

#[tokio::test]
async fn an_entry_outlives_its_batch_which_becomes_a_hole() {
    let mut node = Rig::founder().await;
    let empty = node.image();
    node.send(1, &[(1, LARGE)]).await;
    let flipped = node.image().flip("", 1).open().await;
    node.send(1, &[(2, SMALL)]).await;
    let lost = node.image().open_with(&empty).await.unwrap();
    node.apply().await;
    node.checkpoint().await;
    let checkpointed = node.image().open_with(&empty).await.unwrap();
    for (mut node, tags) in [(flipped, &[0][..]), (lost, &[0, 2]), (checkpointed, &[0, 0])] {
        node.apply().await;
        assert_eq!((node.store.is_suspect(), &node.readable().await[..]), (false, tags));
    }
}

#[tokio::test]
async fn a_node_without_its_vote_or_its_catalog_must_be_replaced() {
    let (mut leader, follower) = pair().await;
    let image = follower.image().flip(LOG, 4);
    for name in ["cluster/node", "cluster-node"] {
        fs::remove_file(image.path(name)).unwrap();
    }
    assert!(refusal(image.open_with(&image)).await.contains("vote is lost"));
    let before = leader.image();
    leader.change(1, |catalog| catalog.create_stream("other")).await;
    leader.checkpoint().await;
    assert!(refusal(leader.image().open_with(&before)).await.contains("catalog is older"));
}
