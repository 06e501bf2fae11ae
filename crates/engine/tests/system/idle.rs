//! An idle engine sends no requests to its device.

use std::process::Command;
use std::time::Duration;

use corelog::{Ack, TopicConfig};
use corelog_testkit::small_disk;
use corelog_testkit::wait::until;

use crate::support::*;

/// An interval that is longer than the period of every periodic task of a shard.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);

#[test]
fn an_idle_engine_does_no_io() {
    let dir = fresh_dir("idle_io");
    let eager = ["-E", "lazy_itable_init=0,lazy_journal_init=0"];
    let (point, disk) = small_disk::mount_with_sector_size(&dir, "ext4", &eager, 64, 512);
    let (_engine, client) = open_with_topic(&point.join("data"), 2, TopicConfig::default());
    append_one(&client, PARTITION, 1, 100, Ack::Durable);
    // Retry, because the durable mark is stored in the background after the append.
    let requests = || {
        small_disk::run_command(Command::new("sync").arg("-f").arg(&point));
        let before = disk.read_write_flush_counts();
        std::thread::sleep(IDLE_INTERVAL);
        (before, disk.read_write_flush_counts())
    };
    until("an interval without requests", requests, |(before, after)| before == after);
}
