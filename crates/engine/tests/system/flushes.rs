//! Requests that reach the device, counted on loop devices with journalled file systems.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use corelog::machine::SyncMethod;
use corelog::{Ack, TopicConfig};
use corelog_testkit::small_disk;

use crate::support::{P, batch, builder, create_topic, fresh_dir, with_topic};

/// Reads, writes and flushes that the device of `path` has completed.
fn requests(path: &Path) -> [u64; 3] {
    let device = fs::metadata(path).unwrap().dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).unwrap();
    let fields: Vec<u64> = stat.split_whitespace().map(|field| field.parse().unwrap()).collect();
    [fields[0], fields[4], fields[15]]
}

#[test]
fn a_small_durable_append_costs_one_flush_by_every_method() {
    const APPENDS: u64 = 1000;
    for (kind, options) in [("ext4", &["-O", "has_journal"][..]), ("xfs", &[])] {
        let dir = fresh_dir(&format!("flushes_{kind}"));
        let (disk, _mounted) = small_disk::on_sectors(&dir, kind, options, 400, 512);
        for method in SyncMethod::ALL.iter().copied().map(Some).chain([None]) {
            let builder = builder(&disk.join(format!("{method:?}")), 1);
            let engine = method
                .into_iter()
                .fold(builder, |it, method| it.sync_method(method))
                .open()
                .unwrap();
            let client = engine.client();
            create_topic(&client, TopicConfig { enforce_fsync: true, ..TopicConfig::default() });
            let [_, _, before] = requests(&disk);
            for tag in 0..APPENDS {
                client.append_blocking(P, batch(tag, 1, 100), Ack::Durable).unwrap();
            }
            let flushes = requests(&disk)[2] - before;
            println!("{kind}, {method:?}: {flushes} flushes for {APPENDS} appends");
            assert!((APPENDS..APPENDS * 5 / 4).contains(&flushes), "{kind}, {method:?}: {flushes}");
        }
    }
}

#[test]
fn an_idle_engine_does_no_io() {
    let dir = fresh_dir("idle_io");
    let eager = ["-E", "lazy_itable_init=0,lazy_journal_init=0"];
    let (disk, _mounted) = small_disk::on_sectors(&dir, "ext4", &eager, 64, 512);
    let (_engine, client) = with_topic(&disk.join("data"), 2, TopicConfig::default());
    client.append_blocking(P, batch(1, 1, 100), Ack::Durable).unwrap();
    // The durable mark follows the append within a second, later on a busy machine.
    let is_quiet = |_| {
        assert!(Command::new("sync").arg("-f").arg(&disk).status().unwrap().success());
        let before = requests(&disk);
        std::thread::sleep(Duration::from_secs(3));
        requests(&disk) == before
    };
    assert!((0..5).any(is_quiet));
}
