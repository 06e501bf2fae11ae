//! Partition directories that return in an earlier state. No peer is reachable.

use std::fs;

use corelog::format::admit;
use corelog::{Ack, BatchBuilder, Message};
use openraft::storage::RaftLogStorage;

use super::rig::{Image, P, Rig, SMALL, log_id};
use crate::entry::{Command, Unstamped};
use crate::net::peers::Response;
use crate::store::forks::may_be_stale;
use crate::store::mark_lost;
use crate::store::witnesses::WAITING;

const PARTITION: &str = "streams/0/topics/0/partitions/0";
/// A batch of this length is written to its partition before it is committed.
const HIDDEN: usize = 70_000;
/// The tag of abandoned messages.
const ABANDONED: u8 = 99;

/// Two nodes that agree on the tags 1 and 2.
struct Pair {
    leader: Rig,
    node: Rig,
}

impl Pair {
    /// The node also holds an uncommitted batch for each of the message `counts`.
    async fn new(counts: &[usize]) -> Pair {
        let mut leader = Rig::founder().await;
        let mut node = leader.follower().await;
        leader.send(1, &[(1, SMALL), (2, HIDDEN)]).await;
        node.fetch(&leader, 1..3).await;
        let (life, payload) = (node.life(), vec![ABANDONED; HIDDEN]);
        for count in counts {
            let bytes = BatchBuilder::build((0..*count).map(|_| Message::new(&payload))).unwrap();
            let send = Unstamped { life, admitted: admit(&bytes).unwrap(), bytes };
            node.propose(1, [Command::Send(Box::new(send))]).await;
        }
        Pair { leader, node }
    }

    /// Commits the tags 3 and 4 in place of the uncommitted batches.
    async fn overwrite(&mut self) {
        self.leader.send(2, &[(3, HIDDEN), (4, HIDDEN)]).await;
        self.node.store.truncate_after(Some(log_id(1, 2))).await.unwrap();
        self.node.fetch(&self.leader, 3..5).await;
        self.node.apply().await;
    }
}

/// The node of `image` with the partition directory of `volume`.
fn mount(image: Image, volume: &Image) -> Image {
    corelog_testkit::copy_at_one_moment(&volume.path(PARTITION), &image.path(PARTITION));
    image
}

fn quarantined_messages(node: &Rig) -> usize {
    let image = node.image();
    let files = fs::read_dir(image.path(PARTITION).join("quarantine")).into_iter().flatten();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap());
    bytes.filter(|byte| *byte == ABANDONED).count() / HIDDEN
}

#[tokio::test]
async fn an_abandoned_tail_is_set_aside_wherever_it_ends() {
    for counts in [&[1][..], &[1, 1], &[2], &[1, 3, 1]] {
        let mut pair = Pair::new(counts).await;
        let volume = pair.node.image();
        pair.overwrite().await;
        let logged = pair.node.image();
        pair.node.checkpoint().await;
        for image in [logged, pair.node.image()] {
            let mut node = image.open_with(&volume).await.unwrap();
            node.apply().await;
            assert_eq!(node.readable().await, [1, 2, 0, 0], "{counts:?}");
            assert_eq!(quarantined_messages(&node), counts.iter().sum::<usize>());
            assert_eq!(node.store.state().missing_messages, 2);
            assert!(matches!(node.store.serve_committed(node.life(), 2).await, Response::Damaged));
        }
    }
}

#[tokio::test]
async fn an_abandoned_tail_below_the_committed_start_is_removed() {
    let mut pair = Pair::new(&[1]).await;
    let volume = pair.node.image();
    pair.overwrite().await;
    pair.node.trim(2, 3).await;
    pair.node.checkpoint().await;
    let node = mount(pair.node.image(), &volume).open().await;
    let image = node.image();
    let segment = image.path(PARTITION).join(corelog::format::segment_file_name(0));
    let abandoned = fs::read(segment).unwrap().into_iter().filter(|it| *it == ABANDONED).count();
    assert_eq!(abandoned / HIDDEN, 0);
    assert!(matches!(node.store.serve_committed(node.life(), 3).await, Response::Damaged));
}

#[tokio::test]
async fn a_volume_that_was_absent_keeps_only_the_batches_of_surviving_entries() {
    for (has_entry, gets_snapshot) in [(false, false), (true, false), (true, true)] {
        let mut leader = Rig::founder().await;
        let mut node = leader.follower().await;
        let empty = node.image();
        leader.send(1, &[(1, SMALL), (2, HIDDEN)]).await;
        node.fetch(&leader, 1..3).await;
        node.apply().await;
        node.checkpoint().await;
        let without_entry = node.image();
        node.send(1, &[(ABANDONED, HIDDEN)]).await;
        let (volume, image) = (node.image(), if has_entry { node.image() } else { without_entry });
        mark_lost(&image.path("cluster"), node.life().incarnation()).unwrap();
        let mut pair = Pair { leader, node: mount(image, &empty).open().await };
        if gets_snapshot {
            pair.leader.send(2, &[(3, HIDDEN), (4, HIDDEN)]).await;
            pair.leader.apply().await;
            pair.leader.checkpoint().await;
            pair.node.install(&pair.leader).await;
        } else {
            pair.overwrite().await;
            pair.node.checkpoint().await;
        }
        let node = mount(pair.node.image(), &volume).open().await;
        assert_eq!(node.readable().await, [1, 2, 0, 0], "{has_entry} {gets_snapshot}");
    }
}

#[tokio::test]
async fn a_committed_batch_that_was_replayed_onto_a_stale_tail_does_not_prove_it() {
    let mut pair = Pair::new(&[1]).await;
    let stale = pair.node.image().open().await;
    pair.overwrite().await;
    pair.node.checkpoint().await;
    let last = pair.node.stored().await.pop().unwrap();
    stale.store.client.log(P).append_stamped(last, Ack::Durable).await.unwrap();
    let image = mount(pair.node.image(), &stale.image());
    let node = image.open().await;
    let is_stale = |image: Image| may_be_stale(&image.path(""), &node.store.catalog);
    assert_eq!([image, node.image()].map(is_stale), [true, false]);
    assert_eq!(node.readable().await, [1, 2, 0, 0]);
}

#[tokio::test]
async fn a_sound_directory_stays_whole_after_a_stale_one_was_mounted_over_it() {
    let mut pair = Pair::new(&[1]).await;
    let volume = pair.node.image();
    pair.overwrite().await;
    pair.node.checkpoint().await;
    let node = mount(pair.node.image(), &volume).open().await;
    assert_eq!(mount(node.image(), &pair.node.image()).open().await.readable().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn an_interrupted_proof_is_repeated() {
    let mut pair = Pair::new(&[1]).await;
    let volume = pair.node.image();
    pair.overwrite().await;
    pair.node.checkpoint().await;
    let image = mount(pair.node.image(), &volume);
    for steps in 1.. {
        let Some(interrupted) = image.interrupt_start(steps).await else {
            return assert!(steps > 5);
        };
        let node = interrupted.open().await;
        assert_eq!(node.readable().await, [1, 2, 0, 0], "after {steps} steps");
        assert!(quarantined_messages(&node) > 0, "after {steps} steps");
    }
}

#[tokio::test]
async fn a_directory_that_has_missed_no_fork_stays_whole_without_a_peer() {
    let mut pair = Pair::new(&[1]).await;
    pair.overwrite().await;
    let volume = pair.node.image();
    pair.node.send(2, &[(5, SMALL)]).await;
    pair.node.apply().await;
    pair.node.checkpoint().await;
    assert_eq!(pair.node.image().open().await.readable().await, [1, 2, 3, 4, 5]);
    let node = mount(pair.node.image(), &volume).open().await;
    assert_eq!(node.image().open().await.readable().await, [1, 2, 3, 4, 0]);
}

#[tokio::test]
async fn without_a_recorded_fork_the_entries_decide_or_the_node_waits_for_a_peer() {
    let mut pair = Pair::new(&[1, 1]).await;
    let volume = pair.node.image();
    pair.overwrite().await;
    fs::remove_dir_all(pair.node.store.dir.join("forks")).unwrap();
    let mut node = pair.node.image().open_with(&volume).await.unwrap();
    node.apply().await;
    assert_eq!((node.readable().await, quarantined_messages(&node)), (vec![1, 2, 0, 0], 2));
    pair.node.checkpoint().await;
    let error = pair.node.image().open_with(&volume).await.map(drop).unwrap_err();
    assert!(error.to_string().contains(WAITING), "{error}");
}

#[tokio::test]
async fn a_stale_entry_log_does_not_displace_newer_batches() {
    let mut pair = Pair::new(&[1]).await;
    let folder = pair.node.image();
    pair.node.store.save_vote(&crate::entry::Vote::new(2, 1)).await.unwrap();
    pair.overwrite().await;
    let mut node = folder.open_with(&pair.node.image()).await.unwrap();
    assert_eq!((node.store.is_suspect(), node.visible().await), (true, vec![]));
    assert_eq!(node.stored().await, pair.leader.stored().await);
    node.fetch(&pair.leader, node.next_index()..5).await;
    node.apply().await;
    assert_eq!(node.visible().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_sole_member_gives_up_only_a_tail_that_is_contradicted() {
    let mut node = Rig::founder().await;
    node.send(1, &[(1, HIDDEN), (ABANDONED, HIDDEN), (ABANDONED, HIDDEN)]).await;
    let volume = node.image();
    node.store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    node.send(2, &[(2, HIDDEN), (3, HIDDEN)]).await;
    node.apply().await;
    node.checkpoint().await;
    assert_eq!(mount(node.image(), &volume).open().await.readable().await, [1, 0, 0]);
    // A directory from a backup has no generation.
    let image = node.image();
    let mut files = fs::read_dir(image.path(PARTITION)).unwrap().map(|it| it.unwrap().path());
    fs::remove_file(files.find(|it| it.extension() == Some("generation".as_ref())).unwrap())
        .unwrap();
    assert_eq!(image.open().await.readable().await, [1, 2, 3]);
}
