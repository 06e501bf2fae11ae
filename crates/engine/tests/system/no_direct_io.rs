//! On a file system that refuses O_DIRECT, startup fails with an error that names the remedy. If
//! the embedder allows it, the engine uses the page cache instead and reports that.

use std::fs;
use std::process::Command;

use corelog::error::OpenError;
use corelog::internal::{DirectIoError, StartError};
use corelog::machine::DirectIo;
use corelog::{Ack, TopicConfig};
use corelog_testkit::fuse::{FaultResponse, FuseDisk, Op, Rule};
use corelog_testkit::small_disk;

use crate::support::*;

/// ext4 with `data=journal` accepts O_DIRECT and buffers the writes, as btrfs does on some kernels.
#[test]
fn startup_reports_a_file_system_that_silently_buffers_o_direct_writes() {
    for (option, is_buffered) in [("data=ordered", false), ("data=journal", true)] {
        let dir = fresh_dir(&format!("buffered_direct_io_{is_buffered}"));
        let (point, _disk) =
            small_disk::mount_with_sector_size(&dir, "ext4", &["-O", "has_journal"], 64, 512);
        let device =
            small_disk::run_command(Command::new("findmnt").args(["-no", "SOURCE"]).arg(&point));
        small_disk::run_command(Command::new("umount").arg(&point));
        small_disk::run_command(Command::new("mount").args(["-o", option, &device]).arg(&point));
        let engine = builder(&point.join("data"), 1).open().unwrap();
        assert_eq!(engine.opened().without_direct_io, is_buffered);
    }
}

#[test]
fn sectors_above_the_block_size_are_named_and_work_through_the_page_cache() {
    let sizes = ["-s", "size=16384", "-b", "size=16384"];
    let (point, disk) =
        small_disk::mount_with_sector_size(&fresh_dir("large_sectors"), "xfs", &sizes, 800, 16_384);
    let data = point.join("data");
    let assert_refused = || {
        let text = builder(&data, 1)
            .direct_io(DirectIo::Required)
            .open()
            .map(drop)
            .unwrap_err()
            .to_string();
        for part in ["16384 bytes", "sectors of at most 4096 bytes", "DirectIo::Preferred"] {
            assert!(text.contains(part) && !text.contains("ext4"), "{text}");
        }
    };
    assert_refused();

    let preferred = || builder(&data, 1).open().unwrap();
    let engine = preferred();
    assert!(engine.opened().without_direct_io);
    create_topic(&engine.client(), TopicConfig::default());
    let append = |tag| {
        let bytes = tagged_batch(tag, 1, 3_000);
        let appended = engine.client().append(PARTITION, bytes.clone(), Ack::Durable).wait();
        SentBatch { bytes, acknowledgement: appended.unwrap() }
    };
    let sent: Vec<_> = (0..10).map(append).collect();
    disk.cut_power();
    drop(engine);
    disk.remount();
    let assert_served = || {
        let engine = preferred();
        assert_stored(&engine.client(), PARTITION, &sent);
    };
    assert_served();

    // No probe file can be written now.
    small_disk::run_command(Command::new("mount").args(["-o", "remount,ro"]).arg(&point));
    assert_refused();
    assert_served();
}

#[test]
fn missing_direct_io_is_an_error_or_a_reported_fallback() {
    let base = fresh_dir("no_direct_io");
    let [backing, mount_point] = ["backing", "point"].map(|name| base.join(name));
    fs::create_dir_all(&backing).expect("the target is writable");
    fs::create_dir_all(&mount_point).expect("the target is writable");
    let mounted = FuseDisk::mount_without_direct_io(&backing, &mount_point).expect("it mounts");
    mounted
        .inject_faults(&[Rule::for_any_file(Op::Allocate, FaultResponse::Errno(libc::EOPNOTSUPP))]);
    let dir = mount_point.join("data");

    let error = builder(&dir, 1).direct_io(DirectIo::Required).open().map(drop).unwrap_err();
    let refused =
        matches!(error, OpenError::Start(StartError::DirectIo(DirectIoError::Refused { .. })));
    assert!(refused, "{error:?}");
    let text = error.to_string();
    for part in
        [dir.to_str().expect("UTF-8"), "fuse", "O_DIRECT", "DirectIo::Preferred", "os error 22"]
    {
        assert!(text.contains(part), "{part} is missing: {text}");
    }

    let preferred = || builder(&dir, 1).open();
    let engine = preferred().expect("the page cache will do");
    assert!(engine.opened().without_direct_io);
    let client = engine.client();
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    create_topic(&client, config);
    // This file system has no fallocate, so zeros are written.
    let config = TopicConfig {
        segment_bytes: 3 << 20,
        preallocate_segments: true,
        ..TopicConfig::default()
    };
    let (_, topic) = client.catalog().create_topic(0, "preallocated", config).wait().unwrap();
    let other = corelog::PartitionId { topic, ..PARTITION };
    append_one(&client, other, 1, 1, Ack::Written);
    let log = segment_path(&dir, other, 0);
    assert!(fs::read(log).unwrap()[4096..] == vec![0; (3 << 20) - 4096]);
    let append = |tag| {
        let bytes = tagged_batch(tag, 2, 20_000);
        let ack = if tag % 3 == 0 { Ack::Durable } else { Ack::Written };
        let appended = client.append(PARTITION, bytes.clone(), ack).wait().expect("it fits");
        SentBatch { bytes, acknowledgement: appended }
    };
    let sent: Vec<_> = (0..60).map(append).collect();
    assert_stored(&client, PARTITION, &sent);
    let stats = client.stats().wait().expect("it is open");
    assert!(!stats.direct_io, "and the statistics say so");
    engine.close_blocking().expect("nothing is wrong");

    let engine = preferred().expect("it opens again");
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
    assert_stored(&engine.client(), PARTITION, &sent);
    engine.close_blocking().expect("nothing is wrong");
    drop(mounted);
}
