//! Replicated starts.

use corelog::Poll;
use corelog::replication::Deletion;

use super::rig::{LARGE, P, Rig};
use crate::entry::{Command, Consumer, Level};

/// Its first segment ends at offset 4.
async fn filled() -> Rig {
    let mut node = Rig::founder().await;
    node.send(1, &[1, 2, 3, 4, 5, 6].map(|tag| (tag, LARGE))).await;
    node.apply().await;
    node
}

async fn planned(node: &Rig) -> Command {
    let plan = node.store.client.log(P).plan_start(Deletion::Oldest(1)).await.unwrap().unwrap();
    Command::Delete(node.next_index(), vec![(node.life(), plan)])
}

#[tokio::test]
async fn a_deletion_is_dropped_if_options_or_offsets_change_before_its_entry() {
    for level in [Level::One, Level::Two] {
        let mut node = filled().await;
        node.store.state().level = level;
        let (life, who) = (node.life(), Consumer { is_group: false, id: 1 });
        let offset = |offset| Command::Offsets(vec![(life, who, Some(offset))]);
        let outdated = planned(&node).await;
        node.change(1, |catalog| catalog.create_stream("other")).await;
        node.propose(1, [outdated, offset(2), planned(&node).await]).await;
        node.apply().await;
        node.propose(1, [planned(&node).await, offset(3)]).await;
        node.apply().await;
        assert_eq!(node.visible().await, [1, 2, 3, 4, 5, 6]);
        node.propose(1, [planned(&node).await]).await;
        node.apply().await;
        assert_eq!(node.visible().await, [5, 6]);
        assert_eq!(
            node.store.state().slots.values().map(|slot| Level::of(&slot.entry)).max(),
            Some(level)
        );
    }
}

#[tokio::test]
async fn a_start_inside_a_segment_holds_after_a_restart_and_on_a_node_that_was_away() {
    let mut node = filled().await;
    node.checkpoint().await;
    let mut away = node.follower().await;
    node.trim(1, 2).await;
    node.checkpoint().await;
    away.install(&node).await;
    for node in [node.image().open().await, away] {
        assert_eq!((node.visible().await, node.stored().await.len()), (vec![3, 4, 5, 6], 6));
        for poll in [Poll::offset(0), Poll::timestamp(1)] {
            assert_eq!(node.store.client.poll(P, poll).await.unwrap().first_offset(), Some(2));
        }
    }
}

#[tokio::test]
async fn a_snapshot_skips_ahead_of_batches_that_were_visible_after_the_last_checkpoint() {
    for visible in [2, 3] {
        let mut leader = Rig::founder().await;
        leader.checkpoint().await;
        let (mut away, first) = (leader.follower().await, leader.next_index());
        leader.send(1, &[1, 2, 3].map(|tag| (tag, LARGE))).await;
        away.fetch(&leader, first..first + 3).await;
        // As with evicted batches after a restart, only the partition knows that they are committed.
        away.store.client.log(P).set_visible(visible).await.unwrap();
        leader.send(2, &[4, 5, 6].map(|tag| (tag, LARGE))).await;
        leader.apply().await;
        leader.trim(2, 4).await;
        leader.checkpoint().await;
        away.install(&leader).await;
        assert_eq!(away.visible().await, [5, 6]);
    }
}

#[tokio::test]
async fn a_prefix_that_no_entry_has_deleted_is_damage() {
    let node = filled().await;
    node.store.client.trim_to(P, 4).await.unwrap();
    node.store.state().all_stale_until = None;
    node.store.check_starts().await.unwrap();
    assert_eq!(node.readable().await, [0, 0, 0, 0, 5, 6]);
}

#[tokio::test]
async fn an_upgrade_keeps_what_only_the_leader_has_deleted() {
    let mut leader = filled().await;
    leader.checkpoint().await;
    let mut follower = leader.follower().await;
    follower.trim(1, 1).await;
    leader.store.client.trim_to(P, 4).await.unwrap();
    let mut others = follower.store.holdings().await.unwrap();
    assert_eq!(leader.store.first_starts(&others).await.unwrap(), [(leader.life(), 1)]);
    others[0].stored.end = 3;
    assert_eq!(leader.store.first_starts(&others).await.unwrap(), [(leader.life(), 4)]);
}
