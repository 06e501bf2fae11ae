//! Tests of recovery from files that have lost durable data.

use std::fs;

use corelog::Ack;
use corelog::internal::format::broker::{checkpoint_header, decode_checkpoint};
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::harness::{LARGE_PAYLOAD_BYTES, PARTITION_ID, SMALL_PAYLOAD_BYTES, TestNode};
use crate::Addresses;
use crate::entry::Vote;
use crate::store::checkpoint::{CHECKPOINT_FILE_NAMES, Checkpoint};

const WAL_DIR: &str = "cluster/log";

async fn expect_unrepairable(opened: impl Future<Output = std::io::Result<TestNode>>) -> String {
    let text = opened.await.map(drop).unwrap_err().to_string();
    assert!(text.contains("replace it in the cluster"), "{text}");
    text
}

/// Returns a leader and a follower that has voted for it. The follower has stored the batches
/// tagged 1 to 4, each with its own sync.
async fn leader_and_follower() -> (TestNode, TestNode) {
    let (mut leader, mut follower) = TestNode::leader_and_follower().await;
    follower.store.save_vote(&Vote::new(1, 1)).await.unwrap();
    leader
        .propose_batches(
            1,
            &[
                (1, SMALL_PAYLOAD_BYTES),
                (2, 5000),
                (3, LARGE_PAYLOAD_BYTES),
                (4, SMALL_PAYLOAD_BYTES),
            ],
        )
        .await;
    for index in 1..5 {
        follower.replicate_from(&leader, index..index + 1).await;
    }
    (leader, follower)
}

#[tokio::test]
async fn a_node_detects_lost_raft_entries_and_keeps_their_batches_in_the_partition() {
    let (leader, follower) = leader_and_follower().await;
    let zeroed = follower.disk_image();
    zeroed.damage_tagged_payload(WAL_DIR, 2, |bytes, at| {
        bytes[at.next_multiple_of(512)..][..512].fill(0)
    });
    let removed = follower.disk_image();
    fs::remove_dir_all(removed.path(WAL_DIR)).unwrap();
    for (image, next) in [
        (follower.disk_image().flip_bit_in_payload(WAL_DIR, 2), 2),
        (follower.disk_image().flip_bit_in_payload(WAL_DIR, 4), 4),
        (zeroed, 2),
        (removed, 1),
    ] {
        let mut node = image.open().await.restarted().await;
        assert_eq!(
            (
                node.store.may_have_lost_entries(),
                node.next_index(),
                node.stored_batches().await.len()
            ),
            (true, next, 3)
        );
        assert_eq!(node.store.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
        node.replicate_from(&leader, next..5).await;
        node.store.clear_lost_entries_flag().await.unwrap();
        let mut node = node.restarted().await;
        node.apply_all_entries().await;
        assert_eq!(
            (node.store.may_have_lost_entries(), node.visible_payload_tags().await),
            (false, vec![1, 2, 3, 4])
        );
    }
}

#[tokio::test]
async fn batches_whose_entries_were_lost_are_replaced_by_conflicting_entries() {
    let image = leader_and_follower().await.1.disk_image().flip_bit_in_payload(WAL_DIR, 2);
    for is_trusted_first in [false, true] {
        let mut node = image.open().await;
        if is_trusted_first {
            node.store.clear_lost_entries_flag().await.unwrap();
        }
        node.propose_batches(2, &[(8, SMALL_PAYLOAD_BYTES)]).await;
        let mut node = node.restarted().await;
        node.propose_batches(2, &[(9, LARGE_PAYLOAD_BYTES)]).await;
        assert_eq!(node.apply_and_read_visible_tags().await, [1, 8, 9]);
    }
}

#[tokio::test]
async fn damage_to_redundant_data_is_repaired_without_reporting_lost_raft_entries() {
    let (_, mut node) = leader_and_follower().await;
    node.apply_below(3).await;
    node.checkpoint_and_purge_log().await;
    node.store.trim_wal().await.unwrap();
    let image = node.disk_image();
    let id = node.store.state().hard_state.id;
    // Open the image once first, so that recovery moves the durable mark to the end of the log.
    let image = image.open().await.disk_image().flip_bit_in_payload(WAL_DIR, 2);
    for name in ["cluster/checkpoint", "cluster/node", "cluster/log/catalog.redb"] {
        fs::write(image.path(name), "junk").unwrap();
    }
    let image = image.open().await.disk_image();
    for name in ["cluster/checkpoint.copy", "cluster-node"] {
        fs::remove_file(image.path(name)).unwrap();
    }
    let mut node = image.open().await;
    node.apply_all_entries().await;
    assert_eq!(
        (node.store.may_have_lost_entries(), node.visible_payload_tags().await),
        (false, vec![1, 2, 3, 4])
    );
    assert_eq!(node.store.state().hard_state.id, id);
}

#[tokio::test]
async fn either_checkpoint_file_alone_marks_a_directory_as_a_cluster_member() {
    let (_, mut node) = leader_and_follower().await;
    node.apply_and_checkpoint().await;
    for name in ["cluster/checkpoint", "cluster/checkpoint.copy"] {
        let image = node.disk_image();
        fs::remove_file(image.path(name)).unwrap();
        assert!(crate::is_member(&image.path("")), "without {name}");
    }
}

#[tokio::test]
async fn a_checkpoint_with_a_damaged_version_is_repaired_but_a_newer_one_is_never_replaced() {
    let (_, mut node) = leader_and_follower().await;
    node.apply_and_checkpoint().await;
    let image = node.disk_image();
    let dir = image.path("cluster");
    let [first, second] = CHECKPOINT_FILE_NAMES.map(|name| dir.join(name));
    let intact = fs::read(&first).unwrap();
    let body = decode_checkpoint(&intact).unwrap();
    let encode = |version, body: &[u8]| [&checkpoint_header(version, body), body].concat();
    let newer = encode(4, &[body, b"a later field"].concat());
    for paths in [[&first, &second], [&second, &first]] {
        let load = |files: [&[u8]; 2]| {
            paths.iter().zip(files).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
            let loaded = Checkpoint::load_and_repair_copies(&dir).map(drop);
            (loaded.map_err(|why| why.to_string()), paths.map(|path| fs::read(path).unwrap()))
        };
        for version in [0, 4, 1 << 31] {
            let (loaded, files) = load([&encode(version, body), &intact]);
            assert!(loaded.is_ok() && files == [&intact[..]; 2], "{version}: {loaded:?}");
        }
        for other in [&newer[..], &intact, b"junk"] {
            let (loaded, files) = load([&newer, other]);
            assert!(loaded.as_ref().is_err_and(|why| why.contains("newer release")), "{loaded:?}");
            assert!(files == [&newer, other], "a file was replaced");
        }
    }
}

#[tokio::test]
async fn a_node_that_lost_its_cluster_directory_keeps_its_id_and_installs_a_snapshot() {
    let (mut leader, follower) = leader_and_follower().await;
    let image = follower.disk_image();
    fs::remove_dir_all(image.path("cluster")).unwrap();
    fs::create_dir(image.path("cluster")).unwrap();
    let mut node = image.open().await;
    assert!(node.store.may_have_lost_entries());
    assert_eq!(node.store.state().hard_state.id, follower.store.state().hard_state.id);
    leader.apply_and_checkpoint().await;
    node.install_snapshot_from(&leader).await;
    assert_eq!(node.visible_payload_tags().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn force_init_keeps_batches_whose_raft_entries_were_lost() {
    let (_, mut node) = leader_and_follower().await;
    node.apply_all_entries().await;
    node.store.engine_client.flush(PARTITION_ID, Ack::Durable).await.unwrap();
    let node = node.disk_image().flip_bit_in_payload(WAL_DIR, 2).open().await;
    node.store.force_new_cluster(Addresses::default()).await.unwrap();
    let mut node = node.restarted().await;
    node.propose_batches(2, &[(5, SMALL_PAYLOAD_BYTES)]).await;
    node.apply_all_entries().await;
    assert_eq!(
        (node.store.may_have_lost_entries(), node.visible_payload_tags().await),
        (false, vec![1, 2, 3, 4, 5])
    );
}

#[tokio::test]
async fn a_raft_entry_whose_batch_is_lost_is_kept_and_its_offsets_are_marked_missing() {
    let mut node = TestNode::bootstrapped().await;
    let empty = node.disk_image();
    node.propose_batches(1, &[(1, LARGE_PAYLOAD_BYTES)]).await;
    let flipped = node.disk_image().flip_bit_in_payload("", 1).open().await;
    node.propose_batches(1, &[(2, SMALL_PAYLOAD_BYTES)]).await;
    let lost = node.disk_image().open_with(&empty).await;
    node.apply_and_checkpoint().await;
    let checkpointed = node.disk_image().open_with(&empty).await;
    for (mut node, tags) in [(flipped, &[0][..]), (lost, &[0, 2]), (checkpointed, &[0, 0])] {
        node.apply_all_entries().await;
        assert_eq!(
            (node.store.may_have_lost_entries(), &node.payload_tags_by_offset().await[..]),
            (false, tags)
        );
    }
}

#[tokio::test]
async fn a_node_without_its_vote_or_its_catalog_must_be_replaced() {
    let (mut leader, follower) = leader_and_follower().await;
    let image = follower.disk_image().flip_bit_in_payload(WAL_DIR, 4);
    for name in ["cluster/node", "cluster-node"] {
        fs::remove_file(image.path(name)).unwrap();
    }
    assert!(expect_unrepairable(image.try_open_with(&image)).await.contains("vote is lost"));
    let before = leader.disk_image();
    leader.change_catalog(1, |catalog| catalog.create_stream("other")).await;
    leader.checkpoint_and_purge_log().await;
    assert!(
        expect_unrepairable(leader.disk_image().try_open_with(&before))
            .await
            .contains("catalog is older")
    );
}
