//! Clusters whose followers have smaller disks than their leader.

use std::fs::File;
use std::path::PathBuf;

use corelog_testkit::small_disk::{self, Mounted};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use tempfile::TempDir;

use crate::client::{Client, join, named};
use crate::messages::{STREAM, block, create, send, to, topic};
use crate::nodes::Nodes;
use crate::observe::until;
use crate::process::signal;

const DISK_MIB: usize = 64;
/// Batches that are stored in the entry log too, and batches that are not.
const SMALL: usize = 60_000;
const LARGE: usize = 500_000;

type Disk = ((PathBuf, Mounted), TempDir);

fn disk() -> Disk {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    (small_disk::ext4(dir.path(), DISK_MIB as u64), dir)
}

/// Node 0 leads, and the next ones have `disks`.
fn formed(disks: &[Disk], checkpoint: &'static str) -> (Nodes, Client) {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", checkpoint];
    for (((disk, _), _), node) in disks.iter().zip(["1", "2"]) {
        std::os::unix::fs::symlink(disk, nodes.path(node)).unwrap();
    }
    nodes.form();
    let client = nodes.log_in(0);
    (nodes, client)
}

#[test]
fn sends_are_refused_while_a_majority_can_still_commit_a_deletion() {
    let disks = [disk(), disk()];
    let (nodes, mut client) = formed(&disks, "1s");
    for (partitions, len) in [(1, LARGE), (16, SMALL)] {
        create(&mut client, partitions, &[]);
        let (payload, mut sent, mut is_full) = ("x".repeat(len), 0, false);
        while !is_full {
            until("accepted, or refused for lack of space", || {
                let status = send(&mut client, &to(sent % partitions), &[&payload]).status();
                assert!(matches!(status, 0 | 58), "{status}");
                is_full = status == 58
                    && sent > 0
                    && nodes.ready(0).1.contains("no reachable majority has disk space");
                status == 0 || is_full
            });
            sent += 1;
        }
        client.ask(130, &named(STREAM)).done();
        nodes.settle();
    }
}

#[test]
fn a_majority_whose_disks_another_program_has_filled_commits_a_deletion() {
    let disks = [disk(), disk()];
    let (nodes, mut client) = formed(&disks, "1s");
    create(&mut client, 1, &[]);
    for _ in 0..24 {
        until("accepted", || send(&mut client, &to(0), &[&"x".repeat(LARGE)]).status() == 0);
    }
    nodes.settle();
    for (node, ((disk, _), _)) in (1..).zip(&disks) {
        let taken = File::create(disk.join("taken")).unwrap();
        // ext4 retries a failed allocation, and would take the ballast that a running node frees.
        signal(nodes.process(node), Signal::STOP);
        waitpid(Some(Pid::from_child(&nodes.process(node).0)), WaitOptions::UNTRACED).unwrap();
        fallocate(taken, FallocateFlags::empty(), 0, 1 << 30).expect_err("it fills the disk");
        signal(nodes.process(node), Signal::CONT);
        until("the ballast freed", || {
            rustix::fs::statvfs(disk).is_ok_and(|it| it.f_bavail * it.f_frsize > 1 << 20)
        });
        // A node pauses if its checkpoint has found the disk full.
        until("replicating", || nodes.ready(node).1.contains("nearly full"));
    }
    client.ask(130, &named(STREAM)).done();
    nodes.settle();
}

#[test]
fn a_full_follower_resumes_in_an_idle_cluster_after_a_deletion() {
    let delete_segments = join([&topic(), &0_u32.to_le_bytes(), &1000_u32.to_le_bytes()]);
    let run = |operation, body: &[u8], len: usize, copies: usize| {
        let disks = [disk()];
        let (nodes, mut client) = formed(&disks, "1h");
        create(&mut client, 1, &block(&[("segment_size", "4MiB")]));
        let payload = "x".repeat(len);
        for _ in 0..(DISK_MIB << 20) / (len * copies) {
            until("accepted", || send(&mut client, &to(0), &[&payload]).status() == 0);
        }
        until("full", || nodes.ready(1).1.contains("full"));
        client.ask(operation, body).done();
        nodes.settle();
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run(134, &topic(), SMALL, 2));
        run(138, &delete_segments, LARGE, 1);
    });
}

#[test]
fn a_tiered_node_evicts_before_it_refuses_sends() {
    let ((disk, _mounted), _dir) = &disk();
    let mut nodes = Nodes::new();
    nodes.options = vec!["--tier", nodes.path("bucket").display().to_string().leak()];
    std::os::unix::fs::symlink(disk, nodes.path("0")).unwrap();
    nodes.start(0);
    nodes.command(0, &["init"]).unwrap();
    let (mut client, payload) = (nodes.log_in(0), "x".repeat(LARGE));
    create(&mut client, 1, &block(&[("segment_size", "1MiB")]));
    for _ in 0..20 {
        until("accepted", || send(&mut client, &to(0), &[&payload]).status() == 0);
    }
    // Leaves a little less than the reserve of an eighth.
    let space = rustix::fs::statvfs(disk).unwrap();
    let bytes = (space.f_bavail - space.f_blocks * 2 / 17) * space.f_frsize;
    fallocate(File::create(disk.join("taken")).unwrap(), FallocateFlags::empty(), 0, bytes)
        .unwrap();
    let first = disk.join("streams/0/topics/0/partitions/0/00000000000000000000.log");
    until("evicted", || !first.exists());
    until("accepted", || send(&mut client, &to(0), &[&payload]).status() == 0);
}
