//! Tests of the journal: enabling and disabling it, replay, lost journal files, backups, and
//! journaled batches of deleted partitions.

use std::fs;
use std::path::{Path, PathBuf};

use corelog::error::{AppendError, OpenError, PollError, storage};
use corelog::internal::rebuild_catalog;
use corelog::machine::Runtime;
use corelog::stats::OpenDamage;
use corelog::{Ack, Client, PartitionId, Poll, TopicConfig};
use corelog_format::{BATCH_HEADER_LEN, JOURNAL_RING_AT, Manifest, SLOT_LEN, segment_file_name};
use corelog_testkit::wait::until;

use crate::chosen;
use crate::journal_support::*;
use crate::support::*;

/// Returns a crash image with two shards and four partitions. Each partition has three batches that
/// are only in a journal.
fn crash_image_with_journaled_batches(name: &str) -> (PathBuf, AckedBatches) {
    let dir = fresh_dir(name).join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 2), 4);
    ledger.append_and_record(&client, &first_partitions(4), 3, 100);
    assert_eq!(sum_journal_statistic(&client, |stats| stats.batches), 12);
    (copy_as_crash_image(&client, &dir, "crashed"), ledger)
}

fn journal_files(dir: &Path) -> Vec<String> {
    file_names(&dir.join("journal"), "")
}

/// Asserts that releases without journal support could read everything in the closed directory.
fn assert_readable_without_journal(dir: &Path, acked_batches: &AckedBatches) {
    assert_eq!((catalog_format_version(dir), dir.join("journal").exists()), (3, false));
    for (id, sent) in &acked_batches.0 {
        let segment = segment_path(dir, *id, 0);
        let bytes: usize = sent.iter().map(|sent| sent.bytes.len()).sum();
        assert_eq!(fs::metadata(segment).unwrap().len(), bytes as u64, "{id}");
    }
    let (_engine, client) = reopen_and_assert_clean_shutdown(dir, 1);
    acked_batches.assert_stored(&client);
}

#[test]
fn a_disabled_journal_adds_no_file_and_keeps_the_catalog_version() {
    let dir = fresh_dir("journal_off").join("data");
    let mut ledger = AckedBatches::default();
    let builder = builder(&dir, 2).journal_bytes(JOURNAL_BYTES).journal_above(0);
    let (engine, client) = open_with_partitions(builder, 3);
    assert!(partition_dir(&dir, nth_partition(2)).join("manifest").exists());
    ledger.append_and_record(&client, &first_partitions(2), 2, 100);
    let shards = client.stats().wait().unwrap().shards;
    assert!(shards.iter().all(|shard| shard.journal.is_none() && shard.deferred == 0));
    let known = ["LOCK", "catalog.redb", "catalog.reserve", "streams", "trash"];
    let found = file_names(&dir, "");
    assert!(found.iter().all(|name| known.contains(&name.as_str())), "{found:?}");
    engine.close_blocking().unwrap();
    assert_readable_without_journal(&dir, &ledger);
}

#[test]
fn toggling_the_journal_after_a_clean_close_loses_nothing() {
    let dir = fresh_dir("journal_toggle").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) = open_with_partitions(builder(&dir, 2), 4);
    ledger.append_and_record(&client, &first_partitions(4), 2, 100);
    engine.close_blocking().unwrap();
    for is_on in [true, true, false, true, false] {
        let (engine, client) = open_engine(journaled_builder(&dir, 2).journal(is_on));
        assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
        ledger.append_and_record(&client, &first_partitions(4), 2, 100);
        assert_eq!(
            sum_journal_statistic(&client, |stats| stats.batches),
            if is_on { 8 } else { 0 }
        );
        ledger.assert_stored(&client);
        assert_eq!(dir.join("journal/1.journal").exists(), is_on);
        engine.close_blocking().unwrap();
        match is_on {
            true => assert_eq!((catalog_format_version(&dir), journal_files(&dir).len()), (3, 0)),
            false => assert_readable_without_journal(&dir, &ledger),
        }
    }
}

/// Appends durably until the default journal takes a batch.
fn append_until_journaled(client: &Client, ledger: &mut AckedBatches) {
    let append = || {
        ledger.append_and_record(client, &first_partitions(1), 1, 100);
        sum_journal_statistic(client, |stats| stats.batches)
    };
    until("a journaled batch", append, |batches| *batches > 0);
}

#[test]
fn by_default_a_small_journal_exists_only_from_a_steady_load_until_a_clean_close() {
    let dir = fresh_dir("journal_default").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) = open_with_partitions(builder(&dir, 1), 1);
    ledger.append_and_record(&client, &first_partitions(1), 10, 100);
    assert!(!dir.join("journal").exists());
    append_until_journaled(&client, &mut ledger);
    assert!(sum_journal_statistic(&client, |stats| stats.capacity_bytes) < 4 << 20);
    engine.close_blocking().unwrap();
    assert_readable_without_journal(&dir, &ledger);

    // The next run's journal is recorded before it is used, so its loss is noticed again.
    let (_engine, client) = open_engine(builder(&dir, 1));
    append_until_journaled(&client, &mut ledger);
    let crashed = copy_as_crash_image(&client, &dir, "crashed");
    fs::remove_dir_all(crashed.join("journal")).unwrap();
    let (engine, _) = open_engine(builder(&crashed, 1));
    let [(_, Ok(report))] = &engine.opened().not_clean[..] else { panic!("{:?}", engine.opened()) };
    assert!(report.read_only, "{report:?}");
}

#[test]
fn enabling_the_journal_after_a_crash_loses_nothing() {
    let dir = fresh_dir("journal_enable").join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(builder(&dir, 2), 4);
    ledger.append_and_record(&client, &first_partitions(4), 2, 100);
    let dir = copy_as_crash_image(&client, &dir, "plain");
    let (_engine, client) = open_engine(journaled_builder(&dir, 2));
    ledger.append_and_record(&client, &first_partitions(4), 2, 100);
    let (engine, client) =
        open_engine(journaled_builder(&copy_as_crash_image(&client, &dir, "journaled"), 2));
    assert_eq!(replayed_batch_count(&engine), 8);
    ledger.assert_stored(&client);
}

#[test]
fn disabling_the_journal_after_a_crash_replays_it_and_downgrades_the_catalog_format() {
    let (dir, mut ledger) = crash_image_with_journaled_batches("journal_disable");
    assert_eq!(catalog_format_version(&dir), 4);
    let (engine, client) = open_engine(builder(&dir, 2));
    assert_eq!((replayed_batch_count(&engine), dir.join("journal").exists()), (12, false));
    ledger.append_and_record(&client, &first_partitions(4), 1, 100);
    engine.close_blocking().unwrap();
    assert_readable_without_journal(&dir, &ledger);
}

#[test]
fn replay_survives_changes_of_the_shard_count_and_journal_size() {
    let (mut dir, mut ledger) = crash_image_with_journaled_batches("journal_shards");
    let mut pending = 12;
    // The second iteration journals more bytes than the third iteration's journal can hold, and
    // replay must cope with that. Its batch length is chosen so that three batches stay below 64
    // KiB, because a burst of that size would bypass the journal.
    for (shards, bytes, len) in [(3, 1 << 20, 100), (1, 4 << 20, 21_500), (2, 256 << 10, 100)] {
        let (engine, client) =
            open_engine(journaled_builder(&dir, shards).journal_bytes(bytes + 100));
        assert_eq!((replayed_batch_count(&engine), journal_files(&dir).len()), (pending, shards));
        let len_on_disk = fs::metadata(dir.join("journal/0.journal")).unwrap().len();
        assert_eq!(len_on_disk, JOURNAL_RING_AT + bytes as u64);
        ledger.append_and_record(&client, &first_partitions(4), 3, len);
        ledger.assert_stored(&client);
        pending = sum_journal_statistic(&client, |stats| stats.batches);
        assert_eq!(pending, 12);
        dir = copy_as_crash_image(&client, &dir, &format!("{shards}-shards"));
    }
    let (_engine, client) = open_engine(builder(&dir, 1));
    ledger.assert_stored(&client);
}

#[test]
fn a_journal_that_wraps_several_times_loses_nothing_and_drains_on_close() {
    let dir = fresh_dir("journal_laps").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) =
        open_with_partitions(journaled_builder(&dir, 1).journal_bytes(256 << 10), 16);
    while sum_journal_statistic(&client, |stats| stats.bytes_written / stats.capacity_bytes) < 5 {
        ledger.append_and_record(&client, &first_partitions(16), 1, 2_000);
        assert!(ledger.0[&PARTITION].len() < 200, "the journal is not used");
    }
    assert!(sum_journal_statistic(&client, |stats| stats.drains) >= 16);
    ledger.assert_stored(&client);
    engine.close_blocking().unwrap();
    reopen_and_assert_clean_shutdown(&dir, 1).0.close_blocking().unwrap();
    assert_readable_without_journal(&dir, &ledger);
}

/// Returns the partitions of the first of two shards, and the partitions of the second.
fn partitions_by_shard() -> (Vec<PartitionId>, Vec<PartitionId>) {
    first_partitions(4).into_iter().partition(|id| id.owner(2) == 0)
}

fn assert_read_only(client: &Client, ids: &[PartitionId]) {
    for id in ids {
        let error = client.append(*id, tagged_batch(0, 1, 1), Ack::Durable).wait().unwrap_err();
        assert!(
            matches!(error, AppendError::Storage(storage::AppendError::Poisoned(_))),
            "{error}"
        );
        let text = error.to_string();
        let journal = format!("{}.journal", id.owner(2));
        assert!(text.contains(&journal) && text.contains("corelog-broker losses"), "{text}");
        assert!(read_all(client, *id).is_empty());
    }
}

#[test]
fn a_missing_journal_makes_its_partitions_read_only_until_the_loss_is_accepted() {
    let (dir, mut ledger) = crash_image_with_journaled_batches("journal_missing");
    let (victims, others) = partitions_by_shard();
    fs::remove_file(dir.join("journal/0.journal")).unwrap();
    ledger.0.retain(|id, _| others.contains(id));
    for (shards, is_on) in [(2, true), (3, true), (1, false)] {
        let (engine, client) = open_engine(journaled_builder(&dir, shards).journal(is_on));
        let damaged = engine.opened().not_clean.iter().filter_map(|(id, report)| {
            report.as_ref().unwrap().damage.contains(&OpenDamage::Journal).then_some(*id)
        });
        assert_eq!(damaged.collect::<Vec<_>>(), victims);
        assert_read_only(&client, &victims);
        ledger.append_and_record(&client, &others, 1, 100);
        ledger.assert_stored(&client);
    }
    fs::create_dir(dir.join("journal/accept-loss")).unwrap();
    let (_engine, client) = open_engine(journaled_builder(&dir, 2));
    assert_eq!(journal_files(&dir), ["0.journal", "1.journal"], "the marker is used up");
    ledger.append_and_record(&client, &first_partitions(4), 1, 100);
    assert_eq!(sum_journal_statistic(&client, |stats| stats.batches), 4);
    ledger.assert_stored(&client);
}

#[test]
fn with_accept_journal_loss_set_partitions_stay_writable_if_a_journal_is_missing() {
    let (dir, mut ledger) = crash_image_with_journaled_batches("journal_accepted");
    let (_, others) = partitions_by_shard();
    fs::remove_file(dir.join("journal/0.journal")).unwrap();
    ledger.0.retain(|id, _| others.contains(id));
    let (_engine, client) = open_engine(journaled_builder(&dir, 2).accept_journal_loss(true));
    ledger.append_and_record(&client, &first_partitions(4), 1, 100);
    ledger.assert_stored(&client);
}

#[test]
fn a_journal_whose_head_is_zeroed_is_lost_and_not_taken_for_an_unfinished_one() {
    let (dir, _) = crash_image_with_journaled_batches("journal_zeroed_head");
    let path = dir.join("journal/0.journal");
    let mut bytes = fs::read(&path).unwrap();
    bytes[..corelog_format::JOURNAL_RING_AT as usize].fill(0);
    fs::write(&path, bytes).unwrap();
    let (_engine, client) = open_engine(journaled_builder(&dir, 2));
    let (victims, _) = partitions_by_shard();
    assert_read_only(&client, &victims);
    let error = client.append(victims[0], tagged_batch(0, 1, 1), Ack::Durable).wait().unwrap_err();
    assert!(error.to_string().contains("the journal's head is zeroed"), "{error}");
}

#[test]
fn a_missing_journal_that_is_put_back_loses_nothing() {
    let (dir, mut ledger) = crash_image_with_journaled_batches("journal_put_back");
    fs::rename(dir.join("journal"), dir.with_file_name("away")).unwrap();
    let (engine, client) = open_engine(journaled_builder(&dir, 2));
    assert_read_only(&client, &partitions_by_shard().0);
    drop(engine);
    fs::rename(dir.with_file_name("away"), dir.join("journal")).unwrap();
    let (_engine, client) = open_engine(journaled_builder(&dir, 2));
    ledger.append_and_record(&client, &first_partitions(4), 1, 100);
    ledger.assert_stored(&client);
}

/// As [`crash_image_with_journaled_batches`], but the journals are moved to `away`, next to the
/// data directory.
fn crash_image_without_journals(name: &str) -> (PathBuf, AckedBatches) {
    let (dir, lost) = crash_image_with_journaled_batches(name);
    fs::rename(dir.join("journal"), dir.with_file_name("away")).unwrap();
    (dir, lost)
}

fn restore_journals(dir: &Path, names: &[&str]) {
    fs::create_dir_all(dir.join("journal")).unwrap();
    for name in names {
        fs::copy(dir.with_file_name("away").join(name), dir.join("journal").join(name)).unwrap();
    }
}

#[test]
fn a_lost_journal_that_reappears_is_replayed_only_into_partitions_without_new_appends() {
    for (shards, has_forks) in [(2, true), (1, true), (2, false)] {
        let (dir, lost) =
            crash_image_without_journals(&format!("journal_returns_{shards}_{has_forks}"));
        let (engine, client) =
            open_engine(journaled_builder(&dir, shards).accept_journal_loss(true));
        let mut ledger = AckedBatches([(PARTITION, lost.0[&PARTITION].clone())].into());
        let reused = [
            (nth_partition(1), 1),
            (nth_partition(2), 3),
            (nth_partition(3), if has_forks { 5 } else { 2 }),
        ];
        for (id, batches) in reused {
            ledger.append_and_record(&client, &[id], batches, 100);
        }
        engine.close_blocking().unwrap();
        // Optionally remove the `.fork` files, which record where offsets were reused. A restored
        // backup has none.
        for path in
            first_partitions(4).into_iter().filter(|_| !has_forks).map(|id| partition_dir(&dir, id))
        {
            fs::remove_file(path.join(&file_names(&path, ".fork")[0])).unwrap();
        }
        restore_journals(&dir, &["0.journal", "1.journal"]);
        let (engine, client) = open_engine(journaled_builder(&dir, shards));
        ledger.append_and_record(&client, &first_partitions(4), 1, 100);
        ledger.assert_stored(&client);
        assert_eq!(
            (replayed_batch_count(&engine), sum_journal_statistic(&client, |stats| stats.batches)),
            (3, 4)
        );
        for (id, _) in reused {
            let (_, report) = engine.opened().not_clean.iter().find(|it| it.0 == id).unwrap();
            let report = report.as_ref().unwrap();
            let bytes: usize = lost.0[&id].iter().map(|sent| sent.bytes.len()).sum();
            assert_eq!(fs::read(&report.quarantined[0]).unwrap().len(), bytes, "{id}");
            assert!(report.damage.is_empty(), "{report:?}");
        }
    }
}

#[test]
fn a_lost_journal_that_reappears_is_not_replayed_into_a_sealed_or_trimmed_segment() {
    for is_trimmed in [false, true] {
        let (dir, _) =
            crash_image_without_journals(&format!("journal_returns_sealed_{is_trimmed}"));
        let (engine, client) = open_engine(journaled_builder(&dir, 2).accept_journal_loss(true));
        AckedBatches::default().append_and_record(&client, &[PARTITION], 1, 100);
        engine.close_blocking().unwrap();
        // Simulate sealing by age, which leaves an empty active segment. Retention may then delete
        // the sealed segment.
        let path = partition_dir(&dir, PARTITION).join("manifest");
        let slots = fs::read(&path).unwrap();
        let (mut manifest, _) =
            Manifest::pick(&slots[..SLOT_LEN], &slots[SLOT_LEN..]).unwrap().unwrap();
        (manifest.mark.segment, manifest.mark.position) = (1, 0);
        manifest.first_offset = is_trimmed.into();
        fs::write(&path, manifest.encode().repeat(2)).unwrap();
        fs::write(path.with_file_name(segment_file_name(1)), []).unwrap();
        restore_journals(&dir, &["0.journal", "1.journal"]);
        let (_engine, client) = open_engine(journaled_builder(&dir, 2));
        let bounds = client.log(PARTITION).bounds().wait().unwrap();
        assert_eq!((bounds.start, bounds.end), (is_trimmed.into(), 1));
        assert_eq!(file_names(&partition_dir(&dir, PARTITION).join("quarantine"), "").len(), 1);
    }
}

#[test]
fn the_older_of_two_journals_for_one_partition_is_quarantined() {
    for (old, current) in [("0.journal", "1.journal"), ("1.journal", "0.journal")] {
        let (dir, _) = crash_image_without_journals(&format!("journal_two_{old}"));
        let mut ledger = AckedBatches::default();
        let (_engine, client) = open_engine(journaled_builder(&dir, 1).accept_journal_loss(true));
        ledger.append_and_record(&client, &first_partitions(4), 1, 100);
        let dir = copy_as_crash_image(&client, &dir, "crashed-again");
        fs::rename(dir.join("journal/0.journal"), dir.join("journal").join(current)).unwrap();
        restore_journals(&dir, &[old]);
        let (_engine, client) = open_engine(journaled_builder(&dir, 1));
        ledger.assert_stored(&client);
        let kept = file_names(&dir.join("journal/quarantine"), "");
        assert!(kept.len() == 1 && kept[0].starts_with(old), "{kept:?}");
    }
}

#[test]
fn a_damaged_journal_batch_is_reported_as_corrupt_and_the_journal_is_quarantined() {
    let (dir, mut ledger) = crash_image_with_journaled_batches("journal_rot");
    let victim = partitions_by_shard().0[0];
    let path = dir.join("journal/0.journal");
    let sent = ledger.0.remove(&victim).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let frames = &sent[1].bytes[BATCH_HEADER_LEN..];
    let at = bytes.windows(frames.len()).position(|found| found == frames).unwrap();
    bytes[at + frames.len() - 1] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let (_engine, client) = open_engine(journaled_builder(&dir, 2));
    let error = client.poll(victim, Poll::offset(1)).wait().map(drop).unwrap_err();
    let PollError::Storage(storage::PollError::Corrupt { resume_offset, .. }) = error else {
        panic!("{error}");
    };
    assert_eq!(resume_offset, Some(2));
    assert_same_batches(victim, &sent[2..], &poll_to_end(&client, victim, 2, 1 << 20));
    assert_eq!(append_one(&client, victim, 0, 1, Ack::Durable).base_offset, 3);
    ledger.assert_stored(&client);
    let quarantine = dir.join("journal/quarantine");
    let [kept] = &file_names(&quarantine, "")[..] else { panic!("one journal is damaged") };
    assert!(fs::read(quarantine.join(kept)).unwrap() == bytes);
}

#[test]
fn a_catalog_older_than_the_journal_is_refused_until_it_is_rebuilt() {
    for is_deleted in [false, true] {
        let dir = fresh_dir(&format!("journal_old_catalog_{is_deleted}")).join("data");
        open_with_partitions(journaled_builder(&dir, 1), 1).0.close_blocking().unwrap();
        let old = fs::read(dir.join("catalog.redb")).unwrap();
        let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1), 1);
        let mut ledger = AckedBatches::default();
        let newer = PartitionId::new(0, 1, 0);
        ledger.append_and_record(&client, &[PARTITION, newer], 2, 100);
        if is_deleted {
            client.catalog().delete_topic(0, 1).wait().unwrap();
            wait_for_trash_to_shrink_to(&dir, 0);
            ledger.0.remove(&newer);
        }
        let dir = copy_as_crash_image(&client, &dir, "crashed");
        fs::write(dir.join("catalog.redb"), old).unwrap();
        let journal = fs::read(dir.join("journal/0.journal")).unwrap();
        for is_on in [true, false] {
            let error = journaled_builder(&dir, 1).journal(is_on).open().map(drop).unwrap_err();
            assert!(matches!(error, OpenError::CatalogOlderThanJournal { .. }), "{error}");
            assert!(error.to_string().contains("0.journal"), "{error}");
        }
        assert!(fs::read(dir.join("journal/0.journal")).unwrap() == journal);
        rebuild_catalog(&dir, TopicConfig::default()).unwrap();
        let (_engine, client) = open_engine(journaled_builder(&dir, 1));
        ledger.assert_stored(&client);
        // If the topic was deleted, the restored catalog has no record of that. Its missing
        // directory might just be unmounted, so the journal with its batches is kept in quarantine.
        assert_eq!(journal_files(&dir)[1..] == ["quarantine"], is_deleted);
    }
}

#[test]
fn journaled_batches_are_replayed_after_the_catalog_is_rebuilt() {
    for is_started_first in [false, true] {
        let (dir, mut ledger) =
            crash_image_with_journaled_batches(&format!("journal_rebuild_{is_started_first}"));
        fs::remove_file(dir.join("catalog.redb")).unwrap();
        if is_started_first {
            drop(journaled_builder(&dir, 2).open());
        }
        assert_eq!(rebuild_catalog(&dir, TopicConfig::default()).unwrap().topics.len(), 1);
        let (engine, client) = open_engine(journaled_builder(&dir, 2));
        assert_eq!(replayed_batch_count(&engine), 12, "started first: {is_started_first}");
        ledger.append_and_record(&client, &first_partitions(4), 1, 100);
        ledger.assert_stored(&client);
    }
}

#[test]
fn a_rebuild_of_the_catalog_does_not_hide_a_lost_journal() {
    for (is_catalog_lost, is_other_journal_emptied) in
        [(false, false), (true, false), (false, true)]
    {
        let name = format!("journal_lost_rebuild_{is_catalog_lost}_{is_other_journal_emptied}");
        let (dir, _) = crash_image_with_journaled_batches(&name);
        fs::remove_file(dir.join("journal/1.journal")).unwrap();
        if is_catalog_lost {
            fs::remove_file(dir.join("catalog.redb")).unwrap();
        }
        if is_other_journal_emptied {
            fs::write(dir.join("journal/0.journal"), []).unwrap();
        }
        rebuild_catalog(&dir, TopicConfig::default()).unwrap();
        let (_engine, client) = open_engine(journaled_builder(&dir, 2));
        assert_read_only(&client, &partitions_by_shard().1);
    }
}

#[test]
fn a_backup_holds_journaled_batches_and_opens_without_a_journal() {
    let dir = fresh_dir("journal_backup").join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 2), 5);
    ledger.append_and_record(&client, &first_partitions(4), 3, 100);
    assert_eq!(sum_journal_statistic(&client, |stats| stats.backlog_partitions as u64), 4);
    assert!(client.backup(dir.join("journal/backup")).wait().is_err());
    let report = client.backup(dir.with_file_name("backup")).wait().unwrap();
    let mut saved = ledger.clone();
    saved.0.insert(nth_partition(4), Vec::new());
    ledger.append_and_record(&client, &first_partitions(5), 1, 100);
    ledger.assert_stored(&client);
    assert_eq!(report.partitions, 5);
    assert_readable_without_journal(&report.path, &saved);
}

#[test]
fn purged_and_deleted_backlogs_are_released_and_never_replayed() {
    let dir = fresh_dir("journal_purge").join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1), 2);
    (0..2).for_each(|_| create_topic(&client, TopicConfig::default()));
    let deleted = PartitionId::new(0, 1, 0);
    let kept = PartitionId::new(0, 2, 0);
    // `kept` is appended to first and is not drained, so the journal cannot free the later records
    // of the partitions that are purged and deleted below.
    ledger.append_and_record(&client, &[kept, nth_partition(0), nth_partition(1), deleted], 3, 100);
    client.catalog().purge_topic(0, 0).wait().unwrap();
    client.catalog().delete_topic(0, 1).wait().unwrap();
    assert_eq!(sum_journal_statistic(&client, |stats| stats.backlog_partitions as u64), 1);
    ledger.0.remove(&deleted);
    ledger.0.extend(first_partitions(2).into_iter().map(|id| (id, Vec::new())));
    ledger.append_and_record(&client, &[PARTITION], 1, 100);
    wait_for_trash_to_shrink_to(&dir, 0);
    let dir = copy_as_crash_image(&client, &dir, "crashed");
    let (engine, client) = open_engine(journaled_builder(&dir, 1));
    assert_eq!((replayed_batch_count(&engine), engine.opened().partitions), (4, 3));
    assert!(!partition_dir(&dir, deleted).exists() && engine.opened().unlisted.is_empty());
    assert_eq!(journal_files(&dir), ["0.journal"]);
    ledger.assert_stored(&client);
}

#[test]
fn opening_in_replica_mode_replays_existing_journals() {
    let (dir, _) = crash_image_with_journaled_batches("journal_replica");
    let (_engine, client) = open_engine(builder(&dir, 1).replica(true).open_lazily(true));
    assert!(!dir.join("journal").exists());
    assert_eq!(client.log(PARTITION).bounds().wait().unwrap().end, 3);
}

#[test]
fn invalid_journal_settings_are_refused_before_anything_is_created() {
    let dir = fresh_dir("journal_invalid");
    let sized = |bytes: usize| (journaled_builder(&dir, 1).journal_bytes(bytes), "256 KiB");
    let sizes = [0, (256 << 10) - 1, (4 << 30) + 1, usize::MAX].map(sized);
    for (builder, hint) in
        sizes.into_iter().chain([(journaled_builder(&dir, 1).replica(true), "replica")])
    {
        let error = builder.open().map(drop).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, OpenError::Limit(_)), "{text}");
        assert!(text.contains("journal") && text.contains(hint), "{text}");
        assert!(!dir.exists());
    }
}

#[test]
fn no_thread_or_descriptor_outlives_the_engine() {
    let Some(dir) = rerun_in_child(&[]) else { return };
    let entries = |path| fs::read_dir(path).unwrap().flatten().map(|entry| entry.path());
    let files = || open_files_of("self").filter(|target| target.starts_with(&dir)).count();
    let threads = |of_shards: bool| {
        let is_meant = |name: &String| {
            let kind = name.strip_prefix("corelog-");
            kind.is_some_and(|kind| kind.starts_with(char::is_numeric) == of_shards)
        };
        let name = |task: PathBuf| fs::read_to_string(task.join("comm")).ok();
        entries("/proc/self/task").filter_map(name).filter(is_meant).count()
    };
    open_with_partitions(journaled_builder(&dir, 2), 8).0.close_blocking().unwrap();
    let mut ledger = AckedBatches::default();
    for round in 0..6 {
        let (engine, client) =
            open_engine(journaled_builder(&dir, 2).journal(round < 4).open_lazily(round > 1));
        ledger.append_and_record(&client, &first_partitions(round + 1), 1, 100);
        assert!(files() > 0 && threads(false) > 0 && threads(true) > 0);
        match round % 2 {
            0 => engine.close_blocking().unwrap(),
            _ => drop(engine),
        }
        assert_eq!(files(), 0, "round {round}");
        until("the other threads end", || threads(false), |threads| *threads == 0);
    }
    // On a busy machine a glommio executor may miss its startup deadline. It is replaced, but its
    // two threads remain (see `leaks.rs`). This test starts 14 executors, and tolerates 4 abandoned
    // ones.
    let abandoned = if chosen::runtime_under_test() == Runtime::Glommio { 2 * 4 } else { 0 };
    until("the shards' threads end", || threads(true), |threads| *threads <= abandoned);
}
