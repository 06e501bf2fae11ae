//! Clusters whose followers have smaller disks than their leader.
//!
//! A leader admits sends against measurements that are up to half a second old, so it refuses some with
//! status 58 although there is space.

use std::fs::File;
use std::path::PathBuf;

use corelog_testkit::broker::Signal;
use corelog_testkit::small_disk::{self, Mounted};
use corelog_testkit::wait::until;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::process::{WaitOptions, waitpid};
use tempfile::TempDir;

use crate::client::{join, named};
use crate::launch::directory;
use crate::messages::{STREAM, block, topic};
use crate::nodes::Nodes;
use crate::nodes::leader::{Refusal, try_send};
use crate::nodes::segments::bases;

const DISK_MIB: usize = 64;
/// Batches that are stored in the entry log too, and batches that are not.
const SMALL: usize = 60_000;
const LARGE: usize = 500_000;

type Disk = ((PathBuf, Mounted), TempDir);

fn disk() -> Disk {
    let dir = directory();
    (small_disk::ext4(dir.path(), DISK_MIB as u64), dir)
}

/// The nodes after node 0 have `disks`.
fn formed(disks: &[Disk], checkpoint: &'static str) -> Nodes {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", checkpoint];
    for (((disk, _), _), node) in disks.iter().zip(1..) {
        std::os::unix::fs::symlink(disk, nodes.data(node)).unwrap();
    }
    nodes.form(3);
    nodes
}

#[test]
fn sends_are_refused_while_a_majority_can_still_commit_a_deletion() {
    let disks = [disk(), disk()];
    let nodes = formed(&disks, "1s");
    let is_full = || nodes.ready(0).1.contains("no reachable majority has disk space");
    for (partitions, len) in [(1, LARGE), (16, SMALL)] {
        nodes.create(partitions, &[]);
        let (payload, mut sent) = ("x".repeat(len), 0);
        while nodes.with_client(|client| match try_send(client, sent % partitions, &payload) {
            Err(Refusal::NotAccepted) if sent > 0 && is_full() => Ok(false),
            result => result.map(|()| true),
        }) {
            sent += 1;
        }
        nodes.change(130, &named(STREAM));
        nodes.settle();
    }
}

#[test]
fn a_majority_whose_disks_another_program_has_filled_commits_a_deletion() {
    let disks = [disk(), disk()];
    let nodes = formed(&disks, "1s");
    nodes.create(1, &[]);
    nodes.send_all(0..24, LARGE);
    nodes.settle();
    for (node, ((disk, _), _)) in (1..).zip(&disks) {
        let (taken, process) = (File::create(disk.join("taken")).unwrap(), nodes.process(node));
        // ext4 retries a failed allocation, and would take the ballast that a running node frees.
        process.signal(Signal::STOP);
        waitpid(Some(process.pid()), WaitOptions::UNTRACED).unwrap();
        fallocate(taken, FallocateFlags::empty(), 0, 1 << 30).expect_err("it fills the disk");
        process.signal(Signal::CONT);
        let free = || statvfs(disk).map(|space| space.f_bavail * space.f_frsize).unwrap();
        until("the space of the ballast", free, |bytes| *bytes > 1 << 20);
        // A node pauses first if its checkpoint has found the disk full.
        nodes.await_unready(node, "nearly full");
    }
    nodes.change(130, &named(STREAM));
    nodes.settle();
}

/// Fills the disk of node 1 with batches of `len` bytes, which it stores `copies` times, and deletes them.
fn resume_after((operation, body): (u8, &[u8]), len: usize, copies: usize) {
    let disks = [disk()];
    let nodes = formed(&disks, "1h");
    nodes.create(1, &block(&[("segment_size", "4MiB")]));
    nodes.send_all(0..((DISK_MIB << 20) / (len * copies)) as u64, len);
    nodes.await_unready(1, "full");
    nodes.change(operation, body);
    nodes.settle();
}

#[test]
fn a_full_follower_resumes_in_an_idle_cluster_after_a_topic_is_deleted() {
    resume_after((134, &topic()), SMALL, 2);
}

#[test]
fn a_full_follower_resumes_in_an_idle_cluster_after_segments_are_deleted() {
    resume_after((138, &join([&topic(), &0_u32.to_le_bytes(), &1000_u32.to_le_bytes()])), LARGE, 1);
}

#[test]
fn a_tiered_node_evicts_before_it_refuses_sends() {
    let ((disk, _mounted), _dir) = &disk();
    let mut nodes = Nodes::new();
    nodes.options = vec!["--tier", nodes.path("bucket").display().to_string().leak()];
    std::os::unix::fs::symlink(disk, nodes.data(0)).unwrap();
    nodes.form(1);
    nodes.create(1, &block(&[("segment_size", "1MiB")]));
    nodes.send_all(0..20, LARGE);
    // Leaves a little less than the reserve of an eighth.
    let space = statvfs(disk).unwrap();
    let bytes = (space.f_bavail - space.f_blocks * 2 / 17) * space.f_frsize;
    fallocate(File::create(disk.join("taken")).unwrap(), FallocateFlags::empty(), 0, bytes)
        .unwrap();
    until("an evicted segment", || bases(disk), |bases| !bases.contains(&0));
    nodes.send_all(20..21, LARGE);
}
