//! Damaged files of one node, or of several.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_testkit::small_disk::run;

use crate::nodes::Nodes;
use crate::client::Client;
use crate::messages::{From, ME, block, create, poll_body, polled, send, to};
use crate::observe::until;

const PARTITION: &str = "streams/0/topics/0/partitions/0";
/// Four of these fill a segment.
pub(super) const LARGE: usize = 300_000;

fn label(number: u64) -> String {
    format!("<message {number}>")
}

pub(super) fn send_all(client: &mut Client, numbers: Range<u64>, len: usize) {
    for number in numbers {
        send(client, &to(0), &[&(label(number) + &"x".repeat(len))]).done();
    }
}

/// The offsets that a consumer gets from `next` on, and the status that ends them.
pub(super) fn consume(client: &mut Client, mut next: u64) -> (Vec<u64>, u32) {
    let mut offsets = Vec::new();
    loop {
        let reply = client.question(100, &poll_body(&ME, Some(0), From::Offset(next), 10, false));
        if reply.status() != 0 || polled(&reply).messages.is_empty() {
            return (offsets, reply.status());
        }
        for (offset, payload) in polled(&reply).messages {
            assert!(payload.starts_with(&label(offset)));
            offsets.push(offset);
            next = offset + 1;
        }
    }
}

pub(super) fn assert_serves(nodes: &Nodes, offsets: Range<u64>) {
    assert_eq!(consume(&mut nodes.log_in(nodes.leader()), 0), (offsets.collect(), 0));
}

pub(super) fn segments(root: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(root.join(PARTITION)).unwrap().map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    logs.sort();
    logs
}

pub(super) fn flip(root: &Path, number: u64) {
    let label = label(number);
    for path in segments(root) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(label.len()).position(|it| it == label.as_bytes()) {
            bytes[at] ^= 1;
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("{} lacks {label}", root.display());
}

pub(super) fn formed(options: &[&'static str]) -> (Nodes, Client) {
    let mut nodes = Nodes::new();
    nodes.options = options.to_vec();
    nodes.form();
    let mut client = nodes.log_in(nodes.leader());
    create(&mut client, 1, &block(&[("segment_size", "1MiB")]));
    (nodes, client)
}

#[test]
fn a_damaged_entry_log_does_not_outvote_the_sound_one() {
    let (mut nodes, mut client) = formed(&[]);
    nodes.settle();
    nodes.stop(2);
    send_all(&mut client, 0..50, 10);
    (0..2).for_each(|node| nodes.kill(node));
    flip(&nodes.path("1/cluster/log"), 3);
    (1..3).for_each(|node| nodes.start(node));
    until("refused a vote", || nodes.log(2).contains("may have lost entries"));
    until("explained", || {
        nodes.ready(1).1.contains("suspect") && nodes.ready(2).1.contains("does not vote")
    });
    nodes.start(0);
    assert_serves(&nodes, 0..50);
    nodes.make_leader(1);
    assert_serves(&nodes, 0..50);
}

#[test]
fn a_suspect_majority_stays_unavailable_until_force_init() {
    let (mut nodes, mut client) = formed(&[]);
    send_all(&mut client, 0..5, 10);
    nodes.settle();
    (0..3).rev().for_each(|node| nodes.stop(node));
    for node in 0..2 {
        flip(&nodes.path(&format!("{node}/cluster/log")), 3);
        nodes.start(node);
        until("advised", || nodes.ready(node).1.contains("--cluster force-init"));
    }
    nodes.command(1, &["force-init"]).unwrap();
    assert_serves(&nodes, 0..5);
}

#[test]
fn nodes_that_are_damaged_in_different_ranges_repair_each_other() {
    let (mut nodes, mut client) = formed(&[]);
    send_all(&mut client, 0..14, LARGE);
    nodes.settle();
    (0..3).rev().for_each(|node| nodes.stop(node));
    let bytes = |root: &Path| {
        segments(root).iter().flat_map(|path| fs::read(path).unwrap()).collect::<Vec<_>>()
    };
    let sound = bytes(&nodes.path("0"));
    flip(&nodes.path("0"), 5);
    fs::remove_file(&segments(&nodes.path("1"))[0]).unwrap();
    fs::remove_file(nodes.path("1").join(PARTITION).join("manifest")).unwrap();
    flip(&nodes.path("2"), 6);
    fs::remove_file(&segments(&nodes.path("2"))[3]).unwrap();
    (0..3).for_each(|node| nodes.start(node));
    assert_serves(&nodes, 0..14);
    nodes.settle();
    for node in ["0", "1", "2"] {
        nodes.run(&["--data", node, "--scrub"]).unwrap();
    }
    for node in 0..3 {
        nodes.stop(node);
        assert!(bytes(&nodes.path(&node.to_string())) == sound, "node {node}");
    }
}

#[test]
fn a_new_node_gets_a_peers_copy_and_a_range_that_is_lost_everywhere_as_a_gap() {
    // The first sends it entries, and the second a snapshot.
    for checkpoint in ["1h", "100ms"] {
        let (mut nodes, mut client) = formed(&["--cluster-checkpoint", checkpoint]);
        send_all(&mut client, 0..10, LARGE);
        nodes.settle();
        (0..3).rev().for_each(|node| nodes.stop(node));
        for (node, number) in [("0", 1), ("1", 2), ("0", 5), ("1", 5)] {
            flip(&nodes.path(node), number);
        }
        fs::remove_dir_all(nodes.path("2")).unwrap();
        (0..3).for_each(|node| nodes.start(node));
        nodes.command(0, &["replace", &nodes.peer(2), &nodes.peer(2)]).unwrap();
        for node in 0..2 {
            nodes.command(2, &["remove", &nodes.peer(node)]).unwrap();
            nodes.stop(node);
        }
        let mut client = nodes.log_in(nodes.leader());
        assert_eq!(consume(&mut client, 0), ((0..5).collect(), 4011));
        assert_eq!(consume(&mut client, 6), ((6..10).collect(), 0));
    }
}

#[test]
fn a_follower_whose_directory_went_back_catches_up() {
    let (mut nodes, mut client) = formed(&[]);
    nodes.stop(2);
    run(std::process::Command::new("cp").arg("-a").args([nodes.path("2"), nodes.path("older")]));
    nodes.start(2);
    send_all(&mut client, 0..5, LARGE);
    nodes.settle();
    nodes.stop(2);
    fs::remove_dir_all(nodes.path("2")).unwrap();
    fs::rename(nodes.path("older"), nodes.path("2")).unwrap();
    nodes.start(2);
    nodes.make_leader(2);
    assert_serves(&nodes, 0..5);
}

/// Batch 3 is sound only in the quarantine of node 1, which has lost the entries that name it.
fn heal_from_a_peers_quarantine(is_checkpointed: bool) {
    let mut nodes = Nodes::new();
    for node in (0..3).rev() {
        let interval = if node == 0 && is_checkpointed { "100ms" } else { "1h" };
        nodes.options = vec!["--cluster-checkpoint", interval];
        nodes.start(node);
    }
    nodes.command(0, &["init"]).unwrap();
    (1..3).for_each(|node| drop(nodes.command(0, &["add", &nodes.peer(node)]).unwrap()));
    let mut client = nodes.log_in(nodes.leader());
    create(&mut client, 1, &block(&[("segment_size", "4MiB")]));
    send_all(&mut client, 0..1, LARGE);
    nodes.settle();
    nodes.stop(2);
    let with_bytes = |path: PathBuf| (fs::read(&path).unwrap(), path);
    let marks = ["0", "1"].map(|it| with_bytes(nodes.path(it).join(PARTITION).join("manifest")));
    let (earlier, entries) = with_bytes(segments(&nodes.path("1/cluster/log")).pop().unwrap());
    send_all(&mut client, 1..7, LARGE);
    // Later entries make the checkpoint advance, and the entries of the batches are purged.
    for number in (7..10).filter(|_| is_checkpointed) {
        let (checkpoint, path) = with_bytes(nodes.path("0/cluster/checkpoint"));
        send_all(&mut client, number..number + 1, LARGE);
        until("checkpointed", || fs::read(&path).unwrap() != checkpoint);
    }
    let all = 0..if is_checkpointed { 10 } else { 7 };
    (0..2).for_each(|node| nodes.kill(node));
    marks.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    flip(&nodes.path("0"), 3);
    flip(&nodes.path("1"), 1);
    let mut bytes = fs::read(&entries).unwrap();
    let first_new = bytes.iter().zip(&earlier).take_while(|(now, then)| now == then).count();
    bytes[first_new + corelog::format::BATCH_HEADER_LEN] ^= 1;
    fs::write(entries, bytes).unwrap();

    nodes.start(0);
    nodes.start(2);
    if !is_checkpointed {
        until("the missing node named", || {
            nodes.log(0).contains("may have it is unavailable (node")
        });
    }
    nodes.start(1);
    nodes.settle();
    until("logged", || nodes.log(1).contains("may have lost acknowledged entries"));
    assert_serves(&nodes, all);
    for node in ["0", "1", "2"] {
        let holds = |path: &PathBuf| {
            fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(&label(3)))
        };
        until("repaired", || segments(&nodes.path(node)).iter().any(holds));
    }
}

#[test]
fn the_batch_of_an_entry_is_repaired_from_a_peers_quarantine() {
    heal_from_a_peers_quarantine(false);
}

#[test]
fn a_checkpointed_batch_is_repaired_from_a_peers_quarantine() {
    heal_from_a_peers_quarantine(true);
}
