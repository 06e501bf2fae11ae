//! Damage above a partition's durable mark, where recovery truncates sound batches too.

use std::fs;

use corelog::format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN};

use super::rig::{Image, LARGE, Rig, SMALL};
use crate::net::peers::Response;
use crate::store::whole_batches;

const MANIFEST: &str = "streams/0/topics/0/partitions/0/manifest";

/// Sends the tags, and returns an image whose durable mark is below them all.
async fn unmarked(node: &mut Rig, tags: [u8; 5], checkpointed: u64) -> Image {
    let manifest = fs::read(node.image().path(MANIFEST)).unwrap();
    node.send(1, &tags.map(|tag| (tag, if tag == 3 { SMALL } else { 70_000 }))).await;
    if checkpointed > 0 {
        node.apply_below(checkpointed + 1).await;
        node.checkpoint().await;
    }
    let image = node.image();
    fs::write(image.path(MANIFEST), manifest).unwrap();
    image
}

#[tokio::test]
async fn damage_above_the_durable_mark_costs_only_its_own_batch() {
    for (checkpointed, in_header) in [(0, false), (4, false), (5, true)] {
        let image = unmarked(&mut Rig::founder().await, [1, 2, 3, 4, 5], checkpointed).await;
        image.damage("", 2, |bytes, at| bytes[at - if in_header { 150 } else { 0 }] ^= 0x80);
        let node = image.open().await;
        for mut node in [node.image().open().await, node] {
            node.apply().await;
            assert_eq!(node.readable().await, [1, 0, 3, 4, 5], "{checkpointed}");
        }
    }
}

#[tokio::test]
async fn quarantined_batches_of_another_history_are_not_put_back() {
    let mut node = Rig::founder().await;
    let mut other = node.image().open().await;
    let abandoned = unmarked(&mut other, [6, 7, 8, 9, 10], 0).await.flip("", 6);
    let mut node =
        unmarked(&mut node, [1, 2, 3, 4, 5], 5).await.open_with(&abandoned).await.unwrap();
    node.apply().await;
    assert_eq!(node.readable().await, [0; 5]);
}

#[tokio::test]
async fn later_segments_are_put_back() {
    let mut node = Rig::founder().await;
    let manifest = fs::read(node.image().path(MANIFEST)).unwrap();
    node.send(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE))).await;
    let image = node.image().flip("", 2);
    fs::write(image.path(MANIFEST), manifest).unwrap();
    let mut node = image.open().await;
    node.apply().await;
    assert_eq!(node.readable().await, [1, 0, 3, 4, 5, 6]);
}

#[tokio::test]
async fn a_node_that_is_suspect_or_receives_a_snapshot_puts_its_batches_back() {
    for (is_suspect, checkpointed) in [(true, 0), (true, 4), (false, 0), (false, 4)] {
        let mut node = Rig::founder().await;
        let engine = unmarked(&mut node, [1, 2, 3, 4, 5], checkpointed).await.flip("", 2);
        let state = (is_suspect, (!is_suspect).then_some(9));
        node.store.save_own(|own| (own.is_suspect, own.staging_until) = state).await.unwrap();
        let mut node = node.image().open_with(&engine).await.unwrap();
        node.apply().await;
        assert_eq!(node.readable().await, [1, 0, 3, 4, 5], "{is_suspect} {checkpointed}");
    }
}

#[tokio::test]
async fn an_entry_proves_nothing_about_the_offsets_of_a_snapshot() {
    let mut node = Rig::founder().await;
    let engine = unmarked(&mut node, [1, 2, 3, 4, 5], 0).await.flip("", 1);
    let state = (Some(9), vec![(node.life(), 5)]);
    node.store.save_own(|own| (own.staging_until, own.staged) = state).await.unwrap();
    assert_eq!(node.image().open_with(&engine).await.unwrap().readable().await, [0; 5]);
}

#[tokio::test]
async fn an_interrupted_start_keeps_the_entries_after_a_damaged_batch() {
    let image = unmarked(&mut Rig::founder().await, [1, 2, 3, 4, 5], 4).await.flip("", 2);
    for steps in 1.. {
        let Some(interrupted) = image.interrupt_start(steps).await else {
            return assert!(steps > 5);
        };
        let mut node = interrupted.open().await;
        node.apply().await;
        assert_eq!(node.readable().await, [1, 0, 3, 4, 5], "after {steps} steps");
        assert!(!node.image().path("cluster/shortened").exists());
    }
}

fn first_tag(response: Response) -> Option<u8> {
    let Response::Batches(bytes) = response else { return None };
    Some(whole_batches(bytes).next().unwrap().1[BATCH_HEADER_LEN + FRAME_HEADER_LEN])
}

#[tokio::test]
async fn a_node_without_its_entries_serves_the_quarantined_batch_that_a_peer_names() {
    let mut leader = Rig::founder().await;
    let before = leader.image();
    // The copy lacks the last payload, which is all zeros.
    let same = unmarked(&mut leader, [1, 2, 3, 4, 0], 0).await;
    let abandoned = unmarked(&mut before.open().await, [1, 2, 3, 4, 0], 0).await;
    for (engine, is_same) in [(same, true), (abandoned, false)] {
        let node = before.open_with(&engine.flip("", 1)).await.unwrap();
        for (index, tag) in (1..).zip([None, Some(2), Some(3), Some(4), Some(0)]) {
            let batch = leader.store.state().batch(index).unwrap().clone();
            let served = first_tag(node.store.serve_batch(index, &batch).await);
            assert_eq!(served, tag.filter(|_| is_same), "{index} {is_same}");
        }
    }
}

#[tokio::test]
async fn a_snapshot_proves_the_quarantined_batches_in_its_gap() {
    let mut leader = Rig::founder().await;
    let before = leader.image();
    unmarked(&mut leader, [1, 2, 4, 5, 6], 5).await;
    let mut other = before.open().await;
    unmarked(&mut other, [1, 2, 4, 5, 6], 0).await;
    let sealed = leader.image().open().await;
    // The proofs are the next batch and the checkpoint. None reaches across damage, or to another history.
    for (history, also_damaged, (offset, lost), is_proven) in [
        (&leader, 6, (1, 2), true),
        (&leader, 5, (4, 6), true),
        (&leader, 4, (1, 2), false),
        (&other, 6, (1, 2), false),
    ] {
        let engine = history.image().flip("", 1).flip("", also_damaged);
        fs::copy(before.path(MANIFEST), engine.path(MANIFEST)).unwrap();
        let mut node = before.open_with(&engine).await.unwrap();
        node.install(&sealed.image().flip("", lost).open().await).await;
        assert_eq!(node.readable().await[offset], 0);
        let served = first_tag(node.store.serve_committed(node.life(), offset as u64).await);
        assert_eq!(served, is_proven.then_some(lost), "{also_damaged} {lost}");
    }
}
