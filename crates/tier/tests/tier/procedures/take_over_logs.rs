//! When a data directory takes over a bucket, each partition's local log is compared with the
//! bucket's log, and the two are merged.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use corelog::error::OpenError;
use corelog::internal::format::tier::Fork;
use corelog::internal::{Adjustment, Divergence, OnDivergence, TakeOverError, take_over};
use corelog::tier::restore;
use corelog::{Ack, BatchBuilder, Client, Message, Poll};

use super::fault_injection::fault_injecting_tier;
use super::{
    SECOND_TOPIC_PARTITION, add_topic, bucket_checksums, consumer_key, copy_path,
    expect_take_over_error, file_checksums, fixture_with_backup, run_with_bucket,
    run_without_bucket, run_without_bucket_allowing_appends, take_over_keeping_local_logs,
    tier_with_users_file, try_take_over, upload_all, upload_and_restore,
    with_tier_owner_file_hidden,
};
use crate::support::{
    Fixture, PARTITION, append, append_until_fenced, assert_messages, open_with_client,
    wait_for_catalog_upload, wait_for_tier_status,
};

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";

/// Returns a fixture whose backup lags behind the original, which has uploaded up to offset 14.
fn fixture_with_lagging_backup() -> Fixture {
    let fixture = fixture_with_backup();
    run_without_bucket(&fixture, "old", |client| {
        append(client, PARTITION, 6..14, 1);
        client.store_offset(PARTITION, consumer_key(), 11, Ack::Durable).wait().unwrap();
    });
    upload_all(&fixture, "old");
    fixture
}

fn divergence_offset_and_log_ends(error: TakeOverError) -> (u64, u64, u64) {
    let TakeOverError::Diverged(all) = error else { panic!("{error}") };
    let [Divergence { partition: PARTITION, offset, local_end, bucket_end, .. }] = all[..] else {
        panic!("{all:?}")
    };
    (offset, local_end, bucket_end)
}

#[test]
fn a_backup_that_takes_over_the_bucket_catches_up_with_it_and_fences_the_running_owner() {
    let fixture = fixture_with_lagging_backup();
    run_with_bucket(&fixture, "old", |client| {
        assert_eq!(client.trim_to(PARTITION, 4).wait().unwrap().start, 4)
    });
    upload_all(&fixture, "old");
    run_with_bucket(&fixture, "old", |old| {
        let changes = try_take_over(&fixture, "backup").unwrap().changes;
        assert!(
            matches!(&changes[..], [(PARTITION, Adjustment::Extended(by))] if *by == (6..14)),
            "{changes:?}"
        );
        append_until_fenced(old, PARTITION, 14..20);
        wait_for_tier_status(old, "fenced", |it| it.is_fenced);
    });
    run_with_bucket(&fixture, "backup", |client| {
        assert_eq!(client.log(PARTITION).bounds().wait().unwrap().start, 4);
        assert_eq!(client.offset(PARTITION, consumer_key()).wait().unwrap(), Some(11));
        assert_messages(client, PARTITION, 4..14, 1);
        append(client, PARTITION, 14..19, 2);
    });
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert_messages(&client, PARTITION, 4..14, 1);
    assert_messages(&client, PARTITION, 14..19, 2);
}

#[test]
fn a_take_over_extends_an_outdated_partition_directory_from_the_bucket() {
    let fixture = fixture_with_lagging_backup();
    fs::remove_dir_all(fixture.path("old").join(PARTITION_DIR)).unwrap();
    assert!(matches!(
        try_take_over(&fixture, "old").unwrap().changes[..],
        [(PARTITION, Adjustment::Unavailable(_))]
    ));
    copy_path(&fixture, &format!("backup/{PARTITION_DIR}"), &format!("old/{PARTITION_DIR}"));
    try_take_over(&fixture, "old").unwrap();
    let (_engine, client) = upload_and_restore(&fixture, "old");
    assert_messages(&client, PARTITION, 0..14, 1);
    assert_eq!(client.offset(PARTITION, consumer_key()).wait().unwrap(), Some(11));
}

#[test]
fn a_take_over_keeps_a_local_log_that_is_ahead_of_the_bucket() {
    let fixture = fixture_with_backup();
    upload_all(&fixture, "old");
    run_without_bucket_allowing_appends(&fixture, "backup", |client| {
        append(client, PARTITION, 6..11, 2)
    });
    assert!(try_take_over(&fixture, "backup").unwrap().changes.is_empty());
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert_messages(&client, PARTITION, 0..6, 1);
    assert_messages(&client, PARTITION, 6..11, 2);
}

#[test]
fn a_take_over_refuses_diverged_logs_but_either_the_bucket_or_local_log_can_be_chosen() {
    let fixture = fixture_with_lagging_backup();
    run_without_bucket_allowing_appends(&fixture, "backup", |client| {
        append(client, PARTITION, 6..10, 2)
    });
    assert_eq!(
        divergence_offset_and_log_ends(expect_take_over_error(&fixture, "backup")),
        (6, 10, 14)
    );
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    run_with_bucket(&fixture, "new", |client| {
        assert_messages(client, PARTITION, 0..14, 1);
        wait_for_catalog_upload(client);
    });

    let before = bucket_checksums(&fixture);
    let changes = take_over_keeping_local_logs(&fixture, "backup").changes;
    let [(PARTITION, Adjustment::Forked { offset: 6, kept })] = &changes[..] else {
        panic!("{changes:?}")
    };
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert_messages(&client, PARTITION, 0..6, 1);
    assert_messages(&client, PARTITION, 6..10, 2);
    assert_eq!(client.offset(PARTITION, consumer_key()).wait().unwrap(), None);
    let after = bucket_checksums(&fixture);
    assert!(after.contains_key(kept) && before.keys().all(|key| after.contains_key(key)));

    // The directory `new` was restored before `backup` replaced the bucket's log from offset 6 on,
    // so its log diverges from the bucket's. Although all of its messages are only in the bucket,
    // it can still take the bucket back.
    assert_eq!(
        divergence_offset_and_log_ends(expect_take_over_error(&fixture, "new")),
        (6, 14, 10)
    );
    take_over_keeping_local_logs(&fixture, "new");
    upload_all(&fixture, "new");
    run_with_bucket(&fixture, "new", |client| drop(assert_messages(client, PARTITION, 0..14, 1)));
}

#[test]
fn a_take_over_includes_journaled_batches_when_comparing_the_local_log_with_the_bucket() {
    let send = |client: &Client, text: &str| {
        let batch = BatchBuilder::build([Message::new(text.as_bytes())]).unwrap();
        client.append(PARTITION, batch, Ack::Durable).wait().unwrap();
    };
    let fixture = fixture_with_backup();
    for name in ["backup", "old"] {
        let builder = fixture.builder(name).journal(true).journal_bytes(1 << 20).journal_above(0);
        let (_engine, client) =
            with_tier_owner_file_hidden(&fixture, name, || open_with_client(builder));
        send(&client, name);
        copy_path(&fixture, name, &format!("killed-{name}"));
        send(&client, "later");
    }
    upload_all(&fixture, "old");
    assert_eq!(
        divergence_offset_and_log_ends(expect_take_over_error(&fixture, "killed-backup")),
        (6, 7, 8)
    );
    try_take_over(&fixture, "killed-old").unwrap();
    let (_engine, client) = upload_and_restore(&fixture, "killed-old");
    for (offset, text) in [(6, "old"), (7, "later")] {
        let records = client.poll(PARTITION, Poll::offset(offset)).wait().unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().payload(), text.as_bytes());
    }
}

#[test]
fn a_local_log_ending_before_the_bucket_log_starts_is_moved_aside_unless_it_is_newer() {
    let fixture = fixture_with_lagging_backup();
    run_with_bucket(&fixture, "old", |client| {
        assert_eq!(client.trim_to(PARTITION, 12).wait().unwrap().start, 12)
    });
    upload_all(&fixture, "old");
    copy_path(&fixture, "backup", "used");
    run_without_bucket_allowing_appends(&fixture, "used", |client| {
        append(client, PARTITION, 6..7, 2)
    });
    assert_eq!(
        divergence_offset_and_log_ends(expect_take_over_error(&fixture, "used")),
        (6, 7, 14)
    );
    let segment =
        file_checksums(&fixture.path("backup").join(PARTITION_DIR).join(format!("{:020}.log", 4)));
    let changes = try_take_over(&fixture, "backup").unwrap().changes;
    let (PARTITION, Adjustment::SetAside(kept)) = &changes[0] else { panic!("{changes:?}") };
    assert_messages(&upload_and_restore(&fixture, "backup").1, PARTITION, 12..14, 1);
    assert!(file_checksums(kept).values().eq(segment.values()));
}

#[test]
fn a_take_over_removes_only_the_history_fork_records_that_the_buckets_log_contradicts() {
    let fixture = fixture_with_lagging_backup();
    let forks = [Fork { offset: 5, epoch: u64::MAX }, Fork { offset: 5, epoch: 1 }];
    let paths = forks.map(|fork| fixture.path("backup").join(PARTITION_DIR).join(fork.file_name()));
    paths.iter().for_each(|path| fs::write(path, "").unwrap());
    try_take_over(&fixture, "backup").unwrap();
    assert_eq!(paths.map(|path| path.exists()), [false, true]);
}

#[test]
fn a_take_over_that_crashes_at_any_write_can_be_repeated() {
    let fixture = fixture_with_lagging_backup();
    run_without_bucket(&fixture, "old", |client| {
        add_topic(client, "returns");
        append(client, SECOND_TOPIC_PARTITION, 0..2, 1);
    });
    upload_all(&fixture, "old");
    run_without_bucket_allowing_appends(&fixture, "backup", |client| {
        append(client, PARTITION, 6..7, 2)
    });
    for writes in 0.. {
        let left = AtomicI64::new(writes);
        let tier = fault_injecting_tier(&fixture, move |key, is_write| {
            if is_write && !key.starts_with("probe") && left.fetch_sub(1, Ordering::Relaxed) == 0 {
                resume_unwind(Box::new(()));
            }
            Ok(Duration::ZERO)
        });
        let attempt = || take_over(fixture.path("backup"), &tier, OnDivergence::KeepLocal);
        if let Ok(result) = catch_unwind(AssertUnwindSafe(attempt)) {
            assert!(result.is_ok() && writes > 3, "{writes}: {result:?}");
            break;
        }
        assert!(matches!(
            fixture.builder("backup").open(),
            Err(OpenError::IncompleteTakeOver { .. })
        ));
    }
    assert!(try_take_over(&fixture, "backup").unwrap().changes.is_empty());
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert_messages(&client, PARTITION, 0..6, 1);
    assert_messages(&client, PARTITION, 6..7, 2);
    assert_messages(&client, SECOND_TOPIC_PARTITION, 0..2, 1);
}
