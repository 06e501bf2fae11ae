//! Tests of damage above a partition's durable mark, where recovery also truncates the intact
//! batches after it.

use std::fs;

use corelog::internal::format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN};

use super::harness::{DiskImage, LARGE_PAYLOAD_BYTES, SMALL_PAYLOAD_BYTES, TestNode};
use crate::net::peers::QueryResponse;
use crate::store::verified_batches;

const MANIFEST_PATH: &str = "streams/0/topics/0/partitions/0/manifest";

/// Sends a batch for each tag, checkpoints the first `checkpointed` of them, and returns an image
/// whose durable mark is before all of them.
async fn image_with_old_durable_mark(
    node: &mut TestNode,
    tags: [u8; 5],
    checkpointed: u64,
) -> DiskImage {
    let manifest = fs::read(node.disk_image().path(MANIFEST_PATH)).unwrap();
    node.propose_batches(
        1,
        &tags.map(|tag| (tag, if tag == 3 { SMALL_PAYLOAD_BYTES } else { 70_000 })),
    )
    .await;
    if checkpointed > 0 {
        node.apply_below(checkpointed + 1).await;
        node.checkpoint_and_purge_log().await;
    }
    let image = node.disk_image();
    fs::write(image.path(MANIFEST_PATH), manifest).unwrap();
    image
}

#[tokio::test]
async fn damage_above_the_durable_mark_loses_only_the_damaged_batch() {
    for (checkpointed, in_header) in [(0, false), (4, false), (5, true)] {
        let mut node = TestNode::bootstrapped().await;
        let image = image_with_old_durable_mark(&mut node, [1, 2, 3, 4, 5], checkpointed).await;
        image.damage_tagged_payload("", 2, |bytes, at| {
            bytes[at - if in_header { 150 } else { 0 }] ^= 0x80
        });
        let node = image.open().await;
        for mut node in [node.restarted().await, node] {
            assert_eq!(node.apply_and_read_tags().await, [1, 0, 3, 4, 5], "{checkpointed}");
        }
    }
}

#[tokio::test]
async fn quarantined_batches_that_do_not_match_the_raft_log_are_not_restored() {
    let mut node = TestNode::bootstrapped().await;
    let mut other = node.restarted().await;
    let abandoned = image_with_old_durable_mark(&mut other, [6, 7, 8, 9, 10], 0)
        .await
        .flip_bit_in_payload("", 6);
    let mut node = image_with_old_durable_mark(&mut node, [1, 2, 3, 4, 5], 5)
        .await
        .open_with(&abandoned)
        .await;
    assert_eq!(node.apply_and_read_tags().await, [0; 5]);
}

#[tokio::test]
async fn segments_after_a_damaged_batch_are_restored_from_quarantine() {
    let mut node = TestNode::bootstrapped().await;
    let manifest = fs::read(node.disk_image().path(MANIFEST_PATH)).unwrap();
    node.propose_batches(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE_PAYLOAD_BYTES))).await;
    let image = node.disk_image().flip_bit_in_payload("", 2);
    fs::write(image.path(MANIFEST_PATH), manifest).unwrap();
    let mut node = image.open().await;
    assert_eq!(node.apply_and_read_tags().await, [1, 0, 3, 4, 5, 6]);
}

#[tokio::test]
async fn quarantined_batches_are_restored_even_after_entry_loss_or_during_a_snapshot_transfer() {
    for (is_suspect, checkpointed) in [(true, 0), (true, 4), (false, 0), (false, 4)] {
        let mut node = TestNode::bootstrapped().await;
        let engine = image_with_old_durable_mark(&mut node, [1, 2, 3, 4, 5], checkpointed)
            .await
            .flip_bit_in_payload("", 2);
        let state = (is_suspect, (!is_suspect).then_some(9));
        node.store
            .save_hard_state(|hard_state| (hard_state.is_suspect, hard_state.staging_until) = state)
            .await
            .unwrap();
        let mut node = node.disk_image().open_with(&engine).await;
        assert_eq!(
            node.apply_and_read_tags().await,
            [1, 0, 3, 4, 5],
            "{is_suspect} {checkpointed}"
        );
    }
}

#[tokio::test]
async fn offsets_received_in_a_snapshot_are_not_refilled_with_older_quarantined_batches() {
    let mut node = TestNode::bootstrapped().await;
    let engine =
        image_with_old_durable_mark(&mut node, [1, 2, 3, 4, 5], 0).await.flip_bit_in_payload("", 1);
    let state = (Some(9), vec![(node.partition(), 5)]);
    node.store
        .save_hard_state(|hard_state| (hard_state.staging_until, hard_state.staged) = state)
        .await
        .unwrap();
    assert_eq!(node.disk_image().open_with(&engine).await.payload_tags_by_offset().await, [0; 5]);
}

#[tokio::test]
async fn an_interrupted_startup_keeps_the_entries_after_a_damaged_batch() {
    let mut node = TestNode::bootstrapped().await;
    let image =
        image_with_old_durable_mark(&mut node, [1, 2, 3, 4, 5], 4).await.flip_bit_in_payload("", 2);
    for steps in 1.. {
        let Some(interrupted) = image.interrupt_startup(steps).await else {
            return assert!(steps > 5);
        };
        let mut node = interrupted.open().await;
        assert_eq!(node.apply_and_read_tags().await, [1, 0, 3, 4, 5], "after {steps} steps");
        assert!(!node.disk_image().path("cluster/shortened").exists());
    }
}

fn first_payload_tag(response: QueryResponse) -> Option<u8> {
    let QueryResponse::Batches(bytes) = response else { return None };
    Some(verified_batches(bytes).next().unwrap().1[BATCH_HEADER_LEN + FRAME_HEADER_LEN])
}

#[tokio::test]
async fn a_node_without_entries_serves_a_quarantined_batch_that_matches_a_peers_entry() {
    let mut leader = TestNode::bootstrapped().await;
    let before = leader.disk_image();
    // The last payload is all zeros. This covers a batch whose end is not in the quarantined file,
    // which omits trailing zeros.
    let same = image_with_old_durable_mark(&mut leader, [1, 2, 3, 4, 0], 0).await;
    let abandoned = image_with_old_durable_mark(&mut before.open().await, [1, 2, 3, 4, 0], 0).await;
    for (engine, is_same) in [(same, true), (abandoned, false)] {
        let node = before.open_with(&engine.flip_bit_in_payload("", 1)).await;
        for (index, tag) in (1..).zip([None, Some(2), Some(3), Some(4), Some(0)]) {
            let batch = leader.store.state().batch_of_entry(index).unwrap().clone();
            let served = first_payload_tag(node.store.serve_batch_of_entry(index, &batch).await);
            assert_eq!(served, tag.filter(|_| is_same), "{index} {is_same}");
        }
    }
}

#[tokio::test]
async fn a_quarantined_batch_that_a_snapshot_lacks_is_served_only_if_proven_to_be_committed() {
    let mut leader = TestNode::bootstrapped().await;
    let before = leader.disk_image();
    image_with_old_durable_mark(&mut leader, [1, 2, 4, 5, 6], 5).await;
    let mut other = before.open().await;
    image_with_old_durable_mark(&mut other, [1, 2, 4, 5, 6], 0).await;
    let sealed = leader.restarted().await;
    // A quarantined batch is proven to be committed if intact batches lead from it to a batch of
    // the snapshot, or to the end that the checkpoint records. The last two cases lack that proof:
    // one has damage in between, and the other has different batches at the same offsets.
    for (history, also_damaged, (offset, lost), is_proven) in [
        (&leader, 6, (1, 2), true),
        (&leader, 5, (4, 6), true),
        (&leader, 4, (1, 2), false),
        (&other, 6, (1, 2), false),
    ] {
        let engine =
            history.disk_image().flip_bit_in_payload("", 1).flip_bit_in_payload("", also_damaged);
        fs::copy(before.path(MANIFEST_PATH), engine.path(MANIFEST_PATH)).unwrap();
        let mut node = before.open_with(&engine).await;
        node.install_snapshot_from(&sealed.disk_image().flip_bit_in_payload("", lost).open().await)
            .await;
        assert_eq!(node.payload_tags_by_offset().await[offset], 0);
        let served = first_payload_tag(
            node.store.serve_committed_batches(node.partition(), offset as u64).await,
        );
        assert_eq!(served, is_proven.then_some(lost), "{also_damaged} {lost}");
    }
}
