//! Damage and replication that change a log under a running engine, before or during its backup.

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::internal::{Backup, BackupError, LossId, RepairSource, SourceError};
use corelog::repair::accept_loss;
use corelog::{Ack, Bytes, Client};
use corelog_format::index_file_name;
use corelog_testkit::fifo::BlockingFile;
use corelog_testkit::wait::until;

use crate::replication::{leader_batch_at, open_replica};
use crate::support::*;

/// Starts a backup of `dir/data` to `dir/backup`, which stops after its first segment until the
/// `BlockingFile` is dropped.
fn start_stalled_backup(client: &Client, dir: &Path) -> (Backup, BlockingFile) {
    let index = partition_dir(&dir.join("data"), PARTITION).join(index_file_name(0));
    until("the index", || index.exists(), |exists| *exists);
    let stall = BlockingFile::replace(&index);
    let backup = client.backup(dir.join("backup"));
    wait_until_copied(dir, 0);
    (backup, stall)
}

/// Waits until the backup has the sealed `segment`. Its next step is to open the segment's index.
fn wait_until_copied(dir: &Path, segment: u64) {
    let len = |name| {
        fs::metadata(segment_path(&dir.join(name), PARTITION, segment)).ok().map(|it| it.len())
    };
    until("the segment's copy", || ["data", "backup"].map(len), |[source, copy]| source == copy);
}

fn damaged_segments(client: &Client) -> usize {
    client.stats().wait().unwrap().shards.iter().map(|it| it.damaged_segments).sum()
}

#[test]
fn a_backup_names_and_records_segments_that_vanish_before_or_while_it_runs() {
    for is_during_backup in [false, true] {
        let dir = fresh_dir(&format!("backup_vanished_{is_during_backup}"));
        let data = dir.join("data");
        let (_engine, client) = open_with_topic(&data, 1, small_segments_config());
        append_each(&client, PARTITION, 0..22, 300_000, Ack::Durable);
        let stalled = is_during_backup.then(|| start_stalled_backup(&client, &dir));
        fs::remove_file(segment_path(&data, PARTITION, 4)).unwrap();
        File::options()
            .write(true)
            .open(segment_path(&data, PARTITION, 12))
            .unwrap()
            .set_len(0)
            .unwrap();
        let backup = stalled.map_or_else(|| client.backup(dir.join("backup")), |it| it.0);
        let error = backup.wait().unwrap_err();
        let BackupError::Incomplete { shortfall, marker } = error else { panic!("{error}") };
        assert_eq!(shortfall.missing, [(PARTITION, 4..8), (PARTITION, 12..16)]);
        assert_eq!(damaged_segments(&client), 2);

        fs::remove_file(marker).unwrap();
        let partial = builder(&dir.join("backup"), 1).open().unwrap();
        assert_eq!(poll_to_end(&partial.client(), PARTITION, 16, 1 << 20).len(), 6);
        assert!(damaged_segments(&partial.client()) > 0);

        for (id, offsets) in shortfall.missing {
            accept_loss(&client, &LossId::Messages(id, offsets)).unwrap();
        }
        client.backup(dir.join("accepted")).wait().unwrap();
        assert_eq!(damaged_segments(&client), 0);
        let complete = builder(&dir.join("accepted"), 1).open().unwrap();
        assert_eq!(poll_to_end(&complete.client(), PARTITION, 16, 1 << 20).len(), 6);
    }
}

#[test]
fn a_truncation_does_not_wait_for_a_backup_and_the_backup_has_the_new_log() {
    let dir = fresh_dir("backup_truncated");
    let (_engine, client) = open_replica(&dir.join("data"), 10);
    let (backup, stall) = start_stalled_backup(&client, &dir);
    client.log(PARTITION).truncate_to(6).wait().unwrap();
    let batches = |term, offsets: Range<u64>| offsets.map(move |it| leader_batch_at(term, it));
    for batch in batches(1, 6..11) {
        client.log(PARTITION).append_stamped(batch, Ack::Durable).wait().unwrap();
    }
    drop(stall);
    let (_engine, restored) = reopen_and_assert_clean_shutdown(&backup.wait().unwrap().path, 1);
    let expected = Vec::from_iter(batches(0, 0..6).chain(batches(1, 6..11)));
    assert!(read_all(&restored, PARTITION) == expected);
}

#[test]
fn a_hole_that_replication_adds_during_a_backup_makes_it_incomplete() {
    let dir = fresh_dir("backup_widened");
    let (_engine, client) = open_replica(&dir.join("data"), 10);
    let (backup, stall) = start_stalled_backup(&client, &dir);
    client.log(PARTITION).expect_offsets(0..20).wait().unwrap();
    drop(stall);
    let error = backup.wait().unwrap_err().to_string();
    assert!(error.contains(&format!("offsets 10 to 19 of {PARTITION}")), "{error}");
}

#[test]
fn an_import_that_deletes_a_partition_does_not_wait_for_a_backup_and_fails_it() {
    let dir = fresh_dir("backup_imported");
    let (_engine, client) = open_replica(&dir.join("data"), 10);
    let catalog = client.catalog();
    let empty = builder(&dir.join("empty"), 1).open().unwrap();
    let (backup, stall) = start_stalled_backup(&client, &dir);
    catalog.import(catalog.export()).wait().unwrap();
    assert!(catalog.purge_topic(0, 0).wait().is_err(), "the backup continues");
    catalog.import(empty.client().catalog().export()).wait().unwrap();
    drop(stall);
    let error = backup.wait().unwrap_err().to_string();
    assert!(error.contains("replication"), "{error}");
    assert!(dir.join("backup/BACKUP-INCOMPLETE").exists());
    client.backup(dir.join("next")).wait().unwrap();
}

#[test]
fn a_backup_does_not_copy_a_directory_that_replaces_one_of_its_own() {
    let dir = fresh_dir("backup_replaced");
    let streams = dir.join("data/streams");
    let copy = dir.join("copy");
    let (_engine, client) = open_replica(&dir.join("data"), 10);
    corelog_testkit::copy_consistent_snapshot(&streams, &copy);
    let (backup, stall) = start_stalled_backup(&client, &dir);
    fs::create_dir(dir.join("original")).unwrap();
    fs::rename(&streams, dir.join("original/streams")).unwrap();
    fs::rename(&copy, &streams).unwrap();
    // Nothing would release a backup that reaches the moved FIFO later.
    let moved = partition_dir(&dir.join("original"), PARTITION);
    fs::remove_file(moved.join(index_file_name(0))).unwrap();
    drop(stall);
    let error = backup.wait().unwrap_err().to_string();
    assert!(error.contains("move the original back"), "{error}");
}

#[test]
fn a_backup_fails_once_replication_has_interrupted_four_copies_of_a_partition() {
    for interruptions in [3, 4] {
        let dir = fresh_dir(&format!("backup_interrupted_{interruptions}"));
        let (_engine, client) = open_replica(&dir.join("data"), 23);
        let (backup, mut stall) = start_stalled_backup(&client, &dir);
        for attempt in 1..=interruptions {
            client.log(PARTITION).truncate_to(22).wait().unwrap();
            let batch = leader_batch_at(0, 22);
            client.log(PARTITION).append_stamped(batch, Ack::Durable).wait().unwrap();
            if attempt < interruptions {
                // The next attempt stops one segment later.
                let source = partition_dir(&dir.join("data"), PARTITION);
                let index = source.join(index_file_name(4 * attempt));
                until("the index", || index.exists(), |exists| *exists);
                stall = BlockingFile::replace(&index);
                wait_until_copied(&dir, 4 * attempt);
            }
        }
        drop(stall);
        match (interruptions, backup.wait()) {
            (3, Ok(_)) | (4, Err(BackupError::Overtaken)) => {}
            unexpected => panic!("{unexpected:?}"),
        }
    }
}

/// A source that never responds. It records whether it was asked.
#[derive(Default)]
struct SilentSource(AtomicBool);

impl RepairSource for SilentSource {
    fn read(&self, _: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        self.0.store(true, Ordering::SeqCst);
        Box::pin(std::future::pending())
    }
}

#[test]
fn a_backup_protects_nothing_while_it_waits_for_the_repair_of_damage_that_it_found() {
    let dir = fresh_dir("backup_slow_repair");
    let (_engine, client) = open_with_topic(&dir.join("data"), 1, small_segments_config());
    append_each(&client, PARTITION, 0..10, 300_000, Ack::Durable);
    let source = Arc::new(SilentSource::default());
    client.log(PARTITION).set_repair_source(Some(source.clone())).wait().unwrap();
    let (backup, stall) = start_stalled_backup(&client, &dir);
    fs::remove_file(segment_path(&dir.join("data"), PARTITION, 4)).unwrap();
    drop(stall);
    until("the repair", || source.0.load(Ordering::SeqCst), |was_asked| *was_asked);
    client.catalog().purge_topic(0, 0).wait().unwrap();
    assert!(matches!(backup.wait(), Err(BackupError::Incomplete { .. })));
}

#[test]
fn only_a_state_machine_overtakes_a_backup_to_open_a_failed_partition() {
    for is_state_machine in [false, true] {
        let dir = fresh_dir(&format!("backup_reopened_{is_state_machine}"));
        let data = dir.join("data");
        open_replica(&data, 10).0.close_blocking().unwrap();
        let (_engine, client) = open_engine(builder(&data, 1).state_machine(is_state_machine));
        let (backup, stall) = start_stalled_backup(&client, &dir);
        let failed = nth_partition(1);
        let obstacle = partition_dir(&data, nth_partition(1));
        fs::write(&obstacle, "in the way").unwrap();
        client.catalog().add_partitions(0, 0, 1).wait().unwrap_err();
        fs::remove_file(&obstacle).unwrap();
        let reopened = client.reopen_partition(failed).wait();
        drop(stall);
        match (is_state_machine, reopened, backup.wait()) {
            (true, Ok(_), Err(BackupError::Overtaken)) | (false, Err(_), Ok(_)) => {}
            unexpected => panic!("{unexpected:?}"),
        }
    }
}
