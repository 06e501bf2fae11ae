//! A consumer that never returns does not let its topic fill the disk. Needs root for mounting.

use corelog_testkit::small_disk;
use corelog_testkit::wait::until;

use crate::client::Client;
use crate::launch::temp_dir;
use crate::messages::ENCODED_CONSUMER;
use crate::nodes::TestCluster;
use crate::nodes::leader_client::encode_store_offset;
use crate::test_broker::TestBroker;

const NOT_ACCEPTED: u32 = 58;

/// A consumer holds partition 0 until its sends are refused. Partition 1 has no consumer.
fn check_refusal_and_recovery(mut client: Client) {
    client.create_test_topic(2, &[("segment_size", "1MiB"), ("max_topic_size", "8MiB")]);
    let payload = "x".repeat(1 << 19);
    let send_to = |client: &mut Client, number| client.send_to(number, &[&payload]).status();
    assert_eq!(send_to(&mut client, 0), 0);
    client.execute(161, &encode_store_offset(&ENCODED_CONSUMER, 0)).expect_ok();
    let last = (0..1000).take_while(|_| send_to(&mut client, 0) == 0).count() as u64;
    assert_eq!([0, 1].map(|number| send_to(&mut client, number)), [NOT_ACCEPTED, 0]);
    client.execute(161, &encode_store_offset(&ENCODED_CONSUMER, last)).expect_ok();
    until("an accepted send", || send_to(&mut client, 0), |status| *status == 0);
}

#[test]
fn a_broker_refuses_sends_only_to_the_held_partition() {
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_ext4(dir.path(), 128);
    let broker = TestBroker::start_in(&disk, |_| {});
    check_refusal_and_recovery(broker.log_in());
}

/// The disk is so large that the cluster's own reserve is less than an eighth of it.
#[test]
fn a_cluster_refuses_sends_only_to_the_held_partition() {
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_ext4(dir.path(), 8 << 10);
    let space = rustix::fs::statvfs(&disk).unwrap();
    let filled_bytes = (space.f_bavail - space.f_blocks / 8) * space.f_frsize - (64 << 20);
    let filler = std::fs::File::create(disk.join("filler")).unwrap();
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, filled_bytes).unwrap();
    drop(filler);
    let mut nodes = TestCluster::new();
    std::fs::create_dir(disk.join("data")).unwrap();
    std::os::unix::fs::symlink(disk.join("data"), nodes.data_dir(0)).unwrap();
    nodes.start_and_bootstrap(1);
    check_refusal_and_recovery(nodes.log_in(nodes.await_leader()));
    nodes.await_logged(0, "held_above_limit");
}
