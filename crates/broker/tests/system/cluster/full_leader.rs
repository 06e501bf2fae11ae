//! A cluster whose leader runs out of space.

use corelog_testkit::small_disk;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::messages::{create, send, to};
use crate::nodes::Nodes;
use crate::observe::until;

#[test]
fn a_nearly_full_leader_logs_it_and_hands_over() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, _mounted) = small_disk::ext4(dir.path(), 256);
    let mut nodes = Nodes::new();
    std::os::unix::fs::symlink(&disk, nodes.path("0")).unwrap();
    nodes.form();
    create(&mut nodes.log_in(0), 1, &[]);
    let (space, taken) =
        (statvfs(&disk).unwrap(), std::fs::File::create(disk.join("taken")).unwrap());
    fallocate(taken, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize - (20 << 20))
        .unwrap();
    until("another leader", || nodes.leader() != 0);
    // The new leader refuses sends until the follower that has space acknowledges it.
    until("accepted", || {
        let status = send(&mut nodes.log_in(nodes.leader()), &to(0), &["accepted"]).status();
        assert!(matches!(status, 0 | 58), "{status}");
        status == 0
    });
    until("logged", || nodes.log(0).contains("nearly full"));
}
