//! Durable appends to files whose blocks a reflink copy shares. An overwrite then goes to a new
//! block, which is lost in a power cut unless the file system's metadata is synced too.

use std::path::Path;
use std::process::Command;

use corelog::internal::SyncMethod;
use corelog::{Ack, Client, Engine, TopicConfig};
use corelog_testkit::small_disk::{self, MountGuard};

use crate::support::*;

fn append(client: &Client, tag: u64) -> Result<SentBatch, String> {
    let bytes = tagged_batch(tag, 1, 100);
    let appended = client.append(PARTITION, bytes.clone(), Ack::Durable).wait();
    Ok(SentBatch { bytes, acknowledgement: appended.map_err(|error| error.to_string())? })
}

/// Appends until the appends overwrite synced zeros, and then shares all blocks with a copy.
fn append_then_share_blocks(engine: &Engine, data: &Path) -> Vec<SentBatch> {
    let client = engine.client();
    create_topic(&client, TopicConfig { enforce_fsync: true, ..TopicConfig::default() });
    let sent = (0..40).map(|tag| append(&client, tag).unwrap()).collect();
    let copy = data.with_extension("copy");
    small_disk::run_command(
        Command::new("cp").args(["-r", "--reflink=always"]).arg(data).arg(copy),
    );
    small_disk::run_command(Command::new("sync").arg("-f").arg(data));
    sent
}

fn assert_survive_a_power_cut(sent: &[SentBatch], engine: Engine, disk: &MountGuard, data: &Path) {
    disk.cut_power();
    drop(engine);
    disk.remount();
    let engine = builder(data, 1).open().unwrap();
    assert_stored(&engine.client(), PARTITION, sent);
}

#[test]
fn the_first_durable_append_after_a_reflink_copy_survives_a_power_cut() {
    let dir = fresh_dir("shared_blocks");
    let (point, disk) = small_disk::mount_with_sector_size(&dir, "xfs", &[], 400, 512);
    for (number, method) in SyncMethod::ALL.iter().enumerate() {
        let data = point.join(number.to_string());
        let engine = builder(&data, 1).sync_method(*method).open().unwrap();
        let mut sent = append_then_share_blocks(&engine, &data);
        sent.push(append(&engine.client(), 40).unwrap());
        assert_survive_a_power_cut(&sent, engine, &disk, &data);
    }
}

#[test]
fn on_a_full_disk_an_append_to_shared_blocks_is_refused_and_loses_nothing() {
    let dir = fresh_dir("shared_blocks_full");
    let (point, disk) = small_disk::mount_with_sector_size(&dir, "xfs", &[], 300, 512);
    let data = point.join("data");
    let engine = builder(&data, 1).sync_method(SyncMethod::Dsync).open().unwrap();
    let sent = append_then_share_blocks(&engine, &data);
    let filler = point.join("filler");
    small_disk::fill_free_space(&filler);
    let text = append(&engine.client(), 40).map(drop).unwrap_err();
    assert!(text.contains("No space left"), "{text}");
    std::fs::remove_file(filler).unwrap();
    small_disk::run_command(Command::new("sync").arg("-f").arg(&point));
    assert_survive_a_power_cut(&sent, engine, &disk, &data);
}
