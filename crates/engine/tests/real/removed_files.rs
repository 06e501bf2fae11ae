//! Files that an operator removes by hand, and a partition that cannot be repaired. Errors name the
//! problem, everything else keeps working, and the partition can be made usable again.

mod replaced_directories;

use std::fs;
use std::path::{Path, PathBuf};

use corelog::error::{AppendError, PollError, storage};
use corelog::internal::Condition;
use corelog::{Ack, Client, Limits, PartitionId, Poll, TopicConfig};
use corelog_testkit::wait::until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::journal_support::{
    AckedBatches, copy_as_crash_image, first_partitions, journaled_builder, open_with_partitions,
    sum_journal_statistic,
};
use crate::support::*;

/// The batch is too large for the journal, so it goes to its segment.
fn append_tagged_batch(client: &Client, id: PartitionId, tag: u64) -> SentBatch {
    send_batch(client, id, tagged_batch(tag, 1, 66_000), Ack::Durable)
}

/// A segment and its index are removed while the engine runs. Whether or not the engine has them
/// open, nothing panics.
#[test]
fn removing_a_sealed_segment_fails_only_the_polls_that_need_it() {
    let dir = fresh_dir("removed_under_it");
    // With one cached handle and a tiny cache, polls have to open and read the files.
    let mut limits = small_limits();
    (limits.open_files, limits.cache_bytes) = (1, 1 << 20);
    let open = || builder(&dir, 1).limits(limits.clone()).open().expect("it opens");
    let engine = open();
    let client = engine.client();
    create_topic(&client, small_partitions(2));
    let neighbour = nth_partition(1);
    let mut sent: Vec<_> =
        (0..100).map(|tag| append_tagged_batch(&client, PARTITION, tag)).collect();
    let beside: Vec<_> = (0..40).map(|tag| append_tagged_batch(&client, neighbour, tag)).collect();
    let files = file_names(&partition_dir(&dir, PARTITION), ".log");
    assert!(files.len() >= 5);
    let first_of = |file: &str| file[..20].parse::<u64>().expect("twenty digits");
    let gone = first_of(&files[1]);
    let resume_at = first_of(&files[2]);
    for ending in ["log", "index"] {
        let file = partition_dir(&dir, PARTITION).join(&files[1]).with_extension(ending);
        fs::remove_file(file).expect("it is there");
    }

    let poll = |offset| client.poll(PARTITION, Poll::offset(offset).max_bytes(1)).wait();
    let mut served = 0;
    let mut refused = 0;
    for offset in (0..100).rev().chain(0..100) {
        match poll(offset) {
            Ok(records) => {
                assert_eq!(records.first_offset(), Some(offset));
                served += 1;
            }
            Err(PollError::Storage(error)) => {
                assert!((gone..resume_at).contains(&offset), "{offset}: {error}");
                assert!(error.to_string().contains(&files[1]), "{error}");
                refused += 1;
            }
            Err(error) => panic!("{error}"),
        }
    }
    let missing = resume_at - gone;
    // A handle that is still open can serve the removed file once more.
    assert!(refused >= missing && served >= 2 * (100 - missing), "{served} and {refused}");
    sent.extend((100..140).map(|tag| append_tagged_batch(&client, PARTITION, tag)));
    assert_stored(&client, neighbour, &beside);
    client.delete_segments(PARTITION, 1).wait().expect("the oldest one is there");
    let closed = engine.close_blocking();
    closed.expect("a sealed segment is not needed to close");

    // After a restart the gap is reported as corruption, with an offset at which consumers can
    // resume.
    let engine = open();
    let client = engine.client();
    let error = client.poll(PARTITION, Poll::offset(gone)).wait().expect_err("it is not there");
    let PollError::Storage(storage::PollError::Corrupt { resume_offset, .. }) = error else {
        panic!("{error}")
    };
    assert_eq!(resume_offset, Some(resume_at));
    assert_same_batches(
        PARTITION,
        &sent[resume_at as usize..],
        &poll_to_end(&client, PARTITION, resume_at, 1 << 20),
    );
    // Deleting segments works across the gap.
    client.delete_segments(PARTITION, 2).wait().expect("nothing is wrong");
    let first = polled(&client, PARTITION, Poll::first()).first_offset();
    assert!(first >= Some(resume_at), "{first:?}");
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(client.watermarks(PARTITION).wait().expect("it is open").appended(), 140);
    engine.close_blocking().expect("nothing is wrong");
}

/// A partition whose directory is beyond repair is reported with the reason. It can be purged or
/// deleted like any other, and its replacement works.
#[test]
fn an_unrepairable_partition_is_reported_and_can_be_purged_or_deleted() {
    for how in ["purge", "delete"] {
        let dir = fresh_dir(&format!("beyond_repair_{how}"));
        let (engine, client) = open_with_topic(&dir, 1, small_partitions(2));
        let whole = nth_partition(1);
        let sent = [append_tagged_batch(&client, whole, 1)];
        append_tagged_batch(&client, PARTITION, 2);
        engine.close_blocking().expect("nothing is wrong");
        // Make the partition completely unreadable: its log becomes a non-empty directory.
        let log = segment_path(&dir, PARTITION, 0);
        fs::remove_file(&log).expect("it is there");
        fs::create_dir_all(log.join("nested")).expect("the target is writable");
        let manifest = partition_dir(&dir, PARTITION).join("manifest");
        fs::remove_file(&manifest).expect("it is there");
        fs::create_dir(&manifest).expect("the target is writable");

        let (engine, client) = open_engine(builder(&dir, 1));
        let [(id, Err(why))] = &engine.opened().not_clean[..] else {
            panic!("{:?}", engine.opened());
        };
        assert!(*id == PARTITION && why.to_string().contains("manifest"), "{why}");
        let refused = client.append(PARTITION, tagged_batch(1, 1, 10), Ack::Written).wait();
        assert!(matches!(refused, Err(AppendError::PartitionFailed(_))), "{refused:?}");
        assert_eq!(
            client.catalog().partition(0, 0, 0),
            Some(PARTITION),
            "the catalog still has it"
        );
        assert_stored(&client, whole, &sent);

        match how {
            "purge" => client.catalog().purge_topic(0, 0).wait().map(drop),
            _ => client.catalog().delete_topic(0, 0).wait().map(drop),
        }
        .unwrap_or_else(|error| panic!("{how}: {error}"));
        if how == "delete" {
            create_topic(&client, small_segments_config());
        }
        let mut sent = vec![append_tagged_batch(&client, PARTITION, 3)];
        assert_eq!(sent[0].acknowledgement.base_offset, 0);
        engine.close_blocking().expect("nothing is wrong");
        let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
        sent.push(append_tagged_batch(&client, PARTITION, 4));
        assert_stored(&client, PARTITION, &sent);
        engine.close_blocking().expect("nothing is wrong");
    }
}

/// The test also removes the manifest. The engine then treats the segments as written by another
/// server, so its search by timestamp cannot assume that their timestamps increase.
#[test]
fn a_poll_by_timestamp_reports_the_first_of_two_emptied_segments_as_corrupt() {
    let dir = fresh_dir("emptied_segments");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let sent = Vec::from_iter((0..60).map(|tag| append_tagged_batch(&client, PARTITION, tag)));
    engine.close_blocking().unwrap();
    let files = partition_dir(&dir, PARTITION);
    fs::remove_file(files.join("manifest")).unwrap();
    file_names(&files, ".log")[..2].iter().for_each(|log| fs::write(files.join(log), []).unwrap());
    let engine = builder(&dir, 1).open().unwrap();
    let poll = Poll::timestamp(sent[0].acknowledgement.base_timestamp);
    let error = engine.client().poll(PARTITION, poll).wait().map(drop).unwrap_err();
    let is_first =
        matches!(error, PollError::Storage(storage::PollError::Corrupt { segment: 0, .. }));
    assert!(is_first, "{error}");
}

const EXPECTED_ERROR_ADVICE: &str = "move the original back";

fn first_segment_path(dir: &Path, id: PartitionId) -> PathBuf {
    segment_path(dir, id, 0)
}

/// Waits until exactly the `expected` partitions of a single shard report removed files.
fn wait_until_partitions_report_removed_files(client: &Client, expected: &[PartitionId]) {
    let removed = || {
        let all = client.stats().wait().unwrap().shards.remove(0).partitions.into_iter();
        Vec::from_iter(all.filter(|it| it.1.condition == Condition::FilesRemoved).map(|it| it.0))
    };
    until("the partitions with removed files", removed, |ids| ids == expected);
}

fn assert_files_removed_error<T>(result: Result<T, impl ToString>) {
    let error = result.err().expect("it is refused").to_string();
    assert!(error.contains(EXPECTED_ERROR_ADVICE), "{error}");
}

/// Replaces a file with a copy, which may get the same inode number if the file is closed.
fn replace_with_copy(path: &Path) {
    let bytes = fs::read(path).unwrap();
    let created = || path.metadata().unwrap().created().unwrap();
    let original = created();
    let replace = || {
        fs::remove_file(path).and_then(|()| fs::write(path, &bytes)).map(|()| created()).unwrap()
    };
    // Retry until the creation time differs, because file times advance only with the kernel's
    // tick.
    until("a later creation time", replace, |time| *time != original);
}

#[test]
fn only_partitions_whose_active_segment_is_gone_refuse_appends() {
    let dir = fresh_dir("active_removed").join("data");
    let (_engine, client) = open_with_partitions(builder(&dir, 1), 4);
    AckedBatches::default().append_and_record(&client, &first_partitions(4), 1, 100);
    fs::remove_file(first_segment_path(&dir, nth_partition(0))).unwrap();
    replace_with_copy(&first_segment_path(&dir, nth_partition(1)));
    fs::rename(partition_dir(&dir, nth_partition(2)), dir.with_file_name("away")).unwrap();
    wait_until_partitions_report_removed_files(&client, &first_partitions(3));
    for id in first_partitions(3) {
        assert_files_removed_error(client.append(id, tagged_batch(0, 1, 1), Ack::Appended).wait());
    }
    assert_files_removed_error(client.backup(dir.with_file_name("backup")).wait());
    append_tagged_batch(&client, nth_partition(3), 0);
    client.catalog().purge_topic(0, 0).wait().unwrap();
    AckedBatches::default().append_and_record(&client, &first_partitions(4), 1, 100);
}

#[test]
fn a_data_directory_that_is_moved_back_loses_nothing() {
    let dir = fresh_dir("data_moved").join("data");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let mut sent = Vec::from_iter((0..20).map(|tag| append_tagged_batch(&client, PARTITION, tag)));
    fs::rename(&dir, dir.with_file_name("away")).unwrap();
    wait_until_partitions_report_removed_files(&client, &[PARTITION]);
    assert_files_removed_error(client.delete_segments(PARTITION, 1).wait());
    fs::rename(dir.with_file_name("away"), &dir).unwrap();
    wait_until_partitions_report_removed_files(&client, &[]);
    sent.extend((20..40).map(|tag| append_tagged_batch(&client, PARTITION, tag)));
    engine.close_blocking().unwrap();
    let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_stored(&client, PARTITION, &sent);
}

#[test]
fn a_segment_roll_is_refused_if_the_active_segment_file_was_removed() {
    let dir = fresh_dir("removed_before_roll");
    let (_engine, client) = open_with_topic(&dir, 1, small_segments_config());
    fs::remove_file(first_segment_path(&dir, PARTITION)).unwrap();
    let send = |tag| {
        client.append(PARTITION, tagged_batch(tag, 1, 600_000), Ack::Written).wait().map(drop)
    };
    assert_files_removed_error((0..3).try_for_each(send));
    assert!(file_names(&partition_dir(&dir, PARTITION), ".log").is_empty());
}

#[test]
fn an_idle_partition_does_not_append_to_a_replaced_segment() {
    let dir = fresh_dir("replaced_while_parked");
    let limits = Limits { active_files: 1, ..small_limits() };
    let (_engine, client) = open_with_partitions(builder(&dir, 1).limits(limits), 2);
    append_tagged_batch(&client, PARTITION, 0);
    append_tagged_batch(&client, nth_partition(1), 0);
    let is_unlocked =
        || fs::File::open(first_segment_path(&dir, PARTITION)).unwrap().try_lock().is_ok();
    until("a parked segment", is_unlocked, |it| *it);
    replace_with_copy(&first_segment_path(&dir, PARTITION));
    assert_files_removed_error(
        client.append(PARTITION, tagged_batch(1, 1, 1), Ack::Durable).wait(),
    );
}

#[test]
fn journaled_batches_reach_their_segments_even_if_the_journal_file_is_removed() {
    let dir = fresh_dir("journal_removed").join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1), 2);
    ledger.append_and_record(&client, &first_partitions(2), 3, 100);
    fs::remove_file(dir.join("journal/0.journal")).unwrap();
    wait_until_partitions_report_removed_files(&client, &first_partitions(2));
    assert_files_removed_error(
        client.append(PARTITION, tagged_batch(0, 1, 1), Ack::Durable).wait(),
    );
    until(
        "a drain",
        || sum_journal_statistic(&client, |stats| stats.backlog_bytes),
        |bytes| *bytes == 0,
    );
    let (_engine, client) =
        open_engine(journaled_builder(&copy_as_crash_image(&client, &dir, "crashed"), 1));
    ledger.assert_stored(&client);
}

#[test]
fn reopening_a_partition_does_not_replace_a_removed_log_with_an_empty_one() {
    let Some(dir) = rerun_in_child(&["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"]) else {
        return;
    };
    let data = dir.join("data");
    let away = dir.join("away");
    let (_engine, client) = open_with_topic(&data, 1, TopicConfig::default());
    let sent = [append_tagged_batch(&client, PARTITION, 0)];
    // Poison the partition with a write beyond `RLIMIT_FSIZE`. That limit applies to the whole
    // process, so first wait, by creating a stream, until the catalog has finished its own writes.
    client.catalog().create_stream("barrier").wait().unwrap();
    let limit = getrlimit(Resource::Fsize);
    setrlimit(Resource::Fsize, Rlimit { current: Some(16 << 10), ..limit }).unwrap();
    client.append(PARTITION, tagged_batch(1, 1, 60_000), Ack::Durable).wait().unwrap_err();
    setrlimit(Resource::Fsize, limit).unwrap();

    fs::rename(partition_dir(&data, PARTITION), &away).unwrap();
    assert_files_removed_error(client.reopen_partition(PARTITION).wait());
    assert!(!partition_dir(&data, PARTITION).exists());
    fs::rename(&away, partition_dir(&data, PARTITION)).unwrap();
    client.reopen_partition(PARTITION).wait().unwrap();
    // The append that failed may have been stored too.
    assert!(append_tagged_batch(&client, PARTITION, 2).acknowledgement.base_offset > 0);
    assert_same_batches(PARTITION, &sent, &read_all(&client, PARTITION)[..1]);
}
