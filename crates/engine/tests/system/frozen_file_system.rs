//! A data directory with some partitions on a second file system, which hangs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;

use corelog::{Ack, Limits, PartitionId};
use corelog_testkit::small_disk;
use corelog_testkit::wait::WAIT_TIMEOUT;

use crate::support::*;

fn fsfreeze(flag: &str, disk: &Path) {
    assert!(Command::new("fsfreeze").arg(flag).arg(disk).status().unwrap().success());
}

#[test]
fn partitions_on_a_frozen_file_system_do_not_block_other_partitions() {
    const FROZEN_PARTITIONS: u32 = 150;
    let dir = fresh_dir("frozen");
    let (disk, _mounted) = small_disk::mount_ext4(&dir, 64);
    let data = dir.join("data");
    fs::create_dir_all(data.join("streams/0/topics")).unwrap();
    symlink(&disk, data.join("streams/0/topics/0")).unwrap();
    let (engine, client) = open_and_create_topic(
        builder(&data, 1).limits(Limits { active_files: 200, ..small_limits() }),
        default_partitions(FROZEN_PARTITIONS),
    );
    create_topic(&client, small_segments_config());
    let send = |number| {
        client.append(PartitionId::new(0, 0, number), tagged_batch(0, 1, 100), Ack::Written)
    };
    // Write to half of the partitions before the freeze, so that their segments have space
    // allocated. After it, these hang in a write, and the others while allocating space.
    (0..FROZEN_PARTITIONS / 2).for_each(|number| _ = send(number).wait().unwrap());
    fsfreeze("--freeze", &disk);
    let hung: Vec<_> = (0..FROZEN_PARTITIONS).map(send).collect();
    let (done, ended) = mpsc::channel();
    let other = client.clone();
    std::thread::spawn(move || {
        for tag in 0..40 {
            append_one(&other, PartitionId::new(0, 1, 0), tag, 100_000, Ack::Durable);
            done.send(()).unwrap();
        }
    });
    let ended = (0..40).try_for_each(|_| ended.recv_timeout(WAIT_TIMEOUT));
    fsfreeze("--unfreeze", &disk);
    ended.expect("the other topic writes, syncs and rolls");
    hung.into_iter().for_each(|call| _ = call.wait().unwrap());
    engine.close_blocking().unwrap();
}
