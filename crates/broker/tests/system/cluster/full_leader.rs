//! A cluster whose leader runs out of space.

use std::fs::File;

use corelog_testkit::small_disk;
use corelog_testkit::wait::until;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::launch::directory;
use crate::nodes::Nodes;

#[test]
fn a_nearly_full_leader_logs_that_and_hands_over_leadership() {
    let dir = directory();
    let (disk, _mounted) = small_disk::ext4(dir.path(), 256);
    let mut nodes = Nodes::new();
    std::os::unix::fs::symlink(&disk, nodes.data(0)).unwrap();
    // Node 0 is the sole voter until the others are added, so it leads when its disk fills up.
    nodes.start_all(0..3);
    nodes.join(1);
    nodes.create(1, &[]);
    let (space, taken) = (statvfs(&disk).unwrap(), File::create(disk.join("taken")).unwrap());
    fallocate(taken, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize - (20 << 20))
        .unwrap();
    nodes.await_log(0, "nearly full");
    nodes.join(3);
    until("another leader", || nodes.leader(), |leader| *leader != 0);
    nodes.send_all(0..1, 10);
    nodes.await_log(0, "handing_over");
}
