//! Online backups.

mod concurrent_changes;
mod consistency;
mod verification;

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use corelog::backup::BackupOptions;
use corelog::consumers::ConsumerKey;
use corelog::error::{ChangeError, OpenError};
use corelog::internal::{BackupError, Expected, LossId, rebuild_catalog};
use corelog::repair::accept_loss;
use corelog::{Ack, Poll, TopicConfig};
use corelog_testkit::wait::until;

use crate::replication::{leader_batch_at, open_replica, segment_files};
use crate::support::*;

#[test]
fn backups_during_appends_open_cleanly_and_contain_all_durable_batches() {
    let dir = fresh_dir("backup_live");
    let data = dir.join("data");
    let (_engine, client) = open_with_topic(&data, 2, small_partitions(3));
    fs::write(data.join("root-password"), "secret").unwrap();
    fs::set_permissions(data.join("root-password"), fs::Permissions::from_mode(0o600)).unwrap();
    client.catalog().create_group(0, 0, "billing").wait().unwrap();
    let ids = [0, 1].map(nth_partition);
    let durable = [0, 0].map(AtomicU64::new);
    let stop = AtomicBool::new(false);
    let mut backups = Vec::new();
    thread::scope(|scope| {
        for (id, durable) in ids.iter().zip(&durable) {
            let client = &client;
            let stop = &stop;
            scope.spawn(move || {
                for tag in (0..1_000).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    append_one(client, *id, tag, 70_001, Ack::Durable);
                    durable.store(tag + 1, Ordering::Release);
                }
            });
        }
        until("a sealed segment", || durable[0].load(Ordering::Acquire), |batches| *batches >= 20);
        for round in 0..3 {
            let before = [0, 1].map(|at| durable[at].load(Ordering::Acquire));
            client
                .store_offset(PARTITION, ConsumerKey::group(0), round, Ack::Appended)
                .wait()
                .unwrap();
            let report = client.backup(dir.join(round.to_string())).wait().unwrap();
            backups.push((round, before, report));
        }
        stop.store(true, Ordering::Relaxed);
    });
    for (round, before, report) in backups {
        assert!(report.partitions == 3 && report.copied_bytes > 1 << 20, "{report:?}");
        let password = fs::metadata(report.path.join("root-password")).unwrap();
        assert_eq!((password.len(), password.mode() & 0o777), (6, 0o600));
        let engine = builder(&report.path, 1).open().unwrap();
        let opened = engine.opened();
        let restored = engine.client();
        assert!(opened.not_clean.is_empty() && opened.unlisted.is_empty(), "{opened:?}");
        assert_eq!(&*restored.catalog().group(0, 0, 0).unwrap().name, "billing");
        assert_eq!(restored.offset(PARTITION, ConsumerKey::group(0)).wait().unwrap(), Some(round));
        for (id, before) in ids.into_iter().zip(before) {
            let held = read_all(&restored, id);
            assert!(held.len() as u64 >= before, "{} of {before}", held.len());
            assert!(read_all(&client, id).starts_with(&held));
        }
    }
}

#[test]
fn truncating_a_hard_linked_segment_does_not_change_the_other_copy() {
    let dir = fresh_dir("backup_truncation");
    let data = dir.join("data");
    let first = dir.join("first");
    let second = dir.join("second");
    let (_engine, client) = open_replica(&data, 10);
    for backup in [&first, &second] {
        let linked = client.backup_with(backup, BackupOptions::default().link(true));
        assert!(linked.wait().unwrap().linked_bytes > 2 << 20);
    }
    let saved = segment_files(&first);
    let restored = builder(&second, 1).replica(true).open().unwrap();
    for (client, end) in [(client, 6), (restored.client(), 1)] {
        client.log(PARTITION).truncate_to(end).wait().unwrap();
        client.log(PARTITION).append_stamped(leader_batch_at(1, end), Ack::Durable).wait().unwrap();
    }
    assert!(segment_files(&first) == saved);
    assert!(segment_files(&data)[0] == saved[0]);
}

#[test]
fn recovery_copies_a_hard_linked_segment_before_it_becomes_active_again() {
    let dir = fresh_dir("backup_recovery");
    let data = dir.join("data");
    let backup = dir.join("backup");
    let (engine, client) = open_replica(&data, 6);
    client.backup_with(&backup, BackupOptions::default().link(true)).wait().unwrap();
    engine.close_blocking().unwrap();
    for lost in ["manifest", "00000000000000000004.log"] {
        fs::remove_file(partition_dir(&data, PARTITION).join(lost)).unwrap();
    }
    let engine = builder(&data, 1).open().unwrap();
    assert_eq!(engine.client().log(PARTITION).bounds().wait().unwrap().end, 4);
    let sealed = segment_path(&backup, PARTITION, 0);
    assert_eq!(fs::metadata(sealed).unwrap().nlink(), 1);
}

#[test]
fn a_running_backup_blocks_purges_and_other_backups() {
    let dir = fresh_dir("backup_exclusion");
    let (engine, client) = open_with_topic(&dir.join("data"), 1, small_segments_config());
    // Block the shard, so that the backup cannot get its snapshot.
    let release = block_shard(&engine, 0);
    let running = client.backup(dir.join("first"));
    assert!(matches!(client.backup(dir.join("second")).wait(), Err(BackupError::Running)));
    let purged = client.catalog().purge_topic(0, 0).wait();
    assert!(matches!(purged, Err(ChangeError::BackupRunning)), "{purged:?}");
    client.catalog().create_stream("other").wait().unwrap();
    drop(release);
    running.wait().unwrap();
    client.catalog().purge_topic(0, 0).wait().unwrap();
}

#[test]
fn a_failed_backup_cannot_be_opened_and_invalid_destinations_are_refused() {
    let dir = fresh_dir("backup_incomplete");
    let data = dir.join("data");
    let backup = dir.join("backup");
    let (_engine, client) = open_replica(&data, 6);
    assert!(matches!(client.backup(&data).wait(), Err(BackupError::NotEmpty { .. })));
    let inside = client.backup(data.join("streams/7")).wait();
    assert!(
        matches!(inside, Err(BackupError::InsideData { .. })) && !data.join("streams/7").exists()
    );
    let segment = segment_path(&data, PARTITION, 0);
    fs::remove_file(&segment).and_then(|()| fs::create_dir(&segment)).unwrap();
    let error = client.backup(&backup).wait().unwrap_err();
    assert!(error.to_string().contains("00000000000000000000.log"), "{error}");
    assert!(matches!(builder(&backup, 1).open().err(), Some(OpenError::IncompleteBackup { .. })));
    let rebuilt = rebuild_catalog(&backup, TopicConfig::default());
    assert!(matches!(rebuilt, Err(OpenError::IncompleteBackup { .. })));
    // Older releases ignore the `BACKUP-INCOMPLETE` marker. Remove it to simulate such a release:
    // opening the backup must still fail.
    fs::remove_file(backup.join("BACKUP-INCOMPLETE")).unwrap();
    assert!(matches!(builder(&backup, 1).open().err(), Some(OpenError::Catalog(_))));
}

#[test]
fn a_backup_with_missing_data_is_incomplete_until_the_loss_is_accepted() {
    let dir = fresh_dir("backup_holes");
    let data = dir.join("data");
    let (engine, client) = open_with_topic(&data, 1, small_segments_config());
    append_each(&client, PARTITION, 0..18, 300_000, Ack::Written);
    engine.close_blocking().unwrap();
    let file = |segment| segment_path(&data, PARTITION, segment);
    fs::remove_file(file(0)).unwrap();
    fs::File::options().write(true).open(file(8)).unwrap().set_len(700_000).unwrap();
    let (_engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
    let error = client.backup(dir.join("partial")).wait().unwrap_err();
    let BackupError::Incomplete { shortfall, marker } = error else { panic!("{error}") };
    assert_eq!(shortfall.missing, [(PARTITION, 0..4), (PARTITION, 10..12)]);
    fs::remove_file(marker).unwrap();
    let (_copy, copy) = reopen_and_assert_clean_shutdown(&dir.join("partial"), 1);
    assert_eq!(poll_to_end(&copy, PARTITION, 12, 1 << 20).len(), 6);
    for (id, offsets) in shortfall.missing {
        accept_loss(&client, &LossId::Messages(id, offsets)).unwrap();
    }
    client.backup(dir.join("accepted")).wait().unwrap();
}

#[test]
fn a_backup_of_a_replica_that_lacks_messages_fails_even_after_a_restart() {
    let dir = fresh_dir("backup_refilling");
    let assert_incomplete = |client: &corelog::Client, name| {
        let error = client.backup(dir.join(name)).wait().unwrap_err().to_string();
        assert!(error.contains(&format!("offsets 2 to 1999 of {PARTITION}")), "{error}");
    };
    let (engine, client) = open_replica(&dir.join("data"), 2);
    client.log(PARTITION).expect_offsets(0..2_000).wait().unwrap();
    assert_incomplete(&client, "running");
    engine.close_blocking().unwrap();
    assert_incomplete(&reopen_and_assert_clean_shutdown(&dir.join("data"), 1).1, "stopped");
}

#[test]
fn holes_below_the_committed_start_neither_fail_a_backup_nor_count_as_its_damage() {
    for (held, start) in [(0, 8), (0, 10), (2, 8), (6, 10)] {
        let dir = fresh_dir(&format!("backup_deleted_holes_{held}_{start}"));
        let (_engine, client) = open_replica(&dir.join("data"), held);
        let log = client.log(PARTITION);
        let mut expected = Expected::default();
        log.expect_offsets(0..8).wait().unwrap();
        for offset in 8..14 {
            log.append_stamped(leader_batch_at(0, offset), Ack::Durable).wait().unwrap();
        }
        expected.committed.insert(client.catalog().incarnation(PARTITION).unwrap(), start..14);
        let backup =
            client.backup_expecting(&dir.join("backup"), Default::default(), None, expected);
        let backup = backup.wait().unwrap().path;
        assert_eq!(file_names(&partition_dir(&backup, PARTITION), ".damaged"), [""; 0]);
        let restored = builder(&backup, 1).open().unwrap();
        let served = poll_to_end(&restored.client(), PARTITION, start, 1 << 20);
        let first = polled(&restored.client(), PARTITION, Poll::first());
        assert_eq!((first.first_offset(), served.len() as u64), (Some(start), 14 - start));
    }
}

#[test]
fn a_restored_backup_whose_first_sync_fails_does_not_open_at_the_next_attempt() {
    let dir = fresh_dir("backup_unsynced");
    let (_engine, client) = open_with_topic(&dir.join("data"), 1, TopicConfig::default());
    let copy = dir.join("copy");
    client.backup(&copy).wait().unwrap();
    let open = || builder(&copy, 1).open().map(drop);
    let open_with_failing_sync = || {
        corelog_testkit::deny_on_this_thread(&[libc::SYS_syncfs], libc::EIO);
        open().unwrap_err().to_string()
    };
    let error = thread::scope(|scope| scope.spawn(open_with_failing_sync).join().unwrap());
    assert!(matches!(open(), Err(OpenError::IncompleteBackup { .. })));
    assert!(error.contains("remove its file BACKUP-INCOMPLETE"), "{error}");
    fs::remove_file(copy.join("BACKUP-INCOMPLETE")).unwrap();
    open().unwrap();
}

#[test]
fn a_backup_copies_an_embedders_files_that_are_named_like_a_brokers() {
    let dir = fresh_dir("backup_embedder_names");
    let names = ["cluster", "users.new"];
    let (_engine, client) = open_with_topic(&dir.join("data"), 1, TopicConfig::default());
    names.iter().for_each(|name| fs::write(dir.join("data").join(name), "mine").unwrap());
    client.backup(dir.join("copy")).wait().unwrap();
    assert_eq!(names.map(|name| dir.join("copy").join(name).exists()), [true; 2]);
}
