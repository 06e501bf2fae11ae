//! A cluster whose leader runs out of space.

use std::fs::File;

use corelog_testkit::small_disk;
use corelog_testkit::wait::until;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::launch::temp_dir;
use crate::nodes::TestCluster;

#[test]
fn a_leader_reports_its_nearly_full_disk_and_transfers_leadership() {
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_ext4(dir.path(), 256);
    let mut nodes = TestCluster::new();
    std::os::unix::fs::symlink(&disk, nodes.data_dir(0)).unwrap();
    // Node 0 is the sole voter until the others are added, so it leads when its disk fills up.
    nodes.start_all(0..3);
    nodes.bootstrap_running_nodes(1);
    nodes.create_test_topic(1, &[]);
    let space = statvfs(&disk).unwrap();
    let taken = File::create(disk.join("taken")).unwrap();
    fallocate(taken, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize - (20 << 20))
        .unwrap();
    nodes.await_logged(0, "nearly full");
    nodes.bootstrap_running_nodes(3);
    until("another leader", || nodes.await_leader(), |leader| *leader != 0);
    nodes.send_messages(0..1, 10);
    nodes.await_logged(0, "handing_over");
}
